//! Tests the built-in alerts by simulating one day on a node, scan by scan.
//!
//! Routine events on a healthy node must not fire any alert. Each injected fault must fire exactly once and
//! be resolved exactly once.

use std::time::Duration;

use cluster::ClockReading;
use common::metrics::schedule;
use common::metrics::values::MetricValue;
use sys::time::{MonotonicTime, UnixTime};

use super::built_in::ScanResultsForAlerts;
use super::tests::load_alerts;
use crate::history::tests::LIMITS;
use crate::history::{MetricHistory, MetricHistoryLimits};
use crate::scan::FilesystemSpaceSample;

const GIB: u64 = 1 << 30;
const MINUTE_SECS: u64 = 60;
const HOUR_SECS: u64 = 3600;
const MIDNIGHT_UNIX_SECS: u64 = 1_900_000_000;
const SCAN_INTERVAL_SECS: u64 = 2;

/// The state of the simulated node at one second of the day.
struct SimulatedNodeMetrics {
    disks: Vec<FilesystemSpaceSample>,
    /// Available memory in bytes, out of 16 GiB.
    available_memory: u64,
    oom_kills: u64,
    /// The OOM kills in the cgroup of `shop/web.1`.
    web_oom_kills: u64,
    /// The kernel's maximum clock error in microseconds, and the clock offset from the cluster in
    /// milliseconds.
    clock: (u64, i64),
    /// PID of `lithos_tree`, or `None` if it is not running.
    lithos_pid: Option<u32>,
    /// The name, state and state start time (second of the day) of each instance that lithos reports.
    instances: Vec<(&'static str, &'static str, u64)>,
    schedule: Option<&'static str>,
    missing_instances: Option<&'static str>,
    copies: Option<&'static str>,
}

fn disk(mount_point: &str, used: u64, available: u64) -> FilesystemSpaceSample {
    FilesystemSpaceSample {
        mount_point: mount_point.into(),
        used,
        available,
        files: 1_000_000,
        files_free: 600_000,
        is_readonly: false,
        should_be_writable: true,
    }
}

