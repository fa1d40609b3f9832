//! Rotates the logs of the containers and the supervisor by size and age, and recreates deleted logs.
//!
//! All file system access happens in a forked helper process, because a disk may be unresponsive.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use serde_derive::{Deserialize, Serialize};

use super::containers::Containers;
use super::HELPER;
use crate::daemon::isolated::{self, Isolated};
use crate::daemon::journal::Journal;
use crate::lithos::config::Master;
use crate::lithos::knot::message::Living;
use crate::lithos::log::growth::Growth;
use crate::lithos::log::limit::{self, Aside, Large, Limits};
use crate::lithos::log::renewal;
use crate::lithos::log::rotation::{self, Due, Rotation, Rule, Rules};

/// The interval between rotation checks. It applies only if some log has a rotation rule, so an idle
/// supervisor otherwise never wakes up.
const PAUSE: Duration = Duration::from_secs(10);

/// Schedules rotation and reopening of the container logs and the supervisor's own log.
#[derive(Debug, Default)]
pub struct OutputLogs {
    /// The logs whose sandbox configures rotation.
    rotation: Rotation,
    /// The time of the next rotation check, or `None` if no log has a rotation rule.
    looks_at: Option<Instant>,
    /// The logs without a rotation rule, which are subject to the default size limit.
    limits: Limits,
    /// Detects when the logs in `limits` may have grown and need a size check.
    pub growth: Growth,
    /// Whether the next check must reopen logs, because containers may be writing to deleted or renamed
    /// files.
    renews: bool,
    /// The running helper process, if any.
    work: Option<Isolated>,
    /// Whether the helper's output has been read completely.
    has_said: bool,
}

/// The result that the log maintenance helper sends to the supervisor.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Said {
    /// Error messages for the supervisor's log.
    problems: Vec<String>,
    remarks: Vec<String>,
    /// The rotation state, updated with the helper's observations.
    rotation: Rotation,
    limits: Limits,
    /// Whether some log directories could not be watched, so that logs may grow unnoticed.
    is_blind: bool,
    /// Whether the supervisor's own log file was rotated or deleted and must be reopened.
    own_is_gone: bool,
}

impl OutputLogs {
    /// Sets the logs and their rotation rules after a reload, and schedules the recreation of missing logs.
    pub fn set(&mut self, rules: Rules, master: &Master) {
        let (limited, rotated): (BTreeMap<_, _>, BTreeMap<_, _>) =
            (rules.into_values().flatten()).partition(|(_, rule)| *rule == Rule::NONE);
        let limited = limited.into_keys().chain([master.log_file()]);
        self.limits.set(limited.filter(|log| !rotated.contains_key(log)));
        self.growth.renew();
        self.rotation.set(rotated);
        self.looks_at = (!self.rotation.is_empty()).then(Instant::now);
        self.renews = true;
    }

    /// Returns the time at which to call `run_due_tasks`.
    pub fn deadline(&self) -> Option<Instant> {
        let growth = self.growth.deadline().filter(|_| self.work.is_none());
        self.looks_at.into_iter().chain(growth).min()
    }

