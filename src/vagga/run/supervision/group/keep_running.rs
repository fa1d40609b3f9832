//! The rules of `mode: keep-running`, which follow Docker Compose.
//!
//! * A failed or unhealthy service does not affect the running services. Its dependents keep waiting, and start
//!   if it recovers.
//! * Services that were not selected at first can be started later.
//! * A shutdown stops each service after its dependents, with its own timeout.

use std::time::{Duration, Instant};

use vagga_base::failure::exit;
use vagga_project::config::command::ServiceGroupStopMode;

use super::lifecycle::note;
use super::member::{
    ServiceGroupMember, ServiceHealthcheckState, ServiceLifecyclePhase, ServiceSupervisionRules,
};
use super::{
    LauncherSupervisionMode, ServiceControlRequest, ServiceGroupAction, ServiceGroupStateMachine, signal_name,
};

/// Number of consecutive restarts after which a start request no longer waits for a service.
const CRASH_LOOP_RESTARTS: u32 = 7;
/// Wrappers such as npm forward the SIGINT that vagga also gets from the terminal. A signal within this time
/// therefore does not count as a second Ctrl-C.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(300);

/// The outcome of a request to start a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceStartProgress {
    Pending,
    Done,
    /// The service with this index failed. It is the requested service or one of its dependencies.
    Failed(usize),
}

impl ServiceGroupStateMachine {
    pub(super) fn keeps_running(&self) -> bool {
        matches!(
            self.policy,
            LauncherSupervisionMode::Supervise {
                mode: ServiceGroupStopMode::keep_running,
                ..
            }
        )
    }

