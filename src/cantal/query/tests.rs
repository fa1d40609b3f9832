//! Tests of queries against a short history.

use super::*;
use crate::cantal::history::tests::LIMITS;
use crate::cluster::Clock;
use crate::metrics::values::Value;
use serde_json::{json, Value as Json};

const NOW: Now = Now {
    wall: 1_000_000,
    steady: 10_000,
};

/// Returns a budget of `samples` samples without a time limit.
fn budget(samples: usize) -> Budget {
    Budget {
        samples,
        until: u64::MAX,
    }
}

fn history() -> History {
    let mut history = History::new(LIMITS);
    for pass in 0..5u64 {
        history.begin(2000 + pass * 2000);
        let mut record = |metric, pid, value| history.record(&[("metric", metric), ("pid", pid)], value);
        record("count", "1", Value::Counter([0, 10, 20, 5, 6][pass as usize]));
        if pass > 1 {
            record("count", "2", Value::Counter(pass * 4));
        }
        record("level", "1", Value::Integer(-(pass as i64)));
        record("state", "1", Value::State(7, "sql".into()));
    }
    history
}

fn ask(condition: Json, extract: Json, functions: Json) -> Json {
    let rule = json!({"series": {"source": "Fine", "condition": condition}, "extract": extract, "functions": functions});
    let answer = Rule::parse(&rule, &budget(100))
        .unwrap()
        .answer(&history(), NOW, &mut budget(100));
    answer.map_or_else(
        |e| json!({ "error": e }),
        |answer| serde_json::to_value(answer).unwrap(),
    )
}

#[test]
fn samples_and_rates_have_common_times() {
    let count = || json!(["Eq", "metric", "count"]);
    let all = ask(
        json!(["And", count(), ["Eq", "pid", "2"]]),
        json!(["HistoryByNum", 4]),
        json!([]),
    );
    let times = json!([1_000_000, 998_000, 996_000, 994_000]);
    assert_eq!(
        all,
        json!({"times": times, "series": [{"key": {"metric": "count", "pid": "2"}, "values": [16, 12, 8]}]})
    );
    // The first counter is reset, and the second counter starts later.
    let functions = json!([["NonNegativeDerivative"], ["SumBy", "metric", "Ignore", true]]);
    let rates = ask(count(), json!(["HistoryByNum", 99]), functions);
    assert_eq!(
        rates["series"],
        json!([{"key": {"metric": "count"}, "values": [2.5, 4.5, 5.0, 5.0]}])
    );
    let by_time = ask(
        count(),
        json!(["HistoryByTime", 3000]),
        json!([["Sum", "Ignore"]]),
    );
    assert_eq!(by_time["series"], json!([{"key": {}, "values": [22, 17, 28]}]));
    let by_pid = ask(
        json!(["Has", "pid"]),
        json!(["HistoryByNum", 1]),
        json!([["SumBy", "pid", "Ignore", true]]),
    );
    assert_eq!(by_pid["series"][2], json!({"key": {}, "values": [18.0]}));
}

#[test]
fn series_that_ended_before_are_left_out() {
    let mut history = history();
    history.begin(12_000);
    history.record(&[("metric", "level"), ("pid", "1")], Value::Integer(7));
    let count = |samples: u64| {
        let rule = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["HistoryByNum", samples], "functions": []});
        let rule = Rule::parse(&rule, &budget(100)).unwrap();
        match rule.answer(&history, NOW, &mut budget(100)) {
            Ok(Answer::Series { series, .. }) => series.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((count(1), count(2)), (1, 3));
}

#[test]
fn tips_and_differences() {
    let level = || json!(["Eq", "metric", "level"]);
    let tip = ask(level(), json!(["Tip"]), json!([]));
    assert_eq!(
        tip["tips"],
        json!([{"key": {"metric": "level", "pid": "1"}, "value": -4, "time": 1_000_000}])
    );
    let difference = ask(level(), json!(["DiffToAtMost", 3]), json!([]));
    assert_eq!(
        (&difference["tips"][0]["value"], &difference["tips"][0]["since"]),
        (&json!(-3), &json!(994_000))
    );
    let reset = ask(
        json!(["Eq", "metric", "count"]),
        json!(["DiffToAtMost", 4]),
        json!([]),
    );
    let mut values: Vec<i64> = [0, 1]
        .map(|n| reset["tips"][n]["value"].as_i64().unwrap())
        .to_vec();
    values.sort_unstable();
    assert_eq!(values, [8, 26]);
    let error = ask(level(), json!(["Tip"]), json!([["Sum", "Ignore"]]));
    assert!(error["error"]
        .as_str()
        .unwrap()
        .contains("require sample history"));
}

