//! Read-only status of the services in a service group.

use std::fmt;
use std::time::Instant;

use serde_derive::{Deserialize, Serialize};

use super::ServiceGroupStateMachine;
use super::member::{ServiceGroupMember, ServiceHealthcheckState, ServiceLifecyclePhase};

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
#[derive(Debug, Clone, PartialEq, Eq)]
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
}

impl ServiceGroupStateMachine {
    /// Returns the index of the service that owns the terminal or is about to take it.
    pub fn terminal_owner(&self) -> Option<usize> {
        self.terminal_owner
    }

    /// Returns the status of all services, in index order.
    pub fn statuses(&self) -> Vec<ServiceStatusSnapshot<'_>> {
        let members = self.members.iter().enumerate();
        members
            .map(|(index, member)| ServiceStatusSnapshot {
                name: &member.name,
                state: self.state_of(index, member),
                since: running_since(member),
                is_down: matches!(
                    member.state,
                    ServiceLifecyclePhase::Exited { success: false } | ServiceLifecyclePhase::Backoff { .. }
                ),
                pid: member.is_running().then_some(member.pid),
                restarts: member.start_count.saturating_sub(1),
            })
            .collect()
    }

    fn state_of(&self, index: usize, member: &ServiceGroupMember) -> ServiceState {
        let last_exit = || member.last_exit.as_deref();
        match member.state {
            ServiceLifecyclePhase::Waiting => match self.pending_dependencies(index) {
                Some(names) => ServiceState::Described(format!("waiting for {names}")),
                None => ServiceState::Waiting,
            },
            ServiceLifecyclePhase::Starting => ServiceState::Starting,
            ServiceLifecyclePhase::Running { .. } if self.is_stopping() => ServiceState::Stopping,
            ServiceLifecyclePhase::Running { .. } if !member.has_executed => ServiceState::Starting,
            ServiceLifecyclePhase::Running { .. } if member.health.is_some() => match member.health {
                Some(ServiceHealthcheckState::Healthy) => ServiceState::Healthy,
                Some(ServiceHealthcheckState::Unhealthy) => ServiceState::Unhealthy,
                _ => ServiceState::Starting,
            },
            ServiceLifecyclePhase::Running { ready: false, .. } if !member.rules.job => {
                ServiceState::NotReady
            }
            ServiceLifecyclePhase::Running { .. } if member.rules.readiness_timeout.is_some() => {
                ServiceState::Ready
            }
            ServiceLifecyclePhase::Running { .. } => ServiceState::Running,
            ServiceLifecyclePhase::Terminating
                if member.pending_request.is_some() || self.stopping_since.is_some() =>
            {
                ServiceState::Stopping
            }
            ServiceLifecyclePhase::Terminating => {
                ServiceState::Described("readiness timeout, stopping".into())
            }
            ServiceLifecyclePhase::Backoff { .. } => {
                ServiceState::Described(format!("{}, restarting", last_exit().unwrap_or("exited")))
            }
            ServiceLifecyclePhase::Exited { success: true } => ServiceState::Finished,
            ServiceLifecyclePhase::Exited { success: false } => {
                ServiceState::Described(last_exit().unwrap_or("not started").into())
            }
        }
    }
}

fn running_since(member: &ServiceGroupMember) -> Option<Instant> {
    match member.state {
        ServiceLifecyclePhase::Running { since, .. } => Some(since),
        _ => None,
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
