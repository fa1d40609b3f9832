//! Logs of containers and of the tree: large and old ones are put aside, and those made again that are gone. A
//! copy of this process does both, since a disk may not answer.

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
}

/// What that process has to say, a line for each.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Said {
    problems: Vec<String>,
    remarks: Vec<String>,
}

impl OutputLogs {
    /// After a reload: these are the logs, and all that are gone are made again.
    pub fn set(&mut self, rules: Rules, master: &Master) {
        let (limited, rotated): (BTreeMap<_, _>, BTreeMap<_, _>) =
            (rules.into_values().flatten()).partition(|(_, rule)| *rule == Rule::NONE);
        let limited = limited.into_keys().chain([master.log_file()]);
        self.limits.set(limited.filter(|log| !rotated.contains_key(log)));
        self.growth.set(self.limits.directories());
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
        self.growth.fd().filter(|_| self.work.is_none())
    }

    /// Begins what is due.
    pub fn look(&mut self, containers: &Containers, master: &Master, journal: &Journal) {
        let now = Instant::now();
        let is_time = self.looks_at.is_some_and(|at| at <= now);
        if is_time {
            self.looks_at = now.checked_add(PAUSE);
        }
        if self.work.is_some() {
            return;
        }
        let (mut due, mut large) = (Vec::new(), Vec::new());
        if is_time {
            self.renews |= self.rotation.has_lost();
            due = self.rotation.due(SystemTime::now());
        }
        if self.growth.is_possible(now) {
            large = self.limits.due();
        }
        let renews = std::mem::take(&mut self.renews) && containers.running().next().is_some();
        if due.is_empty() && large.is_empty() && !renews {
            return;
        }
        let renew_all = || {
            let dir = &master.stdio_log_dir;
            let one = |(name, pid)| renew(name, pid, containers.living(name), dir);
            containers.running().filter_map(one).collect()
        };
        let work = |output: &mut File| isolated::say(output, &work(&due, &large, renews, &renew_all));
        match Isolated::start(HELPER, work) {
            Ok(work) => self.work = Some(work),
            Err(e) => self.failed(&[format!("rotation of logs: {e}")], journal),
        }
    }

    /// A child ended. `false`: it did nothing for the logs.
    pub fn helper_ended(&mut self, pid: i32, master: &Master, journal: &mut Journal) -> bool {
        let Some(mut work) = self.work.take_if(|work| work.pid() == pid) else {
            return false;
        };
        work.take();
        // Our own log may be among those that were put aside.
        let own = master.log_file();
        if let Some(Ok(file)) = (!own.exists()).then(|| renewal::append(&own)) {
            journal.replace(file);
        }
        let said = serde_json::from_slice(&work.text).unwrap_or_else(|_| Said {
            problems: vec!["rotation of logs: the process that does it was killed".to_string()],
            ..Said::default()
        });
        said.remarks.iter().for_each(|remark| journal.warn(remark));
        self.failed(&said.problems, journal);
        true
    }

    fn failed(&mut self, problems: &[String], journal: &Journal) {
        problems.iter().for_each(|problem| journal.error(problem));
        if !problems.is_empty() {
            self.rotation.forget();
        }
    }
}

/// In the copy of this process.
fn work(due: &[Due], large: &[Large], renews: bool, renew_all: &dyn Fn() -> Vec<String>) -> Said {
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
    Said { problems, remarks }
}

/// Gives a container its logs anew if they are gone; what could not be done.
fn renew(name: &str, pid: i32, living: Option<Living>, dir: &Path) -> Option<String> {
    let lost = format!("{name}: its output is lost until it is started again");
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