    /// Keeps the group alive until it is stopped, even if none of its services is running.
    pub fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Leaves a service stopped until it is requested.
    pub fn deselect(&mut self, child: usize) {
        if let Some(member) = self.members.get_mut(child) {
            member.is_selected = false;
            member.mark_exited(false);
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
        if let Some(member) = self
            .members
            .iter_mut()
            .find(|m| m.name == name && !m.is_running())
        {
            (member.is_removed, member.is_selected, member.failure_code) = (true, false, None);
            member.mark_exited(false);
        }
    }

    pub fn is_removed(&self, child: usize) -> bool {
        self.members.get(child).is_none_or(|m| m.is_removed)
    }

    pub fn service_exit_code(&self, child: usize) -> Option<u8> {
        self.members.get(child)?.exit_code
    }

    /// Sets whether `services` start without waiting for any other service.
    pub fn skip_dependencies(&mut self, services: &[usize], skips: bool) {
        let others =
            Vec::from_iter((0..self.members.len()).filter(|other| skips && !services.contains(other)));
        for child in services {
            if let Some(member) = self.members.get_mut(*child) {
                member.skipped_dependencies.clone_from(&others);
            }
        }
    }

    pub fn set_runs_once(&mut self, child: usize, runs_once: bool) {
        if let Some(member) = self.members.get_mut(child) {
            member.runs_once = runs_once;
        }
    }

    pub fn is_selected(&self, child: usize) -> bool {
        self.members.get(child).is_some_and(|m| m.is_selected)
    }

    /// Returns whether the service has exited and no restart is scheduled.
    pub fn has_exited(&self, child: usize) -> bool {
        self.members.get(child).is_none_or(|m| m.has_exited())
    }

    /// Forgets the results of the previous start. `has_healthcheck` can change when the image is rebuilt.
    pub fn begin_start(&mut self, child: usize, has_healthcheck: bool) {
        if let Some(member) = self.members.get_mut(child) {
            member.has_executed = false;
            member.check_failure = None;
            member.health = has_healthcheck.then_some(ServiceHealthcheckState::Starting);
        }
    }

    /// Starts those of `services` that are not running, and restarts those with an outdated image.
    pub fn start_services(
        &mut self,
        services: &[usize],
        is_outdated: &dyn Fn(usize) -> bool,
        now: Instant,
    ) -> Vec<ServiceGroupAction> {
        let mut actions = Vec::new();
        if self.is_stopping() {
            return actions;
        }
        for &child in services {
            let Some(member) = self.members.get_mut(child) else {
                continue;
            };
            member.is_selected = true;
            member.consecutive_restarts = 0;
            if !member.is_running() {
                member.mark_waiting();
            } else if member.state == ServiceLifecyclePhase::Terminating || is_outdated(child) {
                actions.extend(self.on_request(child, ServiceControlRequest::Recreate, now));
            }
        }
        actions.extend(self.start_unblocked(true));
        actions
    }

    /// Returns whether a service has started or, with `until_ready`, is ready, healthy or finished.
    pub fn start_progress(&self, child: usize, until_ready: bool) -> ServiceStartProgress {
        use ServiceStartProgress::{Done, Failed, Pending};
        let Some(member) = self.members.get(child) else {
            return Done;
        };
        match member.state {
            _ if self.is_stopping() => Pending,
            _ if member.satisfies_dependents() || (member.has_started() && !until_ready) => Done,
            ServiceLifecyclePhase::Waiting => {
                let mut blockers = self.blockers(child).map(|other| self.start_progress(other, true));
                blockers
                    .find(|progress| matches!(progress, Failed(_)))
                    .unwrap_or(Pending)
            }
            ServiceLifecyclePhase::Running { .. }
                if member.health == Some(ServiceHealthcheckState::Unhealthy) =>
            {
                Failed(child)
            }
            ServiceLifecyclePhase::Backoff { .. }
                if !member.has_executed || member.consecutive_restarts >= CRASH_LOOP_RESTARTS =>
            {
                Failed(child)
            }
            ServiceLifecyclePhase::Exited { .. } => Failed(child),
            _ => Pending,
        }
    }

    pub(super) fn on_executed(&mut self, child: usize) -> Vec<ServiceGroupAction> {
        if let Some(member) = self.members.get_mut(child) {
            member.has_executed = true;
        }
        self.start_unblocked(false)
    }

    pub fn set_check_failure(&mut self, child: usize, text: String) {
        if let Some(member) = self.members.get_mut(child) {
            member.check_failure = Some(text);
        }
    }

    /// Returns the result and output of the latest check, if the service is running and unhealthy.
    pub fn check_failure(&self, child: usize) -> Option<&str> {
        let is_unhealthy =
            |m: &&ServiceGroupMember| m.is_running() && m.health == Some(ServiceHealthcheckState::Unhealthy);
        self.members
            .get(child)
            .filter(is_unhealthy)?
            .check_failure
            .as_deref()
    }

    pub(super) fn on_failed_healthcheck(&mut self, child: usize, now: Instant) -> Vec<ServiceGroupAction> {
        let failure = self.members.get(child).and_then(|m| m.check_failure.clone());
        let mut actions = Vec::from_iter(failure.map(|text| note(child, text)));
        actions.extend(self.on_unhealthy(child, "is unhealthy", now));
        actions
    }

    pub(super) fn on_unhealthy(
        &mut self,
        child: usize,
        reason: &str,
        now: Instant,
    ) -> Vec<ServiceGroupAction> {
        if !self.keeps_running() {
            // The group runs as a prerequisite. Its command must neither wait forever nor lose a service that it
            // already uses.
            let is_awaited = self
                .members
                .get(child)
                .is_some_and(|m| m.health == Some(ServiceHealthcheckState::Starting));
            return if is_awaited && !self.is_stopping() {
                self.shut_down(child, reason, exit::LAUNCHER, now)
            } else {
                vec![note(child, reason.into())]
            };
        }
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        let ServiceLifecyclePhase::Running { ready, .. } = &mut member.state else {
            return Vec::new();
        };
        *ready = false;
        member.health = Some(ServiceHealthcheckState::Unhealthy);
        self.report_problem(child, reason.into())
    }

    pub(super) fn record_failure(
        &mut self,
        child: usize,
        reason: String,
        code: u8,
    ) -> Vec<ServiceGroupAction> {
        if let Some(member) = self.members.get_mut(child) {
            member.mark_exited(false);
            member.failure_code = Some(code);
            member.last_exit = Some(reason.clone());
        }
        self.cancel_blocked_services();
        let text = match self.exit_code() {
            Some(_) => reason,
            None => format!(
                "{reason}; start it again with `vagga restart {}`",
                self.name(child)
            ),
        };
        self.report_problem(child, text)
    }

    /// Reports a failed or unhealthy service, and the services that it keeps from starting.
    fn report_problem(&self, child: usize, text: String) -> Vec<ServiceGroupAction> {
        let mut notes = vec![note(child, text)];
        for (index, member) in self.members.iter().enumerate() {
            if member.state == ServiceLifecyclePhase::Waiting
                && self.blockers(index).any(|other| other == child)
            {
                notes.push(note(
                    index,
                    format!("cannot start until {} recovers", self.name(child)),
                ));
            }
        }
        notes
    }

    /// Starts the shutdown. A second Ctrl-C kills the services.
    pub(super) fn stop_in_order(&mut self, signal: i32, now: Instant) -> Vec<ServiceGroupAction> {
        if let Some(since) = self.stopping_since {
            if signal != libc::SIGINT || now < since + DUPLICATE_SIGNAL_WINDOW {
                return Vec::new();
            }
            // The second SIGKILL targets the whole container.
            return [self.signal_all(libc::SIGKILL), self.signal_all(libc::SIGKILL)].concat();
        }
        self.stopping_since = Some(now);
        self.exit_code = Some(128 + signal as u8);
        for member in self.members.iter_mut().filter(|m| !m.is_running()) {
            member.mark_exited(false);
        }
        let hint = if signal == libc::SIGINT {
            " (press Ctrl-C again to kill them)"
        } else {
            ""
        };
        let text = format!(
            "vagga: received {}, stopping the services{hint}",
            signal_name(signal)
        );
        [
            vec![ServiceGroupAction::PrintStderr(text)],
            self.stop_unneeded(now),
        ]
        .concat()
    }

    /// Continues an ordered shutdown with the services that have no running dependents.
    pub(super) fn stop_unneeded(&mut self, now: Instant) -> Vec<ServiceGroupAction> {
        if self.stopping_since.is_none() {
            return Vec::new();
        }
        let is_unneeded = |child: &usize| !self.running_indices().any(|other| self.depends_on(other, *child));
        let unneeded: Vec<usize> = self.running_indices().filter(is_unneeded).collect();
        let grace = self.grace();
        let stop = |child: usize| {
            let member = self
                .members
                .get_mut(child)
                .filter(|m| m.state != ServiceLifecyclePhase::Terminating)?;
            member.mark_terminating(now, self.requested_stop_timeout, grace);
            Some(ServiceGroupAction::Signal(child, libc::SIGTERM))
        };
        unneeded.into_iter().filter_map(stop).collect()
    }
}
