//! Tests of reading application metric files, including malformed and hostile ones.

use std::fs::File;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use common::metrics::{MetricsWriter, PublishedMetricSpec};
use sys::testing::TestTempDir;
use sys::time::MonotonicTime;

use super::files::{MAX_KEY_BYTES, series_key};
use super::*;
use crate::history::TimeSeriesKey;
use sys::path::with_suffix;

fn process() -> ProcessSnapshot {
    ProcessSnapshot {
        pid: std::process::id(),
        uid: nix::unistd::geteuid().as_raw(),
        ..ProcessSnapshot::default()
    }
}

fn application(prefix: &Path) -> MetricPublishingProcess {
    MetricPublishingProcess {
        name: Some("shop".into()),
        ..MetricPublishingProcess::new(prefix, 1)
    }
}

/// Reads the application's metric values, opening its metric files if necessary. Returns `true` if there are
/// values that were not already read for another process.
fn read(
    application: &mut MetricPublishingProcess,
    seen: &mut BTreeSet<(u64, u64)>,
    buffer: &mut Vec<u8>,
) -> io::Result<bool> {
    if application.read(seen, buffer, 1)?.is_some() {
        return Ok(true);
    }
    let process = process();
    let found = application.open_request(&process).open_files();
    application.handle_response(found, &process, 1)?;
    Ok(application.read(seen, buffer, 1)?.is_some())
}

/// Reads and records the application's metrics once. Returns `true` if the `.values` file contained all
/// values.
fn scan_once(application: &mut MetricPublishingProcess, history: &mut MetricHistory) -> io::Result<bool> {
    let mut buffer = Vec::new();
    history.begin_scan(MonotonicTime::from_millis(1));
    Ok(read(application, &mut BTreeSet::new(), &mut buffer)? && {
        let files = application.files.as_mut();
        files.unwrap().record(&buffer, history)
    })
}

/// Opens the files in the same way as the agent does for a new process.
fn open(prefix: &Path) -> io::Result<()> {
    let mut shop = application(prefix);
    let found = shop.open_request(&process()).open_files();
    shop.handle_response(found, &process(), 1)
}

fn value(history: &MetricHistory, metric: &str) -> Option<(u64, u64)> {
    let pid = process().pid.to_string();
    let key = [("appname", "shop"), ("metric", metric), ("pid", &pid)];
    history.get(&key).map(|view| view.last())
}

