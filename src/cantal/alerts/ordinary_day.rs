//! Tests the built-in alerts by simulating one day on a node, scan by scan.
//!
//! Routine events on a healthy node must not fire any alert. Each injected fault must fire exactly once and
//! be resolved exactly once.

use super::built_in::Facts;
use super::tests::alerts;
use crate::cantal::history::{tests::LIMITS, History, Limits};
use crate::cantal::scan::Disk;
use crate::cluster::Now;
use crate::metrics::schedule;
use crate::metrics::values::Value;

const GIB: u64 = 1 << 30;
const MINUTE: u64 = 60;
const HOUR: u64 = 3600;
const MIDNIGHT: u64 = 1_900_000_000;
const SCAN: u64 = 2;

/// The state of the simulated node at one second of the day.
struct Machine {
    disks: Vec<Disk>,
    /// Available memory in bytes, out of 16 GiB.
    available: u64,
    kills: u64,
    /// The kernel's maximum clock error in microseconds, and the clock offset from the cluster in
    /// milliseconds.
    clock: (u64, i64),
    /// PID of `lithos_tree`, or `None` if it is not running.
    lithos: Option<u32>,
    /// The name, state and state start time (second of the day) of each instance that lithos reports.
    instances: Vec<(&'static str, &'static str, u64)>,
    schedule: Option<&'static str>,
    missing_instances: Option<&'static str>,
    scheduling_problem: Option<&'static str>,
}

fn disk(place: &str, used: u64, available: u64) -> Disk {
    Disk {
        place: place.into(),
        used,
        available,
        files: 1_000_000,
        files_free: 600_000,
        is_readonly: false,
        is_for_writing: true,
    }
}

fn ordinary(second: u64) -> Machine {
    let during = |hour: u64, seconds: u64| (hour * HOUR..hour * HOUR + seconds).contains(&second);
    // Logs grow until they are rotated, and a backup uses extra space for three minutes.
    let used = 30 * GIB + second * 100_000 + if during(3, 3 * MINUTE) { 16 * GIB } else { 0 };
    let mut disks = vec![
        disk("/", used, 50 * GIB - used),
        disk("/archive", 19_000 * GIB, 1000 * GIB),
        Disk {
            files: 0,
            files_free: 0,
            ..disk("/boot/efi", 1 << 20, 500 << 20)
        },
    ];
    // A completely full disk image is mounted read-only for an hour.
    disks.extend(during(11, HOUR).then(|| Disk {
        is_readonly: true,
        is_for_writing: false,
        ..disk("/mnt", GIB, 0)
    }));
    // The day includes a release every two hours, a worker that exits normally once an hour, one crash, and a
    // restart of lithos.
    let (release, hour) = (second % (2 * HOUR), second - second % HOUR);
    let web = match release {
        0..10 => "stopping",
        10..50 => "starting",
        _ if during(15, 4) => "restarting, signal 11, 1 restart",
        _ if during(15, HOUR) => "ready, signal 11, 1 restart",
        _ => "ready",
    };
    let worker = if second - hour < 4 {
        "restarting, exit code 0, 9 restarts, every 999 s"
    } else {
        "ready, exit code 0, 9 restarts, every 999 s"
    };
    Machine {
        disks,
        // A build uses almost all memory for one minute every hour.
        available: if second % HOUR / MINUTE == 20 {
            200 << 20
        } else {
            6 * GIB
        },
        // These OOM kills happened before the simulated day.
        kills: 3,
        // NTP synchronizes every 1024 s and is down for ten minutes. The clock is also briefly 9 s off.
        clock: (
            if during(4, 10 * MINUTE) {
                16_000_000
            } else {
                second % 1024 * 500
            },
            if during(5, 16) {
                9000
            } else {
                (second % 600) as i64 - 300
            },
        ),
        lithos: (!during(6, 6)).then_some(if second < 6 * HOUR { 70 } else { 71 }),
        instances: vec![
            ("shop/web.0", web, hour),
            ("shop/web.1", "ready", 0),
            ("shop/worker.0", worker, hour),
        ],
        missing_instances: during(6, 6).then_some("shop"),
        scheduling_problem: None,
        schedule: match release {
            // Applying the schedule fails once and succeeds on the retry.
            0..20 if during(8, 20) => Some("failed: shop"),
            0..240 => Some(schedule::UNDER_WAY),
            _ => None,
        },
    }
}

