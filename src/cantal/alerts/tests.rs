//! Tests alert rules against synthetic metric histories.

use common::metrics::values::MetricValue;
use sys::testing::TestTempDir;
use sys::time::UnixTime;

use super::*;
use crate::history::tests::LIMITS;

const RECORDED_ALERTS: &[u8] = include_bytes!("../../../tests/fixtures/0.10.0/cantal/alerts.json");
const RULES: &str = "
rules:
  disk-full: {metric: filesystem.available, of: filesystem.size, below: 10, after: 30s}
  errors: {metric: errors, with: {group: web}, above: 2.5, severity: warning}
";

fn alert_inputs(history: &MetricHistory) -> ScanResultsForAlerts<'_> {
    ScanResultsForAlerts {
        history,
        disks: &[],
        degraded_arrays: &[],
        clock_offset_ms: None,
        process_exists: &|_| true,
        is_lithos_running: &|| true,
    }
}

pub fn load_alerts(text: &str) -> (AlertManager, Option<String>) {
    let dir = TestTempDir::new();
    std::fs::write(dir.0.join(config::FILE_NAME), text).unwrap();
    let mut alerts = AlertManager::default();
    let load_error = alerts.load(&dir.0);
    (alerts, load_error)
}

#[test]
fn derived_labels_select_series_and_alerts_without_changing_their_keys() {
    let (mut alerts, _) = load_alerts(
        "rules: {queue: {metric: size, with: {application: shop, release: v2}, above: 1, after: 1s}}",
    );
    let labels = |cgroup| {
        [
            ("cgroup", cgroup),
            ("group", "queue"),
            ("metric", "size"),
            ("pid", "7"),
        ]
    };
    let shop = labels("system.lithos.lithos.shop:web.0");
    let mut history = MetricHistory::new(LIMITS);
    let mut changes = Vec::new();
    for scan in 0..90 {
        let now = ClockReading {
            wall: UnixTime::from_millis(1_000_000 + scan * 2000),
            monotonic: MonotonicTime::from_millis(scan * 2000),
        };
        let release = ["v1", "v2", "v3"][scan as usize / 30];
        history.begin_scan(now.monotonic);
        for labels in [shop, labels("lithos.blog:web.0")] {
            history.record_release(&TimeSeriesKey::new(&labels), release);
            history.record(&labels, MetricValue::Integer(2));
        }
        for alert in alerts.evaluate(&alert_inputs(&history), now) {
            assert_eq!(alert.key, TimeSeriesKey::new(&shop));
            assert!(alert.has_label("application", "shop") && !alert.has_label("service", "db"));
            changes.push((release, alert.is_firing));
        }
    }
    assert_eq!(changes, [("v2", true), ("v3", false)]);

    let key = TimeSeriesKey::new(&[("service", "shop/web")]);
    let alert = MonitoringAlert::new("crash-loop", key, AlertSeverity::Critical, 1.0, String::new());
    for (name, value) in [
        ("service", "shop/web"),
        ("service", "web"),
        ("application", "shop"),
    ] {
        assert!(alert.has_label(name, value), "{name}={value}");
    }
}

#[test]
fn alert_fires_after_its_delay_and_is_resolved() {
    let (mut alerts, load_error) = load_alerts(RULES);
    assert_eq!((load_error, alerts.rule_count()), (None, 2));
    let mut history = MetricHistory::new(LIMITS);
    let mut notifications = Vec::new();
    for scan in 0..100u64 {
        let now = ClockReading {
            wall: UnixTime::from_millis(1_000_000 + scan * 2000),
            monotonic: MonotonicTime::from_millis(scan * 2000),
        };
        history.begin_scan(now.monotonic);
        // Only one of the two disks fills up, for 90 seconds.
        for (label, free) in [
            ("/", 500),
            ("/srv", if (20..65).contains(&scan) { 50 } else { 500 }),
        ] {
            let mut record = |metric, value| {
                history.record(
                    &[("metric", metric), ("mountpoint", label)],
                    MetricValue::Integer(value),
                )
            };
            record("filesystem.available", free);
            record("filesystem.size", 1000);
        }
        // The metric groups `web` and `mail` both report three errors per second, but the alert rule selects
        // only `web`.
        for group in ["web", "mail"] {
            history.record(
                &[("group", group), ("metric", "errors"), ("pid", "7")],
                MetricValue::Counter(scan * 6),
            );
        }
        for alert in alerts.evaluate(&alert_inputs(&history), now) {
            let label = alert.key.get("mountpoint").or(alert.key.get("group")).unwrap();
            notifications.push(format!(
                "{scan} {} {label} {} {}",
                alert.rule, alert.is_firing, alert.value
            ));
        }
    }
    assert_eq!(
        notifications,
        [
            "5 errors web true 3",
            "35 disk-full /srv true 5",
            "75 disk-full /srv false 5"
        ]
    );
    assert_eq!(
        alerts.iter().map(|alert| alert.severity).collect::<Vec<_>>(),
        [AlertSeverity::Warning]
    );
}

