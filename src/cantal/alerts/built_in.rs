//! Built-in alerts for problems that can occur on any node. The checks run after every scan, so none of them
//! iterates over all series.

use std::collections::BTreeMap;

use super::config::Severity::{self, Critical, Warning};
use super::{Alert, Findings};
use crate::cantal::history::{History, Key, State};
use crate::cantal::scan::Disk;
use crate::cli::units::{self, size};
use crate::cluster::Now;
use crate::metrics::instance::{self, Instance, Phase};
use crate::metrics::schedule;

const CRASH_LOOP: &str = "crash-loop";
const NOT_READY: &str = "not-ready";
const SCHEDULE: &str = "schedule-not-applied";
const INSTANCES_MISSING: &str = "instances-missing";
const SCHEDULING_PROBLEM: &str = "scheduling-problem";
const LITHOS_DOWN: &str = "lithos-down";
const DISK_FULL: &str = "disk-full";
const DISK_READ_ONLY: &str = "disk-read-only";
const RAID_DEGRADED: &str = "raid-degraded";
const MEMORY_LOW: &str = "memory-low";
const OUT_OF_MEMORY: &str = "out-of-memory";
const CLOCK_OFF: &str = "clock-off";
const RULES_REFUSED: &str = "rules-refused";
pub const MACHINE_SILENT: &str = "machine-silent";
pub const NAMES: [&str; 14] = [
    CRASH_LOOP,
    NOT_READY,
    SCHEDULE,
    INSTANCES_MISSING,
    SCHEDULING_PROBLEM,
    LITHOS_DOWN,
    DISK_FULL,
    DISK_READ_ONLY,
    RAID_DEGRADED,
    MEMORY_LOW,
    OUT_OF_MEMORY,
    CLOCK_OFF,
    MACHINE_SILENT,
    RULES_REFUSED,
];

const VERWALTER: [(&str, &str); 1] = [("program", "verwalter")];
const MINUTE: u64 = 60_000;
const GIB: u64 = 1 << 30;
/// Free space thresholds as `(severity, percent, bytes)`. Free space must be below both values, because 10%
/// of a large disk is still plenty.
const DISK: [(Severity, f64, u64); 2] = [(Critical, 3.0, 20 * GIB), (Warning, 10.0, 100 * GIB)];
const FILES: [(Severity, f64, u64); 2] = [(Critical, 1.0, u64::MAX), (Warning, 5.0, u64::MAX)];
const MEMORY: [(Severity, f64, u64); 2] = [(Critical, 2.0, GIB), (Warning, 5.0, 4 * GIB)];
/// Maximum tolerated difference between this node's clock and the rest of the cluster.
const CLOCKS: u64 = 2000;
/// The maximum error that the kernel reports for an unsynchronized clock, in microseconds. See
/// `NTP_PHASE_LIMIT` and adjtimex(2).
const UNCORRECTED: u64 = 16_000_000;

/// The scan results that the alert checks examine.
pub struct Facts<'a> {
    pub history: &'a History,
    pub disks: &'a [Disk],
    /// The device name and number of missing disks of each degraded RAID array.
    pub degraded: &'a [(String, i64)],
    /// Offset of this node's clock from the rest of the cluster. A positive value means that this node is
    /// ahead.
    pub clock: Option<i64>,
    /// Returns true if a process with the given PID exists.
    pub runs: &'a dyn Fn(u32) -> bool,
    /// Returns true if there is a `lithos_tree` process.
    pub is_lithos_running: &'a dyn Fn() -> bool,
}

/// State that the built-in alert checks carry from one scan to the next.
#[derive(Debug, Default)]
pub struct BuiltIn {
    /// The kernel's OOM kill counter at the previous scan.
    kills: Option<u64>,
    /// True if the clock has been synchronized at some point. A virtual machine that never ran NTP may get
    /// its time from the hypervisor, so it raises no alert.
    was_corrected: bool,
    /// For each unhealthy service, the PID of the supervisor that reported the problem.
    supervisors: BTreeMap<Key, u32>,
    /// True if lithos has reported instances since this agent started.
    has_seen_instances: bool,
}

