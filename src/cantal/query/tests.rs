//! Tests of queries against a short history.

use std::time::Duration;

use cluster::WallAndMonotonicClock;
use common::metrics::values::MetricValue;
use serde_json::{Value as Json, json};
use sys::time::MonotonicTime;

use super::*;
use crate::history::tests::LIMITS;

const NOW: ClockReading = ClockReading {
    wall: UnixTime::from_millis(1_000_000),
    monotonic: MonotonicTime::from_millis(10_000),
};

/// Returns a budget of `samples` samples without a time limit.
fn budget(samples: usize) -> MetricQueryBudget {
    MetricQueryBudget {
        remaining_samples: samples,
        cpu_deadline: Duration::MAX,
    }
}

fn history() -> MetricHistory {
    let mut history = MetricHistory::new(LIMITS);
    for pass in 0..5u64 {
        history.begin_scan(MonotonicTime::from_millis(2000 + pass * 2000));
        let mut record = |metric, pid, value| history.record(&[("metric", metric), ("pid", pid)], value);
        record(
            "count",
            "1",
            MetricValue::Counter([0, 10, 20, 5, 6][pass as usize]),
        );
        if pass > 1 {
            record("count", "2", MetricValue::Counter(pass * 4));
        }
        record("level", "1", MetricValue::Integer(-(pass as i64)));
        record("state", "1", MetricValue::State(7, "sql".into()));
    }
    history
}

fn run_query(condition: Json, extract: Json, functions: Json) -> Json {
    let rule = json!({"series": {"source": "Fine", "condition": condition}, "extract": extract, "functions": functions});
    let result = evaluate(
        &ParsedMetricQuery::parse(&rule, &budget(100)).unwrap(),
        &history(),
        NOW,
        &mut budget(100),
    );
    result.map_or_else(
        |e| json!({ "error": e }),
        |result| serde_json::to_value(result).unwrap(),
    )
}

#[test]
fn samples_and_rates_share_timestamps() {
    let count = || json!(["Eq", "metric", "count"]);
    let all = run_query(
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
    let rates = run_query(count(), json!(["HistoryByNum", 99]), functions);
    assert_eq!(
        rates["series"],
        json!([{"key": {"metric": "count"}, "values": [2.5, 4.5, 5.0, 5.0]}])
    );
    let by_time = run_query(
        count(),
        json!(["HistoryByTime", 3000]),
        json!([["Sum", "Ignore"]]),
    );
    assert_eq!(by_time["series"], json!([{"key": {}, "values": [22, 17, 28]}]));
    let by_pid = run_query(
        json!(["Has", "pid"]),
        json!(["HistoryByNum", 1]),
        json!([["SumBy", "pid", "Ignore", true]]),
    );
    assert_eq!(by_pid["series"][2], json!({"key": {}, "values": [18.0]}));
}

#[test]
fn omits_series_that_ended_before_the_range() {
    let mut history = history();
    history.begin_scan(MonotonicTime::from_millis(12_000));
    history.record(&[("metric", "level"), ("pid", "1")], MetricValue::Integer(7));
    let count = |samples: u64| {
        let rule = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["HistoryByNum", samples], "functions": []});
        let rule = ParsedMetricQuery::parse(&rule, &budget(100)).unwrap();
        match evaluate(&rule, &history, NOW, &mut budget(100)) {
            Ok(MetricQueryResult::Series { series, .. }) => series.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((count(1), count(2)), (1, 3));
}

#[test]
fn returns_latest_values_and_differences() {
    let level = || json!(["Eq", "metric", "level"]);
    let tip = run_query(level(), json!(["Tip"]), json!([]));
    assert_eq!(
        tip["tips"],
        json!([{"key": {"metric": "level", "pid": "1"}, "value": -4, "time": 1_000_000}])
    );
    let difference = run_query(level(), json!(["DiffToAtMost", 3]), json!([]));
    assert_eq!(
        (&difference["tips"][0]["value"], &difference["tips"][0]["since"]),
        (&json!(-3), &json!(994_000))
    );
    let reset = run_query(
        json!(["Eq", "metric", "count"]),
        json!(["DiffToAtMost", 4]),
        json!([]),
    );
    let mut values: Vec<i64> = [0, 1]
        .map(|n| reset["tips"][n]["value"].as_i64().unwrap())
        .to_vec();
    values.sort_unstable();
    assert_eq!(values, [8, 26]);
    let error = run_query(level(), json!(["Tip"]), json!([["Sum", "Ignore"]]));
    assert!(
        error["error"]
            .as_str()
            .unwrap()
            .contains("require sample history")
    );
}

#[test]
fn states_are_queried_with_tip_source() {
    let rule = json!({"series": {"source": "Tip", "condition": ["Has", "pid"]}, "extract": ["Tip"], "functions": []});
    let result = evaluate(
        &ParsedMetricQuery::parse(&rule, &budget(100)).unwrap(),
        &history(),
        NOW,
        &mut budget(100),
    )
    .unwrap();
    let MetricQueryResult::States { states } = result else {
        panic!("{result:?}")
    };
    assert_eq!(
        (
            states[0].text.as_str(),
            states[0].since.as_millis(),
            states[0].time.as_millis()
        ),
        ("sql", 7, 1_000_000)
    );
}

#[test]
fn handles_oversized_queries_empty_results_and_counter_corrections() {
    let all = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["HistoryByNum", 5], "functions": []});
    let refused = evaluate(
        &ParsedMetricQuery::parse(&all, &budget(14)).unwrap(),
        &history(),
        NOW,
        &mut budget(14),
    )
    .unwrap_err();
    assert!(
        refused.starts_with("the query is too large (3 series with 5 samples"),
        "{refused}"
    );
    let none = run_query(
        json!(["Has", "x"]),
        json!(["HistoryByNum", 2]),
        json!([["NonNegativeDerivative"], ["Sum", "Ignore"]]),
    );
    assert_eq!(none["series"], json!([]));
    let change = |new, old| MetricSampleValue::Counter(new).change_since(MetricSampleValue::Counter(old));
    assert_eq!(
        [change(999, 1000), change(5, 1000)],
        [MetricSampleValue::Counter(0), MetricSampleValue::Counter(5)]
    );
}

