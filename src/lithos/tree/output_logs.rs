//! Rotates the logs of the containers and the supervisor by size and age, and recreates deleted logs.
//!
//! All file system access happens in a forked helper process, because a disk may be unresponsive.
//!
//! The policy is checked every ten seconds and at each reload. While a sandbox file is invalid, its last valid
//! policy applies. If a log grows by more than 100 times `output-rotate-size` between two checks, or the disk is
//! full, only its end is kept.
//!
//! With `output-format: prefix` and one log per sandbox, `NAME.log.archive` keeps the newest deleted lines of each
//! process. It holds about `output-rotate-size` bytes in equal shares, and no lines older than `output-rotate-age`
//! times `output-rotate-keep`. With `output-rotate-keep: 0`, there is no archive.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use common::daemon::journal::DaemonLogger;
use common::daemon::worker::{self, ForkedWorkerProcess};
use common::log_rotation::archive::ServiceOutputFormat;
use common::log_rotation::{
    self, LogRotationRule, LogRotationScheduler, PendingLogRotation, RotationRulesBySandbox,
};
use serde_derive::{Deserialize, Serialize};

use super::HELPER_PROCESS_NAME;
use super::containers::ContainerManager;
use crate::config::LithosMasterConfig;
use crate::knot::message::RunningContainerStatusRecord;
use crate::log::limit::{self, LogSizeLimiter, OversizedLog, RenamedOversizedLog};
use crate::log::reopen;
use crate::log::write_watcher::LogWriteWatcher;
use crate::migrate;

/// The interval between log rotation checks. If no log has a rotation rule, the checks are disabled, so that
/// an idle supervisor never wakes up.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Schedules rotation and reopening of the container logs and the supervisor's own log.
#[derive(Debug, Default)]
pub struct LogMaintenanceScheduler {
    /// The rotation state of the logs that have a rotation rule in their sandbox file (an application's
    /// security and logging settings).
    rotation: LogRotationScheduler,
    /// The time of the next rotation check, or `None` if no log has a rotation rule.
    next_rotation_check: Option<Instant>,
    /// The logs without a rotation rule, which are subject to the default size limit.
    limits: LogSizeLimiter,
    /// Detects writes to the logs that have no rotation rule. After a write, their sizes must be checked
    /// against the default limit.
    pub growth: LogWriteWatcher,
    /// Whether the next check must reopen logs, because containers may be writing to deleted or renamed
    /// files.
    needs_reopen: bool,
    /// The logs whose permissions the next helper process must check.
    unchecked_logs: BTreeSet<PathBuf>,
    /// The forked helper process that is currently rotating or reopening logs, if any.
    helper: Option<ForkedWorkerProcess>,
    /// Whether the supervisor has read all output of the log maintenance helper process.
    helper_output_complete: bool,
}

/// The result that the forked log maintenance process sends to the supervisor.
#[derive(Debug, Default, Serialize, Deserialize)]
struct LogMaintenanceReport {
    /// Error messages for the supervisor's log.
    problems: Vec<String>,
    #[serde(rename = "remarks")]
    warnings: Vec<String>,
    /// The log rotation state, as updated by the helper process after it examined the log files.
    rotation: LogRotationScheduler,
    limits: LogSizeLimiter,
    /// Whether some log directories could not be watched, so that logs may grow unnoticed.
    #[serde(rename = "is_blind")]
    has_unwatched_logs: bool,
    /// Whether the supervisor's own log file was rotated or deleted and must be reopened.
    #[serde(rename = "own_is_gone")]
    own_log_missing: bool,
}

impl LogMaintenanceScheduler {
    /// Sets the log files and their rotation rules after a configuration reload, and schedules the recreation
    /// of missing log files.
    pub fn configure(&mut self, rules: RotationRulesBySandbox, master: &LithosMasterConfig) {
        let logs = rules.values().flat_map(BTreeMap::keys).cloned();
        self.unchecked_logs = logs.chain([master.log_file()]).collect();
        let (limited, rotated): (BTreeMap<_, _>, BTreeMap<_, _>) =
            (rules.into_values().flatten()).partition(|(_, rule)| *rule == LogRotationRule::NONE);
        let limited = limited.into_keys().chain([master.log_file()]);
        self.limits
            .set_paths(limited.filter(|log| !rotated.contains_key(log)));
        self.growth.reset();
        self.rotation.set_rules(rotated);
        self.next_rotation_check = (!self.rotation.is_empty()).then(Instant::now);
        self.needs_reopen = true;
    }

    /// Returns the time at which to call `run_due_tasks`.
    pub fn deadline(&self) -> Option<Instant> {
        let growth = self.growth.deadline().filter(|_| self.helper.is_none());
        self.next_rotation_check.into_iter().chain(growth).min()
    }

