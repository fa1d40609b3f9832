//! Kills containers that do not exit in time after a stop request.

use std::time::Duration;

use sys::time::MonotonicTime;

use super::desired::split_name;
use super::slot::SupervisedContainerInstance;
use super::{ContainerSupervisionStateMachine, ContainerSupervisorAction};

/// The extra time that a container's init process gets after the kill timeout before it is killed. It covers
/// the init's own exit, kernel teardown and scheduling delays on a busy host.
pub const KILL_GRACE_PERIOD: Duration = Duration::from_secs(5);

impl ContainerSupervisionStateMachine {
    /// Returns another stop action for each container that is already stopping but has no kill deadline. Such
    /// a container has survived SIGKILL, or was inherited without a deadline.
    pub(super) fn repeat_stop_requests(&self) -> Vec<ContainerSupervisorAction> {
        let lacks_deadline =
            |slot: &SupervisedContainerInstance| slot.is_stopping() && slot.kill_at.is_none();
        let all = self.slots().filter(|(_, _, slot)| lacks_deadline(slot));
        all.map(|(key, index, _)| ContainerSupervisorAction::Stop(format!("{key}.{index}")))
            .collect()
    }

    /// Records that the container `name` received a stop request and has `kill_timeout` to exit.
    pub fn record_stop_request(&mut self, name: &str, kill_timeout: Duration, now: MonotonicTime) {
        let slot = split_name(name).and_then(|(key, index)| self.groups.get_mut(key)?.slots.get_mut(&index));
        if let Some(slot) = slot.filter(|slot| slot.is_stopping()) {
            let at = now + kill_timeout + KILL_GRACE_PERIOD;
            // A repeated stop request does not extend the deadline.
            slot.kill_at = Some(slot.kill_at.map_or(at, |before| before.min(at)));
        }
    }

    /// Returns one kill action for each container whose kill deadline has passed, and clears that deadline.
    pub(super) fn kill_overdue(&mut self, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        let mut actions = Vec::new();
        for (key, group) in &mut self.groups {
            for (index, slot) in &mut group.slots {
                if slot.kill_at.take_if(|at| *at <= now).is_some() {
                    actions.push(ContainerSupervisorAction::Kill(format!("{key}.{index}")));
                }
            }
        }
        actions
    }
}
