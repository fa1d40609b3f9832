//! Logs of containers and of the tree: large and old ones are put aside, and those made again that are gone. A
//! copy of this process does both, and looks whether they are needed, since a disk may not answer.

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

/// Time between two looks at output logs, if any is to be rotated. Otherwise an idle tree never wakes up.
const PAUSE: Duration = Duration::from_secs(10);

/// The logs of all containers.
#[derive(Debug, Default)]
pub struct OutputLogs {
    /// Those that keys of their sandbox rotate.
    rotation: Rotation,
    /// When they are looked at next; `None` = there are none.
    looks_at: Option<Instant>,
    /// All others.
    limits: Limits,
    /// When those are worth a look.
    pub growth: Growth,
    /// Containers may write to logs that were deleted or renamed: they are looked at next.
    renews: bool,
    /// The process that looks after logs at the moment.
    work: Option<Isolated>,
    /// It has written all that it has to say.
    has_said: bool,
}

/// What that process has to say.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Said {
    /// For the log, a line for each.
    problems: Vec<String>,
    remarks: Vec<String>,
    /// What it has seen.
    rotation: Rotation,
    limits: Limits,
    /// Some logs may grow unnoticed.
    is_blind: bool,
    /// The log of the tree is among those that were put aside.
    own_is_gone: bool,
}

impl OutputLogs {
    /// After a reload: these are the logs, and all that are gone are made again.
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

    /// When to [`look`](OutputLogs::look).
    pub fn deadline(&self) -> Option<Instant> {
        let growth = self.growth.deadline().filter(|_| self.work.is_none());
        self.looks_at.into_iter().chain(growth).min()
    }

    /// Readable when to [`look`](OutputLogs::look) before that.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.work {
            Some(work) => (!self.has_said).then(|| work.fd()),
            None => self.growth.fd(),
        }
    }

    /// Begins what is due.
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

    /// A child ended. `false`: it did nothing for the logs.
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

    /// A look has come to nothing.
    fn lost(&mut self, why: &str, journal: &Journal) {
        journal.error(&format!(
            "cannot rotate logs: {why}; containers keep running, and rotation will be retried"
        ));
        self.rotation.forget();
        self.growth.look_again(Instant::now());
    }
}

/// In the copy of this process.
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

/// Gives a container its logs anew if they are gone; what could not be done.
fn renew(name: &str, pid: i32, living: Option<Living>, dir: &Path) -> Option<String> {
    let lost = format!("{name}: output is lost until the container's next restart");
    match living.and_then(|living| living.logs) {
        Some(logs) => {
            let error = renewal::renew(pid, &logs).err()?;
            Some(format!("{lost} or the next reload: {error}"))
        }
        // Its knot is of an older version.
        None => {
            let log = renewal::deleted(pid, dir)?;
            Some(format!("{lost}: {} was deleted", log.display()))
        }
    }
}