/// Creates a built-in alert. `delays` holds the minutes for which the condition must be true before the alert
/// fires, and false before it is resolved.
fn alert(
    rule: &str,
    key: &[(&str, &str)],
    severity: Severity,
    value: f64,
    waits: (u64, u64),
    text: String,
) -> Alert {
    Alert {
        is_built_in: true,
        after: waits.0 * MINUTE,
        calm: waits.1 * MINUTE,
        ..Alert::new(rule, Key::new(key), severity, value, text)
    }
}

/// Creates the alert for an `alerts.yaml` that cannot be loaded. Without this alert, the node would look
/// healthy while its rules are not checked.
///
/// The parse error appears only in the log, because it may quote a secret from the `run` command.
pub(super) fn refused(rules: usize) -> Alert {
    let file = super::config::FILE;
    let text = format!("cannot load {file}, so {rules} rules are active; see the agent's log for the error");
    alert(RULES_REFUSED, &[("file", file)], Warning, 1.0, (0, 0), text)
}

/// Returns true if a restarted agent can detect `alert` again.
///
/// Some checks detect a change from an earlier state. Restoring their alerts would resolve them by mistake.
pub(super) fn is_found_anew(alert: &Alert) -> bool {
    !alert.is_built_in
        || (![DISK_READ_ONLY, LITHOS_DOWN].contains(&&*alert.rule) && alert.key.get("clock") != Some("ntp"))
}

/// Returns the severity and the free percentage if `free` out of `total` is below one of the `limits`, or
/// `None` if enough is free.
fn shortage(left: u64, all: u64, limits: &[(Severity, f64, u64)]) -> Option<(Severity, f64)> {
    if all == 0 {
        return None;
    }
    let percent = 100.0 * left as f64 / all as f64;
    let limit = limits
        .iter()
        .find(|(_, share, most)| percent < *share && left < *most)?;
    Some((limit.0, percent))
}

impl BuiltIn {
    /// Runs all built-in checks against the latest scan.
    pub(super) fn find(&mut self, facts: &Facts<'_>, now: Now) -> Findings {
        let mut found = self.programs(facts, now);
        found.wrong.extend(facts.disks.iter().flat_map(disk).flatten());
        found.wrong.extend(facts.degraded.iter().map(array));
        let others = [
            memory(facts.history),
            self.killed(facts.history),
            self.clock(facts),
        ];
        found.wrong.extend(others.into_iter().flatten());
        found
    }

    /// Checks the instance states that lithos reports and the schedule status that verwalter reports.
    fn programs(&mut self, facts: &Facts<'_>, now: Now) -> Findings {
        let mut found = Findings::default();
        let mut services: BTreeMap<String, (u32, Vec<(Instance, u64)>)> = BTreeMap::new();
        let pass = facts.history.times().next().and_then(|at| u64::try_from(at).ok());
        for (key, state) in facts
            .history
            .states()
            .filter(|(_, state)| Some(state.seen) == pass)
        {
            let (Some(name), Some(pid)) = (key.get("state"), key.get("pid").and_then(|pid| pid.parse().ok()))
            else {
                continue;
            };
            let of_verwalter = match name {
                schedule::NAME => Some((SCHEDULE, not_applied(state))),
                schedule::MISSING_INSTANCES => Some((INSTANCES_MISSING, instances_missing(state))),
                schedule::PROBLEM => Some((SCHEDULING_PROBLEM, scheduling_problem(state))),
                _ => None,
            };
            if let Some((rule, alert)) = of_verwalter {
                found.known.insert((rule.into(), Key::new(&VERWALTER)));
                found.wrong.extend(alert);
                continue;
            }
            let service = name.rsplit_once('.').filter(|(service, _)| service.contains('/'));
            if let (Some((service, _)), Some(instance), 1..) =
                (service, instance::parse(&state.text), state.since)
            {
                let age = now.wall.saturating_sub(state.since) / 1000;
                services
                    .entry(service.into())
                    .or_insert((pid, Vec::new()))
                    .1
                    .push((instance, age));
            }
        }
        // If a supervisor is still running but no longer reports a service, the service was stopped on
        // purpose.
        self.supervisors.retain(|_, pid| (facts.runs)(*pid));
        for (service, (pid, instances)) in &services {
            let key = Key::new(&[("service", service)]);
            let wrong = troubles(service, instances);
            if wrong.iter().any(Option::is_some) {
                self.supervisors.insert(key.clone(), *pid);
            }
            found.wrong.extend(wrong.into_iter().flatten());
            found
                .known
                .extend([CRASH_LOOP, NOT_READY].map(|rule| (rule.into(), key.clone())));
        }
        for key in self.supervisors.keys() {
            found
                .known
                .extend([CRASH_LOOP, NOT_READY].map(|rule| (rule.into(), key.clone())));
        }
        found
            .wrong
            .iter_mut()
            .for_each(|alert| alert.program = Some(alert.key.clone()));
        self.has_seen_instances |= !services.is_empty();
        // The `instances-missing` alert also names the affected roles, so it suppresses `lithos-down` for the
        // same incident.
        let is_reported = found.wrong.iter().any(|alert| alert.rule == INSTANCES_MISSING);
        if self.has_seen_instances && services.is_empty() && !is_reported && !(facts.is_lithos_running)() {
            let text = "lithos_tree has exited, so its containers are stopped or unsupervised; see systemctl status lithos";
            found.wrong.push(alert(
                LITHOS_DOWN,
                &[("program", "lithos")],
                Critical,
                1.0,
                (1, 0),
                text.into(),
            ));
        }
        found
    }

