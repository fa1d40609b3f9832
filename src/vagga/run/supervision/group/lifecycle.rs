//! The lifecycle of the services in a service group. Services start when their dependencies are ready,
//! restart according to their restart policy, and are stopped together. The table shows how a service in each
//! state reacts to each event.
//!
//! | Event | Waiting or starting | Running | Terminating | Backoff |
//! |---|---|---|---|---|
//! | dependencies are ready | start | | | |
//! | readiness check passes | | dependents may start | | |
//! | readiness timeout | | TERM; without a restart policy, the group stops | KILL | |
//! | process exits | | backoff if it restarts, finished if its exit is allowed, otherwise the group stops | treated as a failure | |
//! | job exits with code 0 | | finished; dependents may start | treated as a failure | |
//! | backoff expires | | | | start |
//! | stop request | exited | TERM, then KILL; exited | as for running | exited |
//! | restart request | start | TERM, then KILL; start | as for running | start |
//! | group stops | exited | TERM, then KILL | TERM, then KILL | exited |
//!
//! The `keep_running` module describes the differences of `mode: keep-running`.

use std::time::Instant;

use common::cli::units::duration;
use common::service::ServiceRestartPolicy;
use sys::process::ChildWaitStatus;
use vagga_base::failure::exit;
use vagga_project::config::command::ServiceGroupStopMode;

use super::member::{
    ServiceGroupMember, ServiceHealthcheckState, ServiceLifecyclePhase, ServiceSupervisionRules,
};
use super::shutdown::{KILL_MARGIN, ShutdownEscalationTimer};
use super::{LauncherSupervisionMode, ServiceGroupAction, ServiceGroupStateMachine, signal_name};

impl ServiceGroupStateMachine {
    /// Adds a service and returns its index. Services without dependencies start when the state machine
    /// receives `ServiceGroupEvent::Begin`.
    pub fn add(&mut self, name: &str, rules: ServiceSupervisionRules) -> usize {
        self.members.push(ServiceGroupMember::new(name, rules));
        self.members.len() - 1
    }

    /// Returns the index of the running service with this PID.
    pub fn find_by_pid(&self, pid: i32) -> Option<usize> {
        self.members.iter().position(|m| m.pid == pid && m.is_running())
    }

    /// Returns whether the service with the index `child` should still be started. A shutdown cancels pending
    /// starts.
    pub fn may_start(&self, child: usize) -> bool {
        self.members
            .get(child)
            .is_some_and(|m| m.state == ServiceLifecyclePhase::Starting)
    }

    /// Returns whether the service group has begun to shut down.
    pub fn is_stopping(&self) -> bool {
        self.exit_code.is_some()
    }

    /// Returns whether every service is ready or has finished successfully. The clients of a `keep-running`
    /// group wait for the services that they need with a start request instead.
    pub fn is_ready(&self) -> bool {
        !self.is_stopping()
            && (self.keeps_running() || self.members.iter().all(ServiceGroupMember::satisfies_dependents))
    }

    /// Returns the service group's exit code, or `None` until all services have exited.
    pub fn exit_code(&self) -> Option<u8> {
        let all_exited = self.members.iter().all(ServiceGroupMember::has_exited);
        let failure = self.members.iter().find_map(|m| m.failure_code);
        (all_exited && (!self.is_detached || self.is_stopping()))
            .then(|| self.exit_code.or(failure).unwrap_or(0))
    }

    /// Returns the time at which the next `Deadline` event is due.
    pub fn deadline(&self) -> Option<Instant> {
        let members = self.members.iter().filter_map(ServiceGroupMember::deadline);
        members
            .chain(self.shutdown_timer.map(ShutdownEscalationTimer::deadline))
            .min()
    }