#[test]
fn alert_keeps_firing_after_program_exits() {
    let (mut alerts, _) = load_alerts("rules:\n  queue: {metric: queue, above: 100}\n");
    let mut history = MetricHistory::new(LIMITS);
    let mut notifications = Vec::new();
    for scan in 0..60u64 {
        let now = ClockReading {
            wall: UnixTime::from_millis(1_000_000 + scan * 2000),
            monotonic: MonotonicTime::from_millis(scan * 2000),
        };
        history.begin_scan(now.monotonic);
        // The first process exits while its alert is firing. A healthy process replaces it later.
        let number = match scan {
            0..20 => Some(("7", 500)),
            40.. => Some(("8", 5)),
            _ => None,
        };
        if let Some((pid, length)) = number {
            let key = [("group", "web"), ("metric", "queue"), ("pid", pid)];
            history.record(&key, MetricValue::Integer(length));
        }
        let changes = alerts.evaluate(&alert_inputs(&history), now).into_iter();
        notifications.extend(changes.map(|alert| (scan, alert.is_firing)));
    }
    assert_eq!(notifications, [(0, true), (40, false)]);
}

#[test]
fn flapping_value_notifies_once() {
    let (mut alerts, _) = load_alerts("rules:\n  hot: {metric: heat, above: 90, after: 1m}\n");
    let (mut history, mut notifications) = (MetricHistory::new(LIMITS), Vec::new());
    for scan in 0..60u64 {
        let now = ClockReading {
            wall: UnixTime::from_millis(1_000_000 + scan * 10_000),
            monotonic: MonotonicTime::from_millis(scan * 10_000),
        };
        history.begin_scan(now.monotonic);
        let is_hot = scan < 10 || scan < 40 && scan % 3 == 0;
        history.record(
            &[("metric", "heat")],
            MetricValue::Float(if is_hot { 95.853486701 } else { 89.0 }),
        );
        let changes = alerts.evaluate(&alert_inputs(&history), now);
        notifications.extend(
            changes
                .iter()
                .map(|alert| format!("{scan} {}", alert.status_message())),
        );
    }
    assert_eq!(
        notifications,
        [
            "6 alert hot is firing: metric=heat is 95.85",
            "45 alert hot is resolved: metric=heat"
        ]
    );
}

#[test]
fn unmatched_rules_are_logged_on_first_evaluation() {
    let (mut alerts, _) = load_alerts(
        "rules:
  a: {metric: filesystem.availabel, below: 1}
  b: {metric: queue, of: qeueu, above: 1}
  c: {metric: queue, with: {group: mail}, above: 1}
  d: {metric: raid.disks, below: 1}
  e: {metric: queue, with: {group: web}, above: 1}",
    );
    let mut history = MetricHistory::new(LIMITS);
    history.begin_scan(MonotonicTime::from_millis(1));
    history.record(
        &[("group", "web"), ("metric", "queue"), ("pid", "7")],
        MetricValue::Integer(0),
    );
    alerts.evaluate(
        &alert_inputs(&history),
        ClockReading {
            wall: UnixTime::from_millis(9),
            monotonic: MonotonicTime::from_millis(1),
        },
    );
    let expected = [
        "a: unknown metric filesystem.availabel; did you mean filesystem.available?",
        "b: unknown metric qeueu; did you mean queue?",
        "c: no series of metric queue has the labels group=mail",
        "d: the metric raid.disks has not been reported on this node yet, so the rule cannot fire; if an \
         application should publish it, check that the application runs and that alerts.yaml spells the name \
         correctly",
    ];
    assert_eq!(
        alerts.take_warnings(),
        expected.map(|text| format!("alerts.yaml: rule {text}"))
    );
}