#[test]
fn agent_overrides_process_identity_labels() {
    let mut process = ProcessSnapshot {
        pid: 7,
        ..ProcessSnapshot::default()
    };
    let json = r#"{"metric":"x","pid":"999","cgroup":"fake","appname":"other"}"#;
    let pairs = |key: TimeSeriesKey| serde_json::to_string(&key).unwrap();
    let found = pairs(series_key(json, &process, Some("shop")).unwrap());
    assert_eq!(found, r#"{"appname":"shop","metric":"x","pid":"7"}"#);
    process.cgroup = Some("system.shop".into());
    let found = pairs(series_key(json, &process, Some("shop")).unwrap());
    assert_eq!(
        found,
        r#"{"appname":"shop","cgroup":"system.shop","metric":"x","pid":"7"}"#
    );
    process.cgroup = Some("lithos.blog:web.0".into());
    let found = pairs(series_key(json, &process, Some("shop")).unwrap());
    assert_eq!(found, r#"{"cgroup":"lithos.blog:web.0","metric":"x","pid":"7"}"#);
    let too_long = format!(r#"{{"metric":"{}"}}"#, "x".repeat(MAX_KEY_BYTES));
    for json in ["5", "[]", r#"{"metric":5}"#, &too_long] {
        assert_eq!(series_key(json, &process, None), None);
    }
}

#[test]
fn records_values_from_files() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app.1");
    let writer = MetricsWriter::open(&prefix, &[PublishedMetricSpec::counter("web", "requests")]).unwrap();
    writer.add(0, 5);
    let mut shop = application(&prefix);
    let mut history = MetricHistory::new(crate::history::tests::LIMITS);
    assert!(scan_once(&mut shop, &mut history).unwrap());
    let pid = process().pid.to_string();
    let key = [
        ("appname", "shop"),
        ("group", "web"),
        ("metric", "requests"),
        ("pid", &pid),
    ];
    assert_eq!(history.get(&key).unwrap().last(), (5, 0));
    writer.remove();
    assert_eq!(
        scan_once(&mut shop, &mut history).unwrap_err().kind(),
        io::ErrorKind::NotFound
    );
    assert!(shop.files.is_none());
}

#[test]
fn decodes_values_with_current_meta_file() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    let write = |meta: &str, values: [u64; 2]| {
        std::fs::write(with_suffix(&prefix, ".meta"), meta).unwrap();
        let bytes: Vec<u8> = values.into_iter().flat_map(u64::to_ne_bytes).collect();
        std::fs::write(with_suffix(&prefix, ".values"), bytes).unwrap();
    };
    let mut history = MetricHistory::new(crate::history::tests::LIMITS);
    let mut shop = application(&prefix);
    write(
        "counter 8: {\"metric\":\"a\"}\ncounter 8: {\"metric\":\"b\"}",
        [1, 2],
    );
    assert!(scan_once(&mut shop, &mut history).unwrap());
    // Rewrite the same files with a different layout.
    write("pad 8\ncounter 8: {\"metric\":\"a\"}", [7, 3]);
    assert!(scan_once(&mut shop, &mut history).unwrap());
    assert_eq!(
        (value(&history, "a"), value(&history, "b")),
        (Some((3, 0)), Some((2, 1)))
    );
    // If the `.values` file is truncated, none of its values are recorded until it is complete again.
    let values = File::options()
        .write(true)
        .open(with_suffix(&prefix, ".values"))
        .unwrap();
    values.set_len(12).unwrap();
    assert!(!scan_once(&mut shop, &mut history).unwrap());
    assert_eq!(value(&history, "a"), Some((3, 1)));
    values.set_len(16).unwrap();
    assert!(scan_once(&mut shop, &mut history).unwrap());
    assert_eq!(value(&history, "a"), Some((3, 0)));
}

#[test]
fn shared_file_is_read_once_and_problem_is_logged_once() {
    let dir = TestTempDir::new();
    let (one, other) = (dir.0.join("one"), dir.0.join("other"));
    std::fs::write(with_suffix(&one, ".meta"), "counter 8: {}").unwrap();
    std::fs::write(with_suffix(&one, ".values"), [0; 8]).unwrap();
    for suffix in [".meta", ".values"] {
        std::fs::hard_link(with_suffix(&one, suffix), with_suffix(&other, suffix)).unwrap();
    }
    let (mut seen, mut buffer) = (BTreeSet::new(), Vec::new());
    let mut read = |prefix| read(&mut application(prefix), &mut seen, &mut buffer);
    assert!(read(&one).unwrap() && !read(&other).unwrap());
    std::fs::write(with_suffix(&one, ".meta"), "counter 8: {}\n\n").unwrap();
    let reason = read(&one).unwrap_err().to_string();
    assert_eq!(
        reason,
        "invalid .meta file: line 2: invalid field length; its metrics are not collected. Restart the \
         application to rewrite the file; if the error persists, report it as a bug in its cantal client \
         library"
    );
    let mut shop = application(&one);
    let line = shop.report_problem(&process(), Some(reason.clone())).unwrap();
    assert!(line.ends_with(&format!("/one\": {reason}")), "{line}");
    assert_eq!(shop.report_problem(&process(), Some(reason.clone())), None);
    assert_eq!(shop.report_problem(&process(), None), None);
    assert!(shop.report_problem(&process(), Some(reason)).is_some());
}

#[test]
fn rejects_symlinks_special_files_and_foreign_owners() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    let try_with = |make: &dyn Fn(&Path)| {
        let values = with_suffix(&prefix, ".values");
        let _ = std::fs::remove_file(&values);
        std::fs::write(with_suffix(&prefix, ".meta"), "counter 8: {}\n").unwrap();
        make(&values);
        open(&prefix)
    };
    assert!(try_with(&|path| std::fs::write(path, [0; 8]).unwrap()).is_ok());
    assert!(try_with(&|path| std::os::unix::fs::symlink("/etc/passwd", path).unwrap()).is_err());
    assert!(try_with(&|path| std::fs::create_dir(path).unwrap()).is_err());
    std::fs::remove_dir(with_suffix(&prefix, ".values")).unwrap();
    let mode = nix::sys::stat::Mode::from_bits_truncate(0o600);
    assert!(try_with(&|path| nix::unistd::mkfifo(path, mode).unwrap()).is_err());
    assert!(try_with(&|_| ()).is_err());
    // A file owned by neither the process's user nor root is rejected.
    if nix::unistd::geteuid().is_root() {
        let foreign_file = |path: &Path| {
            std::fs::write(path, [0; 8]).unwrap();
            std::os::unix::fs::chown(path, Some(4711), None).unwrap();
        };
        assert!(try_with(&foreign_file).is_err());
    }
}