#[test]
fn states_are_asked_for_by_their_own_source() {
    let rule = json!({"series": {"source": "Tip", "condition": ["Has", "pid"]}, "extract": ["Tip"], "functions": []});
    let answer = Rule::parse(&rule, &budget(100))
        .unwrap()
        .answer(&history(), NOW, &mut budget(100))
        .unwrap();
    let Answer::States { states } = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(
        (states[0].text.as_str(), states[0].since, states[0].time),
        ("sql", 7, 1_000_000)
    );
}

#[test]
fn nothing_found_is_no_error_and_estimates_that_fall_are_still() {
    let all = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["HistoryByNum", 5], "functions": []});
    let refused = Rule::parse(&all, &budget(14))
        .unwrap()
        .answer(&history(), NOW, &mut budget(14))
        .unwrap_err();
    assert!(
        refused.starts_with("the query is too large (3 series with 5 samples"),
        "{refused}"
    );
    let none = ask(
        json!(["Has", "x"]),
        json!(["HistoryByNum", 2]),
        json!([["NonNegativeDerivative"], ["Sum", "Ignore"]]),
    );
    assert_eq!(none["series"], json!([]));
    let change = |new, old| Number::Counter(new).change(Number::Counter(old));
    assert_eq!(
        [change(999, 1000), change(5, 1000)],
        [Number::Counter(0), Number::Counter(5)]
    );
}

/// The wall clock jumps one hour forward and then two hours back.
#[test]
fn a_clock_that_jumps_parts_no_samples() {
    const HOUR: i64 = 3_600_000;
    let (mut clock, mut history) = (Clock::default(), History::new(LIMITS));
    for (pass, jump) in [0, 0, HOUR, HOUR, -HOUR, -HOUR, 0].into_iter().enumerate() {
        let since = 2000 * pass as u64;
        let wall = (1_900_000_000_000 + since).saturating_add_signed(jump);
        let now = clock.moment(wall, 50_000 + since);
        history.begin(now.steady);
        history.record(&[("metric", "count")], Value::Counter(pass as u64));
        let rule = json!({"series": {"source": "Fine", "condition": ["Has", "metric"]}, "extract": ["HistoryByNum", 99],
            "functions": [["NonNegativeDerivative"]]});
        let rule = Rule::parse(&rule, &budget(100)).unwrap();
        let answer = serde_json::to_value(rule.answer(&history, now, &mut budget(100)).unwrap()).unwrap();
        let times: Vec<u64> = (0..pass as u64).map(|age| now.wall - 2000 * age).collect();
        assert_eq!(answer["times"], json!(times));
        assert_eq!(answer["series"][0]["values"], json!(vec![0.5; pass]));
    }
}

#[test]
fn numbers_at_their_limits_spoil_no_sum() {
    let change = |new, old| Number::Counter(new).change(Number::Counter(old));
    assert_eq!(change(3, u64::MAX), Number::Counter(3), "it has begun anew");
    let mut history = History::new(LIMITS);
    history.begin(NOW.steady);
    let values = [f64::NAN, f64::NEG_INFINITY, -0.0, 0.75];
    for (pid, value) in values.into_iter().enumerate() {
        history.record(
            &[("metric", "load"), ("pid", &pid.to_string())],
            Value::Float(value),
        );
    }
    history.record(&[("metric", "low"), ("pid", "1")], Value::Integer(i64::MIN));
    history.record(&[("metric", "low"), ("pid", "2")], Value::Integer(-1));
    let rule = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["HistoryByNum", 1],
        "functions": [["SumBy", "metric", "Ignore", false]]});
    let rule = Rule::parse(&rule, &budget(100)).unwrap();
    let answer = serde_json::to_value(rule.answer(&history, NOW, &mut budget(100)).unwrap()).unwrap();
    assert_eq!(
        answer["series"],
        json!([{"key": {"metric": "load"}, "values": [0.75]}, {"key": {"metric": "low"}, "values": [i64::MIN]}])
    );
}

#[test]
fn what_takes_too_long_is_given_up() {
    let rule = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["Tip"], "functions": []});
    let mut none = Budget {
        samples: 100,
        until: 0,
    };
    while crate::sys::monotonic::processor_millis() == 0 {}
    let rule = Rule::parse(&rule, &none).unwrap();
    let why = rule.answer(&history(), NOW, &mut none).unwrap_err();
    assert!(why.starts_with("the query timed out after 500 ms"), "{why}");
}
