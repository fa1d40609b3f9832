//! Read-only, human-readable status of the services in a service group.

use std::time::Instant;

use super::ServiceGroupStateMachine;
use super::member::{ServiceGroupMember, ServiceHealthcheckState, ServiceLifecyclePhase};

/// A snapshot of one service's status, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceStatusSnapshot<'a> {
    pub name: &'a str,
    /// Human-readable description of the service's state.
    pub state: String,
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
                state: self.describe_state(index, member),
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

    fn describe_state(&self, index: usize, member: &ServiceGroupMember) -> String {
        let last_exit = || member.last_exit.as_deref();
        match member.state {
            ServiceLifecyclePhase::Waiting => match self.pending_dependencies(index) {
                Some(names) => format!("waiting for {names}"),
                None => "waiting".into(),
            },
            ServiceLifecyclePhase::Starting => "starting".into(),
            ServiceLifecyclePhase::Running { .. } if self.is_stopping() => "stopping".into(),
            ServiceLifecyclePhase::Running { .. } if !member.has_executed => "starting".into(),
            ServiceLifecyclePhase::Running { .. } if member.health.is_some() => match member.health {
                Some(ServiceHealthcheckState::Healthy) => "healthy".into(),
                Some(ServiceHealthcheckState::Unhealthy) => "unhealthy".into(),
                _ => "starting".into(),
            },
            ServiceLifecyclePhase::Running { ready: false, .. } if !member.rules.job => "not ready".into(),
            ServiceLifecyclePhase::Running { .. } if member.rules.readiness_timeout.is_some() => {
                "ready".into()
            }
            ServiceLifecyclePhase::Running { .. } => "running".into(),
            ServiceLifecyclePhase::Terminating
                if member.pending_request.is_some() || self.stopping_since.is_some() =>
            {
                "stopping".into()
            }
            ServiceLifecyclePhase::Terminating => "readiness timeout, stopping".into(),
            ServiceLifecyclePhase::Backoff { .. } => {
                format!("{}, restarting", last_exit().unwrap_or("exited"))
            }
            ServiceLifecyclePhase::Exited { success: true } => "finished".into(),
            ServiceLifecyclePhase::Exited { success: false } => last_exit().unwrap_or("not started").into(),
        }
    }
}

fn running_since(member: &ServiceGroupMember) -> Option<Instant> {
    match member.state {
        ServiceLifecyclePhase::Running { since, .. } => Some(since),
        _ => None,
    }
}
