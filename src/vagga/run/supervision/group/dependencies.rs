//! Finds the services of a group that wait for each other, and reports them.

use lifecycle::order::{self, FailedDependency};
use lifecycle::{FinalState, Phase, StopReason};
use vagga_project::config::command::ServiceGroupStopMode;

use super::request::ServiceStartProgress;
use super::services::{interactive_note, note};
use super::{ServiceGroupAction, ServiceGroupStateMachine};

impl ServiceGroupStateMachine {
    /// Returns whether every service is ready or has finished successfully. The clients of a `keep-running`
    /// group wait for the services that they need with a start request instead.
    pub fn is_ready(&self) -> bool {
        let mut services = 0..self.members.len();
        !self.is_stopping()
            && (self.keeps_running() || services.all(|child| self.satisfies_dependents(child)))
    }

    /// Returns whether the service can exit with code 0 without stopping the group.
    pub(super) fn may_finish(&self, child: usize) -> bool {
        !self.has_mode(ServiceGroupStopMode::stop_on_failure)
            || self.members.get(child).is_some_and(|m| m.rules.job)
    }

    /// Returns whether the services that list this one under `after` can start.
    pub(super) fn satisfies_dependents(&self, child: usize) -> bool {
        self.members.get(child).is_some_and(|m| match m.life.phase() {
            // As in Compose, a finished service is not healthy. A prerequisite group would wait for it forever.
            Phase::Exited(FinalState::Finished) => {
                self.may_finish(child) && !(m.has_healthcheck && self.keeps_running())
            }
            _ => m.has_executed && m.life.releases_dependents(FailedDependency::Blocks),
        })
    }

    /// Returns the dependencies that keep the service `child` from starting.
    pub(super) fn blockers(&self, child: usize) -> impl Iterator<Item = usize> + '_ {
        self.members.get(child).into_iter().flat_map(move |member| {
            let after = member.rules.after.iter().copied();
            let is_given_up = move |other: &usize| {
                member.rules.start_despite.contains(other)
                    && matches!(self.start_progress(*other, true), ServiceStartProgress::Failed(_))
            };
            let not_ready =
                after.filter(move |other| !self.satisfies_dependents(*other) && !is_given_up(other));
            let after_start = member.rules.after_start.iter().copied();
            let not_started =
                after_start.filter(move |other| self.members.get(*other).is_some_and(|m| !m.has_started()));
            // A `pre_start` step must not share the volumes with the previous instance of its service.
            let prepared = member.rules.pre_start_of.into_iter();
            let stopping =
                prepared.filter(move |other| self.members.get(*other).is_some_and(|m| m.life.is_stopping()));
            not_ready.chain(not_started).chain(stopping).filter(move |other| {
                !member.skipped_dependencies.contains(other)
                    && self.members.get(*other).is_some_and(|m| !m.is_unselected)
            })
        })
    }

    /// Returns the comma-separated names of the dependencies that a waiting service still needs, if any.
    pub(super) fn pending_dependencies(&self, child: usize) -> Option<String> {
        let names: Vec<&str> = self.blockers(child).map(|index| self.name(index)).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    fn direct_dependencies(&self, child: usize) -> impl Iterator<Item = usize> + '_ {
        let member = self.members.get(child).into_iter();
        member.flat_map(|m| m.rules.after.iter().chain(&m.rules.after_start).copied())
    }

    /// Returns whether the stop signal of a service must wait. Only a `keep-running` group stops in order.
    pub(super) fn has_stopping_dependent(&self, child: usize) -> bool {
        let stopping = self.indices(|m| m.life.is_stopping());
        self.keeps_running()
            && self
                .members
                .get(child)
                .is_some_and(|m| m.life.awaits_stop_signal())
            && order::has_stopping_dependent(child, stopping, |other| self.direct_dependencies(other))
    }

    /// Gives up on the waiting services if no other service is left that could satisfy their dependencies.
    pub(super) fn cancel_blocked_services(&mut self) {
        let is_blocked = |child: usize| {
            self.members.get(child).is_some_and(|m| m.is_waiting()) && self.blockers(child).next().is_some()
        };
        if !self.is_detached && self.indices(|m| !m.life.has_exited()).all(is_blocked) {
            for child in 0..self.members.len() {
                self.stop(child, StopReason::Stop);
            }
        }
    }

    pub(super) fn report_waiting_services(&self) -> Vec<ServiceGroupAction> {
        let describe = |child| {
            let names = self.pending_dependencies(child)?;
            Some(interactive_note(child, format!("waiting for {names}")))
        };
        self.indices(|m| m.is_waiting()).filter_map(describe).collect()
    }

    /// Reports a failed or unhealthy service, and the services that it keeps from starting.
    pub(super) fn report_problem(&self, child: usize, text: String) -> Vec<ServiceGroupAction> {
        let mut notes = vec![note(child, text)];
        for waiting in self.indices(|m| m.is_waiting()) {
            if self.blockers(waiting).any(|other| other == child) {
                let name = self.name(child);
                notes.push(note(waiting, format!("cannot start until {name} recovers")));
            }
        }
        notes
    }

    /// Returns a message for each service that was unfinished when the service `child` exited successfully. A
    /// service is unfinished if it never started, or if it depends on `child` and was still running. Any
    /// unfinished service makes the whole service group fail.
    pub(super) fn report_unfinished_services(&self, child: usize) -> Vec<ServiceGroupAction> {
        let name = self.name(child);
        let mut unfinished = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            let dependencies = order::all_dependencies(index, |other| self.direct_dependencies(other));
            let text = match self.pending_dependencies(index) {
                Some(names) if member.start_count == 0 => {
                    format!("never started, because it was waiting for {names}")
                }
                _ if !member.life.has_exited() && dependencies.contains(&child) => format!(
                    "was still running when its dependency {name} exited; if {name} is meant to run once and \
                     exit, set `job: true` on it"
                ),
                _ => continue,
            };
            unfinished.push(note(index, text));
        }
        unfinished
    }
}