#[test]
fn invalid_rules_are_reported_with_their_location() {
    for (text, part) in [
        ("rules:\n  a: {metric: x}\n", "rule a needs `above`"),
        (
            "rules:\n  a: {metric: x, above: many}\n",
            "`above` and `below` must be numbers",
        ),
        ("ignore: [{rule: disk-ful}]\n", "did you mean disk-full?"),
        ("ignore: [{mountpoint: /srv}]\n", "needs `rule`"),
        ("rules:\n  a: {metrik: x, above: 1}\n", "alerts.yaml:2:"),
    ] {
        let (alerts, load_error) = load_alerts(text);
        let load_error = load_error.unwrap();
        assert!(
            load_error.contains(part) && alerts.rule_count() == 0,
            "{load_error}"
        );
    }
    assert_eq!(AlertManager::default().load(Path::new("/nowhere")), None);
    assert_eq!(AlertManager::default().load(Path::new("/dev/null")), None);
}

#[test]
fn missing_series_fires_alert_if_rule_sets_missing() {
    let (mut alerts, _) = load_alerts(
        "rules:
  radio: {metric: cgroup.pids.current, with: {cgroup: system.radio}, missing: true}
  backup: {metric: status, missing: true, after: 26h}",
    );
    let (mut history, mut notifications) = (MetricHistory::new(LIMITS), Vec::new());
    for scan in 0..60u64 {
        let monotonic_ms = scan * 2000;
        history.begin_scan(MonotonicTime::from_millis(monotonic_ms));
        // The series appears only after a few scans, as it does after every agent start.
        if (3..20).contains(&scan) || scan >= 50 {
            let key = [("cgroup", "system.radio"), ("metric", "cgroup.pids.current")];
            history.record(&key, MetricValue::Integer(1));
        }
        let changes = alerts.evaluate(
            &alert_inputs(&history),
            ClockReading {
                wall: UnixTime::from_millis(monotonic_ms),
                monotonic: MonotonicTime::from_millis(monotonic_ms),
            },
        );
        notifications.extend(
            changes
                .iter()
                .map(|alert| format!("{scan} {}", alert.status_message())),
        );
    }
    let expected = [
        "35 alert radio is firing: cgroup=system.radio metric=cgroup.pids.current is missing",
        "50 alert radio is resolved: cgroup=system.radio metric=cgroup.pids.current",
    ];
    assert_eq!(notifications, expected);
}

#[test]
fn unloadable_config_fires_alert_until_fixed() {
    let (dir, mut alerts, history) = (
        TestTempDir::new(),
        AlertManager::default(),
        MetricHistory::new(LIMITS),
    );
    let mut load = || {
        alerts.load(&dir.0);
        let changes = alerts.evaluate(
            &alert_inputs(&history),
            ClockReading {
                wall: UnixTime::from_millis(9),
                monotonic: MonotonicTime::from_millis(1),
            },
        );
        let changes = changes.into_iter().map(|alert| (alert.rule, alert.is_firing));
        (changes.collect::<Vec<_>>(), alerts.rule_count())
    };
    std::os::unix::fs::symlink("nowhere", dir.0.join(config::FILE_NAME)).unwrap();
    assert_eq!(load(), (vec![("rules-refused".into(), true)], 0));
    std::fs::remove_file(dir.0.join(config::FILE_NAME)).unwrap();
    std::fs::write(dir.0.join("alerts.yml"), RULES).unwrap();
    assert_eq!(load(), (vec![("rules-refused".into(), false)], 2));
}

#[test]
fn restored_alert_does_not_fire_again_but_is_resolved() {
    let rules = "rules: {hot: {metric: heat, above: 90}}";
    // Runs an agent for one minute and returns its events and saved alerts. The metric first appears in the
    // third scan.
    let run_agent = |saved: &[u8], heat| {
        let ((mut alerts, _), mut history, mut notifications) =
            (load_alerts(rules), MetricHistory::new(LIMITS), Vec::new());
        let now = |monotonic_ms| ClockReading {
            wall: UnixTime::from_millis(1_000_000 + monotonic_ms),
            monotonic: MonotonicTime::from_millis(monotonic_ms),
        };
        alerts.restore(saved, now(0));
        for monotonic_ms in (0..60_000).step_by(2000) {
            history.begin_scan(MonotonicTime::from_millis(monotonic_ms));
            if monotonic_ms >= 4000 {
                history.record(&[("metric", "heat")], MetricValue::Float(heat));
            }
            let events = alerts.tick(&alert_inputs(&history), now(monotonic_ms));
            notifications.extend(events.into_iter().map(|event| event.is_problem));
        }
        assert_eq!(alerts.revision(), notifications.len() as u64);
        (notifications, alerts.to_saved_json(now(60_000)))
    };
    let (notifications, saved) = run_agent(b"[{", f64::INFINITY);
    assert_eq!(notifications, [true]);
    let (notifications, saved) = run_agent(&saved, 95.0);
    assert!(notifications.is_empty());
    assert_eq!(run_agent(&saved, 20.0), (vec![false], b"[]".to_vec()));
}

