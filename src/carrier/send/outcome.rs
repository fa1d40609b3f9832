//! Turns the rollout status into progress messages and an exit code for `deploy`. This module performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::carrier::lines::State;
use crate::carrier::record::{Said, CONFIGURATION};
use crate::carrier::told::{Course, Machine};
use crate::cli::units;

/// Exit code for a release that failed and was rolled back.
const WENT_BACK: i32 = 10;
/// Exit code for a rollout that timed out or was superseded by a newer release.
pub const UNFINISHED: i32 = 11;

/// Time for which all instances must stay ready before the rollout counts as successful.
const STEADY: u64 = 5000;
/// Time without progress after which the client stops waiting for a rollout that has a problem.
const PATIENCE: u64 = 60_000;
/// Minimum interval between two messages about the progress of the image transfer.
const TELL: u64 = 2000;
/// Time that the scheduler gets to select a version whose name sorts before the running version.
const SELECTION_TIMEOUT_MILLIS: u64 = 10_000;
/// Maximum number of nodes listed in a progress message. Larger clusters get a summary.
const NAMED: usize = 5;

/// Follows the rollout of one release and decides when `deploy` exits.
#[derive(Debug, Default)]
pub struct Follower {
    application: String,
    version: String,
    /// Digest of the image and variables that this client deployed.
    content: String,
    begun: u64,
    wait: u64,
    /// Messages that have been printed and must not be repeated.
    said: BTreeSet<String>,
    /// The last message about the image transfer, and the time at which it was printed.
    spread: (String, u64),
    /// The most recent failure of the release on each node.
    reasons: BTreeMap<String, Vec<String>>,
    /// Whether the release has been scheduled on any node.
    was_scheduled: bool,
    /// Time since which the release has been running on all of its nodes.
    steady: Option<u64>,
    /// A summary of the last status and the time at which it changed. Used to detect a stalled rollout.
    seen: (String, u64),
}

impl Follower {
    /// Starts monitoring a release whose upload finished at `now`.
    ///
    /// `wait_ms` is the timeout. Zero means waiting only until a second node has the image.
    pub fn new(said: &Said, wait: u64, now: u64) -> Follower {
        Follower {
            application: said.application.clone(),
            version: said.version.clone(),
            content: said.content_digest(),
            begun: now,
            wait,
            ..Follower::default()
        }
    }

    /// Returns the release's display name, such as `shop v7`.
    pub fn name(&self) -> String {
        match &*self.application {
            CONFIGURATION => "the configuration".into(),
            application => format!("{application} {}", self.version),
        }
    }

    /// Processes a status update. Returns the new lines to print and, if monitoring has finished, the exit
    /// code.
    pub fn step(&mut self, course: &Course, now: u64) -> (Vec<String>, Option<i32>) {
        if course
            .content
            .as_ref()
            .is_some_and(|content| *content != self.content)
        {
            let line = format!(
                "{} will not run: another deployment used the same version name first; deploy again with another name",
                self.name()
            );
            return (vec![line], Some(UNFINISHED));
        }
        let mut lines = self.changes(course, now);
        let seen = |machine: &Machine| {
            let runs = machine.runs.as_ref().map(|runs| runs.version.clone());
            format!("{} {:?} {runs:?};", machine.part, machine.scheduled)
        };
        let seen: String = course.machines.values().map(seen).collect();
        if seen != self.seen.0 {
            self.seen = (seen, now);
        }
        let is_stuck = now >= self.seen.1 + PATIENCE;
        let is_late = self.wait > 0 && now >= self.begun + self.wait;
        let end = match &*self.application {
            CONFIGURATION => self.in_force(course),
            _ if self.wait == 0 => self.arrived(course),
            _ => self
                .runs(course, now, is_late)
                .or_else(|| self.gone(course, is_stuck || is_late))
                .or_else(|| self.outranked(course, now)),
        };
        let end = end.or_else(|| {
            let (awaited, is_wrong) = self.awaited(course);
            (is_late || is_stuck && (is_wrong || self.wait == 0)).then_some((UNFINISHED, awaited))
        });
        let code = end.map(|(code, last)| {
            lines.extend(last);
            code
        });
        (lines, code)
    }