    fn killed(&mut self, history: &History) -> Option<Alert> {
        let all = history.latest("vmstat.oom_kill")?;
        let new = all.checked_sub(self.kills.replace(all)?).filter(|new| *new > 0)?;
        let text =
            "the kernel killed a process because the host or its cgroup ran out of memory (OOM); see dmesg";
        Some(alert(
            OUT_OF_MEMORY,
            &[("metric", "vmstat.oom_kill")],
            Warning,
            new as f64,
            (0, 10),
            text.into(),
        ))
    }

    fn clock(&mut self, facts: &Facts<'_>) -> Option<Alert> {
        let is_corrected = facts
            .history
            .latest("clock.largest_error")
            .map(|error| error < UNCORRECTED);
        self.was_corrected |= is_corrected == Some(true);
        if let Some(error) = facts.clock.filter(|error| error.unsigned_abs() > CLOCKS) {
            let (seconds, way) = (
                error as f64 / 1000.0,
                if error > 0 { "ahead of" } else { "behind" },
            );
            let text = format!(
                "the clock is {} {way} the other nodes; check the NTP service",
                units::seconds(seconds.abs().round() as u64)
            );
            return Some(alert(
                CLOCK_OFF,
                &[("clock", "cluster")],
                Warning,
                seconds,
                (1, 1),
                text,
            ));
        }
        let text = || "the clock is no longer synchronized; check the NTP service".into();
        (self.was_corrected && is_corrected == Some(false))
            .then(|| alert(CLOCK_OFF, &[("clock", "ntp")], Warning, 1.0, (60, 1), text()))
    }
}

/// Returns the crash loop alert and the readiness alert for a service. The wording matches `verwalter_ctl
/// status`.
///
/// Each instance is paired with the number of seconds since it last started or exited.
fn troubles(service: &str, instances: &[(Instance, u64)]) -> [Option<Alert>; 2] {
    let part = |count: usize| match count == instances.len() {
        true => String::new(),
        false => format!(" ({count} of {} instances)", instances.len()),
    };
    let key = [("service", service)];
    let (crashing, others): (Vec<_>, Vec<_>) = instances.iter().partition(|(one, age)| one.crashes(*age));
    let crash_loop = crashing.iter().min_by_key(|(_, age)| *age).map(|(last, _)| {
        let restarts: u64 = crashing.iter().map(|(one, _)| u64::from(one.restarts)).sum();
        let text = match last.cause {
            Some(instance::Cause::Setup) => format!("cannot start, {restarts} attempts"),
            Some(cause) => format!("is in a crash loop: {cause}, {restarts} restarts"),
            None => format!("is in a crash loop: {restarts} restarts"),
        };
        alert(
            CRASH_LOOP,
            &key,
            Critical,
            restarts as f64,
            (0, 1),
            format!("{service} {text}{}", part(crashing.len())),
        )
    });
    let late = others
        .iter()
        .filter(|(one, _)| one.phase == Phase::Unready)
        .count();
    let text = || format!("{service} did not pass its readiness check in time{}", part(late));
    [
        crash_loop,
        (late > 0).then(|| alert(NOT_READY, &key, Warning, late as f64, (0, 1), text())),
    ]
}