#[test]
fn processes_sharing_a_path_can_have_separate_files() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    let write = |prefix: &Path, number: u8| {
        std::fs::write(with_suffix(prefix, ".values"), [number, 0, 0, 0, 0, 0, 0, 0]).unwrap();
        std::fs::write(with_suffix(prefix, ".meta"), "counter 8: {\"metric\":\"x\"}\n").unwrap();
    };
    write(&prefix, 5);
    let (mut first, mut second, mut buffer) = (application(&prefix), application(&prefix), Vec::new());
    second.namespace_pid = 2;
    let mut pass = |first: &mut MetricPublishingProcess, second: &mut MetricPublishingProcess| {
        let mut seen = BTreeSet::new();
        [first, second].map(|application| {
            read(application, &mut seen, &mut buffer)
                .unwrap()
                .then(|| buffer[0])
        })
    };
    assert_eq!(pass(&mut first, &mut second), [Some(5), None]);
    write(&with_suffix(&prefix, ".2"), 7);
    assert_eq!(pass(&mut first, &mut second), [Some(5), Some(7)]);
}

#[test]
fn reads_only_declared_fields_of_huge_files() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    std::fs::write(with_suffix(&prefix, ".meta"), "counter 8: {\"metric\":\"x\"}\n").unwrap();
    File::create(with_suffix(&prefix, ".values"))
        .unwrap()
        .set_len(1 << 40)
        .unwrap();
    let (mut shop, mut buffer) = (application(&prefix), Vec::new());
    assert!(read(&mut shop, &mut BTreeSet::new(), &mut buffer).unwrap());
    assert_eq!(buffer.len(), 8);
    let long = "pad 65535\n".repeat(17);
    std::fs::write(with_suffix(&prefix, ".meta"), long).unwrap();
    assert!(open(&prefix).is_err());
    File::create(with_suffix(&prefix, ".meta"))
        .unwrap()
        .set_len(1 << 40)
        .unwrap();
    assert!(open(&prefix).is_err());
}