    fn changes(&mut self, course: &Course, now: u64) -> Vec<String> {
        let (mut lines, version) = (Vec::new(), &self.version);
        if self.application == CONFIGURATION {
            return lines;
        }
        let spread = format!("{}: {}", self.name(), spread(course));
        let is_everywhere = course.machines.values().all(|machine| machine.part >= 1.0);
        if spread != self.spread.0 && (is_everywhere || now >= self.spread.1 + TELL) {
            lines.push(spread.clone());
            self.spread = (spread, now);
        }
        let mut once: Vec<String> = course
            .lacks_leader
            .iter()
            .map(|why| format!("{version} is waiting: {why}"))
            .collect();
        for (name, machine) in &course.machines {
            self.was_scheduled |= machine.scheduled.as_ref() == Some(version);
            once.extend(
                machine
                    .why
                    .as_ref()
                    .map(|why| format!("{name}: {}", why.split(':').next().unwrap_or(why))),
            );
            match machine
                .runs
                .as_ref()
                .filter(|runs| runs.version == *version)
                .map(|runs| &runs.state)
            {
                Some(State::Runs) => once.push(format!("{version} is running on {name}")),
                Some(State::Fails(why)) => {
                    self.reasons.insert(name.clone(), why.clone());
                    once.push(format!("{version} failed on {name}"));
                }
                _ => {}
            }
        }
        let (healthy, all) = running(course, version);
        if self.wait > 0 && healthy == all && is_observed(course, version) {
            once.push(format!(
                "{version} has started: checking that its instances stay up"
            ));
        }
        lines.extend(once.into_iter().filter(|line| self.said.insert(line.clone())));
        lines
    }

    /// Returns the final result of a configuration deployment once all reachable nodes have installed it.
    fn in_force(&self, course: &Course) -> Option<(i32, Vec<String>)> {
        let has_it = |machine: &&Machine| {
            let runs = machine.runs.as_ref().filter(|runs| runs.state == State::Runs);
            runs.is_some_and(|runs| runs.version == self.version || course.newer.contains(&runs.version))
        };
        let (done, all) = (
            course.machines.values().filter(has_it).count(),
            course.machines.len(),
        );
        let silent = course
            .silent
            .iter()
            .map(|name| format!("skipping {name} for now: it is unreachable or has no accept.yaml"));
        let last = format!("applied on {done} of {} nodes", all + course.silent.len());
        (done == all).then(|| (0, silent.chain([last]).collect()))
    }

    /// Returns the final result once the image no longer depends on the single node that received the upload.
    fn arrived(&self, course: &Course) -> Option<(i32, Vec<String>)> {
        let (done, all) = (
            course
                .machines
                .values()
                .filter(|machine| machine.part >= 1.0)
                .count(),
            course.machines.len(),
        );
        (done >= all.min(2)).then(|| (0, vec![format!("{} is on {done} of {all} nodes", self.name())]))
    }

    /// Returns the final result once the release is running and stable on all of its nodes.
    ///
    /// If `--wait` expires first, the remaining observation period of new instances is skipped.
    fn runs(&mut self, course: &Course, now: u64, is_late: bool) -> Option<(i32, Vec<String>)> {
        let (well, all) = running(course, &self.version);
        self.steady = (all > 0 && well == all).then(|| self.steady.unwrap_or(now));
        let is_over = course
            .upgrade
            .as_ref()
            .is_none_or(|upgrade| upgrade.from == upgrade.to);
        let line = format!(
            "{} is running on {well} of {all} nodes after {}",
            self.name(),
            units::seconds((now - self.begun) / 1000)
        );
        let has_proved_stable = is_late || !is_observed(course, &self.version);
        (is_over && has_proved_stable && now >= self.steady? + STEADY).then_some((0, vec![line]))
    }

