//! Handles the requests that start, stop and reconfigure single services of a running group. None of them shuts down
//! the other services, regardless of the group's `mode` key.

use std::time::Instant;

use lifecycle::{FinalState, Phase, Readiness, StopReason};

use super::member::ServiceSupervisionRules;
use super::services::interactive_note;
use super::shutdown::kill_container;
use super::{ServiceGroupAction, ServiceGroupEvent, ServiceGroupStateMachine};

/// Number of consecutive restarts after which a start request no longer waits for a service.
const CRASH_LOOP_RESTARTS: u32 = 7;

/// The outcome of a request to start a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceStartProgress {
    Pending,
    Done,
    /// The service with this index failed. It is the requested service or one of its dependencies.
    Failed(usize),
}

impl ServiceGroupStateMachine {
    /// Keeps the group alive until it is stopped, even if none of its services is running.
    pub fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Leaves a service stopped until it is requested.
    pub fn deselect(&mut self, child: usize) {
        if let Some(member) = self.stop(child, StopReason::Stop) {
            member.is_unselected = true;
        }
    }

    /// Replaces the rules of a service, or adds the service without starting it.
    pub fn configure(&mut self, name: &str, rules: ServiceSupervisionRules) {
        match self.members.iter_mut().find(|member| member.name == name) {
            Some(member) => (member.rules, member.is_removed) = (rules, false),
            None => {
                let child = self.add(name, rules);
                self.deselect(child);
            }
        }
    }

    /// Removes a service that has no process.
    pub fn remove(&mut self, name: &str) {
        let child = self.find_by_name(name).filter(|child| !self.is_running(*child));
        if let Some(member) = child.and_then(|child| self.stop(child, StopReason::Stop)) {
            member.is_removed = true;
            member.is_unselected = true;
            member.failure_code = None;
        }
    }

    /// Starts those of `services` that are not running, and recreates the outdated ones. With `no_deps`, they wait only
    /// for each other. The services named in `run_once` are not restarted.
    pub fn start_services(
        &mut self,
        services: &[usize],
        no_deps: bool,
        run_once: &[String],
        is_outdated: &dyn Fn(usize) -> bool,
        now: Instant,
    ) -> Vec<ServiceGroupAction> {
        if self.is_stopping() {
            return Vec::new();
        }
        self.now = self.clock.read(now);
        let skipped =
            Vec::from_iter((0..self.members.len()).filter(|other| no_deps && !services.contains(other)));
        let mut due = services.to_vec();
        due.retain(|child| !self.is_current_step(*child, is_outdated));
        for child in due {
            let Some(member) = self.members.get_mut(child) else {
                continue;
            };
            member.is_unselected = false;
            member.runs_once = run_once.contains(&member.name);
            member.skipped_dependencies.clone_from(&skipped);
            if !matches!(member.life.phase(), Phase::Running(_)) || is_outdated(child) {
                self.stop(child, StopReason::Recreate);
            }
        }
        self.step(ServiceGroupEvent::Begin, now, false)
    }

    /// Returns whether `child` is a `pre_start` step that has succeeded for the current container of its service.
    fn is_current_step(&self, child: usize, is_outdated: &dyn Fn(usize) -> bool) -> bool {
        let is_kept =
            |index| !is_outdated(index) && self.members.get(index).is_some_and(|m| !m.is_unselected);
        self.members.get(child).is_some_and(|step| {
            step.life.phase() == Phase::Exited(FinalState::Finished)
                && step.rules.pre_start_of.is_some_and(is_kept)
                && is_kept(child)
        })
    }

    /// Returns whether a service has started or, with `until_ready`, is ready, healthy or finished.
    pub fn start_progress(&self, child: usize, until_ready: bool) -> ServiceStartProgress {
        use ServiceStartProgress::{Done, Failed, Pending};
        let Some(member) = self.members.get(child) else {
            return Done;
        };
        let is_crash_looping = member.life.counts().rapid_exits >= CRASH_LOOP_RESTARTS;
        match member.life.phase() {
            _ if self.is_stopping() => Pending,
            _ if self.satisfies_dependents(child) || (member.has_started() && !until_ready) => Done,
            Phase::Waiting => {
                let mut blockers = self.blockers(child).map(|other| self.start_progress(other, true));
                blockers
                    .find(|progress| matches!(progress, Failed(_)))
                    .unwrap_or(Pending)
            }
            Phase::Running(Readiness::TimedOut) | Phase::Exited(_) => Failed(child),
            Phase::Running(_) if member.life.is_unhealthy() => Failed(child),
            Phase::Backoff(_) if !member.has_executed || is_crash_looping => Failed(child),
            _ => Pending,
        }
    }

    /// Returns whether the outcome of a stop or restart request can be reported: the service is ready or has no
    /// process. As in Docker, a `healthcheck` is not awaited.
    pub fn is_settled(&self, child: usize) -> bool {
        self.members.get(child).is_none_or(|m| {
            let has_timed_out = m.life.phase() == Phase::Running(Readiness::TimedOut);
            !m.life.is_alive()
                || m.has_started() && (m.life.is_serving() || m.has_healthcheck || has_timed_out)
        })
    }

    /// Stops a service without its stop signal and grace period. This also works during a shutdown.
    pub fn kill(&mut self, child: usize, now: Instant) -> Vec<ServiceGroupAction> {
        if self.has_exited(child) {
            return Vec::new();
        }
        let is_running = self.is_running(child);
        let mut actions = self.step(ServiceGroupEvent::Requested(child, StopReason::Stop), now, false);
        if is_running {
            actions.retain(|action| *action != ServiceGroupAction::Signal(child, libc::SIGTERM));
            actions.splice(..0, kill_container(child));
        }
        actions
    }

    pub(super) fn on_request(&mut self, child: usize, reason: StopReason) -> Option<ServiceGroupAction> {
        if self.is_stopping() || self.exit_code().is_some() {
            return None;
        }
        let member = self.stop(child, reason)?;
        member.is_unselected &= reason == StopReason::Stop;
        self.report_stopped(child)
    }

    /// Reports a service that has exited after a stop request.
    pub(super) fn report_stopped(&mut self, child: usize) -> Option<ServiceGroupAction> {
        let member = self.members.get_mut(child).filter(|m| m.life.has_exited())?;
        member.last_exit = Some("stopped".into());
        Some(interactive_note(child, "stopped".into()))
    }
}