    /// Starts all waiting services whose dependencies are ready. If `announce` is true, also reports which
    /// dependencies the other services are waiting for.
    pub(super) fn start_unblocked(&mut self, announce: bool) -> Vec<ServiceGroupAction> {
        let mut actions = Vec::new();
        for index in 0..self.members.len() {
            let blocked_by = self.pending_dependencies(index);
            let Some(member) = self.members.get_mut(index) else {
                continue;
            };
            match (member.state, blocked_by) {
                (ServiceLifecyclePhase::Waiting, None) => {
                    member.state = ServiceLifecyclePhase::Starting;
                    actions.push(ServiceGroupAction::Start(index));
                }
                (ServiceLifecyclePhase::Waiting, Some(names)) if announce => {
                    actions.push(interactive_note(index, format!("waiting for {names}")));
                }
                _ => {}
            }
        }
        actions
    }

    /// Returns the comma-separated names of the dependencies that the service `child` is still waiting for,
    /// if any.
    pub(super) fn pending_dependencies(&self, child: usize) -> Option<String> {
        let names: Vec<&str> = self.blockers(child).map(|index| self.name(index)).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Returns the dependencies that keep the service `child` from starting.
    pub(super) fn blockers(&self, child: usize) -> impl Iterator<Item = usize> + '_ {
        let unless = move |is_met: fn(&ServiceGroupMember) -> bool| {
            move |index: &&usize| {
                self.members
                    .get(**index)
                    .is_some_and(|m| m.is_selected && !is_met(m))
            }
        };
        self.members.get(child).into_iter().flat_map(move |m| {
            let not_ready = m
                .rules
                .after
                .iter()
                .filter(unless(ServiceGroupMember::satisfies_dependents));
            let not_started = m
                .rules
                .after_start
                .iter()
                .filter(unless(ServiceGroupMember::has_started));
            not_ready
                .chain(not_started)
                .copied()
                .filter(|other| !m.skipped_dependencies.contains(other))
        })
    }

    pub(super) fn on_started(&mut self, child: usize, pid: i32, now: Instant) -> Vec<ServiceGroupAction> {
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        member.mark_started(pid, now);
        if self.policy == LauncherSupervisionMode::Single {
            return Vec::new();
        }
        let mut actions = vec![interactive_note(child, "started".into())];
        actions.extend(self.start_unblocked(false));
        actions
    }

    pub(super) fn on_ready(&mut self, child: usize, now: Instant) -> Vec<ServiceGroupAction> {
        let stopping = self.is_stopping();
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        let ServiceLifecyclePhase::Running { since, ready: false } = member.state else {
            return Vec::new();
        };
        member.timeout_at = None;
        member.state = ServiceLifecyclePhase::Running { since, ready: true };
        member.health = member.health.and(Some(ServiceHealthcheckState::Healthy));
        if stopping {
            return Vec::new();
        }
        let state = if member.health.is_some() {
            "healthy"
        } else {
            "ready"
        };
        let text = format!("{state} after {}", duration(now.duration_since(since)));
        let mut actions = vec![note(child, text)];
        actions.extend(self.start_unblocked(false));
        actions
    }

    pub(super) fn on_port_in_use(&self, child: usize) -> Vec<ServiceGroupAction> {
        let awaits_readiness = |m: &&ServiceGroupMember| {
            matches!(m.state, ServiceLifecyclePhase::Running { ready: false, .. }) && !self.is_stopping()
        };
        let member = self.members.get(child).filter(awaits_readiness);
        let port = member.and_then(|m| m.rules.port.as_deref());
        let text = |port| {
            format!(
                "another program on this host is already listening on {port}; stop it, or choose another \
                 port"
            )
        };
        port.map(|port| note(child, text(port))).into_iter().collect()
    }

