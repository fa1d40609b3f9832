//! Built-in alerts for problems that can occur on any node. The checks run after every metric scan and must
//! be cheap, so no check iterates over all time series.
//!
//! An error that `verwalter status` shows on all nodes is raised by one of them, usually the leader. Its label
//! `subject` is the name that the status prints after `Error:`. Messages that can quote the scheduler or its files
//! are left out. A node that was shut down cleanly raises `verwalter-error` instead of `machine-silent`.
//!
//! `schedule-not-applied` and `instances-missing` need verwalter's metrics, which the packaged services publish
//! through `CANTAL_PATH`. `lithos-down` needs lithos to have run containers since the agent started.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::ClockReading;
use cluster::status_errors::{ReportedStatusError, StatusErrorKind};
use common::cli::units::{self, size};
use common::metrics::instance::{self, InstanceStateMetric, ServiceInstancePhase};
use common::metrics::schedule;
use sys::time::MonotonicTime;

use super::config::AlertSeverity::{self, Critical, Warning};
use super::notifier::AlertReceiverStatus;
use super::oom::OomKillTracker;
use super::{AlertEvaluationResult, EXITED_PROGRAM_RETENTION, MonitoringAlert};
use crate::history::{MetricHistory, SeriesOwner, StateMetricSample, TimeSeriesKey};
use crate::scan::FilesystemSpaceSample;

pub const CRASH_LOOP: &str = "crash-loop";
pub const NOT_READY: &str = "not-ready";
const SCHEDULE_NOT_APPLIED: &str = "schedule-not-applied";
const INSTANCES_MISSING: &str = "instances-missing";
pub const SCHEDULING_PROBLEM: &str = "scheduling-problem";
const VERWALTER_ERROR: &str = "verwalter-error";
pub const RELEASE_ROLLED_BACK: &str = "release-rolled-back";
pub const APPLICATION_FAILING: &str = "application-failing";
pub const BACKUP_FAILED: &str = "backup-failed";
pub const REQUEST_PATH_BROKEN: &str = "request-path-broken";
const SLOW_PAGES: &str = "slow-pages";
const LITHOS_DOWN: &str = "lithos-down";
const DISK_FULL: &str = "disk-full";
const DISK_READ_ONLY: &str = "disk-read-only";
const RAID_DEGRADED: &str = "raid-degraded";
const MEMORY_LOW: &str = "memory-low";
const OUT_OF_MEMORY: &str = "out-of-memory";
const CLOCK_OFF: &str = "clock-off";
const RULES_LOAD_FAILED: &str = "rules-refused";
pub const NODE_UNREACHABLE: &str = "machine-silent";
pub const NOTIFICATION_FAILED: &str = "notification-failed";
pub const RULE_NAMES: [&str; 21] = [
    CRASH_LOOP,
    NOT_READY,
    SCHEDULE_NOT_APPLIED,
    INSTANCES_MISSING,
    SCHEDULING_PROBLEM,
    VERWALTER_ERROR,
    RELEASE_ROLLED_BACK,
    REQUEST_PATH_BROKEN,
    APPLICATION_FAILING,
    BACKUP_FAILED,
    SLOW_PAGES,
    LITHOS_DOWN,
    DISK_FULL,
    DISK_READ_ONLY,
    RAID_DEGRADED,
    MEMORY_LOW,
    OUT_OF_MEMORY,
    CLOCK_OFF,
    NODE_UNREACHABLE,
    RULES_LOAD_FAILED,
    NOTIFICATION_FAILED,
];

const VERWALTER_LABELS: [(&str, &str); 1] = [("program", "verwalter")];
const MINUTE: Duration = Duration::from_secs(60);
/// Covers a restart of verwalter on the node.
const AWAITED_NODE_DELAY: Duration = Duration::from_secs(10);
const GIB: u64 = 1 << 30;
/// Thresholds for the low disk space alert, as `(severity, percent, bytes)`. Free space must be below both
/// the percentage and the byte count, because 10% of a large disk is still plenty.
const DISK_THRESHOLDS: [(AlertSeverity, f64, u64); 2] =
    [(Critical, 3.0, 20 * GIB), (Warning, 10.0, 100 * GIB)];