    /// Detects a scheduler that orders versions by name and keeps a version that sorts after the deployed
    /// one.
    ///
    /// This applies to version files in `runtime/`, to custom schedulers and to a leader that runs release
    /// 0.10.
    fn outranked(&self, course: &Course, now: u64) -> Option<(i32, Vec<String>)> {
        let upgrade = course.upgrade.as_ref();
        let is_idle = upgrade.is_none_or(|upgrade| {
            upgrade.from == upgrade.to && upgrade.failed.as_ref() != Some(&self.version)
        });
        let has_arrived = course.machines.values().all(|machine| machine.part >= 1.0);
        let could_be_selected = is_idle && has_arrived && course.lacks_leader.is_none();
        if self.was_scheduled || !could_be_selected || now < self.seen.1 + SELECTION_TIMEOUT_MILLIS {
            return None;
        }
        let scheduled = || {
            course
                .machines
                .values()
                .find_map(|machine| machine.scheduled.as_ref())
        };
        let active = upgrade.map(|upgrade| &upgrade.to).or_else(scheduled)?;
        if numbers_in(active) <= numbers_in(&self.version) {
            return None;
        }
        let line = format!(
            "{} will not run: the scheduler keeps {active}, whose name sorts after it; deploy again with a greater --version",
            self.name()
        );
        Some((UNFINISHED, vec![line]))
    }

    /// Returns the final result if the release was rolled back or superseded by a newer one.
    fn gone(&self, course: &Course, is_late: bool) -> Option<(i32, Vec<String>)> {
        let scheduled: BTreeSet<&String> = course
            .machines
            .values()
            .filter_map(|machine| machine.scheduled.as_ref())
            .collect();
        let upgrade = course.upgrade.as_ref();
        if scheduled.contains(&self.version) || upgrade.is_some_and(|upgrade| upgrade.to == self.version) {
            return None;
        }
        let given_up = upgrade.filter(|upgrade| upgrade.failed.as_ref() == Some(&self.version));
        if let Some(newer) = scheduled
            .iter()
            .find(|version| given_up.is_none() && course.newer.contains(**version))
        {
            return Some((
                UNFINISHED,
                vec![format!(
                    "{} was superseded by {newer}; to return to it, deploy it under a new version name",
                    self.name()
                )],
            ));
        }
        let former = match given_up {
            Some(upgrade) => &upgrade.to,
            None if self.was_scheduled => scheduled.first()?,
            None => return None,
        };
        let (well, all) = running(course, former);
        if well < all && !is_late {
            return None;
        }
        let mut lines: Vec<String> = self
            .reasons
            .iter()
            .flat_map(|(name, why)| failure(name, why))
            .collect();
        if let Some(why) = given_up
            .filter(|_| lines.is_empty())
            .and_then(|upgrade| upgrade.why.as_ref())
        {
            lines.push(format!(
                "{} was rolled back: {why}; to try it again, run `verwalter retry {}`",
                self.version, self.application
            ));
        }
        // Nodes report no status for a version that was copied manually.
        let runs = if all == 0 {
            format!("to {former}")
        } else {
            format!("to {former}, which is running on {well} of {all} nodes")
        };
        lines.push(format!("{} was rolled back {runs}", self.name()));
        Some((WENT_BACK, lines))
    }