    pub(super) fn on_exited(
        &mut self,
        child: usize,
        status: ChildWaitStatus,
        now: Instant,
    ) -> Vec<ServiceGroupAction> {
        let Some(member) = self.members.get(child).filter(|m| m.is_running()) else {
            return Vec::new();
        };
        let should_restart =
            member.should_restart(status, member.state == ServiceLifecyclePhase::Terminating);
        if let Some(member) = self.members.get_mut(child) {
            member.last_exit = Some(describe_exit(status));
            member.exit_code = Some(status.exit_code());
        }
        let mut actions = self.free_terminal(child);
        let code = status.exit_code();
        let LauncherSupervisionMode::Supervise { mode, .. } = self.policy else {
            self.mark_exited(child, true);
            self.exit_code = Some(code);
            return actions;
        };
        if self.is_stopping() {
            self.mark_exited(child, false);
            actions.extend(self.stop_unneeded(now));
        } else if let Some(request_actions) = self.complete_request(child) {
            actions.extend(request_actions);
        } else if should_restart {
            actions.extend(self.schedule_restart(child, &describe_exit(status), now));
        } else if code == 0 && (mode != ServiceGroupStopMode::stop_on_failure || self.is_job(child)) {
            self.mark_exited(child, true);
            actions.push(interactive_note(child, "finished".into()));
            actions.extend(self.start_unblocked(false));
            self.cancel_blocked_services();
        } else if self.keeps_running() {
            actions.extend(self.record_failure(child, describe_exit(status), code));
        } else {
            self.mark_exited(child, false);
            let unfinished = if code == 0 {
                self.report_unfinished_services(child)
            } else {
                Vec::new()
            };
            let result = if unfinished.is_empty() {
                code
            } else {
                exit::LAUNCHER
            };
            actions.extend(self.shut_down(child, &describe_exit(status), result, now));
            actions.extend(unfinished);
        }
        actions
    }

    fn is_job(&self, child: usize) -> bool {
        self.members.get(child).is_some_and(|m| m.rules.job)
    }