fn healthy_node(second: u64) -> SimulatedNodeMetrics {
    let during = |hour: u64, seconds: u64| (hour * HOUR_SECS..hour * HOUR_SECS + seconds).contains(&second);
    // Logs grow until they are rotated, and a backup uses extra space for three minutes.
    let used = 30 * GIB + second * 100_000 + if during(3, 3 * MINUTE_SECS) { 16 * GIB } else { 0 };
    let mut disks = vec![
        disk("/", used, 50 * GIB - used),
        disk("/archive", 19_000 * GIB, 1000 * GIB),
        FilesystemSpaceSample {
            files: 0,
            files_free: 0,
            ..disk("/boot/efi", 1 << 20, 500 << 20)
        },
    ];
    // A completely full disk image is mounted read-only for an hour.
    disks.extend(during(11, HOUR_SECS).then(|| FilesystemSpaceSample {
        is_readonly: true,
        should_be_writable: false,
        ..disk("/mnt", GIB, 0)
    }));
    // The simulated day includes a deployment every two hours, one crash and one restart of lithos. It also
    // includes a worker process that exits normally once an hour, by design.
    let (release, hour) = (second % (2 * HOUR_SECS), second - second % HOUR_SECS);
    let web = match release {
        0..10 => "stopping",
        10..50 => "starting",
        _ if during(15, 4) => "restarting, signal 11, 1 restart",
        _ if during(15, HOUR_SECS) => "ready, signal 11, 1 restart",
        _ => "ready",
    };
    let worker = if second - hour < 4 {
        "restarting, exit code 0, 9 restarts, every 999 s"
    } else {
        "ready, exit code 0, 9 restarts, every 999 s"
    };
    SimulatedNodeMetrics {
        disks,
        // A build uses almost all memory for one minute every hour.
        available_memory: if second % HOUR_SECS / MINUTE_SECS == 20 {
            200 << 20
        } else {
            6 * GIB
        },
        // These OOM kills happened before the simulated day.
        oom_kills: 3,
        web_oom_kills: 1,
        // NTP synchronizes every 1024 s and is down for ten minutes. The clock is also briefly 9 s off.
        clock: (
            if during(4, 10 * MINUTE_SECS) {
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
        lithos_pid: (!during(6, 6)).then_some(if second < 6 * HOUR_SECS { 70 } else { 71 }),
        instances: vec![
            ("shop/web.0", web, hour),
            ("shop/web.1", "ready", 0),
            ("shop/worker.0", worker, hour),
        ],
        missing_instances: during(6, 6).then_some("shop"),
        copies: None,
        schedule: match release {
            // verwalter fails once to apply the schedule and succeeds on the retry.
            0..20 if during(8, 20) => Some("failed: shop"),
            0..240 => Some(schedule::IN_PROGRESS_TEXT),
            _ => None,
        },
    }
}

fn record(node: &SimulatedNodeMetrics, history: &mut MetricHistory) {
    let levels = [
        ("memory.MemTotal", 16 * GIB),
        ("memory.available", node.available_memory),
        ("clock.largest_error", node.clock.0),
    ];
    for (metric, value) in levels {
        history.record(&[("metric", metric)], MetricValue::Integer(value as i64));
    }
    history.record(
        &[("metric", "vmstat.oom_kill")],
        MetricValue::Counter(node.oom_kills),
    );
    history.record(
        &[
            ("cgroup", "lithos.shop:web.1"),
            ("metric", "cgroup.memory.killed"),
        ],
        MetricValue::Counter(node.web_oom_kills),
    );
    if let Some(pid) = node.lithos_pid {
        for (name, text, since) in &node.instances {
            let state = MetricValue::State((MIDNIGHT_UNIX_SECS + since) * 1000, text.to_string());
            history.record(&[("pid", &pid.to_string()), ("state", name)], state);
        }
    }
    for (name, text) in [
        (schedule::STATE_METRIC, node.schedule),
        (schedule::MISSING_INSTANCES, node.missing_instances),
        (schedule::COPIES, node.copies),
    ] {
        let state = MetricValue::State(u64::from(text.is_some()), text.unwrap_or_default().into());
        history.record(&[("pid", "80"), ("state", name)], state);
    }
}

/// Simulates the given range of hours with `config` as `alerts.yaml`, and returns the notifications.
///
/// From 12:30 on, `fault` is called before each scan to inject a problem into the simulated node. Its second
/// argument is the number of seconds since 12:30.
fn simulate(config: &str, hours: (u64, u64), fault: impl Fn(&mut SimulatedNodeMetrics, u64)) -> Vec<String> {
    let (mut alerts, load_error) = load_alerts(config);
    assert_eq!(load_error, None);
    let (mut history, mut notifications) = (
        MetricHistory::new(MetricHistoryLimits {
            max_age: Duration::from_secs(60),
            ..LIMITS
        }),
        Vec::new(),
    );
    for second in (hours.0 * HOUR_SECS..hours.1 * HOUR_SECS).step_by(SCAN_INTERVAL_SECS as usize) {
        let mut node = healthy_node(second);
        if let Some(since) = second.checked_sub(12 * HOUR_SECS + 30 * MINUTE_SECS) {
            fault(&mut node, since);
        }
        let now = ClockReading {
            wall: UnixTime::from_millis((MIDNIGHT_UNIX_SECS + second) * 1000),
            monotonic: MonotonicTime::from_millis(1000 + second * 1000),
        };
        history.begin_scan(now.monotonic);
        record(&node, &mut history);
        let inputs = ScanResultsForAlerts {
            history: &history,
            disks: &node.disks,
            degraded_arrays: &[],
            clock_offset_ms: Some(node.clock.1),
            process_exists: &|pid| node.lithos_pid == Some(pid),
            is_lithos_running: &|| node.lithos_pid.is_some(),
        };
        for alert in alerts.evaluate(&inputs, now) {
            let status = if alert.is_firing {
                format!("{} {}", alert.severity.as_str(), alert.text)
            } else {
                "ok".into()
            };
            notifications.push(format!(
                "{}:{:02} {} {status}",
                second / HOUR_SECS,
                second % HOUR_SECS / MINUTE_SECS,
                alert.rule
            ));
        }
    }
    notifications
}

/// Simulates 12:00 to 13:00 with a ten-minute `fault` at 12:30, and returns the notifications.
fn simulate_fault(fault: impl Fn(&mut SimulatedNodeMetrics, u64)) -> Vec<String> {
    simulate("{}", (12, 13), |node, since| {
        if since < 10 * MINUTE_SECS {
            fault(node, since)
        }
    })
}

fn crash(node: &mut SimulatedNodeMetrics, since: u64) {
    node.instances[0] = (
        "shop/web.0",
        "restarting, exit code 1, 27 restarts, every 3 s",
        12 * HOUR_SECS + 30 * MINUTE_SECS + since,
    );
}

#[test]
fn healthy_day_fires_no_alerts() {
    assert_eq!(simulate("{}", (0, 24), |_, _| ()), [""; 0]);
}

#[test]
fn crash_loop_is_resolved_only_by_running_lithos() {
    let firing =
        "12:30 crash-loop critical shop/web is in a crash loop: exit code 1, 27 restarts (1 of 2 instances)";
    assert_eq!(simulate_fault(crash), [firing, "12:40 crash-loop ok"]);
    let without_lithos = simulate_fault(|node, since| {
        if since < MINUTE_SECS {
            crash(node, since)
        } else {
            node.lithos_pid = None
        }
    });
    let down = "12:32 lithos-down critical lithos_tree has exited, so its containers are stopped or unsupervised; see systemctl status lithos";
    assert_eq!(
        without_lithos,
        [firing, down, "12:40 crash-loop ok", "12:40 lithos-down ok"]
    );
    let removed = simulate_fault(|node, since| {
        if since < MINUTE_SECS {
            crash(node, since)
        } else {
            node.instances.clear()
        }
    });
    assert_eq!(removed, [firing, "12:31 crash-loop ok"]);
    let late = simulate_fault(|node, _| node.instances[2].1 = "not ready");
    assert_eq!(
        late,
        [
            "12:30 not-ready warning shop/worker did not pass its readiness check in time",
            "12:40 not-ready ok"
        ]
    );
}

#[test]
fn alerts_on_full_and_read_only_disks() {
    // In the last minutes, free space flaps around the critical threshold.
    let fills = simulate_fault(|node, since| {
        node.disks[0] = disk(
            "/",
            46 * GIB,
            if since > 7 * MINUTE_SECS && since % 20 < 10 {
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
    let files = simulate_fault(|node, _| node.disks[0].files_free = 12);
    assert_eq!(
        files,
        [
            "12:30 disk-full critical / has only 12 free inodes left",
            "12:41 disk-full ok"
        ]
    );
    let failed = simulate_fault(|node, _| node.disks[1].is_readonly = true);
    assert_eq!(
        failed,
        [
            "12:30 disk-read-only critical /archive has become read-only; check dmesg for disk errors",
            "12:40 disk-read-only ok"
        ]
    );
}

#[test]
fn alerts_on_low_memory_and_oom_kills() {
    let low = simulate_fault(|node, _| node.available_memory = 600 << 20);
    assert_eq!(
        low,
        [
            "12:32 memory-low warning memory is low: 600MiB of 16.0GiB available",
            "12:41 memory-low ok"
        ]
    );
    let killed = simulate("{}", (12, 13), |node, since| {
        node.oom_kills = 4 + since.min(5 * MINUTE_SECS) / MINUTE_SECS
    });
    assert!(
        killed[0].starts_with("12:30 out-of-memory warning the kernel killed a process because"),
        "{killed:?}"
    );
    assert_eq!(killed[1..], ["12:45 out-of-memory ok"]);
}

#[test]
fn an_oom_alert_names_the_service_although_it_is_reported_after_the_kill() {
    let exited = simulate("{}", (12, 13), |node, since| {
        node.oom_kills = 4;
        if since >= 4 {
            node.instances[2] = (
                "shop/worker.0",
                "ready, out of memory, 1 restart",
                12 * HOUR_SECS + 30 * MINUTE_SECS,
            );
        }
    });
    let survived = simulate("{}", (12, 13), |node, since| {
        (node.oom_kills, node.web_oom_kills) = (4, 1 + u64::from(since >= 14));
    });
    for (alerts, service) in [(exited, "shop/worker"), (survived, "shop/web")] {
        let start = format!("12:30 out-of-memory warning the kernel killed a process of {service} because");
        assert!(alerts[0].starts_with(&start), "{alerts:?}");
    }
    let in_copy = simulate("{}", (12, 13), |node, _| {
        (node.oom_kills, node.web_oom_kills, node.copies) = (4, 2, Some("shop"));
    });
    assert_eq!(in_copy, [] as [String; 0]);
}

#[test]
fn alerts_on_clock_skew_and_lost_synchronization() {
    let behind = simulate_fault(|node, _| node.clock.1 = -42_000);
    assert_eq!(
        behind,
        [
            "12:31 clock-off warning the clock is 42s behind the other nodes; check the NTP service",
            "12:40 clock-off ok"
        ]
    );
    let uncorrected = |node: &mut SimulatedNodeMetrics, _| node.clock.0 = 16_000_000;
    let stopped = "13:30 clock-off warning the clock is no longer synchronized; check the NTP service";
    assert_eq!(simulate("{}", (12, 14), uncorrected), [stopped]);
    assert_eq!(
        simulate("{}", (13, 15), uncorrected),
        [""; 0],
        "a virtual machine that never had NTP"
    );
}

#[test]
fn alerts_on_unapplied_schedule() {
    let failed = simulate_fault(|node, _| node.schedule = Some("failed: shop"));
    let firing = "12:31 schedule-not-applied critical verwalter has not applied the schedule (failed: shop); see verwalter status";
    assert_eq!(failed, [firing, "12:40 schedule-not-applied ok"]);
    let stuck = simulate("{}", (12, 13), |node, _| {
        node.schedule = Some(schedule::IN_PROGRESS_TEXT)
    });
    assert!(
        stuck.len() == 1 && stuck[0].starts_with("12:45 schedule-not-applied warning"),
        "{stuck:?}"
    );
}

#[test]
fn missing_instances_raise_one_alert() {
    let stopped = simulate_fault(|node, _| (node.lithos_pid, node.missing_instances) = (None, Some("shop")));
    let firing = "12:31 instances-missing critical lithos reports no instances of shop, although they are scheduled on this node; see systemctl status lithos";
    assert_eq!(stopped, [firing, "12:40 instances-missing ok"]);
}

#[test]
fn built_in_alerts_can_be_ignored_disabled_or_replaced() {
    let count = |config| {
        let full =
            |node: &mut SimulatedNodeMetrics, _| node.disks = vec![disk("/", GIB, 0), disk("/srv", GIB, 0)];
        simulate(config, (12, 13), full).len()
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
