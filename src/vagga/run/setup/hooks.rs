//! Runs a service's hooks from the container's init process, with the settings that `vagga exec` would give them.
//!
//! The service counts as started after its `post-start` hooks, and gets its stop signal after its `pre-stop` hooks.

use common::lithos_config::hook::ServiceHook;
use common::probe::{HookRunner, HookStage, SpawnedCommand};

use super::exec_report;
use crate::planning::spec::VaggaProcessSpec;
use crate::supervision::container_exec;
use crate::supervision::init_channel::{InitProcessChannel, InitToLauncherMessage};
use crate::supervision::pid1::InitProcessEvent;

const STOP_REQUEST: InitProcessEvent = InitProcessEvent::Signal(libc::SIGTERM);

pub struct ServiceHooks<'a> {
    process: &'a VaggaProcessSpec,
    channel: &'a InitProcessChannel,
    /// The PID of the service's command.
    command: i32,
    pub runner: Option<HookRunner<ServiceHook>>,
    delays_stop_signal: bool,
}

impl<'a> ServiceHooks<'a> {
    /// Reports the start of `command`, unless that report waits for hooks.
    pub fn start(process: &'a VaggaProcessSpec, channel: &'a InitProcessChannel, command: i32) -> Self {
        let mut runner = None;
        if process.post_start.is_empty() {
            exec_report::send(process, channel, Some(command));
        } else if exec_report::wait_for_exec(command) != Some(false) {
            runner = Some(HookRunner::new(HookStage::PostStart, &process.post_start));
        }
        ServiceHooks {
            process,
            channel,
            command,
            runner,
            delays_stop_signal: !process.pre_stop.is_empty(),
        }
    }

    /// Continues the hooks. Holds back a stop request among `events`, and adds the events that follow from a result.
    pub fn poll(&mut self, events: &mut Vec<InitProcessEvent>) {
        if events
            .iter()
            .any(|event| matches!(event, InitProcessEvent::Exited(_)))
        {
            self.runner = None;
            self.delays_stop_signal = false;
        }
        if self.delays_stop_signal && events.contains(&STOP_REQUEST) {
            events.retain(|event| *event != STOP_REQUEST);
            let stage = HookStage::PreStop(self.process.grace);
            self.runner.take_if(|runner| runner.stage != stage);
            self.runner
                .get_or_insert_with(|| HookRunner::new(stage, &self.process.pre_stop));
        }
        let spawn = |hook: &ServiceHook| {
            let pid = container_exec::spawn_hook(self.command, hook)?;
            Ok(SpawnedCommand {
                pid,
                exec_errors: None,
            })
        };
        let Some(result) = self.runner.as_mut().and_then(|runner| runner.poll(spawn)) else {
            return;
        };
        if let Err(reason) = &result {
            common::report!("vagga: {reason}");
        }
        match self.runner.take().map(|runner| runner.stage) {
            Some(HookStage::PreStop(_)) => {
                self.delays_stop_signal = false;
                events.push(STOP_REQUEST);
            }
            _ if result.is_err() => events.push(InitProcessEvent::KillRequested),
            // An error means that the launcher has exited.
            _ => drop(self.channel.send_to_launcher(InitToLauncherMessage::Executed)),
        }
    }
}
