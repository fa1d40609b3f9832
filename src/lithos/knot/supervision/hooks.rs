//! Runs a service's hooks in the container's init process. `post-start` delays the report of readiness, and `pre-stop`
//! the stop signal.

use std::time::Instant;

use common::probe::{HookRunner, HookStage};
use log::Level;

use super::health::probe;
use super::init::ContainerInitProcess;
use super::supervise::{MainProcessAction, MainProcessStateMachine};
use crate::knot::planning::checks::CheckCommand;

#[derive(Debug, Default)]
pub struct HookState {
    pub runner: Option<HookRunner<CheckCommand>>,
    /// Whether the `post-start` hooks of the current process have yet to succeed.
    pub delays_readiness: bool,
    pub has_passed_readiness_check: bool,
}

impl HookState {
    pub fn start(post_start: &[CheckCommand]) -> HookState {
        let has_hooks = !post_start.is_empty();
        HookState {
            runner: has_hooks.then(|| HookRunner::new(HookStage::PostStart, post_start)),
            delays_readiness: has_hooks,
            has_passed_readiness_check: false,
        }
    }
}

impl ContainerInitProcess {
    pub(super) fn poll_hooks(&mut self, main: &mut MainProcessStateMachine) -> Vec<MainProcessAction> {
        if main.begin_pre_stop() {
            let stage = HookStage::PreStop(self.supervision.kill_timeout);
            self.hooks.runner = Some(HookRunner::new(stage, &self.supervision.pre_stop));
        }
        let Some(mut runner) = self.hooks.runner.take() else {
            return Vec::new();
        };
        let Some(result) = runner.poll(|command| probe::spawn(command, self.output_fds())) else {
            self.hooks.runner = Some(runner);
            return Vec::new();
        };
        if let Err(reason) = &result {
            self.report.log(Level::Error, &format!("{}: {reason}", self.name));
            self.report.add_to_stderr(reason);
        }
        match (runner.stage, result) {
            (HookStage::PreStop(_), _) => main.end_pre_stop(Instant::now()),
            (HookStage::PostStart, Err(_)) => {
                [main.on_unhealthy(Instant::now()), self.poll_hooks(main)].concat()
            }
            (HookStage::PostStart, Ok(())) => {
                self.hooks.delays_readiness = false;
                if self.hooks.has_passed_readiness_check {
                    self.report_readiness(true);
                }
                Vec::new()
            }
        }
    }
}