fn record(machine: &Machine, history: &mut History) {
    let levels = [
        ("memory.MemTotal", 16 * GIB),
        ("memory.available", machine.available),
        ("clock.largest_error", machine.clock.0),
    ];
    for (metric, value) in levels {
        history.record(&[("metric", metric)], Value::Integer(value as i64));
    }
    history.record(&[("metric", "vmstat.oom_kill")], Value::Counter(machine.kills));
    if let Some(pid) = machine.lithos {
        for (name, text, since) in &machine.instances {
            let state = Value::State((MIDNIGHT + since) * 1000, text.to_string());
            history.record(&[("pid", &pid.to_string()), ("state", name)], state);
        }
    }
    for (name, text) in [
        (schedule::NAME, machine.schedule),
        (schedule::MISSING_INSTANCES, machine.missing_instances),
        (schedule::PROBLEM, machine.scheduling_problem),
    ] {
        let state = Value::State(u64::from(text.is_some()), text.unwrap_or_default().into());
        history.record(&[("pid", "80"), ("state", name)], state);
    }
}

/// Simulates the given range of hours with `config` as `alerts.yaml`, and returns the notifications.
///
/// From 12:30 on, `fault` modifies the node before each scan. Its second argument is the number of seconds
/// since 12:30.
fn told(config: &str, hours: (u64, u64), fault: impl Fn(&mut Machine, u64)) -> Vec<String> {
    let (mut alerts, wrong) = alerts(config);
    assert_eq!(wrong, None);
    let (mut history, mut told) = (
        History::new(Limits {
            age: 60_000,
            ..LIMITS
        }),
        Vec::new(),
    );
    for second in (hours.0 * HOUR..hours.1 * HOUR).step_by(SCAN as usize) {
        let mut machine = ordinary(second);
        if let Some(since) = second.checked_sub(12 * HOUR + 30 * MINUTE) {
            fault(&mut machine, since);
        }
        let now = Now {
            wall: (MIDNIGHT + second) * 1000,
            steady: 1000 + second * 1000,
        };
        history.begin(now.steady);
        record(&machine, &mut history);
        let facts = Facts {
            history: &history,
            disks: &machine.disks,
            degraded: &[],
            clock: Some(machine.clock.1),
            runs: &|pid| machine.lithos == Some(pid),
            is_lithos_running: &|| machine.lithos.is_some(),
        };
        for alert in alerts.check(&facts, now) {
            let what = if alert.is_on {
                format!("{} {}", alert.severity.word(), alert.text)
            } else {
                "ok".into()
            };
            told.push(format!(
                "{}:{:02} {} {what}",
                second / HOUR,
                second % HOUR / MINUTE,
                alert.rule
            ));
        }
    }
    told
}

/// Simulates 12:00 to 13:00 with a ten-minute `fault` at 12:30, and returns the notifications.
fn told_of(fault: impl Fn(&mut Machine, u64)) -> Vec<String> {
    told("{}", (12, 13), |machine, since| {
        if since < 10 * MINUTE {
            fault(machine, since)
        }
    })
}

fn crash(machine: &mut Machine, since: u64) {
    machine.instances[0] = (
        "shop/web.0",
        "restarting, exit code 1, 27 restarts, every 3 s",
        12 * HOUR + 30 * MINUTE + since,
    );
}

#[test]
fn an_ordinary_day_is_quiet() {
    assert_eq!(told("{}", (0, 24), |_, _| ()), [""; 0]);
}

#[test]
fn a_crash_loop_is_over_when_lithos_says_so() {
    let begin =
        "12:30 crash-loop critical shop/web is in a crash loop: exit code 1, 27 restarts (1 of 2 instances)";
    assert_eq!(told_of(crash), [begin, "12:40 crash-loop ok"]);
    let without_lithos = told_of(|machine, since| {
        if since < MINUTE {
            crash(machine, since)
        } else {
            machine.lithos = None
        }
    });
    let down = "12:32 lithos-down critical lithos_tree has exited, so its containers are stopped or unsupervised; see systemctl status lithos";
    assert_eq!(
        without_lithos,
        [begin, down, "12:40 crash-loop ok", "12:40 lithos-down ok"]
    );
    let removed = told_of(|machine, since| {
        if since < MINUTE {
            crash(machine, since)
        } else {
            machine.instances.clear()
        }
    });
    assert_eq!(removed, [begin, "12:31 crash-loop ok"]);
    let late = told_of(|machine, _| machine.instances[2].1 = "not ready");
    assert_eq!(
        late,
        [
            "12:30 not-ready warning shop/worker did not pass its readiness check in time",
            "12:40 not-ready ok"
        ]
    );
}