    /// Describes the unfinished parts of the rollout. The flag is true if there is a problem, and false if
    /// the rollout is merely slow.
    fn awaited(&self, course: &Course) -> (Vec<String>, bool) {
        let (name, mut lines) = (self.name(), Vec::new());
        let mut is_wrong = course.lacks_leader.is_some();
        for (host, machine) in &course.machines {
            let state = machine
                .runs
                .as_ref()
                .filter(|runs| runs.version == self.version)
                .map(|runs| &runs.state);
            if let Some(State::Fails(why)) = state {
                lines.extend(failure(host, why));
                is_wrong = true;
            } else if machine.part < 1.0 {
                let why = machine.why.as_deref().unwrap_or("the transfer is in progress");
                lines.push(format!("{host} has received {}: {why}", percent(machine)));
                is_wrong |= machine.why.is_some();
            }
        }
        let (well, all) = running(course, &self.version);
        let is_unused = all == 0 && course.upgrade.is_none();
        lines.push(match &course.lacks_leader {
            _ if self.application == CONFIGURATION => format!("{name} is not yet applied on all nodes"),
            Some(why) => format!("{name} is waiting: {why}"),
            None if is_unused => format!(
                "{name} is not scheduled on any node: no role uses the image from state.runtime.{}; check \
                 the scheduler",
                self.application
            ),
            None => format!(
                "{name} is running on {well} of {all} nodes and the rollout is not finished; follow it \
                 with `verwalter roles`"
            ),
        });
        (lines, is_wrong || is_unused)
    }
}

/// Returns whether an instance of `version` started too recently to count as stable.
fn is_observed(course: &Course, version: &str) -> bool {
    let mut running = course
        .machines
        .values()
        .filter_map(|machine| machine.runs.as_ref());
    running.any(|runs| runs.version == version && runs.is_observed)
}

fn numbers_in(version: &str) -> Vec<u64> {
    let numbers = version.split(|c: char| !c.is_ascii_digit());
    numbers.filter_map(|digits| digits.parse().ok()).collect()
}

/// Returns the number of nodes that run `version` as scheduled, and the number of nodes that should run the
/// application.
fn running(course: &Course, version: &str) -> (usize, usize) {
    let mut all: Vec<&Machine> = course
        .machines
        .values()
        .filter(|machine| machine.scheduled.is_some())
        .collect();
    if all.is_empty() {
        // With a query module, the schedule has a custom format and `scheduled` is not set. Count the nodes
        // that report the application instead.
        all = course
            .machines
            .values()
            .filter(|machine| machine.runs.is_some())
            .collect();
    }
    let is_well = |machine: &&&Machine| {
        let runs = machine
            .runs
            .as_ref()
            .is_some_and(|runs| runs.version == version && runs.state == State::Runs);
        runs && machine
            .scheduled
            .as_ref()
            .is_none_or(|scheduled| scheduled == version)
    };
    (all.iter().filter(is_well).count(), all.len())
}

fn failure<'a>(machine: &'a str, why: &'a [String]) -> impl Iterator<Item = String> + 'a {
    let lines = why.iter().enumerate();
    lines.map(move |(number, line)| {
        if number == 0 {
            format!("{machine}: {line}")
        } else {
            format!("  | {line}")
        }
    })
}

fn percent(machine: &Machine) -> String {
    format!("{} %", (machine.part * 100.0) as u64)
}

fn spread(course: &Course) -> String {
    let (done, rest): (Vec<_>, Vec<_>) = course
        .machines
        .iter()
        .partition(|(_, machine)| machine.part >= 1.0);
    let slowest = rest.iter().min_by(|a, b| a.1.part.total_cmp(&b.1.part));
    match slowest {
        None => format!("the image is on {} of {0} nodes", done.len()),
        Some((_, slowest)) if course.machines.len() > NAMED => {
            format!(
                "the image is on {} of {} nodes; the slowest node has received {}",
                done.len(),
                course.machines.len(),
                percent(slowest)
            )
        }
        Some(_) => {
            let parts: Vec<String> = course
                .machines
                .iter()
                .map(|(name, machine)| format!("{name} {}", percent(machine)))
                .collect();
            parts.join(", ")
        }
    }
}

#[cfg(test)]
mod tests;