fn clock_at(seconds: u64) -> ClockReading {
    ClockReading {
        wall: UnixTime::from_secs(1_900_000_000 + seconds),
        monotonic: MonotonicTime::from_millis(seconds * 1000),
    }
}

#[test]
fn recorded_alerts_are_restored_as_sent() {
    let mut alerts = AlertManager::default();
    alerts.restore(RECORDED_ALERTS, clock_at(0));
    let restored = Vec::from_iter(alerts.iter().map(MonitoringAlert::id));
    assert_eq!(restored.len(), 1);
    assert_eq!(alerts.notified.get(&restored[0]), Some(&AlertSeverity::Critical));
}

#[test]
fn unsent_escalation_is_restored_as_unsent() {
    let mut alerts = AlertManager::default();
    alerts.restore(RECORDED_ALERTS, clock_at(0));
    for severity in alerts.notified.values_mut() {
        *severity = AlertSeverity::Warning;
    }
    let mut restarted = AlertManager::default();
    restarted.restore(&alerts.to_saved_json(clock_at(1)), clock_at(2));
    assert_eq!((restarted.iter().count(), restarted.notified.len()), (1, 0));
}

#[test]
fn silence_from_a_peer_cannot_exceed_the_maximum_duration() {
    let silence = |days: u64| silences::AlertSilence {
        id: days.to_string(),
        matchers: BTreeMap::new(),
        until: clock_at(days * 86_400).wall,
        comment: String::new(),
        is_cancelled: false,
    };
    let mut store = silences::SilenceStore::default();
    assert_eq!(store.merge(silence(30), clock_at(0).wall), Ok(()));
    assert!(store.merge(silence(32), clock_at(0).wall).is_err());
}

#[test]
fn verwalter_error_fires_after_a_minute_and_is_resolved_by_an_empty_report() {
    let (mut alerts, history) = (AlertManager::default(), MetricHistory::new(LIMITS));
    let error = ReportedStatusError {
        subject: "leader".into(),
        text: "no quorum".into(),
        kind: StatusErrorKind::NoLeader,
        node: None,
    };
    alerts.set_verwalter_errors(vec![error], MonotonicTime::ZERO);
    let mut changes = Vec::new();
    for second in (0..600).step_by(10) {
        if second == 300 {
            alerts.set_verwalter_errors(Vec::new(), clock_at(second).monotonic);
        }
        let events = alerts.tick(&alert_inputs(&history), clock_at(second));
        changes.extend(events.into_iter().map(|event| format!("{second} {}", event.text)));
    }
    let expected = [
        "60 alert verwalter-error is firing: verwalter reports an error (leader: no quorum)",
        "350 alert verwalter-error is resolved: program=verwalter subject=leader",
    ];
    assert_eq!(changes, expected);
}

#[test]
fn an_alert_keeps_the_states_with_which_it_fired_and_states_raise_none() {
    let history = MetricHistory::new(LIMITS);
    let report = |alerts: &mut AlertManager, second, is_slow: bool, waits: &str| {
        let entry = |kind, subject: &str, text: &str| ReportedStatusError {
            subject: subject.into(),
            text: text.into(),
            kind,
            node: None,
        };
        let mut entries = vec![
            entry(StatusErrorKind::States, "shop", waits),
            entry(StatusErrorKind::States, "blog", "other"),
        ];
        entries.extend(is_slow.then(|| entry(StatusErrorKind::SlowPage, "pages of shop", "slow")));
        alerts.set_verwalter_errors(entries, clock_at(second).monotonic);
        alerts.tick(&alert_inputs(&history), clock_at(second));
        Vec::from_iter(alerts.iter().map(|alert| alert.text.clone()))
    };
    let (mut alerts, mut restarted) = (AlertManager::default(), AlertManager::default());
    assert!(report(&mut alerts, 0, false, "before").is_empty());
    let expected = ["slow. At the time of the alert: web.0 waits"];
    assert_eq!(report(&mut alerts, 100, true, "web.0 waits"), expected);
    assert_eq!(report(&mut alerts, 110, true, "later"), expected);
    restarted.restore(&alerts.to_saved_json(clock_at(110)), clock_at(120));
    assert_eq!(report(&mut restarted, 130, true, "later"), expected);
}

