//! Stops and kills the live containers, and restarts the unhealthy ones, when their [`lifecycle`] says so.

use std::collections::BTreeSet;
use std::time::Duration;

use common::metrics::instance_files::FailingChecks;
use lifecycle::{Action, Event, LifecycleRules, StopReason, UnhealthyPolicy};
use sys::time::MonotonicTime;

use super::desired::split_name;
use super::{ContainerSupervisionStateMachine, ContainerSupervisorAction};

/// The extra time that a container's init process gets after the kill timeout before it is killed. It covers
/// the init's own exit, kernel teardown and scheduling delays on a busy host.
pub const KILL_GRACE_PERIOD: Duration = Duration::from_secs(5);

impl ContainerSupervisionStateMachine {
    /// Returns the actions that are due for live containers.
    pub(super) fn poll_live_containers(&mut self, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        let held: BTreeSet<String> = self.entries_with_held_stops();
        let mut actions = Vec::new();
        for (key, group) in &mut self.groups {
            let restarts_unhealthy = group.entry().is_some_and(|entry| entry.restarts_unhealthy);
            let is_last = !group.slots.values().any(|slot| slot.life.is_serving());
            for (index, slot) in &mut group.slots {
                let unhealthy = match &slot.failing_check {
                    None if !slot.life.is_stopping() => continue,
                    _ if !restarts_unhealthy => UnhealthyPolicy::Paused,
                    // An instance that still responds is better than none.
                    Some(check) if is_last && !check.is_unresponsive => UnhealthyPolicy::KeepRunning,
                    _ => UnhealthyPolicy::Restart,
                };
                let rules = LifecycleRules {
                    unhealthy,
                    ..LifecycleRules::default()
                };
                let action = match slot.life.poll(&rules, held.contains(key), now) {
                    Some(Action::Stop) => ContainerSupervisorAction::Stop,
                    Some(Action::Kill | Action::KillAgain) => ContainerSupervisorAction::Kill,
                    Some(Action::RestartUnhealthy) => ContainerSupervisorAction::RestartUnhealthy,
                    // The container is alive, and its `lithos_knot` enforces the readiness timeout.
                    Some(Action::Start | Action::ReportUnready) | None => continue,
                };
                actions.push(action(format!("{key}.{index}")));
            }
        }
        actions
    }

    /// Repeats the stop signal of each container that has survived SIGKILL, or has no kill deadline for another reason.
    pub(super) fn repeat_stop_requests(&mut self, now: MonotonicTime) {
        let slots = self
            .groups
            .values_mut()
            .flat_map(|group| group.slots.values_mut());
        for slot in slots.filter(|slot| slot.life.is_stopping()) {
            slot.apply(Event::Stop(StopReason::Recreate, now), now);
        }
    }

    /// Records that the container `name` received a stop request and has `kill_timeout` to exit.
    pub fn record_stop_request(&mut self, name: &str, kill_timeout: Duration, now: MonotonicTime) {
        let slot = split_name(name).and_then(|(key, index)| self.groups.get_mut(key)?.slots.get_mut(&index));
        if let Some(slot) = slot {
            slot.apply(Event::KillDeadline(now + kill_timeout + KILL_GRACE_PERIOD), now);
        }
    }

    pub fn failing_checks(&self) -> FailingChecks {
        let running = self.slots().filter(|(_, _, slot)| !slot.life.is_stopping());
        running
            .filter_map(|(key, index, slot)| {
                let text = slot.failing_check.as_ref()?.to_string();
                Some((format!("{key}.{index}"), text))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{at, config_with, entry, running_lifecycle};
    use super::super::{ConfigReadResult, ContainerLifecycleEvent, DesiredDaemonConfig, FailingCheck};
    use super::*;

    const NAME: &str = "app/web.0";

    fn web(restarts_unhealthy: bool) -> DesiredDaemonConfig {
        DesiredDaemonConfig {
            restarts_unhealthy,
            ..entry("a", 1)
        }
    }

    fn fail_check(lifecycle: &mut ContainerSupervisionStateMachine, now: MonotonicTime) {
        report_unhealthy(lifecycle, NAME, true, now);
    }

    fn report_unhealthy(
        lifecycle: &mut ContainerSupervisionStateMachine,
        name: &str,
        is_unresponsive: bool,
        now: MonotonicTime,
    ) {
        let check = FailingCheck {
            is_unhealthy: true,
            is_unresponsive,
            reason: "timed out".into(),
        };
        assert_eq!(
            lifecycle.handle(name, ContainerLifecycleEvent::Check(Some(check)), now),
            []
        );
        assert_eq!(lifecycle.tick(now), []);
    }

    #[test]
    fn a_responding_instance_is_restarted_only_while_another_one_serves() {
        let mut lifecycle = running_lifecycle(DesiredDaemonConfig {
            restarts_unhealthy: true,
            ..entry("a", 2)
        });
        report_unhealthy(&mut lifecycle, NAME, false, at(0));
        assert_eq!(lifecycle.deadline(), Some(at(10_000)));
        report_unhealthy(&mut lifecycle, "app/web.1", false, at(9000));
        assert_eq!(
            (lifecycle.tick(at(600_000)), lifecycle.deadline()),
            (vec![], None)
        );
        report_unhealthy(&mut lifecycle, NAME, true, at(600_000));
        assert_eq!(
            lifecycle.tick(at(610_000)),
            [ContainerSupervisorAction::RestartUnhealthy(NAME.into())]
        );
    }

    #[test]
    fn a_pause_or_a_recovery_cancels_the_restart() {
        let mut lifecycle = running_lifecycle(web(true));
        fail_check(&mut lifecycle, at(0));
        for (is_enabled, now, deadline) in [(false, 5000, None), (true, 60_000, Some(at(90_000)))] {
            let config = config_with(Some(ConfigReadResult::Good(web(is_enabled))));
            assert_eq!(lifecycle.configure(&config, at(now)), []);
            assert_eq!(
                (lifecycle.tick(at(now)), lifecycle.deadline()),
                (vec![], deadline)
            );
        }
        lifecycle.handle(NAME, ContainerLifecycleEvent::Check(None), at(70_000));
        assert_eq!(lifecycle.deadline(), None);
    }
}