const INODE_THRESHOLDS: [(AlertSeverity, f64, u64); 2] =
    [(Critical, 1.0, u64::MAX), (Warning, 5.0, u64::MAX)];
const MEMORY_THRESHOLDS: [(AlertSeverity, f64, u64); 2] = [(Critical, 2.0, GIB), (Warning, 5.0, 4 * GIB)];
/// Maximum tolerated difference between this node's clock and the rest of the cluster.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);
/// The maximum error that the kernel reports for an unsynchronized clock, in microseconds. See
/// `NTP_PHASE_LIMIT` and adjtimex(2).
const UNSYNCHRONIZED_CLOCK_ERROR_US: u64 = 16_000_000;

/// The results of a metric scan that the built-in alert checks examine.
pub struct ScanResultsForAlerts<'a> {
    pub history: &'a MetricHistory,
    pub disks: &'a [FilesystemSpaceSample],
    /// One pair for each degraded RAID array: the array's device name and the number of its missing disks.
    pub degraded_arrays: &'a [(String, i64)],
    /// Offset of this node's clock from the rest of the cluster. A positive value means that this node is
    /// ahead.
    pub clock_offset_ms: Option<i64>,
    /// Returns true if a process with the given PID exists.
    pub process_exists: &'a dyn Fn(u32) -> bool,
    /// Returns true if `lithos_tree`, the container supervisor daemon, is running on this node.
    pub is_lithos_running: &'a dyn Fn() -> bool,
}

/// State that the built-in alert checks carry from one scan to the next.
#[derive(Debug, Default)]
pub struct BuiltInAlertChecks {
    oom_kills: OomKillTracker,
    /// `APPLICATION/` for each copy, whose services raise no alerts.
    copy_prefixes: Vec<String>,
    /// True if the system clock has been synchronized (by NTP) at some point. A clock that was never
    /// synchronized raises no alert, because a virtual machine without NTP may get its time from the
    /// hypervisor.
    was_synchronized: bool,
    /// For each unhealthy service, the PID of the lithos supervisor process that reported the problem.
    supervisors: BTreeMap<TimeSeriesKey, u32>,
    /// True if the container supervisor lithos has reported any service instance since this agent started.
    has_seen_instances: bool,
    /// Whether the latest scan has verwalter's metrics.
    pub(super) has_verwalter: bool,
    /// The errors in verwalter's latest report.
    pub(super) verwalter_errors: Vec<ReportedStatusError>,
    pub(super) verwalter_reported_at: MonotonicTime,
}

/// Creates a built-in alert. `delay_minutes` holds two durations. The first is how long the condition must be
/// true before the alert fires. The second is how long it must be false before the alert is resolved.
fn built_in_alert(
    rule: &str,
    key: &[(&str, &str)],
    severity: AlertSeverity,
    value: f64,
    delay_minutes: (u32, u32),
    text: String,
) -> MonitoringAlert {
    MonitoringAlert {
        is_built_in: true,
        fire_after: delay_minutes.0 * MINUTE,
        resolve_after: delay_minutes.1 * MINUTE,
        ..MonitoringAlert::new(rule, TimeSeriesKey::new(key), severity, value, text)
    }
}

/// Creates the alert that reports that `alerts.yaml` cannot be loaded. Without this alert, the node would
/// look healthy although the rules in that file are not evaluated.
///
/// The parse error is only logged and is not part of the alert text. The error may quote the notification
/// command (the `run` setting), which can contain a secret.
pub(super) fn rules_load_failed_alert(rule_count: usize) -> MonitoringAlert {
    let file = super::config::FILE_NAME;
    let text =
        format!("cannot load {file}, so {rule_count} rules are active; see the agent's log for the error");
    built_in_alert(RULES_LOAD_FAILED, &[("file", file)], Warning, 1.0, (0, 0), text)
}

/// Creates the alert about a receiver whose latest delivery failed.
pub(super) fn delivery_failed_alert(receiver: AlertReceiverStatus) -> Option<MonitoringAlert> {
    let text = format!(
        "cannot deliver alerts to the {}: {}",
        receiver.name, receiver.error?
    );
    Some(built_in_alert(
        NOTIFICATION_FAILED,
        &[("receiver", &receiver.name)],
        Warning,
        1.0,
        (1, 0),
        text,
    ))
}

