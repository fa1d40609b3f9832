//! Drives the [`lifecycle`] of each service with vagga's rules, and applies the group's `mode` to the results.
//!
//! | Result | `stop-on-failure` | `wait-all-successful` | `keep-running` |
//! |---|---|---|---|
//! | exit with code 0 | the group stops, unless the service is a job | dependents may start | dependents may start |
//! | failure, or readiness timeout without a restart policy | the group stops | the group stops | reported; dependents wait |
//! | unhealthy | the group stops if the service has never been healthy | the same | reported; dependents wait |

use std::time::Instant;

use common::cli::units::duration;
use common::service::{RestartRules, ServiceRestartPolicy};
use lifecycle::{
    Action, Backoff, CheckStatus, Event, FinalState, LifecycleRules, Outcome, Phase, Readiness,
    ReadinessRule, StopReason,
};
use sys::process::ChildWaitStatus;
use vagga_base::failure::exit;

use super::member::{ServiceGroupMember, ServiceSupervisionRules};
use super::shutdown::KILL_MARGIN;
use super::{LauncherSupervisionMode, ServiceGroupAction, ServiceGroupStateMachine, signal_name};

impl ServiceGroupStateMachine {
    /// Adds a service and returns its index. Services without dependencies start when the state machine
    /// receives `ServiceGroupEvent::Begin`.
    pub fn add(&mut self, name: &str, rules: ServiceSupervisionRules) -> usize {
        self.members.push(ServiceGroupMember {
            name: name.to_string(),
            rules,
            ..ServiceGroupMember::default()
        });
        self.members.len() - 1
    }

    /// Returns the time at which the next `Deadline` event is due.
    pub fn deadline(&self) -> Option<Instant> {
        let deadlines = self.members.iter().filter_map(|m| m.life.deadline());
        self.clock.instant(deadlines.min()?)
    }

    fn lifecycle_rules(&self, child: usize) -> Option<LifecycleRules> {
        let member = self.members.get(child)?;
        let rules = &member.rules;
        let stop_timeout = self.requested_stop_timeout.or(rules.stop_timeout);
        Some(LifecycleRules {
            restart: if member.runs_once {
                RestartRules::default()
            } else {
                rules.restart
            },
            backoff: Backoff::DEVELOPMENT,
            readiness: match rules.readiness_timeout {
                Some(timeout) => ReadinessRule::Within(timeout),
                None if rules.job || member.has_healthcheck => ReadinessRule::Reported,
                None => ReadinessRule::AtStart,
            },
            stops_if_unready: rules.restart.policy != ServiceRestartPolicy::never,
            stop_timeout: Some(stop_timeout.unwrap_or(self.grace())),
            // In a `keep-running` group, the first kill already targets the whole container.
            kill_interval: (!self.keeps_running()).then(|| self.grace() + KILL_MARGIN),
            ..LifecycleRules::default()
        })
    }

    /// Passes `event` to the lifecycle of a service, and returns the service.
    pub(super) fn apply(&mut self, child: usize, event: Event) -> Option<&mut ServiceGroupMember> {
        let rules = self.lifecycle_rules(child)?;
        let member = self.members.get_mut(child)?;
        member.life.handle(event, &rules, self.now);
        member.has_executed &= !member.is_waiting();
        Some(member)
    }

    pub(super) fn stop(&mut self, child: usize, reason: StopReason) -> Option<&mut ServiceGroupMember> {
        self.apply(child, Event::Stop(reason, self.now))
    }

    /// Returns the first due action of the services that have a process, or else of those that have none.
    fn poll(&mut self, has_process: bool) -> Option<(usize, Action)> {
        (0..self.members.len()).find_map(|child| {
            let rules = self.lifecycle_rules(child)?;
            let is_blocked = if has_process {
                self.has_stopping_dependent(child)
            } else {
                self.blockers(child).next().is_some()
            };
            let life = &mut self.members.get_mut(child)?.life;
            if life.is_alive() != has_process {
                return None;
            }
            Some((child, life.poll(&rules, is_blocked, self.now)?))
        })
    }