/// Simulates a wall clock that jumps one hour forward and then two hours back.
#[test]
fn wall_clock_jumps_do_not_affect_sample_spacing() {
    const HOUR: i64 = 3_600_000;
    let (mut clock, mut history) = (WallAndMonotonicClock::default(), MetricHistory::new(LIMITS));
    for (pass, jump) in [0, 0, HOUR, HOUR, -HOUR, -HOUR, 0].into_iter().enumerate() {
        let since = 2000 * pass as u64;
        let wall = (1_900_000_000_000 + since).saturating_add_signed(jump);
        let now = clock.combine(
            UnixTime::from_millis(wall),
            MonotonicTime::from_millis(50_000 + since),
        );
        history.begin_scan(now.monotonic);
        history.record(&[("metric", "count")], MetricValue::Counter(pass as u64));
        let rule = json!({"series": {"source": "Fine", "condition": ["Has", "metric"]}, "extract": ["HistoryByNum", 99],
            "functions": [["NonNegativeDerivative"]]});
        let rule = ParsedMetricQuery::parse(&rule, &budget(100)).unwrap();
        let result = serde_json::to_value(evaluate(&rule, &history, now, &mut budget(100)).unwrap()).unwrap();
        let times: Vec<u64> = (0..pass as u64)
            .map(|age| now.wall.as_millis() - 2000 * age)
            .collect();
        assert_eq!(result["times"], json!(times));
        assert_eq!(result["series"][0]["values"], json!(vec![0.5; pass]));
    }
}