#[test]
fn a_former_leader_keeps_its_rollback_alert_and_other_followers_raise_none() {
    let mut alerts = AlertManager::default();
    let history = MetricHistory::new(LIMITS);
    let mut report = |second, kind: Option<StatusErrorKind>| {
        let error = kind.map(|kind| ReportedStatusError {
            subject: "shop/v2".into(),
            text: "shop v2 was rolled back".into(),
            kind,
            node: None,
        });
        alerts.set_verwalter_errors(Vec::from_iter(error), clock_at(second).monotonic);
        let events = alerts.tick(&alert_inputs(&history), clock_at(second));
        events.first().map(|event| event.is_problem)
    };
    assert_eq!(report(0, Some(StatusErrorKind::StillRolledBack)), None);
    assert_eq!(report(10, Some(StatusErrorKind::RolledBack)), Some(true));
    assert_eq!(report(900, Some(StatusErrorKind::StillRolledBack)), None);
    assert_eq!(report(910, None), Some(false));
}

#[test]
fn silence_of_a_node_matches_its_outage_and_stays_cancelled() {
    let mut alerts = AlertManager::new(["alpha", "alpha"].map(String::from));
    let outages = ["beta", "gamma"].map(|name| (name.into(), PeerStatusChange::Unreachable));
    alerts.handle_peer_changes(&outages, || true, clock_at(0));
    let silence = |node: &str, is_cancelled| silences::AlertSilence {
        id: node.into(),
        matchers: [("node".into(), node.into())].into(),
        until: clock_at(100).wall,
        comment: String::new(),
        is_cancelled,
    };
    let silenced = |alerts: &AlertManager, second| {
        Vec::from_iter(
            alerts
                .iter()
                .map(|alert| alerts.silenced_until(alert, clock_at(second).wall).is_some()),
        )
    };
    for node in ["alpha", "beta"] {
        alerts
            .silences
            .merge(silence(node, false), clock_at(0).wall)
            .unwrap();
    }
    assert_eq!(silenced(&alerts, 99), [true, false]);
    assert_eq!(silenced(&alerts, 100), [false, false]);
    // A peer that missed the cancellation sends the silence again.
    for is_cancelled in [true, false] {
        alerts
            .silences
            .merge(silence("beta", is_cancelled), clock_at(1).wall)
            .unwrap();
    }
    assert_eq!(silenced(&alerts, 2), [false, false]);
}

#[test]
fn unreachable_node_alert_survives_restart_until_node_is_up_removed_or_expired() {
    let now = |monotonic_ms| ClockReading {
        wall: UnixTime::from_millis(1_000_000 + monotonic_ms),
        monotonic: MonotonicTime::from_millis(monotonic_ms),
    };
    let mut before = AlertManager::default();
    before.handle_peer_changes(
        &["a", "b", "c"].map(|name| (name.into(), PeerStatusChange::Unreachable)),
        || true,
        now(0),
    );
    let mut alerts = AlertManager::default();
    alerts.restore(&before.to_saved_json(now(0)), now(5000));
    let notifications = alerts.unreachable_nodes.update(
        &[("a".into(), PeerStatusChange::Up)],
        || true,
        MonotonicTime::from_millis(6000),
    );
    assert_eq!(
        notifications.iter().map(|alert| &*alert.text).collect::<Vec<_>>(),
        ["node a is up"]
    );
    assert!(alerts.forget_node("b") && !alerts.forget_node("a") && !before.forget_node("c"));
    assert_eq!(alerts.iter().count(), 1);
    alerts.handle_peer_changes(&[], || true, now(2 * sys::time::millis(EXITED_PROGRAM_RETENTION)));
    assert_eq!(alerts.iter().count(), 0);
}
