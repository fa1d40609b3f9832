//! Tests of the history with many scans and series.

use cluster::ClockReading;

use super::*;

pub const LIMITS: MetricHistoryLimits = MetricHistoryLimits {
    max_age: Duration::from_secs(3600),
    max_series: 100_000,
    max_bytes: 256 << 20,
    max_day_bytes: 24 << 20,
};

fn build_history(
    limits: MetricHistoryLimits,
    passes: u64,
    mut record: impl FnMut(&mut MetricHistory, u64),
) -> MetricHistory {
    let mut history = MetricHistory::new(limits);
    for pass in 0..passes {
        history.begin_scan(MonotonicTime::from_millis(1000 + pass * 2000));
        record(&mut history, pass);
    }
    history
}

#[test]
fn samples_are_aligned_with_scans() {
    let history = build_history(LIMITS, 6, |history, pass| {
        if pass != 2 && pass != 5 {
            history.record(&[("metric", "level")], MetricValue::Integer(10 - pass as i64));
            history.record(&[("metric", "level")], MetricValue::Integer(77));
        }
        if pass > 3 {
            history.record(&[("metric", "young")], MetricValue::Counter(pass));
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
fn keeps_one_hour_and_drops_expired_series() {
    let history = build_history(LIMITS, 4000, |history, pass| {
        history.record(&[("metric", "alive")], MetricValue::Counter(pass * 100));
        if pass < 1000 {
            history.record(&[("metric", "dead"), ("pid", "7")], MetricValue::Counter(pass));
        }
    });
    assert_eq!((history.count(), history.times().count()), (1, 1801));
    let alive = history.get(&[("metric", "alive")]).unwrap();
    let samples = alive.samples(usize::MAX);
    assert_eq!(
        (samples.len(), samples[0], samples[1800]),
        (1801, Some(399_900), Some(219_900))
    );
    // The asserted memory bound allows two bytes per sample, plus some slack. It includes the samples of up
    // to 64 scans that have expired but have not been dropped yet.
    assert!(
        history.memory_bytes() < (1801 + 64) * 2 * 17 / 16 + 1500,
        "{}",
        history.memory_bytes()
    );
}

#[test]
fn slot_resolves_to_its_key_after_series_expired() {
    let mut history = MetricHistory::new(MetricHistoryLimits {
        max_age: Duration::from_secs(10),
        ..LIMITS
    });
    let (mut a, mut b) = (CachedSeriesIndex::default(), CachedSeriesIndex::default());
    for pass in 0..500 {
        history.begin_scan(MonotonicTime::from_millis(pass * 2000));
        if pass % 250 == 0 {
            history.record_cached(
                &mut a,
                || TimeSeriesKey::new(&[("metric", "a")]),
                MetricValue::Counter(pass),
            );
        } else {
            history.record_cached(
                &mut b,
                || TimeSeriesKey::new(&[("metric", "b")]),
                MetricValue::Counter(pass),
            );
        }
    }
    assert_eq!(history.get(&[("metric", "b")]).unwrap().last(), (499, 0));
    assert_eq!(history.count(), 1);
    history.record_cached(
        &mut a,
        || TimeSeriesKey::new(&[("metric", "a")]),
        MetricValue::Counter(7),
    );
    assert_eq!(history.get(&[("metric", "a")]).unwrap().last(), (7, 0));
}

#[test]
fn enforces_limits_and_counts_rejected_samples() {
    let limits = MetricHistoryLimits {
        max_series: 10,
        max_bytes: 60_000,
        ..LIMITS
    };
    let history = build_history(limits, 3000, |history, pass| {
        for series in 0..12 {
            let value = MetricValue::Float((pass as f64 + 1.0) / 7.0);
            let key = [("group", "web"), ("metric", &*series.to_string()), ("pid", "7")];
            history.record(&key, value);
        }
        // New node metrics are accepted even when application metrics have reached the series limit.
        if pass > 9 {
            history.record(&[("metric", "x")], MetricValue::Counter(pass));
        }
    });
    assert_eq!((history.count(), history.rejected_count()), (11, 6000));
    assert!(
        history.memory_bytes() < 60_000 + 2 * 64 * 10 * 9,
        "{}",
        history.memory_bytes()
    );
    assert!(history.times().count() > 400);
}

#[test]
fn kind_change_restarts_series_and_states_expire() {
    let history = build_history(LIMITS, 40, |history, pass| {
        let value = if pass < 20 {
            MetricValue::Counter(5)
        } else {
            MetricValue::Integer(-1)
        };
        history.record(&[("metric", "x")], value);
        for (name, until) in [("old", 2), ("new", 39)] {
            if pass <= until {
                history.record(&[("state", name)], MetricValue::State(pass, "sql".into()));
            }
        }
    });
    let x = history.get(&[("metric", "x")]).unwrap();
    assert_eq!((x.kind(), x.samples(99).len()), (SampleNumericType::Integer, 20));
    let states: Vec<_> = history
        .states()
        .map(|(key, state)| (key, state.since.as_millis()))
        .collect();
    assert_eq!(states, [(TimeSeriesKey::new(&[("state", "new")]), 39)]);
}

/// Returns the anonymous resident memory of this process, in bytes.
fn anonymous_rss() -> usize {
    let status = std::fs::read("/proc/self/status").unwrap();
    sys::proc::size_field_bytes(&status, "RssAnon").unwrap() as usize
}

/// The simulated series are 60% counters, 20% integer gauges and 20% float gauges. Half of the series change
/// every second. A sample must take at most 2.2 bytes. With 10,000 series, that is 38 MB for the detailed hour and
/// 11 MB for the coarse day, as `SERIES=10000 cargo test busy_series -- --nocapture` prints.
#[test]
fn busy_series_use_about_two_bytes_per_sample() {
    let series = std::env::var("SERIES").map_or(300, |text| text.parse().unwrap());
    let mut random = cluster::SeededRng::new(1);
    let mut values = vec![0u64; series];
    let mut slots = vec![CachedSeriesIndex::default(); series];
    let (before, mut peak_bytes) = (anonymous_rss(), 0);
    let history = build_history(LIMITS, 1800, |history, _| {
        peak_bytes = peak_bytes.max(anonymous_rss().saturating_sub(before));
        for (index, (value, slot)) in values.iter_mut().zip(&mut slots).enumerate() {
            let changes = random.next_u64() % 2 + random.next_u64() % 2;
            *value += (0..changes).map(|_| random.between(0, 999)).sum::<u64>();
            let value = match index % 100 {
                0..60 => MetricValue::Counter(*value),
                60..80 => MetricValue::Integer(*value as i64),
                _ => MetricValue::Float(*value as f64 / 100.0),
            };
            let metric = index.to_string();
            let key = || TimeSeriesKey::new(&[("group", "load"), ("metric", &metric), ("pid", "12345")]);
            history.record_cached(slot, key, value);
        }
    });
    let (hour, day) = (history.memory_bytes(), history.day().bytes());
    println!("{series} series: {hour} bytes the hour, {day} the day; the process took {peak_bytes} at most");
    assert!(hour * 10 < series * 1800 * 22, "{hour}");
}

/// Reruns the test `name` in a child process, so that other tests do not affect its memory usage. Returns
/// `true` in the parent process. Returns `false` in the child process, where the caller should run the test
/// body.
fn rerun_in_subprocess(name: &str) -> bool {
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
/// applications. Memory may exceed its limit by at most 5%, and no new series may be rejected.
#[test]
fn memory_stays_within_limit_under_process_churn() {
    if rerun_in_subprocess("memory_stays_within_limit_under_process_churn") {
        return;
    }
    let limits = MetricHistoryLimits {
        max_series: 5000,
        max_bytes: 3 << 20,
        max_day_bytes: 1 << 18,
        ..LIMITS
    };
    let (before, mut peak_bytes, mut pid) = (anonymous_rss(), 0, 0u64);
    let history = build_history(limits, 1800, |history, pass| {
        for series in 0..100u64 {
            let key = [("group", "web"), ("metric", &*series.to_string()), ("pid", "1")];
            history.record(&key, MetricValue::Counter(pass * series));
        }
        pid = pass * 1000 / 30;
        for pid in pid.saturating_sub(200)..pid {
            for metric in ["system_time", "user_time", "rss", "vsize"] {
                let key = [("metric", metric), ("pid", &*(pid + 1000).to_string())];
                history.record(&key, MetricValue::Counter(pass * pid % 100_000));
            }
        }
        peak_bytes = peak_bytes.max(anonymous_rss().saturating_sub(before));
    });
    println!("{peak_bytes} bytes at most, {} series", history.count());
    assert!(
        peak_bytes * 100 < (limits.max_bytes + limits.max_day_bytes) * 105,
        "{peak_bytes}"
    );
    assert_eq!(history.rejected_count(), 0);
    // The series of long-running processes have lost no samples, and the series of recently exited processes
    // are still present.
    let long_running = history.get(&[("group", "web"), ("metric", "7"), ("pid", "1")]);
    assert_eq!(long_running.unwrap().samples(9999).len(), 1800);
    let ended = (pid + 900).to_string();
    assert!(
        history.get(&[("metric", "rss"), ("pid", &ended)]).is_some(),
        "{ended}"
    );
}

#[test]
fn day_history_downsamples_to_30_second_buckets() {
    let history = build_history(LIMITS, 200, |history, pass| {
        history.record(&[("metric", "count")], MetricValue::Counter(pass * 10));
        history.record(&[("metric", "level")], MetricValue::Integer(-(pass as i64 % 15)));
        if pass >= 100 {
            history.record(&[("metric", "load")], MetricValue::Float(0.1 * (pass % 3) as f64));
        }
        history.record(&[("metric", "rss"), ("pid", "7")], MetricValue::Integer(1));
        let program = [("group", "web"), ("metric", "requests"), ("pid", "7")];
        history.record(&program, MetricValue::Counter(pass));
    });
    let get = |name, statistic| {
        let key = TimeSeriesKey::new(&[("metric", name)]);
        let (kind, values) = history.day().samples(&key, statistic, 3).unwrap();
        let number = |bits| {
            if kind == SampleNumericType::Float {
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
    let last = get("count", GaugeBucketStatistic::Mean);
    assert!(
        last.windows(2)
            .all(|pair| pair[0].unwrap() - pair[1].unwrap() == 150.0),
        "{last:?}"
    );
    assert_eq!(get("level", GaugeBucketStatistic::Mean), [Some(-7.0); 3]);
    assert_eq!(
        (
            get("level", GaugeBucketStatistic::Min)[0],
            get("level", GaugeBucketStatistic::Max)[0]
        ),
        (Some(-14.0), Some(0.0))
    );
    assert!((get("load", GaugeBucketStatistic::Mean)[0].unwrap() - 0.1).abs() < 1e-9);
}

/// The coarse history never exceeds its limit, which is 24 MiB in the agent.
#[test]
fn day_history_stays_within_memory_limit() {
    let limits = MetricHistoryLimits {
        max_day_bytes: 60_000,
        ..LIMITS
    };
    let mut peak_bytes = 0;
    let history = build_history(limits, 43_200, |history, pass| {
        for series in 0..4 {
            let noise = (pass * 7919 + series * 104_729) % 1_000_003;
            history.record(
                &[("metric", &series.to_string())],
                MetricValue::Integer(noise as i64),
            );
        }
        peak_bytes = peak_bytes.max(history.day.bytes);
    });
    assert!(peak_bytes <= 60_000 * 105 / 100, "{peak_bytes}");
    assert_eq!(history.day().times().len(), 2879);
    let (_, values) = history
        .day()
        .samples(
            &TimeSeriesKey::new(&[("metric", "1")]),
            GaugeBucketStatistic::Max,
            9999,
        )
        .unwrap();
    assert!(
        values.len() > 500 && values.iter().all(Option::is_some),
        "{}",
        values.len()
    );
}

#[test]
fn saved_history_loads_completely_or_not_at_all() {
    let dir = sys::testing::TestTempDir::new();
    let file = dir.0.join("history");
    let record = |history: &mut MetricHistory, pass: u64| {
        history.record(&[("metric", "count")], MetricValue::Counter(pass * 10));
        if pass.is_multiple_of(2) {
            history.record(&[("metric", "load")], MetricValue::Float(pass as f64 / 7.0));
        }
    };
    let before = build_history(LIMITS, 100, record);
    let now = ClockReading {
        wall: UnixTime::from_millis(1_900_000_000_000),
        monotonic: MonotonicTime::from_millis(200_000),
    };
    let size = before.save(&file, now).unwrap();
    assert_eq!(size, std::fs::metadata(&file).unwrap().len());
    // Simulate a reboot, which resets the monotonic clock.
    let later = ClockReading {
        wall: now.wall + Duration::from_secs(60),
        monotonic: MonotonicTime::from_millis(5000),
    };
    let mut after = MetricHistory::new(LIMITS);
    after.load(&file, later).unwrap();
    let dates = |history: &MetricHistory, now: ClockReading| {
        history
            .times()
            .map(|at| now.signed_to_wall_time(at))
            .collect::<Vec<_>>()
    };
    assert_eq!(dates(&after, later), dates(&before, now));
    after.begin_scan(later.monotonic);
    record(&mut after, 100);
    for name in ["count", "load"] {
        let samples = |history: &MetricHistory| history.get(&[("metric", name)]).unwrap().samples(9999);
        assert_eq!(samples(&after)[1..], samples(&before), "{name}");
    }
    assert_eq!(after.day().times().len(), before.day().times().len() + 1);
    // If the wall clock was set back by an hour, all loaded samples must still be in the past.
    let early = ClockReading {
        wall: now.wall - Duration::from_secs(3600),
        monotonic: MonotonicTime::from_millis(5000),
    };
    let mut shifted = MetricHistory::new(LIMITS);
    shifted.load(&file, early).unwrap();
    let times: Vec<_> = shifted.times().collect();
    assert!(
        times[0] < 5000 && times.windows(2).all(|pair| pair[0] > pair[1]),
        "{times:?}"
    );
    // An agent with a lower limit on the number of series loads only as many series as its limit allows.
    let mut smaller = MetricHistory::new(MetricHistoryLimits {
        max_series: 1,
        ..LIMITS
    });
    smaller.load(&file, later).unwrap();
    assert_eq!((smaller.count(), smaller.day().keys().count()), (1, 2));
    // Nothing is loaded from a truncated or corrupt file.
    let original = std::fs::read(&file).unwrap();
    for (length, change) in [(0, 0), (10, 0), (original.len() - 1, 0), (original.len(), 1)] {
        let mut bytes = original[..length].to_vec();
        if let Some(byte) = bytes.get_mut(length / 2) {
            *byte ^= change;
        }
        std::fs::write(&file, bytes).unwrap();
        let mut history = MetricHistory::new(LIMITS);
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

/// Returns the increases of a monthly counter, newest first.
fn monthly_increases(history: &MetricHistory, labels: &[(&str, &str)]) -> Vec<u64> {
    let key = TimeSeriesKey::new(labels);
    let (_, values) = history
        .month()
        .samples(&key, GaugeBucketStatistic::Mean, 9999)
        .unwrap();
    let increases = values
        .array_windows()
        .map(|[new, old]| new.unwrap() - old.unwrap());
    increases.collect()
}

#[test]
fn a_month_follows_a_service_across_releases_and_a_reboot() {
    const SCAN_MS: u64 = 600_000;
    let dir = sys::testing::TestTempDir::new();
    // Each release starts new processes, whose counters start at zero.
    let record = |history: &mut MetricHistory, scan: u64| {
        let (release, age) = (scan / 500, scan % 500 + 1);
        for instance in [release * 2, release * 2 + 1] {
            let cgroup = format!("lithos.shop:web.{instance}");
            let key = |metric| [("cgroup", cgroup.as_str()), ("metric", metric)];
            history.record(&key("cgroup.cpu.usage"), MetricValue::Counter(age * 10));
            history.record(&key("cgroup.memory.working_set"), MetricValue::Integer(100));
            let forged = [key("responses").as_slice(), &[("group", "proxy"), ("pid", "7")]].concat();
            history.record(&forged, MetricValue::Counter(age));
        }
        let pid = release.to_string();
        let proxy = [
            ("application", "shop"),
            ("group", "proxy"),
            ("metric", "responses"),
            ("pid", &pid),
        ];
        history.record(&proxy, MetricValue::Counter(age));
    };
    let clock = |scan: u64, uptime: u64| ClockReading {
        wall: UnixTime::from_millis(1_900_000_000_000 + scan * SCAN_MS),
        monotonic: MonotonicTime::from_millis(uptime * SCAN_MS),
    };
    let (mut history, mut uptime) = (MetricHistory::new(LIMITS), 0);
    for scan in 0..40 * 144 {
        if scan == 3000 {
            history.save(&dir.0.join("history"), clock(scan, uptime)).unwrap();
            (history, uptime) = (MetricHistory::new(LIMITS), 0);
            history.load(&dir.0.join("history"), clock(scan, 0)).unwrap();
        }
        history.begin_scan(clock(scan, uptime).monotonic);
        record(&mut history, scan);
        uptime += 1;
    }
    assert_eq!(history.month().keys().count(), 3);
    let service = |metric| [("application", "shop"), ("metric", metric), ("service", "web")];
    let cpu = monthly_increases(&history, &service("cgroup.cpu.usage"));
    assert_eq!(cpu.len(), 36 * 24 - 1);
    // The last samples before a restart of the agent are not in the day, which affects two hours.
    assert!(
        cpu.iter().filter(|increase| **increase != 120).count() <= 2,
        "{cpu:?}"
    );
    let requests = monthly_increases(
        &history,
        &[
            ("application", "shop"),
            ("group", "proxy"),
            ("metric", "responses"),
        ],
    );
    assert!(
        requests.iter().filter(|increase| **increase != 6).count() <= 2,
        "{requests:?}"
    );
    let memory = TimeSeriesKey::new(&service("cgroup.memory.working_set"));
    let (_, peaks) = history
        .month()
        .samples(&memory, GaugeBucketStatistic::Max, 9999)
        .unwrap();
    assert!(peaks.iter().all(|peak| *peak == Some(200)), "{peaks:?}");
}

#[test]
fn a_month_of_a_hundred_services_and_thirty_applications_takes_less_than_five_mib() {
    let mut month = DownsampledHistory::new(month::MAX_BUCKETS, month::MAX_BYTES);
    let mut random = cluster::SeededRng::new(1);
    // The memory, the CPU time, and the counters of requests and restarts.
    let kinds = [
        (100, SampleNumericType::Integer, 1 << 30),
        (100, SampleNumericType::Counter, 1 << 32),
        (30 * 17 + 100 * 4, SampleNumericType::Counter, 5000),
    ];
    let series = kinds
        .iter()
        .flat_map(|(count, kind, max)| std::iter::repeat_n((*kind, *max), *count));
    let mut series = Vec::from_iter(series.enumerate().map(|(index, (kind, max))| {
        (
            TimeSeriesKey::new(&[("metric", &index.to_string())]),
            kind,
            max,
            0,
        )
    }));
    for hour in 0..month::MAX_BUCKETS as i64 {
        month.push_bucket(hour);
        for (key, kind, max, total) in &mut series {
            let mut bucket = GaugeBucketAccumulator::default();
            *total = random.between(0, *max)
                + if *kind == SampleNumericType::Counter {
                    *total
                } else {
                    0
                };
            bucket.add(*kind, *total);
            month.add(&key.0, SeriesEvictionClass::Node, *kind, bucket);
        }
    }
    println!("{} bytes", month.bytes());
    assert!(month.bytes() < 5 << 20, "{}", month.bytes());
}

#[test]
fn loads_history_file_of_release_0_10() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/fixtures/0.10.0/cantal/history"
    );
    let now = ClockReading {
        wall: UnixTime::from_millis(1_798_277_000_000),
        monotonic: MonotonicTime::from_millis(5000),
    };
    let mut history = MetricHistory::new(LIMITS);
    history.load(file.as_ref(), now).unwrap();
    let samples = history.get(&[("metric", "load_avg_1min")]).unwrap().samples(9999);
    assert!(
        samples.len() > 5 && samples.iter().all(Option::is_some),
        "{samples:?}"
    );
    assert_eq!(samples.len(), history.times().count());
}