#[test]
fn disks_fill_up_and_fail() {
    // In the last minutes, free space flaps around the critical threshold.
    let fills = told_of(|machine, since| {
        machine.disks[0] = disk(
            "/",
            46 * GIB,
            if since > 7 * MINUTE && since % 20 < 10 {
                GIB
            } else {
                4 * GIB
            },
        )
    });
    let expected = [
        "12:35 disk-full warning / is 92 % full, 4.0GiB left",
        "12:37 disk-full critical / is 98 % full, 1.0GiB left",
        "12:41 disk-full ok",
    ];
    assert_eq!(fills, expected);
    let files = told_of(|machine, _| machine.disks[0].files_free = 12);
    assert_eq!(
        files,
        [
            "12:30 disk-full critical / has only 12 free inodes left",
            "12:41 disk-full ok"
        ]
    );
    let failed = told_of(|machine, _| machine.disks[1].is_readonly = true);
    assert_eq!(
        failed,
        [
            "12:30 disk-read-only critical /archive has become read-only; check dmesg for disk errors",
            "12:40 disk-read-only ok"
        ]
    );
}

#[test]
fn memory_runs_out() {
    let low = told_of(|machine, _| machine.available = 600 << 20);
    assert_eq!(
        low,
        [
            "12:32 memory-low warning memory is low: 600MiB of 16.0GiB available",
            "12:41 memory-low ok"
        ]
    );
    let killed = told("{}", (12, 13), |machine, since| {
        machine.kills = 4 + since.min(5 * MINUTE) / MINUTE
    });
    assert!(
        killed[0].starts_with("12:30 out-of-memory warning the kernel killed a process"),
        "{killed:?}"
    );
    assert_eq!(killed[1..], ["12:45 out-of-memory ok"]);
}

#[test]
fn clocks_go_wrong() {
    let behind = told_of(|machine, _| machine.clock.1 = -42_000);
    assert_eq!(
        behind,
        [
            "12:31 clock-off warning the clock is 42s behind the other nodes; check the NTP service",
            "12:40 clock-off ok"
        ]
    );
    let uncorrected = |machine: &mut Machine, _| machine.clock.0 = 16_000_000;
    let stopped = "13:30 clock-off warning the clock is no longer synchronized; check the NTP service";
    assert_eq!(told("{}", (12, 14), uncorrected), [stopped]);
    assert_eq!(
        told("{}", (13, 15), uncorrected),
        [""; 0],
        "a virtual machine that never had NTP"
    );
}

#[test]
fn a_schedule_is_not_applied() {
    let failed = told_of(|machine, _| machine.schedule = Some("failed: shop"));
    let begin = "12:31 schedule-not-applied critical verwalter has not applied the schedule (failed: shop); see verwalter status";
    assert_eq!(failed, [begin, "12:40 schedule-not-applied ok"]);
    let stuck = told("{}", (12, 13), |machine, _| {
        machine.schedule = Some(schedule::UNDER_WAY)
    });
    assert!(
        stuck.len() == 1 && stuck[0].starts_with("12:45 schedule-not-applied warning"),
        "{stuck:?}"
    );
}

#[test]
fn missing_and_unplaced_instances_raise_one_alert_each() {
    let stopped = told_of(|machine, _| (machine.lithos, machine.missing_instances) = (None, Some("shop")));
    let begin = "12:31 instances-missing critical lithos reports no instances of shop, although they are scheduled on this node; see systemctl status lithos";
    assert_eq!(stopped, [begin, "12:40 instances-missing ok"]);
    let unplaced =
        told_of(|machine, _| machine.scheduling_problem = Some("shop/web: no place for 2 of 5 instances"));
    let begin = "12:31 scheduling-problem warning the scheduler reports a problem (shop/web: no place for 2 of 5 instances); see verwalter status";
    assert_eq!(unplaced, [begin, "12:40 scheduling-problem ok"]);
}

#[test]
fn operators_replace_and_ignore_them() {
    let count = |config| {
        let full = |machine: &mut Machine, _| machine.disks = vec![disk("/", GIB, 0), disk("/srv", GIB, 0)];
        told(config, (12, 13), full).len()
    };
    assert_eq!(count("{}"), 2);
    assert_eq!(count("ignore: [{rule: disk-full, mountpoint: /srv}]"), 1);
    assert_eq!(count("ignore: [{rule: disk-full}]"), 0);
    assert_eq!(count("built-in: false"), 0);
    assert_eq!(
        count("rules: {disk-full: {metric: filesystem.available, below: 0}}"),
        0
    );
}
