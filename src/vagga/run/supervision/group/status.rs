//! Read-only status of the services in a service group.

use std::fmt;
use std::time::Instant;

use lifecycle::{FinalState, Phase, Readiness, StopReason};
use serde_derive::{Deserialize, Serialize};

use super::ServiceGroupStateMachine;
use super::member::ServiceGroupMember;

/// The state of a service. It is serialized as the text that users see, which groups of other releases also send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceState {
    #[default]
    Waiting,
    Starting,
    #[serde(rename = "not ready")]
    NotReady,
    Running,
    Ready,
    Healthy,
    Unhealthy,
    Stopping,
    Finished,
    /// A state with details, such as the awaited dependencies or the cause of an exit. No decision depends on the text.
    #[serde(untagged)]
    Described(String),
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

/// A snapshot of one service's status, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceStatusSnapshot<'a> {
    pub name: &'a str,
    pub state: ServiceState,
    /// Start time of the running process.
    pub since: Option<Instant>,
    /// PID of the container's init process, if the service is running.
    pub pid: Option<i32>,
    /// Whether the service's last process failed or was stopped.
    pub is_down: bool,
    /// Number of times the service has been restarted.
    pub restarts: u32,
    pub is_unselected: bool,
    pub exit_code: Option<u8>,
    /// The result and output of the latest check, if the service is unhealthy.
    pub check_failure: Option<&'a str>,
}

impl ServiceGroupStateMachine {
    /// Returns the index of the service that owns the terminal or is about to take it.
    pub fn terminal_owner(&self) -> Option<usize> {
        self.terminal_owner
    }

    pub fn find_by_name(&self, name: &str) -> Option<usize> {
        self.members.iter().position(|m| m.name == name)
    }

    /// Returns the index of the running service with this PID.
    pub fn find_by_pid(&self, pid: i32) -> Option<usize> {
        self.members.iter().position(|m| m.pid == pid && m.is_running())
    }

    pub fn is_running(&self, child: usize) -> bool {
        self.members.get(child).is_some_and(|m| m.is_running())
    }

    /// Returns whether the service has exited and no restart is scheduled.
    pub fn has_exited(&self, child: usize) -> bool {
        self.members.get(child).is_none_or(|m| m.life.has_exited())
    }

    pub fn is_removed(&self, child: usize) -> bool {
        self.members.get(child).is_none_or(|m| m.is_removed)
    }

    /// Returns the status of all services, in index order.
    pub fn statuses(&self) -> Vec<ServiceStatusSnapshot<'_>> {
        let members = self.members.iter().enumerate();
        members
            .map(|(index, member)| ServiceStatusSnapshot {
                name: &member.name,
                state: self.state_of(index, member),
                since: member.since.filter(|_| member.is_running()),
                is_down: matches!(
                    member.life.phase(),
                    Phase::Exited(FinalState::Failed | FinalState::Stopped) | Phase::Backoff(_)
                ),
                pid: member.is_running().then_some(member.pid),
                restarts: member.start_count.saturating_sub(1),
                is_unselected: member.is_unselected,
                exit_code: member.exit_code,
                check_failure: member
                    .check_failure
                    .as_deref()
                    .filter(|_| member.life.is_unhealthy()),
            })
            .collect()
    }

    fn state_of(&self, index: usize, member: &ServiceGroupMember) -> ServiceState {
        use ServiceState::Described;
        let last_exit = member.last_exit.as_deref();
        let has_check = member.rules.readiness_timeout.is_some();
        match member.life.phase() {
            Phase::Waiting => match self.pending_dependencies(index) {
                Some(names) => Described(format!("waiting for {names}")),
                None => ServiceState::Waiting,
            },
            Phase::Starting => ServiceState::Starting,
            Phase::Running(_) if !member.has_executed => ServiceState::Starting,
            Phase::Running(_) if member.life.is_unhealthy() => ServiceState::Unhealthy,
            Phase::Running(Readiness::TimedOut) => ServiceState::Unhealthy,
            Phase::Running(Readiness::Pending(_)) if member.has_healthcheck => ServiceState::Starting,
            Phase::Running(Readiness::Pending(_)) if has_check => ServiceState::NotReady,
            Phase::Running(Readiness::Ready) if member.has_healthcheck => ServiceState::Healthy,
            Phase::Running(Readiness::Ready) if has_check => ServiceState::Ready,
            Phase::Running(_) => ServiceState::Running,
            Phase::Stopping(StopReason::Failure, _) => Described("readiness timeout, stopping".into()),
            Phase::Stopping(..) => ServiceState::Stopping,
            Phase::Backoff(_) => Described(format!("{}, restarting", last_exit.unwrap_or("exited"))),
            Phase::Exited(FinalState::Finished) => ServiceState::Finished,
            Phase::Exited(_) => Described(last_exit.unwrap_or("not started").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_sent_and_displayed_as_its_text() {
        for (state, text) in [
            (ServiceState::Healthy, "healthy"),
            (ServiceState::NotReady, "not ready"),
            (ServiceState::Described("waiting for db".into()), "waiting for db"),
        ] {
            assert_eq!(state.to_string(), text);
            assert_eq!(serde_json::json!(state), text);
            assert_eq!(
                serde_json::from_value::<ServiceState>(text.into()).unwrap(),
                state
            );
        }
    }
}