/// An application constantly truncates, replaces and removes its files. Each read must return consistent
/// values or nothing.
/// Metric files can be truncated, replaced or deleted while the agent reads them.
#[test]
fn files_that_change_during_reads_yield_consistent_values() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    let is_done = std::sync::atomic::AtomicBool::new(false);
    let write = |number: u64| {
        // `low` is always below 1,000 and `high` is at least 1,000. They swap positions on every write.
        let (low, high) = (number % 1000, number + 1000);
        let field = |name| format!("counter 8: {{\"metric\":\"{name}\"}}\n");
        let (text, values) = match number % 2 {
            0 => (field("low") + &field("high"), [low, high]),
            _ => (field("high") + &field("low"), [high, low]),
        };
        let _ = std::fs::remove_file(with_suffix(&prefix, ".meta"));
        let bytes: Vec<u8> = values.into_iter().flat_map(u64::to_ne_bytes).collect();
        for (suffix, content) in [(".values", &bytes[..]), (".meta", text.as_bytes())] {
            std::fs::write(with_suffix(&prefix, ".tmp"), content).unwrap();
            std::fs::rename(with_suffix(&prefix, ".tmp"), with_suffix(&prefix, suffix)).unwrap();
        }
        let values = File::options().write(true).open(with_suffix(&prefix, ".values"));
        if number % 4 == 1 {
            values.unwrap().set_len(number % 16).unwrap();
        }
        // Pause occasionally, so that the reader has time to read the files.
        std::thread::sleep(Duration::from_micros(number % 8 * 100));
        if number.is_multiple_of(3) {
            std::fs::remove_file(with_suffix(&prefix, ".values")).unwrap();
        }
    };
    let (mut shop, mut history) = (
        application(&prefix),
        MetricHistory::new(crate::history::tests::LIMITS),
    );
    let (mut found, start) = (0, MonotonicTime::now());
    std::thread::scope(|scope| {
        // The deadline stops the writer thread even if an assertion below fails.
        let keep_writing =
            |_: &u64| !is_done.load(Relaxed) && MonotonicTime::now() < start + Duration::from_secs(18);
        scope.spawn(move || (0..).take_while(keep_writing).for_each(write));
        for scans in 1.. {
            found += usize::from(scan_once(&mut shop, &mut history).unwrap_or(false));
            for (metric, range) in [("low", 0..1000), ("high", 1000..u64::MAX)] {
                let last = value(&history, metric);
                assert!(
                    last.is_none_or(|(last, _)| range.contains(&last)),
                    "{metric} {last:?}"
                );
            }
            // While the writer is not scheduled, the files may be missing for any number of scans.
            if (scans >= 10_000 && found > 0) || MonotonicTime::now() > start + Duration::from_secs(15) {
                break;
            }
        }
        is_done.store(true, Relaxed);
    });
    assert!(found > 0);
}

/// Writes metric files with one counter and one gauge, both set to `value`.
fn write_pair(prefix: &Path, value: u64) {
    std::fs::write(with_suffix(prefix, ".values"), value.to_ne_bytes().repeat(2)).unwrap();
    let (meta, text) = (
        with_suffix(prefix, ".meta"),
        "counter 8: {\"metric\":\"a\"}\nlevel 8 signed: {\"metric\":\"b\"}",
    );
    if !meta.exists() {
        std::fs::write(meta, text).unwrap();
    }
}

#[test]
fn keeps_worker_counts_from_before_first_scan_and_after_last_scan() {
    for (age, first) in [(0, vec![Some(0)]), (3600, vec![])] {
        let dir = TestTempDir::new();
        let prefix = dir.0.join("app");
        write_pair(&prefix, 5);
        // These metric files were created long ago, so the agent must not assume that their counters were
        // zero in the previous scan.
        let meta = File::options()
            .write(true)
            .open(with_suffix(&prefix, ".meta"))
            .unwrap();
        let modified = std::time::SystemTime::now() - Duration::from_secs(age);
        meta.set_modified(modified).unwrap();
        let (mut shop, mut buffer) = (application(&prefix), Vec::new());
        let mut history = MetricHistory::new(crate::history::tests::LIMITS);
        history.begin_scan(MonotonicTime::from_millis(0));
        history.begin_scan(MonotonicTime::from_millis(60_000));
        assert!(read(&mut shop, &mut BTreeSet::new(), &mut buffer).unwrap());
        shop.files.as_mut().unwrap().record(&buffer, &mut history);
        write_pair(&prefix, 8);
        drop(dir);
        history.begin_scan(MonotonicTime::from_millis(120_000));
        assert!(shop.read(&mut BTreeSet::new(), &mut buffer, 2).unwrap().is_none());
        shop.previous_files
            .unwrap()
            .record_final_values(&mut buffer, &mut history);
        let pid = process().pid.to_string();
        let samples = |metric| {
            let key = [("appname", "shop"), ("metric", metric), ("pid", &*pid)];
            history.get(&key).unwrap().samples(9)
        };
        assert_eq!(samples("a"), [vec![Some(8), Some(5)], first].concat());
        assert_eq!(samples("b"), [None, Some(5)]);
    }
}

