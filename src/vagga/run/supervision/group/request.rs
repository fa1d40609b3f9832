//! Handles `vagga stop`, `kill` and `restart` for single services of a running group. None of these requests
//! shuts down the other services, regardless of the group's `mode` key.

use std::time::Instant;

use super::lifecycle::interactive_note;
use super::member::{ServiceGroupMember, ServiceLifecyclePhase};
use super::{ServiceGroupAction, ServiceGroupStateMachine};

/// A request to stop or restart one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceControlRequest {
    /// Stop the service and do not restart it.
    Stop,
    /// Stop the service if it is running, then start it again.
    Restart,
    /// Like `Restart`, but wait for the dependencies, as for the first start.
    Recreate,
}

impl ServiceGroupStateMachine {
    /// Returns the index of the service called `name`.
    pub fn find_by_name(&self, name: &str) -> Option<usize> {
        self.members.iter().position(|m| m.name == name)
    }

    /// Returns whether the outcome of a stop or restart request can be reported: the service is ready, has
    /// exited, or is waiting for a dependency or a restart delay. As in Docker, a `healthcheck` is not awaited.
    pub fn is_settled(&self, child: usize) -> bool {
        let is_waiting = |m: &ServiceGroupMember| {
            matches!(
                m.state,
                ServiceLifecyclePhase::Waiting | ServiceLifecyclePhase::Backoff { .. }
            )
        };
        let settled = |m: &ServiceGroupMember| {
            m.satisfies_dependents()
                || m.has_exited()
                || is_waiting(m)
                || (m.health.is_some() && m.has_started())
        };
        self.members.get(child).is_none_or(settled)
    }

    /// Stops a service without its stop signal and grace period. This also works during a shutdown.
    pub fn kill(&mut self, child: usize, now: Instant) -> Vec<ServiceGroupAction> {
        if self.has_exited(child) {
            return Vec::new();
        }
        let actions = self.on_request(child, ServiceControlRequest::Stop, now);
        if self.is_running(child) {
            // The second SIGKILL targets the whole container.
            return vec![ServiceGroupAction::Signal(child, libc::SIGKILL); 2];
        }
        actions
    }

    pub fn is_running(&self, child: usize) -> bool {
        self.members
            .get(child)
            .is_some_and(ServiceGroupMember::is_running)
    }

    pub(super) fn on_request(
        &mut self,
        child: usize,
        request: ServiceControlRequest,
        now: Instant,
    ) -> Vec<ServiceGroupAction> {
        let grace = self.grace();
        let is_shutting_down = self.is_stopping() || self.exit_code().is_some();
        if is_shutting_down {
            return Vec::new();
        }
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        if (member.state, request) == (ServiceLifecyclePhase::Waiting, ServiceControlRequest::Restart) {
            // The service has not started yet. It will start when its dependencies are ready.
            return Vec::new();
        }
        member.pending_request = Some(request);
        member.is_selected |= request != ServiceControlRequest::Stop;
        if member.is_running() {
            member.mark_terminating(now, self.requested_stop_timeout, grace);
            return vec![ServiceGroupAction::Signal(child, libc::SIGTERM)];
        }
        self.complete_request(child).unwrap_or_default()
    }

    /// Completes the pending stop or restart request of a service that has no process. Returns `None` if
    /// there is no such request.
    pub(super) fn complete_request(&mut self, child: usize) -> Option<Vec<ServiceGroupAction>> {
        let is_blocked = self.pending_dependencies(child).is_some();
        let member = self.members.get_mut(child)?;
        Some(match member.pending_request.take()? {
            ServiceControlRequest::Stop => {
                member.last_exit = Some("stopped".into());
                member.mark_exited(false);
                self.cancel_blocked_services();
                vec![interactive_note(child, "stopped".into())]
            }
            ServiceControlRequest::Recreate => {
                member.mark_waiting();
                let actions = self.start_unblocked(false);
                self.cancel_blocked_services();
                actions
            }
            ServiceControlRequest::Restart if member.start_count == 0 && is_blocked => {
                member.state = ServiceLifecyclePhase::Waiting;
                Vec::new()
            }
            ServiceControlRequest::Restart => {
                member.automatic_restarts = 0;
                member.timeout_at = None;
                member.state = ServiceLifecyclePhase::Starting;
                vec![ServiceGroupAction::Start(child)]
            }
        })
    }

    /// If all remaining services are waiting for dependencies, marks them as exited, because no running
    /// service is left that could satisfy those dependencies.
    pub(super) fn cancel_blocked_services(&mut self) {
        let is_waiting = |m: &ServiceGroupMember| m.state == ServiceLifecyclePhase::Waiting;
        if !self.is_detached && self.members.iter().all(|m| m.has_exited() || is_waiting(m)) {
            self.members.iter_mut().for_each(|m| {
                if is_waiting(m) {
                    m.mark_exited(false);
                }
            });
        }
    }
}