    /// Returns the actions that are due. At most the last one is a start, because its failure can cancel the next start.
    pub(super) fn advance(&mut self) -> Vec<ServiceGroupAction> {
        let mut actions = Vec::new();
        if self.clock.is_paused() {
            return actions;
        }
        let mut overdue = Vec::new();
        while let Some((child, action)) = self.poll(true) {
            match action {
                Action::Stop => actions.push(ServiceGroupAction::Signal(child, libc::SIGTERM)),
                Action::Kill => overdue.push(child),
                Action::KillAgain => actions.push(ServiceGroupAction::Signal(child, libc::SIGKILL)),
                Action::ReportUnready => actions.extend(self.on_readiness_timeout(child)),
                // The service has a process, and vagga's rules keep an unhealthy one running.
                Action::Start | Action::RestartUnhealthy => {}
            }
        }
        actions.extend(self.kill_overdue(&overdue));
        match self.poll(false) {
            Some((child, _)) => actions.push(ServiceGroupAction::Start(child)),
            None => self.cancel_blocked_services(),
        }
        actions
    }

    /// Forgets the results of the previous start. `has_healthcheck` can change when the image is rebuilt.
    pub fn begin_start(&mut self, child: usize, has_healthcheck: bool) {
        if let Some(member) = self.members.get_mut(child) {
            member.has_executed = false;
            member.check_failure = None;
            member.has_healthcheck = has_healthcheck;
        }
    }

    pub fn set_check_failure(&mut self, child: usize, text: String) {
        if let Some(member) = self.members.get_mut(child) {
            member.check_failure = Some(text);
        }
    }

    pub(super) fn on_started(&mut self, child: usize, pid: i32, now: Instant) -> Vec<ServiceGroupAction> {
        if let Some(member) = self.apply(child, Event::Started) {
            member.pid = pid;
            member.since = Some(now);
            member.has_executed = !member.rules.reports_exec;
            member.failure_code = None;
            member.exit_code = None;
            member.start_count = member.start_count.saturating_add(1);
            member.waits_for_terminal = false;
        }
        match self.policy {
            LauncherSupervisionMode::Single => Vec::new(),
            LauncherSupervisionMode::Supervise { .. } => vec![interactive_note(child, "started".into())],
        }
    }

    pub(super) fn on_executed(&mut self, child: usize) -> Vec<ServiceGroupAction> {
        if let Some(member) = self.members.get_mut(child) {
            member.has_executed = true;
        }
        Vec::new()
    }

    pub(super) fn on_ready(&mut self, child: usize, now: Instant) -> Option<ServiceGroupAction> {
        let was_serving = self.members.get(child)?.life.is_serving();
        self.apply(child, Event::Check(CheckStatus::Passing));
        let member = self.apply(child, Event::Ready)?;
        if was_serving || !member.life.is_serving() {
            return None;
        }
        let state = if member.has_healthcheck {
            "healthy"
        } else {
            "ready"
        };
        let uptime = duration(now.duration_since(member.since?));
        Some(note(child, format!("{state} after {uptime}")))
    }

    pub(super) fn on_port_in_use(&self, child: usize) -> Option<ServiceGroupAction> {
        let member = self.members.get(child)?;
        let Phase::Running(Readiness::Pending(_) | Readiness::TimedOut) = member.life.phase() else {
            return None;
        };
        let port = member.rules.port.as_ref()?;
        let text = format!(
            "another program on this host is already listening on {port}; stop it, or choose another port"
        );
        Some(note(child, text))
    }

    fn on_readiness_timeout(&mut self, child: usize) -> Vec<ServiceGroupAction> {
        let Some(member) = self.members.get(child) else {
            return Vec::new();
        };
        let timeout = duration(member.rules.readiness_timeout.unwrap_or_default());
        let reason = format!("is not ready after {timeout}");
        if member.life.is_stopping() {
            vec![note(child, reason)]
        } else if self.keeps_running() {
            self.report_problem(child, reason)
        } else {
            vec![self.shut_down(child, &reason, exit::LAUNCHER)]
        }
    }