#[test]
fn skipped_metric_is_reported_and_does_not_affect_others() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    std::fs::write(with_suffix(&prefix, ".values"), [0; 64]).unwrap();
    for (line, reason) in [
        (&b"counter 8: {\"metric\":\"caf\xe9\"}\npad 8"[..], ""),
        (
            b"counter 8: {\"status\":200}",
            "{\"status\":200}: label names and",
        ),
        (
            b"counter 8: {\"metric\":\"a\"}",
            "an earlier metric has the same labels",
        ),
        (b"histogram 32 1,inf: {}", "finite, increasing bounds"),
    ] {
        let text = [b"counter 8: {\"metric\":\"a\"}\n", line].concat();
        std::fs::write(with_suffix(&prefix, ".meta"), text).unwrap();
        let mut history = MetricHistory::new(crate::history::tests::LIMITS);
        let mut shop = application(&prefix);
        assert!(scan_once(&mut shop, &mut history).unwrap() && value(&history, "a").is_some());
        let warning = shop.files.unwrap().skip_warning.unwrap_or_default();
        assert!(
            warning.contains(reason) && warning.is_empty() == reason.is_empty(),
            "{warning}"
        );
    }
}

#[test]
fn counters_carried_over_by_lithos_restart_are_not_an_increase() {
    let dir = TestTempDir::new();
    let prefix = dir.0.join("app");
    let metrics = [
        PublishedMetricSpec::counter("web", "starts"),
        PublishedMetricSpec::counter("mail", "starts"),
    ];
    MetricsWriter::open(&prefix, &metrics[..1]).unwrap().add(0, 500);
    let meta = File::options()
        .write(true)
        .open(with_suffix(&prefix, ".meta"))
        .unwrap();
    meta.set_modified(std::time::UNIX_EPOCH).unwrap();
    MetricsWriter::open(&prefix, &metrics).unwrap();
    let (mut shop, mut buffer) = (application(&prefix), Vec::new());
    let mut history = MetricHistory::new(crate::history::tests::LIMITS);
    history.begin_scan(MonotonicTime::from_millis(0));
    history.begin_scan(MonotonicTime::from_millis(60_000));
    assert!(read(&mut shop, &mut BTreeSet::new(), &mut buffer).unwrap());
    shop.files.unwrap().record(&buffer, &mut history);
    assert!(history.series().all(|view| view.samples(9).len() == 1));
}

#[test]
fn records_final_counts_of_old_worker_before_new_worker() {
    let dir = TestTempDir::new();
    let (prefix, process) = (dir.0.join("app"), process());
    let (mut collector, mut history) = (
        ApplicationMetricCollector::default(),
        MetricHistory::new(crate::history::tests::LIMITS),
    );
    collector.publishers.insert(process.pid, application(&prefix));
    let mut pass = || {
        let mut seen = MetricFileScanProgress::default();
        history.begin_scan(MonotonicTime::from_millis(1));
        collector.read(&process, &mut seen, &mut history);
        let shop = collector.publishers.get_mut(&process.pid).unwrap();
        shop.handle_response(shop.open_request(&process).open_files(), &process, 1)
            .unwrap();
        collector.read(&process, &mut seen, &mut history);
        value(&history, "a").unwrap().0
    };
    let replace = |value| {
        for suffix in [".meta", ".values"] {
            std::fs::remove_file(with_suffix(&prefix, suffix)).unwrap();
        }
        write_pair(&prefix, value);
    };
    write_pair(&prefix, 50);
    assert_eq!(pass(), 50);
    write_pair(&prefix, 80);
    replace(3);
    assert_eq!([pass(), pass()], [80, 3]);
    replace(4);
    assert_eq!(pass(), 4, "nothing was counted in the old ones");
}