    /// Returns a descriptor that becomes readable when `run_due_tasks` should be called before the deadline.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.work {
            Some(work) => (!self.has_said).then(|| work.fd()),
            None => self.growth.fd(),
        }
    }

    /// Starts a helper process if any log maintenance is due. If a helper is already running, reads its
    /// output instead.
    pub fn look(&mut self, containers: &Containers, master: &Master, journal: &Journal) {
        let now = Instant::now();
        let is_time = self.looks_at.is_some_and(|at| at <= now);
        if is_time {
            self.looks_at = now.checked_add(PAUSE);
        }
        if let Some(work) = &mut self.work {
            self.has_said = work.take();
            return;
        }
        let may_have_grown = self.growth.is_possible(now);
        let mut renews = std::mem::take(&mut self.renews);
        if !is_time && !may_have_grown && !renews {
            return;
        }
        let renew_all = || {
            let dir = &master.stdio_log_dir;
            let one = |(name, pid)| renew(name, pid, containers.living(name), dir);
            containers.running().filter_map(one).collect()
        };
        let (rotation, limits, growth) = (&mut self.rotation, &mut self.limits, &self.growth);
        let work = |output: &mut File| {
            let (mut due, mut large, mut is_blind) = (Vec::new(), Vec::new(), false);
            if is_time {
                renews |= rotation.has_lost();
                due = rotation.due(SystemTime::now());
            }
            if may_have_grown {
                is_blind = !growth.arm(&limits.directories());
                large = limits.due();
            }
            let said = Said {
                rotation: std::mem::take(rotation),
                limits: std::mem::take(limits),
                is_blind,
                ..work(&due, &large, renews, &renew_all, &master.log_file())
            };
            isolated::say(output, &said)
        };
        match Isolated::sharing(growth.watch(), HELPER, work) {
            Ok(work) => (self.work, self.has_said) = (Some(work), false),
            Err(e) => self.lost(&e.to_string(), journal),
        }
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it is not the log maintenance helper.
    pub fn helper_ended(&mut self, pid: i32, master: &Master, journal: &mut Journal) -> bool {
        let Some(mut work) = self.work.take_if(|work| work.pid() == pid) else {
            return false;
        };
        work.take();
        let said = serde_json::from_slice::<Said>(&work.text);
        let own_is_gone = said.as_ref().map_or(true, |said| said.own_is_gone);
        if let Some(Ok(file)) = own_is_gone.then(|| renewal::append(&master.log_file())) {
            journal.replace(file);
        }
        let Ok(said) = said else {
            self.lost("the helper process was killed", journal);
            return true;
        };
        self.limits.learn(&said.limits);
        self.rotation.learn(said.rotation);
        if said.is_blind {
            self.growth.look_again(Instant::now());
        }
        said.remarks.iter().for_each(|remark| journal.warn(remark));
        said.problems.iter().for_each(|problem| journal.error(problem));
        if !said.problems.is_empty() {
            self.rotation.forget();
        }
        true
    }

    /// Logs a failure of the helper process and schedules a retry.
    fn lost(&mut self, why: &str, journal: &Journal) {
        journal.error(&format!(
            "cannot rotate logs: {why}; containers keep running, and rotation will be retried"
        ));
        self.rotation.forget();
        self.growth.look_again(Instant::now());
    }
}

/// Rotates and reopens logs. This function runs in the helper process.
fn work(due: &[Due], large: &[Large], renews: bool, renew_all: &dyn Fn() -> Vec<String>, own: &Path) -> Said {
    let (mut problems, mut aside) = (Vec::new(), Vec::new());
    for log in large {
        match limit::put_aside(log) {
            Ok(renamed) => aside.extend(renamed),
            Err(problem) => problems.push(problem),
        }
    }
    if renews || !aside.is_empty() {
        problems.extend(renew_all());
    }
    let remarks = aside.iter().filter_map(Aside::finish).collect();
    problems.extend(rotation::put_aside(due));
    Said {
        problems,
        remarks,
        own_is_gone: (renews || !aside.is_empty()) && !own.exists(),
        ..Said::default()
    }
}

/// Recreates a container's missing log files. Returns an error message if that fails.
fn renew(name: &str, pid: i32, living: Option<Living>, dir: &Path) -> Option<String> {
    let lost = format!("{name}: output is lost until the container's next restart");
    match living.and_then(|living| living.logs) {
        Some(logs) => {
            let error = renewal::renew(pid, &logs).err()?;
            Some(format!("{lost} or the next reload: {error}"))
        }
        // Older versions of `lithos_knot` do not report their log files.
        None => {
            let log = renewal::deleted(pid, dir)?;
            Some(format!("{lost}: {} was deleted", log.display()))
        }
    }
}
