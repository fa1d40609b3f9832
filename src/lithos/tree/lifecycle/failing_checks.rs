//! Tracks the checks that running containers fail, and restarts unhealthy containers with a backoff.
//!
//! An unhealthy container keeps running during the backoff, because it may recover or still serve some requests.
//! While no other instance of its entry is serving, it is restarted only if it does not respond at all.

use std::time::Duration;

use common::metrics::instance_files::FailingChecks;
use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;

use super::slot::SupervisedContainerInstance;
use super::{ContainerSupervisionStateMachine, ContainerSupervisorAction};
use crate::knot::message::FailingCheck;

const FIRST_RESTART_DELAY: Duration = Duration::from_secs(10);
const MAX_DELAY_DOUBLINGS: u32 = 4;
/// The time that a container gets to recover after restarts have been turned on again.
const RECOVERY_PERIOD: Duration = Duration::from_secs(30);
const BACKOFF_RESET_UPTIME: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckFailure {
    check: FailingCheck,
    pub restart_at: Option<MonotonicTime>,
    were_restarts_paused: bool,
}

impl SupervisedContainerInstance {
    pub fn is_unhealthy(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| failure.check.is_unhealthy)
    }

    pub(super) fn set_check(&mut self, check: Option<FailingCheck>, now: MonotonicTime) {
        match (&mut self.failure, check) {
            (_, None) => self.failure = None,
            (Some(failure), Some(check)) => failure.check = check,
            (None, Some(check)) => {
                if self
                    .started
                    .is_some_and(|started| now >= started + BACKOFF_RESET_UPTIME)
                {
                    self.history.unhealthy_restarts = 0;
                }
                self.failure = Some(Box::new(CheckFailure {
                    check,
                    restart_at: None,
                    were_restarts_paused: false,
                }));
            }
        }
    }

    /// Updates the restart timer, and returns whether it has expired.
    fn poll_unhealthy_restart(&mut self, is_enabled: bool, is_last: bool, now: MonotonicTime) -> bool {
        let may_restart = is_enabled && self.is_unhealthy() && !self.is_stopping();
        let Some(failure) = &mut self.failure else {
            return false;
        };
        let is_wanted = may_restart && (!is_last || failure.check.is_unresponsive);
        failure.were_restarts_paused |= !is_enabled;
        let mut delay = FIRST_RESTART_DELAY * (1 << self.history.unhealthy_restarts.min(MAX_DELAY_DOUBLINGS));
        if failure.were_restarts_paused {
            delay = delay.max(RECOVERY_PERIOD);
        }
        let has_expired = failure.restart_at.take_if(|at| *at <= now).is_some();
        failure.restart_at = is_wanted.then(|| failure.restart_at.unwrap_or(now + delay));
        is_wanted && has_expired
    }
}

impl ContainerSupervisionStateMachine {
    pub fn failing_checks(&self) -> FailingChecks {
        let running = self.slots().filter(|(_, _, slot)| !slot.is_stopping());
        running
            .filter_map(|(key, index, slot)| {
                let text = slot.failure.as_ref()?.check.to_string();
                Some((format!("{key}.{index}"), text))
            })
            .collect()
    }

    pub(super) fn restart_unhealthy(&mut self, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        let mut actions = Vec::new();
        for (key, group) in &mut self.groups {
            let is_enabled = group.entry().is_some_and(|entry| entry.restarts_unhealthy);
            let is_last = !group.slots.values().any(SupervisedContainerInstance::is_serving);
            for (index, slot) in &mut group.slots {
                if slot.poll_unhealthy_restart(is_enabled, is_last, now) {
                    actions.push(ContainerSupervisorAction::RestartUnhealthy(format!(
                        "{key}.{index}"
                    )));
                }
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use common::metrics::instance::InstanceExitCause;

    use super::super::tests::{at, config_with, entry, running_lifecycle};
    use super::super::{
        ConfigReadResult, ContainerExitDetails, ContainerLifecycleEvent, DesiredDaemonConfig,
    };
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
    fn the_restart_delay_doubles_until_the_instance_stays_healthy() {
        let (mut lifecycle, mut now) = (running_lifecycle(web(true)), at(0));
        for (uptime, delay) in [(5, 10), (5, 20), (5, 40), (5, 80), (5, 160), (5, 160), (600, 10)] {
            fail_check(&mut lifecycle, now + Duration::from_secs(uptime));
            now += Duration::from_secs(uptime + delay);
            assert_eq!(lifecycle.deadline(), Some(now));
            assert_eq!(
                lifecycle.tick(now),
                [ContainerSupervisorAction::RestartUnhealthy(NAME.into())]
            );
            let exit = ContainerExitDetails {
                cause: InstanceExitCause::Unhealthy,
                ..ContainerExitDetails::FAILURE
            };
            lifecycle.handle(NAME, ContainerLifecycleEvent::Exited(exit), now);
            lifecycle.handle(NAME, ContainerLifecycleEvent::Started(7), now);
            assert!(lifecycle.failing_checks().is_empty());
        }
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
