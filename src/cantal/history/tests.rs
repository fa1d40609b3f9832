//! Tests of the history with many scans and series.

use super::*;
use crate::cluster::Now;

pub const LIMITS: Limits = Limits {
    age: 3_600_000,
    series: 100_000,
    bytes: 256 << 20,
    day: 24 << 20,
};

fn history(limits: Limits, passes: u64, mut record: impl FnMut(&mut History, u64)) -> History {
    let mut history = History::new(limits);
    for pass in 0..passes {
        history.begin(1000 + pass * 2000);
        record(&mut history, pass);
    }
    history
}

#[test]
fn samples_lie_at_their_passes() {
    let history = history(LIMITS, 6, |history, pass| {
        if pass != 2 && pass != 5 {
            history.record(&[("metric", "level")], Value::Integer(10 - pass as i64));
            history.record(&[("metric", "level")], Value::Integer(77));
        }
        if pass > 3 {
            history.record(&[("metric", "young")], Value::Counter(pass));
        }
    });
    let get = |name| history.get(&[("metric", name)]).unwrap();
    assert_eq!(
        get("level").samples(99),
        [None, Some(6), Some(7), None, Some(9), Some(10)]
    );
    assert_eq!(get("level").samples(3), [None, Some(6), Some(7)]);
    assert_eq!(get("level").last(), (6, 1));
    assert_eq!(get("young").samples(99), [Some(5), Some(4)]);
    assert_eq!(history.times().take(2).collect::<Vec<_>>(), [11_000, 9000]);
}

#[test]
fn an_hour_is_kept_and_the_dead_go() {
    let history = history(LIMITS, 4000, |history, pass| {
        history.record(&[("metric", "alive")], Value::Counter(pass * 100));
        if pass < 1000 {
            history.record(&[("metric", "dead"), ("pid", "7")], Value::Counter(pass));
        }
    });
    assert_eq!((history.count(), history.times().count()), (1, 1801));
    let alive = history.get(&[("metric", "alive")]).unwrap();
    let samples = alive.samples(usize::MAX);
    assert_eq!(
        (samples.len(), samples[0], samples[1800]),
        (1801, Some(399_900), Some(219_900))
    );
    // Two bytes per sample, up to 64 scans not yet trimmed, and some slack.
    assert!(
        history.bytes() < (1801 + 64) * 2 * 17 / 16 + 1500,
        "{}",
        history.bytes()
    );
}

#[test]
fn slots_lead_to_their_key_also_after_it_was_forgotten() {
    let mut history = History::new(Limits {
        age: 10_000,
        ..LIMITS
    });
    let (mut a, mut b) = (Slot::default(), Slot::default());
    for pass in 0..500 {
        history.begin(pass * 2000);
        if pass % 250 == 0 {
            history.record_at(&mut a, || Key::new(&[("metric", "a")]), Value::Counter(pass));
        } else {
            history.record_at(&mut b, || Key::new(&[("metric", "b")]), Value::Counter(pass));
        }
    }
    assert_eq!(history.get(&[("metric", "b")]).unwrap().last(), (499, 0));
    assert_eq!(history.count(), 1);
    history.record_at(&mut a, || Key::new(&[("metric", "a")]), Value::Counter(7));
    assert_eq!(history.get(&[("metric", "a")]).unwrap().last(), (7, 0));
}

#[test]
fn limits_hold_and_what_was_refused_is_counted() {
    let limits = Limits {
        series: 10,
        bytes: 60_000,
        ..LIMITS
    };
    let history = history(limits, 3000, |history, pass| {
        for series in 0..12 {
            let value = Value::Float((pass as f64 + 1.0) / 7.0);
            let key = [("group", "web"), ("metric", &*series.to_string()), ("pid", "7")];
            history.record(&key, value);
        }
        // New node metrics are accepted even when application metrics have reached the series limit.
        if pass > 9 {
            history.record(&[("metric", "x")], Value::Counter(pass));
        }
    });
    assert_eq!((history.count(), history.refused()), (11, 6000));
    assert!(history.bytes() < 60_000 + 2 * 64 * 10 * 9, "{}", history.bytes());
    assert!(history.times().count() > 400);
}

#[test]
fn a_changed_kind_begins_anew_and_states_end() {
    let history = history(LIMITS, 40, |history, pass| {
        let value = if pass < 20 {
            Value::Counter(5)
        } else {
            Value::Integer(-1)
        };
        history.record(&[("metric", "x")], value);
        for (name, until) in [("old", 2), ("new", 39)] {
            if pass <= until {
                history.record(&[("state", name)], Value::State(pass, "sql".into()));
            }
        }
    });
    let x = history.get(&[("metric", "x")]).unwrap();
    assert_eq!((x.kind(), x.samples(99).len()), (Kind::Integer, 20));
    let states: Vec<_> = history.states().map(|(key, state)| (key, state.since)).collect();
    assert_eq!(states, [(Key::new(&[("state", "new")]), 39)]);
}