    pub(super) fn on_unhealthy(&mut self, child: usize) -> Vec<ServiceGroupAction> {
        let Some(member) = self.members.get(child) else {
            return Vec::new();
        };
        let reason = "is unhealthy";
        let mut actions = Vec::from_iter(member.check_failure.clone().map(|text| note(child, text)));
        match member.life.phase() {
            Phase::Running(_) if self.keeps_running() => {
                self.apply(child, Event::Check(CheckStatus::Unhealthy));
                actions.extend(self.report_problem(child, reason.into()));
            }
            // The group runs as a prerequisite. Its command must neither wait forever nor lose a service that it
            // already uses.
            Phase::Running(Readiness::Ready) => actions.push(note(child, reason.into())),
            Phase::Running(_) => actions.push(self.shut_down(child, reason, exit::LAUNCHER)),
            _ => {}
        }
        actions
    }

    pub(super) fn on_exited(&mut self, child: usize, status: ChildWaitStatus) -> Vec<ServiceGroupAction> {
        if !self.is_running(child) {
            return Vec::new();
        }
        let code = status.exit_code();
        let reason = describe_exit(status);
        let is_single = self.policy == LauncherSupervisionMode::Single;
        let outcome = if code == 0 || is_single {
            Outcome::Success
        } else {
            Outcome::Failure
        };
        let mut actions = self.free_terminal(child);
        let Some(member) = self.apply(child, Event::Exited(outcome)) else {
            return actions;
        };
        member.last_exit = Some(reason.clone());
        member.exit_code = Some(code);
        match member.life.phase() {
            _ if is_single => {
                self.exit_code = Some(code);
                self.stop(child, StopReason::Stop);
            }
            _ if self.is_stopping() => {}
            Phase::Backoff(until) if until > self.now => {
                let delay = duration(until.duration_since(self.now));
                actions.push(note(child, format!("{reason}, restarting in {delay}")));
            }
            Phase::Exited(FinalState::Stopped) => actions.extend(self.report_stopped(child)),
            Phase::Exited(FinalState::Finished) if self.may_finish(child) => {
                actions.push(interactive_note(child, "finished".into()))
            }
            Phase::Exited(FinalState::Finished) => {
                let unfinished = self.report_unfinished_services(child);
                let result = if unfinished.is_empty() { 0 } else { exit::LAUNCHER };
                actions.push(self.shut_down(child, &reason, result));
                actions.extend(unfinished);
            }
            Phase::Exited(FinalState::Failed) => {
                // After a readiness timeout, a program can handle its stop signal and exit with code 0.
                let result = if code == 0 { exit::LAUNCHER } else { code };
                actions.extend(self.on_failure(child, reason, result));
            }
            _ => {}
        }
        actions
    }

    pub(super) fn on_start_failed(&mut self, child: usize) -> Vec<ServiceGroupAction> {
        let mut actions = self.free_terminal(child);
        self.apply(child, Event::Exited(Outcome::SetupFailure));
        actions.extend(self.on_failure(child, "failed to start".into(), exit::NO_COMMAND));
        actions
    }

    fn on_failure(&mut self, child: usize, reason: String, code: u8) -> Vec<ServiceGroupAction> {
        if !self.keeps_running() {
            return vec![self.shut_down(child, &reason, code)];
        }
        if let Some(member) = self.members.get_mut(child) {
            member.failure_code = Some(code);
            member.last_exit = Some(reason.clone());
        }
        self.cancel_blocked_services();
        let name = self.name(child);
        let text = match self.exit_code() {
            Some(_) => reason,
            None => format!("{reason}; start it again with `vagga restart {name}`"),
        };
        self.report_problem(child, text)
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
