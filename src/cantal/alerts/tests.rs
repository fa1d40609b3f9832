//! Tests alert rules against synthetic metric histories.

use super::*;
use crate::cantal::history::tests::LIMITS;
use crate::metrics::values::Value;
use crate::sys::fs::tests::Temp;

const RULES: &str = "
rules:
  disk-full: {metric: filesystem.available, of: filesystem.size, below: 10, after: 30s}
  errors: {metric: errors, with: {group: web}, above: 2.5, severity: warning}
";

fn facts(history: &History) -> Facts<'_> {
    Facts {
        history,
        disks: &[],
        degraded: &[],
        clock: None,
        runs: &|_| true,
        is_lithos_running: &|| true,
    }
}

pub fn alerts(text: &str) -> (Alerts, Option<String>) {
    let dir = Temp::new();
    std::fs::write(dir.0.join(config::FILE), text).unwrap();
    let mut alerts = Alerts::default();
    let wrong = alerts.load(&dir.0);
    (alerts, wrong)
}

#[test]
fn alerts_begin_after_their_time_and_end() {
    let (mut alerts, wrong) = alerts(RULES);
    assert_eq!((wrong, alerts.rules()), (None, 2));
    let mut history = History::new(LIMITS);
    let mut said = Vec::new();
    for pass in 0..100u64 {
        let now = Now {
            wall: 1_000_000 + pass * 2000,
            steady: pass * 2000,
        };
        history.begin(now.steady);
        // Only one of the two disks fills up, for 90 seconds.
        for (place, free) in [
            ("/", 500),
            ("/srv", if (20..65).contains(&pass) { 50 } else { 500 }),
        ] {
            let mut record = |metric, value| {
                history.record(
                    &[("metric", metric), ("mountpoint", place)],
                    Value::Integer(value),
                )
            };
            record("filesystem.available", free);
            record("filesystem.size", 1000);
        }
        // Both groups report three errors per second, but the rule selects only `web`.
        for group in ["web", "mail"] {
            history.record(
                &[("group", group), ("metric", "errors"), ("pid", "7")],
                Value::Counter(pass * 6),
            );
        }
        for alert in alerts.check(&facts(&history), now) {
            let place = alert.key.get("mountpoint").or(alert.key.get("group")).unwrap();
            said.push(format!(
                "{pass} {} {place} {} {}",
                alert.rule, alert.is_on, alert.value
            ));
        }
    }
    assert_eq!(
        said,
        [
            "5 errors web true 3",
            "35 disk-full /srv true 5",
            "75 disk-full /srv false 5"
        ]
    );
    assert_eq!(
        alerts.iter().map(|alert| alert.severity).collect::<Vec<_>>(),
        [Severity::Warning]
    );
}

#[test]
fn a_program_that_has_crashed_is_not_well() {
    let (mut alerts, _) = alerts("rules:\n  queue: {metric: queue, above: 100}\n");
    let mut history = History::new(LIMITS);
    let mut said = Vec::new();
    for pass in 0..60u64 {
        let now = Now {
            wall: 1_000_000 + pass * 2000,
            steady: pass * 2000,
        };
        history.begin(now.steady);
        // The first process exits while its alert is firing. A healthy process replaces it later.
        let number = match pass {
            0..20 => Some(("7", 500)),
            40.. => Some(("8", 5)),
            _ => None,
        };
        if let Some((pid, length)) = number {
            let key = [("group", "web"), ("metric", "queue"), ("pid", pid)];
            history.record(&key, Value::Integer(length));
        }
        let changes = alerts.check(&facts(&history), now).into_iter();
        said.extend(changes.map(|alert| (pass, alert.is_on)));
    }
    assert_eq!(said, [(0, true), (40, false)]);
}

#[test]
fn a_number_that_swings_around_its_limit_is_told_once() {
    let (mut alerts, _) = alerts("rules:\n  hot: {metric: heat, above: 90, after: 1m}\n");
    let (mut history, mut said) = (History::new(LIMITS), Vec::new());
    for pass in 0..60u64 {
        let now = Now {
            wall: 1_000_000 + pass * 10_000,
            steady: pass * 10_000,
        };
        history.begin(now.steady);
        let is_hot = pass < 10 || pass < 40 && pass % 3 == 0;
        history.record(
            &[("metric", "heat")],
            Value::Float(if is_hot { 95.853486701 } else { 89.0 }),
        );
        let changes = alerts.check(&facts(&history), now);
        said.extend(changes.iter().map(|alert| format!("{pass} {}", alert.sentence())));
    }
    assert_eq!(
        said,
        [
            "6 alert hot is firing: metric=heat is 95.85",
            "45 alert hot is resolved: metric=heat"
        ]
    );
}

#[test]
fn rules_without_a_series_are_told_at_the_first_look() {
    let (mut alerts, _) = alerts(
        "rules:
  a: {metric: filesystem.availabel, below: 1}
  b: {metric: queue, of: qeueu, above: 1}
  c: {metric: queue, with: {group: mail}, above: 1}
  d: {metric: raid.disks, below: 1}
  e: {metric: queue, with: {group: web}, above: 1}",
    );
    let mut history = History::new(LIMITS);
    history.begin(1);
    history.record(
        &[("group", "web"), ("metric", "queue"), ("pid", "7")],
        Value::Integer(0),
    );
    alerts.check(&facts(&history), Now { wall: 9, steady: 1 });
    let expected = [
        "a: unknown metric filesystem.availabel; did you mean filesystem.available?",
        "b: unknown metric qeueu; did you mean queue?",
        "c: no series of metric queue has the labels group=mail",
        "d: the metric raid.disks has not been reported on this node yet",
    ];
    assert_eq!(
        alerts.remarks(),
        expected.map(|text| format!("alerts.yaml: rule {text}"))
    );
}