/// Returns true if a restarted agent can detect the problem behind `alert` again.
///
/// Some built-in checks detect a problem by comparing the current state with an earlier state, which is lost
/// on restart. If such an alert were restored, the restarted agent would find no problem and would wrongly
/// resolve the alert.
pub(super) fn is_detectable_after_restart(alert: &MonitoringAlert) -> bool {
    !alert.is_built_in
        || (![DISK_READ_ONLY, LITHOS_DOWN, NOTIFICATION_FAILED].contains(&&*alert.rule)
            && alert.key.get("clock") != Some("ntp"))
}

/// Checks whether a resource is running low, given its `free` and `total` amounts. If `free` is below one of
/// the `limits`, returns the severity of that limit and the free percentage. Otherwise returns `None`.
fn shortage(free: u64, total: u64, limits: &[(AlertSeverity, f64, u64)]) -> Option<(AlertSeverity, f64)> {
    if total == 0 {
        return None;
    }
    let percent = 100.0 * free as f64 / total as f64;
    let limit = limits
        .iter()
        .find(|(_, min_percent, min_free)| percent < *min_percent && free < *min_free)?;
    Some((limit.0, percent))
}

impl BuiltInAlertChecks {
    /// Runs all built-in checks against the latest scan.
    pub(super) fn evaluate(
        &mut self,
        inputs: &ScanResultsForAlerts<'_>,
        now: ClockReading,
    ) -> AlertEvaluationResult {
        let mut evaluation = self.check_services(inputs, now);
        evaluation
            .triggered
            .extend(inputs.disks.iter().flat_map(check_disk).flatten());
        evaluation
            .triggered
            .extend(inputs.degraded_arrays.iter().map(degraded_raid_alert));
        if now.monotonic < self.verwalter_reported_at + EXITED_PROGRAM_RETENTION {
            evaluation
                .triggered
                .extend(self.verwalter_errors.iter().map(verwalter_error_alert));
        }
        let others = [
            check_memory(inputs.history),
            self.check_oom_kills(inputs.history, now),
            self.check_clock(inputs),
        ];
        evaluation.triggered.extend(others.into_iter().flatten());
        evaluation
    }