/// Returns the anonymous resident memory of this process, in bytes.
fn memory() -> usize {
    let status = std::fs::read("/proc/self/status").unwrap();
    crate::sys::proc::kilobytes(&status, "RssAnon").unwrap() as usize
}

/// Of every 100 series, 60 are counters, 20 integer gauges and 20 float gauges. Half of them change every
/// second.
#[test]
fn an_hour_of_busy_series_takes_little_more_than_two_bytes_a_sample() {
    let series = std::env::var("SERIES").map_or(300, |text| text.parse().unwrap());
    let mut random = crate::cluster::Random::new(1);
    let mut values = vec![0u64; series];
    let mut slots = vec![Slot::default(); series];
    let (before, mut most) = (memory(), 0);
    let history = history(LIMITS, 1800, |history, _| {
        most = most.max(memory().saturating_sub(before));
        for (index, (value, slot)) in values.iter_mut().zip(&mut slots).enumerate() {
            let changes = random.number() % 2 + random.number() % 2;
            *value += (0..changes).map(|_| random.between(0, 999)).sum::<u64>();
            let value = match index % 100 {
                0..60 => Value::Counter(*value),
                60..80 => Value::Integer(*value as i64),
                _ => Value::Float(*value as f64 / 100.0),
            };
            let metric = index.to_string();
            let key = || Key::new(&[("group", "load"), ("metric", &metric), ("pid", "12345")]);
            history.record_at(slot, key, value);
        }
    });
    let (hour, day) = (history.bytes(), history.day().bytes());
    println!("{series} series: {hour} bytes the hour, {day} the day; the process took {most} at most");
    assert!(hour * 10 < series * 1800 * 22, "{hour}");
}

/// Reruns the test `name` in a separate process, so that other tests do not affect its memory usage. Returns
/// `false` when called in that process, where the test body should run.
fn is_begun_alone(name: &str) -> bool {
    if std::env::var_os("ALONE").is_some() {
        return false;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let name = format!("cantal::history::tests::{name}");
    let status = command
        .args(["--exact", &name, "--nocapture"])
        .env("ALONE", "1")
        .status();
    assert!(status.unwrap().success());
    true
}

/// Simulates 1,000 new processes per minute that live for 12 seconds each, alongside long-running
/// applications.
#[test]
fn memory_keeps_to_its_limit_while_processes_come_and_go() {
    if is_begun_alone("memory_stays_within_limit_under_process_churn") {
        return;
    }
    let limits = Limits {
        series: 5000,
        bytes: 3 << 20,
        day: 1 << 18,
        ..LIMITS
    };
    let (before, mut most, mut pid) = (memory(), 0, 0u64);
    let history = history(limits, 1800, |history, pass| {
        for series in 0..100u64 {
            let key = [("group", "web"), ("metric", &*series.to_string()), ("pid", "1")];
            history.record(&key, Value::Counter(pass * series));
        }
        pid = pass * 1000 / 30;
        for pid in pid.saturating_sub(200)..pid {
            for metric in ["system_time", "user_time", "rss", "vsize"] {
                let key = [("metric", metric), ("pid", &*(pid + 1000).to_string())];
                history.record(&key, Value::Counter(pass * pid % 100_000));
            }
        }
        most = most.max(memory().saturating_sub(before));
    });
    println!("{most} bytes at most, {} series", history.count());
    assert!(most * 100 < (limits.bytes + limits.day) * 105, "{most}");
    assert_eq!(history.refused(), 0);
    // Long-running series have lost no samples, and recently exited processes are still present.
    let lasts = history.get(&[("group", "web"), ("metric", "7"), ("pid", "1")]);
    assert_eq!(lasts.unwrap().samples(9999).len(), 1800);
    let ended = (pid + 900).to_string();
    assert!(
        history.get(&[("metric", "rss"), ("pid", &ended)]).is_some(),
        "{ended}"
    );
}

#[test]
fn a_day_has_what_lasts_in_half_minutes() {
    let history = history(LIMITS, 200, |history, pass| {
        history.record(&[("metric", "count")], Value::Counter(pass * 10));
        history.record(&[("metric", "level")], Value::Integer(-(pass as i64 % 15)));
        if pass >= 100 {
            history.record(&[("metric", "load")], Value::Float(0.1 * (pass % 3) as f64));
        }
        history.record(&[("metric", "rss"), ("pid", "7")], Value::Integer(1));
        let program = [("group", "web"), ("metric", "requests"), ("pid", "7")];
        history.record(&program, Value::Counter(pass));
    });
    let get = |name, of| {
        let key = Key::new(&[("metric", name)]);
        let (kind, values) = history.day().samples(&key, of, 3).unwrap();
        let number = |bits| {
            if kind == Kind::Float {
                f64::from_bits(bits)
            } else {
                bits as i64 as f64
            }
        };
        values
            .into_iter()
            .map(|bits| bits.map(number))
            .collect::<Vec<_>>()
    };
    assert_eq!(history.day().keys().count(), 4, "single processes are not in it");
    assert_eq!(history.day().times().len(), 13);
    let last = get("count", Of::Mean);
    assert!(
        last.windows(2)
            .all(|pair| pair[0].unwrap() - pair[1].unwrap() == 150.0),
        "{last:?}"
    );
    assert_eq!(get("level", Of::Mean), [Some(-7.0); 3]);
    assert_eq!(
        (get("level", Of::Min)[0], get("level", Of::Max)[0]),
        (Some(-14.0), Some(0.0))
    );
    assert!((get("load", Of::Mean)[0].unwrap() - 0.1).abs() < 1e-9);
}

#[test]
fn a_day_keeps_to_its_limit() {
    let limits = Limits {
        day: 60_000,
        ..LIMITS
    };
    let mut most = 0;
    let history = history(limits, 43_200, |history, pass| {
        for series in 0..4 {
            let noise = (pass * 7919 + series * 104_729) % 1_000_003;
            history.record(&[("metric", &series.to_string())], Value::Integer(noise as i64));
        }
        most = most.max(history.day.bytes);
    });
    assert!(most <= 60_000 * 105 / 100, "{most}");
    assert_eq!(history.day().times().len(), 2879);
    let (_, values) = history
        .day()
        .samples(&Key::new(&[("metric", "1")]), Of::Max, 9999)
        .unwrap();
    assert!(
        values.len() > 500 && values.iter().all(Option::is_some),
        "{}",
        values.len()
    );
}

#[test]
fn a_history_of_release_0_10_loads() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/0.10.0/cantal/history"
    );
    let now = Now {
        wall: 1_798_277_000_000,
        steady: 5000,
    };
    let mut history = History::new(LIMITS);
    history.load(file.as_ref(), now).unwrap();
    let samples = history.get(&[("metric", "load_avg_1min")]).unwrap().samples(9999);
    assert!(
        samples.len() > 5 && samples.iter().all(Option::is_some),
        "{samples:?}"
    );
    assert_eq!(samples.len(), history.times().count());
}