#[test]
fn sums_tolerate_extreme_values() {
    let change = |new, old| MetricSampleValue::Counter(new).change_since(MetricSampleValue::Counter(old));
    assert_eq!(
        change(3, u64::MAX),
        MetricSampleValue::Counter(3),
        "it has begun anew"
    );
    let mut history = MetricHistory::new(LIMITS);
    history.begin_scan(NOW.monotonic);
    let values = [f64::NAN, f64::NEG_INFINITY, -0.0, 0.75];
    for (pid, value) in values.into_iter().enumerate() {
        history.record(
            &[("metric", "load"), ("pid", &pid.to_string())],
            MetricValue::Float(value),
        );
    }
    history.record(&[("metric", "low"), ("pid", "1")], MetricValue::Integer(i64::MIN));
    history.record(&[("metric", "low"), ("pid", "2")], MetricValue::Integer(-1));
    let rule = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["HistoryByNum", 1],
        "functions": [["SumBy", "metric", "Ignore", false]]});
    let rule = ParsedMetricQuery::parse(&rule, &budget(100)).unwrap();
    let result = serde_json::to_value(evaluate(&rule, &history, NOW, &mut budget(100)).unwrap()).unwrap();
    assert_eq!(
        result["series"],
        json!([{"key": {"metric": "load"}, "values": [0.75]}, {"key": {"metric": "low"}, "values": [i64::MIN]}])
    );
}

#[test]
fn query_times_out_when_cpu_budget_is_exhausted() {
    let rule = json!({"series": {"source": "Fine", "condition": ["Has", "pid"]}, "extract": ["Tip"], "functions": []});
    let mut exhausted = MetricQueryBudget {
        remaining_samples: 100,
        cpu_deadline: Duration::ZERO,
    };
    while sys::monotonic::thread_cpu_millis() == 0 {}
    let rule = ParsedMetricQuery::parse(&rule, &exhausted).unwrap();
    let error = evaluate(&rule, &history(), NOW, &mut exhausted).unwrap_err();
    assert!(error.starts_with("the query timed out after 500 ms"), "{error}");
}

#[test]
fn derived_labels_select_and_group_the_samples_of_each_release() {
    let mut history = MetricHistory::new(LIMITS);
    let labels = [
        ("cgroup", "system.lithos.lithos.shop:web.0"),
        ("metric", "calls"),
        ("service", "bank"),
    ];
    for (scan, release) in (1..).zip(["v1", "v1", "v2", "v2"]) {
        history.begin_scan(MonotonicTime::from_millis(scan * 1000));
        history.record_release(&TimeSeriesKey::new(&[("state", "shop/web.0")]), release);
        history.record(&labels, MetricValue::Counter(scan * scan));
        history.record(
            &[("cgroup", "lithos.blog:db.0"), ("metric", "calls")],
            MetricValue::Counter(0),
        );
    }
    let query = |label: &str, value: &str, extract: Json, functions: Json| {
        let series = json!({"source": "Fine", "condition": ["Eq", label, value]});
        let rule = json!({"series": series, "extract": extract, "functions": functions});
        let query = ParsedMetricQuery::parse(&rule, &budget(100)).unwrap();
        json!(evaluate(&query, &history, NOW, &mut budget(100)).unwrap())
    };
    let tips = |label, value| query(label, value, json!(["Tip"]), json!([]))["tips"].take();
    let shop = tips("application", "shop");
    assert_eq!(shop[0]["key"], json!(TimeSeriesKey::new(&labels)));
    assert_eq!(
        shop[0]["owner"],
        json!({"application": "shop", "service": "web", "instance": "web.0", "release": "v2"})
    );
    for (label, value) in [("service", "web"), ("service", "bank"), ("release", "v2")] {
        assert_eq!(tips(label, value), shop, "{label}={value}");
    }
    assert_eq!(tips("release", "v1"), json!([]));

    let rates = |label, value, by: &str| {
        let functions = json!([["NonNegativeDerivative"], ["SumBy", by, "Ignore", false]]);
        query(label, value, json!(["HistoryByNum", 4]), functions)["series"].take()
    };
    assert_eq!(
        rates("metric", "calls", "release"),
        json!([
            {"key": {"release": "v1"}, "values": [null, null, 3.0]},
            {"key": {"release": "v2"}, "values": [7.0, 5.0]},
        ])
    );
    assert_eq!(
        rates("release", "v1", "service"),
        json!([{"key": {"service": "bank"}, "values": [null, null, 3.0]}])
    );
}