fn not_applied(state: &State) -> Option<Alert> {
    // Image transfers can take a long time, whereas a failed attempt is retried soon.
    let (severity, after) = if state.text == schedule::UNDER_WAY {
        (Warning, 15)
    } else {
        (Critical, 1)
    };
    let text = || {
        format!(
            "verwalter has not applied the schedule ({}); see verwalter status",
            state.text
        )
    };
    (state.since > 0).then(|| alert(SCHEDULE, &VERWALTER, severity, 1.0, (after, 1), text()))
}

fn instances_missing(state: &State) -> Option<Alert> {
    if state.since == 0 {
        return None;
    }
    let text = format!(
        "lithos reports no instances of {}, although they are scheduled on this node; see systemctl status lithos",
        state.text
        );
    Some(alert(INSTANCES_MISSING, &VERWALTER, Critical, 1.0, (1, 1), text))
}

fn scheduling_problem(state: &State) -> Option<Alert> {
    if state.since == 0 {
        return None;
    }
    let text = format!(
        "the scheduler reports a problem ({}); see verwalter status",
        state.text
    );
    Some(alert(SCHEDULING_PROBLEM, &VERWALTER, Warning, 1.0, (1, 1), text))
}

fn disk(disk: &Disk) -> [Option<Alert>; 2] {
    let place = &*disk.place;
    let key = |metric| [("metric", metric), ("mountpoint", place)];
    if disk.is_readonly {
        let text = || format!("{place} has become read-only; check dmesg for disk errors");
        let failed = || {
            alert(
                DISK_READ_ONLY,
                &key("filesystem.readonly"),
                Critical,
                1.0,
                (0, 0),
                text(),
            )
        };
        return [disk.is_for_writing.then(failed), None];
    }
    // Match `df`: blocks reserved for root count as neither used nor available.
    let room =
        shortage(disk.available, disk.used.saturating_add(disk.available), &DISK).map(|(severity, left)| {
            let text = format!(
                "{place} is {:.0} % full, {} left",
                100.0 - left,
                size(disk.available)
            );
            alert(
                DISK_FULL,
                &key("filesystem.available"),
                severity,
                left,
                (if severity == Critical { 0 } else { 5 }, 2),
                text,
            )
        });
    let files = shortage(disk.files_free, disk.files, &FILES).map(|(severity, left)| {
        let text = format!("{place} has only {} free inodes left", disk.files_free);
        alert(
            DISK_FULL,
            &key("filesystem.files_free"),
            severity,
            left,
            (if severity == Critical { 0 } else { 5 }, 2),
            text,
        )
    });
    [room, files]
}

fn array((device, missing): &(String, i64)) -> Alert {
    let text =
        format!("RAID array {device} is missing {missing} of its disks; see mdadm --detail /dev/{device}");
    alert(
        RAID_DEGRADED,
        &[("device", device)],
        Warning,
        *missing as f64,
        (0, 1),
        text,
    )
}

fn memory(history: &History) -> Option<Alert> {
    let (left, all) = (
        history.latest("memory.available")?,
        history.latest("memory.MemTotal")?,
    );
    let (severity, percent) = shortage(left, all, &MEMORY)?;
    let text = format!("memory is low: {} of {} available", size(left), size(all));
    Some(alert(
        MEMORY_LOW,
        &[("metric", "memory.available")],
        severity,
        percent,
        (2, 2),
        text,
    ))
}