#[test]
fn wrong_rules_are_told_with_their_place() {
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
        let (alerts, wrong) = alerts(text);
        let wrong = wrong.unwrap();
        assert!(wrong.contains(part) && alerts.rules() == 0, "{wrong}");
    }
    assert_eq!(Alerts::default().load(Path::new("/nowhere")), None);
    assert_eq!(Alerts::default().load(Path::new("/dev/null")), None);
}

#[test]
fn what_is_missing_is_an_alert_where_a_rule_says_so() {
    let (mut alerts, _) = alerts(
        "rules:
  radio: {metric: cgroup.pids.current, with: {cgroup: system.radio}, missing: true}
  backup: {metric: status, missing: true, after: 26h}",
    );
    let (mut history, mut said) = (History::new(LIMITS), Vec::new());
    for pass in 0..60u64 {
        let steady = pass * 2000;
        history.begin(steady);
        // The series appears only after a few scans, as it does after every agent start.
        if (3..20).contains(&pass) || pass >= 50 {
            let key = [("cgroup", "system.radio"), ("metric", "cgroup.pids.current")];
            history.record(&key, Value::Integer(1));
        }
        let changes = alerts.check(&facts(&history), Now { wall: steady, steady });
        said.extend(changes.iter().map(|alert| format!("{pass} {}", alert.sentence())));
    }
    let expected = [
        "35 alert radio is firing: cgroup=system.radio metric=cgroup.pids.current is missing",
        "50 alert radio is resolved: cgroup=system.radio metric=cgroup.pids.current",
    ];
    assert_eq!(said, expected);
}

#[test]
fn a_file_that_cannot_be_used_is_an_alert_until_it_can() {
    let (dir, mut alerts, history) = (Temp::new(), Alerts::default(), History::new(LIMITS));
    let mut load = || {
        alerts.load(&dir.0);
        let changes = alerts.check(&facts(&history), Now { wall: 9, steady: 1 });
        let changes = changes.into_iter().map(|alert| (alert.rule, alert.is_on));
        (changes.collect::<Vec<_>>(), alerts.rules())
    };
    std::os::unix::fs::symlink("nowhere", dir.0.join(config::FILE)).unwrap();
    assert_eq!(load(), (vec![("rules-refused".into(), true)], 0));
    std::fs::remove_file(dir.0.join(config::FILE)).unwrap();
    std::fs::write(dir.0.join("alerts.yml"), RULES).unwrap();
    assert_eq!(load(), (vec![("rules-refused".into(), false)], 2));
}

#[test]
fn after_a_restart_an_alert_is_not_told_again_and_its_end_is() {
    let rules = "rules: {hot: {metric: heat, above: 90}}";
    // Runs an agent for one minute and returns its events and saved alerts. The metric first appears in the
    // third scan.
    let life = |saved: &[u8], heat| {
        let ((mut alerts, _), mut history, mut said) = (alerts(rules), History::new(LIMITS), Vec::new());
        let now = |steady| Now {
            wall: 1_000_000 + steady,
            steady,
        };
        alerts.restore(saved, now(0));
        for steady in (0..60_000).step_by(2000) {
            history.begin(steady);
            if steady >= 4000 {
                history.record(&[("metric", "heat")], Value::Float(heat));
            }
            let events = alerts.turn(&facts(&history), now(steady));
            said.extend(events.into_iter().map(|event| event.is_wrong));
        }
        assert_eq!(alerts.changes(), said.len() as u64);
        (said, alerts.saved(now(60_000)))
    };
    let (said, saved) = life(b"[{", f64::INFINITY);
    assert_eq!(said, [true]);
    let (said, saved) = life(&saved, 95.0);
    assert!(said.is_empty());
    assert_eq!(life(&saved, 20.0), (vec![false], b"[]".to_vec()));
}

#[test]
fn a_machine_stays_silent_over_a_restart_until_it_answers_is_removed_or_forgotten() {
    let now = |steady| Now {
        wall: 1_000_000 + steady,
        steady,
    };
    let mut before = Alerts::default();
    before.hear(
        &["a", "b", "c"].map(|name| (name.into(), Change::Silent)),
        || true,
        now(0),
    );
    let mut alerts = Alerts::default();
    alerts.restore(&before.saved(now(0)), now(5000));
    let told = alerts
        .machines
        .update(&[("a".into(), Change::Answers)], || true, 6000);
    assert_eq!(
        told.iter().map(|one| &*one.text).collect::<Vec<_>>(),
        ["node a is up"]
    );
    assert!(alerts.forget_machine("b") && !alerts.forget_machine("a") && !before.forget_machine("c"));
    assert_eq!(alerts.iter().count(), 1);
    alerts.hear(&[], || true, now(2 * KEPT));
    assert_eq!(alerts.iter().count(), 0);
}