    /// Checks for service problems in two sources: the state of each service instance, as reported by the
    /// supervisor lithos, and the status of applying the schedule, as reported by the scheduler verwalter.
    fn check_services(
        &mut self,
        inputs: &ScanResultsForAlerts<'_>,
        now: ClockReading,
    ) -> AlertEvaluationResult {
        let mut evaluation = AlertEvaluationResult::default();
        let mut services: BTreeMap<String, (u32, Vec<(InstanceStateMetric, Duration)>)> = BTreeMap::new();
        self.copy_prefixes.clear();
        let latest_scan = inputs
            .history
            .times()
            .next()
            .and_then(|at| u64::try_from(at).ok())
            .map(MonotonicTime::from_millis);
        for (key, state) in inputs
            .history
            .states()
            .filter(|(_, state)| Some(state.last_seen) == latest_scan)
        {
            let (Some(name), Some(pid)) = (key.get("state"), key.get("pid").and_then(|pid| pid.parse().ok()))
            else {
                continue;
            };
            if name == schedule::COPIES && state.is_set() {
                self.copy_prefixes
                    .extend(state.text.split(' ').map(|copy| format!("{copy}/")));
            }
            let verwalter_check = match name {
                schedule::STATE_METRIC => Some((SCHEDULE_NOT_APPLIED, check_schedule_applied(state))),
                schedule::MISSING_INSTANCES => Some((INSTANCES_MISSING, check_missing_instances(state))),
                _ => None,
            };
            if let Some((rule, alert)) = verwalter_check {
                evaluation
                    .reported
                    .insert((rule.into(), TimeSeriesKey::new(&VERWALTER_LABELS)));
                evaluation.triggered.extend(alert);
                continue;
            }
            let service = SeriesOwner::of_status(&key).and_then(|owner| owner.qualified_service());
            if let (Some(service), Some(instance), true) =
                (service, instance::parse(&state.text), state.is_set())
            {
                let age = now.wall.duration_since(state.since);
                services
                    .entry(service)
                    .or_insert((pid, Vec::new()))
                    .1
                    .push((instance, age));
            }
        }
        self.has_verwalter = !evaluation.reported.is_empty();
        // If a supervisor is still running but no longer reports a service, the service was stopped on
        // purpose.
        self.supervisors.retain(|_, pid| (inputs.process_exists)(*pid));
        for (service, (pid, instances)) in &services {
            let key = TimeSeriesKey::new(&[("service", service)]);
            let alerts = match self
                .copy_prefixes
                .iter()
                .any(|prefix| service.starts_with(prefix))
            {
                true => [None, None],
                false => check_instances(service, instances),
            };
            if alerts.iter().any(Option::is_some) {
                self.supervisors.insert(key.clone(), *pid);
            }
            evaluation.triggered.extend(alerts.into_iter().flatten());
            evaluation
                .reported
                .extend([CRASH_LOOP, NOT_READY].map(|rule| (rule.into(), key.clone())));
        }
        for key in self.supervisors.keys() {
            evaluation
                .reported
                .extend([CRASH_LOOP, NOT_READY].map(|rule| (rule.into(), key.clone())));
        }
        evaluation
            .triggered
            .iter_mut()
            .for_each(|alert| alert.program_key = Some(alert.key.clone()));
        self.has_seen_instances |= !services.is_empty();
        // Do not raise the `lithos-down` alert if the `instances-missing` alert already reports the same
        // incident. `instances-missing` is more useful, because it names the affected roles (applications).
        let is_reported = evaluation
            .triggered
            .iter()
            .any(|alert| alert.rule == INSTANCES_MISSING);
        if self.has_seen_instances && services.is_empty() && !is_reported && !(inputs.is_lithos_running)() {
            let text = "lithos_tree has exited, so its containers are stopped or unsupervised; see systemctl status lithos";
            evaluation.triggered.push(built_in_alert(
                LITHOS_DOWN,
                &[("program", "lithos")],
                Critical,
                1.0,
                (1, 0),
                text.into(),
            ));
        }
        evaluation
    }

    fn check_oom_kills(&mut self, history: &MetricHistory, now: ClockReading) -> Option<MonitoringAlert> {
        let (new_kills, text) = self.oom_kills.poll(history, &self.copy_prefixes, now)?;
        Some(built_in_alert(
            OUT_OF_MEMORY,
            &[("metric", "vmstat.oom_kill")],
            Warning,
            new_kills as f64,
            (0, 10),
            text,
        ))
    }

    fn check_clock(&mut self, inputs: &ScanResultsForAlerts<'_>) -> Option<MonitoringAlert> {
        let is_synchronized = inputs
            .history
            .latest("clock.largest_error")
            .map(|error| error < UNSYNCHRONIZED_CLOCK_ERROR_US);
        self.was_synchronized |= is_synchronized == Some(true);
        if let Some(error) = inputs
            .clock_offset_ms
            .filter(|error| Duration::from_millis(error.unsigned_abs()) > MAX_CLOCK_SKEW)
        {
            let (seconds, direction) = (
                error as f64 / 1000.0,
                if error > 0 { "ahead of" } else { "behind" },
            );
            let text = format!(
                "the clock is {} {direction} the other nodes; check the NTP service",
                units::seconds(seconds.abs().round() as u64)
            );
            return Some(built_in_alert(
                CLOCK_OFF,
                &[("clock", "cluster")],
                Warning,
                seconds,
                (1, 1),
                text,
            ));
        }
        let text = || "the clock is no longer synchronized; check the NTP service".into();
        (self.was_synchronized && is_synchronized == Some(false))
            .then(|| built_in_alert(CLOCK_OFF, &[("clock", "ntp")], Warning, 1.0, (60, 1), text()))
    }
}