    /// Returns a message for each service that was unfinished when the service `child` exited successfully. A
    /// service is unfinished if it never started, or if it depends on `child` and was still running. Any
    /// unfinished service makes the whole service group fail.
    fn report_unfinished_services(&self, child: usize) -> Vec<ServiceGroupAction> {
        let exited_name = self.name(child);
        let mut unfinished = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            if let (0, Some(names)) = (member.start_count, self.pending_dependencies(index)) {
                unfinished.push(note(
                    index,
                    format!("never started, because it was waiting for {names}"),
                ));
            } else if !member.has_exited() && self.depends_on(index, child) {
                let text = format!("was still running when its dependency {exited_name} exited");
                unfinished.push(note(
                    index,
                    format!("{text}; if {exited_name} is meant to run once and exit, set `job: true` on it"),
                ));
            }
        }
        unfinished
    }

    /// Returns whether the service `child` depends on the service `other`, directly or transitively.
    pub(super) fn depends_on(&self, child: usize, other: usize) -> bool {
        let mut needed = vec![child];
        let mut next = 0;
        while let Some(member) = needed.get(next).and_then(|index| self.members.get(*index)) {
            next += 1;
            let new: Vec<usize> = member
                .rules
                .after
                .iter()
                .chain(&member.rules.after_start)
                .copied()
                .filter(|index| !needed.contains(index))
                .collect();
            needed.extend(new);
        }
        child != other && needed.contains(&other)
    }

    pub(super) fn on_start_failed(&mut self, child: usize, now: Instant) -> Vec<ServiceGroupAction> {
        let mut actions = self.free_terminal(child);
        self.mark_exited(child, false);
        if self.keeps_running() {
            actions.extend(self.record_failure(child, "failed to start".into(), exit::NO_COMMAND));
        } else if !self.is_stopping() {
            actions.extend(self.shut_down(child, "failed to start", exit::NO_COMMAND, now));
        }
        actions
    }

    fn mark_exited(&mut self, child: usize, success: bool) {
        let keeps_running = self.keeps_running();
        if let Some(member) = self.members.get_mut(child) {
            // A prerequisite group would wait forever for a finished service to become healthy.
            member.health = member.health.filter(|_| keeps_running);
            member.mark_exited(success);
        }
    }

    fn schedule_restart(&mut self, child: usize, reason: &str, now: Instant) -> Option<ServiceGroupAction> {
        let delay = self.members.get_mut(child)?.schedule_restart(now);
        Some(note(
            child,
            format!("{reason}, restarting in {}", duration(delay)),
        ))
    }

    pub(super) fn shut_down(
        &mut self,
        child: usize,
        reason: &str,
        code: u8,
        now: Instant,
    ) -> Vec<ServiceGroupAction> {
        self.begin_shutdown(code, libc::SIGTERM, now);
        let line = self.members.get(child).map(|m| {
            let ServiceGroupMember { name, pid, .. } = m;
            ServiceGroupAction::PrintStdout(format!(
                "---------- Process {name}:{pid} {reason}. Shutting down -----------"
            ))
        });
        line.into_iter().chain(self.signal_all(libc::SIGTERM)).collect()
    }

    /// Handles all timers that have expired.
    pub(super) fn on_deadline(&mut self, now: Instant) -> Vec<ServiceGroupAction> {
        let mut actions = self.escalate_shutdown(now);
        for index in 0..self.members.len() {
            let due = self.members.get(index).and_then(ServiceGroupMember::deadline);
            if due.is_some_and(|at| at <= now) {
                actions.extend(self.on_member_deadline(index, now));
            }
        }
        actions
    }

    fn on_member_deadline(&mut self, child: usize, now: Instant) -> Vec<ServiceGroupAction> {
        let LauncherSupervisionMode::Supervise { grace, .. } = self.policy else {
            return Vec::new();
        };
        let keeps_running = self.keeps_running();
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        member.timeout_at = None;
        match member.state {
            ServiceLifecyclePhase::Backoff { .. } => {
                member.state = ServiceLifecyclePhase::Starting;
                vec![ServiceGroupAction::Start(child)]
            }
            ServiceLifecyclePhase::Terminating if keeps_running => {
                let text = "did not stop in time (see stop-timeout), killing it";
                // The second SIGKILL targets the whole container.
                let kill = ServiceGroupAction::Signal(child, libc::SIGKILL);
                vec![note(child, text.into()), kill.clone(), kill]
            }
            ServiceLifecyclePhase::Terminating => {
                // Send SIGKILL again after another timeout. The first SIGKILL targets only the service's
                // command, and a repeated one targets its whole container.
                member.timeout_at = Some(now + grace + KILL_MARGIN);
                vec![ServiceGroupAction::Signal(child, libc::SIGKILL)]
            }
            ServiceLifecyclePhase::Running { .. } => {
                let timeout = duration(member.rules.readiness_timeout.unwrap_or_default());
                let reason = format!("is not ready after {timeout}");
                if member.rules.restart.policy == ServiceRestartPolicy::never {
                    if keeps_running {
                        return self.on_unhealthy(child, &reason, now);
                    }
                    return self.shut_down(child, &reason, exit::LAUNCHER, now);
                }
                member.mark_terminating(now, self.requested_stop_timeout, grace);
                vec![
                    note(child, reason),
                    ServiceGroupAction::Signal(child, libc::SIGTERM),
                ]
            }
            _ => Vec::new(),
        }
    }
}

pub(super) fn note(child: usize, text: String) -> ServiceGroupAction {
    ServiceGroupAction::Note {
        child,
        text,
        interactive_only: false,
    }
}

pub(super) fn interactive_note(child: usize, text: String) -> ServiceGroupAction {
    ServiceGroupAction::Note {
        child,
        text,
        interactive_only: true,
    }
}

/// Describes a service's exit status for the message that explains why the service group shuts down.
fn describe_exit(status: ChildWaitStatus) -> String {
    match status {
        ChildWaitStatus::Signaled(signal) => format!("killed by signal {}[{signal}]", signal_name(signal)),
        other => format!("exited with code {}", other.exit_code()),
    }
}