    /// Returns a file descriptor for the event loop to poll. When it is readable, call `run_due_tasks`
    /// without waiting for the time that `deadline` returns.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.helper {
            Some(helper) => (!self.helper_output_complete).then(|| helper.fd()),
            None => self.growth.fd(),
        }
    }

    /// Forks a helper process if any log must be rotated or reopened. If a helper process is already running,
    /// reads its output instead.
    pub fn run_due_tasks(
        &mut self,
        containers: &ContainerManager,
        master: &LithosMasterConfig,
        journal: &DaemonLogger,
    ) {
        let now = Instant::now();
        let rotation_check_due = self.next_rotation_check.is_some_and(|at| at <= now);
        if rotation_check_due {
            self.next_rotation_check = now.checked_add(ROTATION_CHECK_INTERVAL);
        }
        if let Some(helper) = &mut self.helper {
            self.helper_output_complete = helper.read_output();
            return;
        }
        let may_have_grown = self.growth.is_check_due(now);
        let mut needs_reopen = std::mem::take(&mut self.needs_reopen);
        if !rotation_check_due && !may_have_grown && !needs_reopen {
            return;
        }
        let reopen_all = || {
            let dir = &master.stdio_log_dir;
            let reopen_one =
                |(name, pid)| reopen_container_logs(name, pid, containers.knot_status(name), dir);
            containers.running().filter_map(reopen_one).collect()
        };
        let (rotation, limits, growth) = (&mut self.rotation, &mut self.limits, &self.growth);
        let unchecked_logs = std::mem::take(&mut self.unchecked_logs);
        let work = |output: &mut File| {
            let open_logs = migrate::close_to_other_users(&unchecked_logs);
            let (mut due, mut large, mut has_unwatched_logs) = (Vec::new(), Vec::new(), false);
            if rotation_check_due {
                needs_reopen |= rotation.detect_missing_log();
                due = rotation.take_due(SystemTime::now());
            }
            if may_have_grown {
                has_unwatched_logs = !growth.arm(&limits.directories());
                large = limits.find_oversized();
            }
            let mut report = LogMaintenanceReport {
                rotation: std::mem::take(rotation),
                limits: std::mem::take(limits),
                has_unwatched_logs,
                ..maintain_logs(&due, &large, needs_reopen, &reopen_all, &master.log_file())
            };
            report.warnings.extend(open_logs);
            worker::write_json_line(output, &report)
        };
        match ForkedWorkerProcess::start_with_fd(growth.watch(), HELPER_PROCESS_NAME, work) {
            Ok(helper) => (self.helper, self.helper_output_complete) = (Some(helper), false),
            Err(e) => self.handle_helper_failure(&e.to_string(), journal),
        }
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it is not the log maintenance helper.
    pub fn handle_helper_exit(
        &mut self,
        pid: i32,
        master: &LithosMasterConfig,
        journal: &mut DaemonLogger,
    ) -> bool {
        let Some(mut helper) = self.helper.take_if(|helper| helper.pid() == pid) else {
            return false;
        };
        helper.read_output();
        let report = serde_json::from_slice::<LogMaintenanceReport>(&helper.received);
        let own_log_missing = report.as_ref().map_or(true, |report| report.own_log_missing);
        if let Some(Ok(file)) = own_log_missing.then(|| reopen::open_for_append(&master.log_file())) {
            journal.set_file(file);
        }
        let Ok(report) = report else {
            self.handle_helper_failure("the helper process was killed", journal);
            return true;
        };
        self.limits.merge_from(&report.limits);
        self.rotation.merge_from(report.rotation);
        if report.has_unwatched_logs {
            self.growth.schedule_check(Instant::now());
        }
        report.warnings.iter().for_each(|warning| journal.warn(warning));
        report.problems.iter().for_each(|problem| journal.error(problem));
        if !report.problems.is_empty() {
            self.rotation.reset_ages();
        }
        true
    }

    /// Logs a failure of the helper process and schedules a retry.
    fn handle_helper_failure(&mut self, reason: &str, journal: &DaemonLogger) {
        journal.error(&format!(
            "cannot rotate logs: {reason}; containers keep running, and rotation will be retried"
        ));
        self.rotation.reset_ages();
        self.growth.schedule_check(Instant::now());
    }
}

/// Rotates and reopens log files. This function runs in a forked helper process, not in the supervisor
/// itself.
fn maintain_logs(
    due: &[PendingLogRotation],
    large: &[OversizedLog],
    needs_reopen: bool,
    reopen_all: &dyn Fn() -> Vec<String>,
    own_log: &Path,
) -> LogMaintenanceReport {
    let (mut problems, mut rotated_logs) = (Vec::new(), Vec::new());
    for log in large {
        match limit::rotate(log) {
            Ok(renamed) => rotated_logs.extend(renamed),
            Err(problem) => problems.push(problem),
        }
    }
    if needs_reopen || !rotated_logs.is_empty() {
        problems.extend(reopen_all());
    }
    let warnings = rotated_logs
        .iter()
        .filter_map(RenamedOversizedLog::finish)
        .collect();
    problems.extend(log_rotation::rotate_all(due, &ServiceOutputFormat));
    LogMaintenanceReport {
        problems,
        warnings,
        own_log_missing: (needs_reopen || !rotated_logs.is_empty()) && !own_log.exists(),
        ..LogMaintenanceReport::default()
    }
}

/// Recreates a container's missing log files. Returns an error message if that fails.
fn reopen_container_logs(
    name: &str,
    pid: i32,
    knot_status: Option<RunningContainerStatusRecord>,
    dir: &Path,
) -> Option<String> {
    let lost = format!("{name}: output is lost until the container's next restart");
    match knot_status.and_then(|knot_status| knot_status.logs) {
        Some(logs) => {
            let error = reopen::reopen_logs(pid, &logs).err()?;
            let has_exited = error.raw_os_error() == Some(libc::ESRCH);
            (!has_exited).then(|| format!("{lost} or the next reload: {error}"))
        }
        None => {
            let log = migrate::find_deleted_log(pid, dir)?;
            Some(format!("{lost}: {} was deleted", log.display()))
        }
    }
}