/// Returns the crash loop alert and the failed-readiness alert for a service, each only if the problem
/// exists. The alert texts use the same wording as the output of `verwalter_ctl status`.
///
/// Each instance is paired with the time since it last started or exited.
fn check_instances(
    service: &str,
    instances: &[(InstanceStateMetric, Duration)],
) -> [Option<MonitoringAlert>; 2] {
    let count_suffix = |count: usize| {
        if count == instances.len() {
            String::new()
        } else {
            format!(" ({count} of {} instances)", instances.len())
        }
    };
    let key = [("service", service)];
    let (crashing, others): (Vec<_>, Vec<_>) = instances
        .iter()
        .partition(|(instance, age)| instance.is_crash_looping(*age));
    let crash_loop = crashing
        .iter()
        .min_by_key(|(_, age)| age.as_secs())
        .map(|(last, _)| {
            let restarts: u64 = crashing
                .iter()
                .map(|(instance, _)| u64::from(instance.restarts))
                .sum();
            let text = instance::describe_crash_loop(
                last.cause,
                last.phase == ServiceInstancePhase::Failed,
                restarts,
            );
            built_in_alert(
                CRASH_LOOP,
                &key,
                Critical,
                restarts as f64,
                (0, 1),
                format!("{service} {text}{}", count_suffix(crashing.len())),
            )
        });
    let count = |phase| {
        others
            .iter()
            .filter(|(instance, _)| instance.phase == phase)
            .count()
    };
    let (problem, unready) = match count(ServiceInstancePhase::Unhealthy) {
        0 => (
            "did not pass its readiness check in time",
            count(ServiceInstancePhase::Unready),
        ),
        unhealthy => ("fails its health check", unhealthy),
    };
    let text = || format!("{service} {problem}{}", count_suffix(unready));
    [
        crash_loop,
        (unready > 0).then(|| built_in_alert(NOT_READY, &key, Warning, unready as f64, (0, 1), text())),
    ]
}