#[test]
fn a_saved_history_comes_back_whole_or_not_at_all() {
    let dir = crate::sys::fs::tests::Temp::new();
    let file = dir.0.join("history");
    let record = |history: &mut History, pass: u64| {
        history.record(&[("metric", "count")], Value::Counter(pass * 10));
        if pass % 2 == 0 {
            history.record(&[("metric", "load")], Value::Float(pass as f64 / 7.0));
        }
    };
    let before = history(LIMITS, 100, record);
    let now = Now {
        wall: 1_900_000_000_000,
        steady: 200_000,
    };
    let size = before.save(&file, now).unwrap();
    assert_eq!(size, std::fs::metadata(&file).unwrap().len());
    // Simulate a reboot, which resets the monotonic clock.
    let later = Now {
        wall: now.wall + 60_000,
        steady: 5000,
    };
    let mut after = History::new(LIMITS);
    after.load(&file, later).unwrap();
    let dates = |history: &History, now: Now| history.times().map(|at| now.past(at)).collect::<Vec<_>>();
    assert_eq!(dates(&after, later), dates(&before, now));
    after.begin(later.steady);
    record(&mut after, 100);
    for name in ["count", "load"] {
        let samples = |history: &History| history.get(&[("metric", name)]).unwrap().samples(9999);
        assert_eq!(samples(&after)[1..], samples(&before), "{name}");
    }
    assert_eq!(after.day().times().len(), before.day().times().len() + 1);
    // If the wall clock was set back by an hour, all loaded samples must still be in the past.
    let early = Now {
        wall: now.wall - 3_600_000,
        steady: 5000,
    };
    let mut shifted = History::new(LIMITS);
    shifted.load(&file, early).unwrap();
    let times: Vec<_> = shifted.times().collect();
    assert!(
        times[0] < 5000 && times.windows(2).all(|pair| pair[0] > pair[1]),
        "{times:?}"
    );
    // An agent with a lower series limit loads only that many series.
    let mut smaller = History::new(Limits { series: 1, ..LIMITS });
    smaller.load(&file, later).unwrap();
    assert_eq!((smaller.count(), smaller.day().keys().count()), (1, 2));
    // Nothing is loaded from a truncated or corrupt file.
    let whole = std::fs::read(&file).unwrap();
    for (length, change) in [(0, 0), (10, 0), (whole.len() - 1, 0), (whole.len(), 1)] {
        let mut bytes = whole[..length].to_vec();
        if let Some(byte) = bytes.get_mut(length / 2) {
            *byte ^= change;
        }
        std::fs::write(&file, bytes).unwrap();
        let mut history = History::new(LIMITS);
        assert!(
            history.load(&file, now).is_err() && history.count() == 0,
            "{length}"
        );
    }
    // The temporary file is removed if it cannot be renamed into place.
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    assert!(before.save(&file, now).is_err());
    assert_eq!(std::fs::read_dir(&dir.0).unwrap().count(), 1);
}