fn check_schedule_applied(state: &StateMetricSample) -> Option<MonitoringAlert> {
    // While verwalter is still applying a schedule, it may be waiting for a slow image transfer, so the alert
    // has a long delay. If applying has failed, verwalter retries soon, so a lasting failure raises the alert
    // after a short delay.
    let (severity, delay_minutes) = if state.text == schedule::IN_PROGRESS_TEXT {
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
    state.is_set().then(|| {
        built_in_alert(
            SCHEDULE_NOT_APPLIED,
            &VERWALTER_LABELS,
            severity,
            1.0,
            (delay_minutes, 1),
            text(),
        )
    })
}

fn check_missing_instances(state: &StateMetricSample) -> Option<MonitoringAlert> {
    if !state.is_set() {
        return None;
    }
    let text = format!(
        "lithos reports no instances of {}, although they are scheduled on this node; see systemctl status lithos",
        state.text
    );
    Some(built_in_alert(
        INSTANCES_MISSING,
        &VERWALTER_LABELS,
        Critical,
        1.0,
        (1, 1),
        text,
    ))
}

pub(super) fn verwalter_error_alert(error: &ReportedStatusError) -> MonitoringAlert {
    let (rule, severity) = match error.kind {
        StatusErrorKind::RolledBack | StatusErrorKind::StillRolledBack => (RELEASE_ROLLED_BACK, Warning),
        StatusErrorKind::RequestPath => (REQUEST_PATH_BROKEN, Critical),
        StatusErrorKind::UnknownPages => (REQUEST_PATH_BROKEN, Warning),
        StatusErrorKind::ApplicationFailing => (APPLICATION_FAILING, Critical),
        StatusErrorKind::Backup => (BACKUP_FAILED, Critical),
        StatusErrorKind::Scheduling | StatusErrorKind::AwaitsNode => (SCHEDULING_PROBLEM, Warning),
        StatusErrorKind::NoLeader | StatusErrorKind::NodeUnreachable => (VERWALTER_ERROR, Critical),
        StatusErrorKind::SlowPage => (SLOW_PAGES, Warning),
        StatusErrorKind::NodeHasErrors | StatusErrorKind::States | StatusErrorKind::Other => {
            (VERWALTER_ERROR, Warning)
        }
    };
    let mut key = vec![("program", "verwalter"), ("subject", error.subject.as_str())];
    key.extend(error.node.as_deref().map(|node| ("machine", node)));
    let text = match error.kind {
        StatusErrorKind::RolledBack | StatusErrorKind::StillRolledBack => {
            return built_in_alert(rule, &key, severity, 1.0, (0, 0), error.text.clone());
        }
        StatusErrorKind::SlowPage => {
            return built_in_alert(rule, &key, severity, 1.0, (0, 1), error.text.clone());
        }
        // verwalter reports only the failures that have lasted for a while.
        StatusErrorKind::RequestPath | StatusErrorKind::UnknownPages => {
            let text = format!("{} {}", error.node.as_deref().unwrap_or("this node"), error.text);
            return built_in_alert(rule, &key, severity, 1.0, (0, 1), text);
        }
        StatusErrorKind::AwaitsNode => {
            let text = format!("{}: {}", error.subject, error.text);
            return MonitoringAlert {
                fire_after: AWAITED_NODE_DELAY,
                ..built_in_alert(rule, &key, severity, 1.0, (0, 0), text)
            };
        }
        StatusErrorKind::ApplicationFailing => format!("{}: {}", error.subject, error.text),
        StatusErrorKind::NodeUnreachable => format!("verwalter on {} is unreachable", error.subject),
        _ => format!("verwalter reports an error ({}: {})", error.subject, error.text),
    };
    built_in_alert(rule, &key, severity, 1.0, (1, 1), text)
}

fn check_disk(check_disk: &FilesystemSpaceSample) -> [Option<MonitoringAlert>; 2] {
    let mount_point = &*check_disk.mount_point;
    let key = |metric| [("metric", metric), ("mountpoint", mount_point)];
    if check_disk.is_readonly {
        let text = || format!("{mount_point} has become read-only; check dmesg for disk errors");
        let failed = || {
            built_in_alert(
                DISK_READ_ONLY,
                &key("filesystem.readonly"),
                Critical,
                1.0,
                (0, 0),
                text(),
            )
        };
        return [check_disk.should_be_writable.then(failed), None];
    }
    // Match `df`: blocks reserved for root count as neither used nor available.
    let space_alert = shortage(
        check_disk.available,
        check_disk.used.saturating_add(check_disk.available),
        &DISK_THRESHOLDS,
    )
    .map(|(severity, free_percent)| {
        let text = format!(
            "{mount_point} is {:.0} % full, {} left",
            100.0 - free_percent,
            size(check_disk.available)
        );
        built_in_alert(
            DISK_FULL,
            &key("filesystem.available"),
            severity,
            free_percent,
            (if severity == Critical { 0 } else { 5 }, 2),
            text,
        )
    });
    let inode_alert = shortage(check_disk.files_free, check_disk.files, &INODE_THRESHOLDS).map(
        |(severity, free_percent)| {
            let text = format!(
                "{mount_point} has only {} free inodes left",
                check_disk.files_free
            );
            built_in_alert(
                DISK_FULL,
                &key("filesystem.files_free"),
                severity,
                free_percent,
                (if severity == Critical { 0 } else { 5 }, 2),
                text,
            )
        },
    );
    [space_alert, inode_alert]
}

fn degraded_raid_alert((device, missing): &(String, i64)) -> MonitoringAlert {
    let text =
        format!("RAID array {device} is missing {missing} of its disks; see mdadm --detail /dev/{device}");
    built_in_alert(
        RAID_DEGRADED,
        &[("device", device)],
        Warning,
        *missing as f64,
        (0, 1),
        text,
    )
}

fn check_memory(history: &MetricHistory) -> Option<MonitoringAlert> {
    let (available, total) = (
        history.latest("memory.available")?,
        history.latest("memory.MemTotal")?,
    );
    let (severity, percent) = shortage(available, total, &MEMORY_THRESHOLDS)?;
    let text = format!("memory is low: {} of {} available", size(available), size(total));
    Some(built_in_alert(
        MEMORY_LOW,
        &[("metric", "memory.available")],
        severity,
        percent,
        (2, 2),
        text,
    ))
}
