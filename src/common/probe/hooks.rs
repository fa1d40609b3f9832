//! Runs the `post-start` or `pre-stop` hooks of a service, one after another, in the background of an event loop.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use sys::process::ChildWaitStatus;

use super::command::{RunningCommand, SpawnedCommand};
use crate::service::MAX_PERIOD;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookStage {
    PostStart,
    /// The stop signal waits for these hooks, but at most for the given time.
    PreStop(Duration),
}

/// Dropping the runner kills an unfinished hook. `C` describes a command, which each tool starts in its own way.
#[derive(Debug)]
pub struct HookRunner<C> {
    pub stage: HookStage,
    started: Instant,
    pending: VecDeque<(usize, C)>,
    running: Option<RunningCommand>,
}

impl<C: Clone> HookRunner<C> {
    pub fn new(stage: HookStage, hooks: &[C]) -> HookRunner<C> {
        HookRunner {
            stage,
            started: Instant::now(),
            pending: (1..).zip(hooks.iter().cloned()).collect(),
            running: None,
        }
    }

    /// Returns the time at which `poll` must be called, unless a child exits first.
    pub fn deadline(&self) -> Instant {
        self.running.as_ref().map_or(self.started, |hook| hook.deadline)
    }

    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) {
        if let Some(hook) = &mut self.running {
            hook.on_child_exit(pid, status);
        }
    }

    /// Returns the result once all hooks have succeeded, or one has failed. `spawn` gives a hook the service's output,
    /// which also stays open for a process that the hook leaves in the background.
    pub fn poll(&mut self, spawn: impl Fn(&C) -> io::Result<SpawnedCommand>) -> Option<Result<(), String>> {
        let (key, timeout) = match self.stage {
            HookStage::PostStart => ("post-start", MAX_PERIOD),
            HookStage::PreStop(timeout) => ("pre-stop", timeout),
        };
        while let Some((number, command)) = self.pending.front() {
            let hook = match &mut self.running {
                Some(hook) => hook,
                None => match RunningCommand::start(|_| spawn(command), self.started + timeout) {
                    Ok(hook) => self.running.insert(hook),
                    Err(e) => return Some(Err(format!("cannot start {key} hook {number}: {e}"))),
                },
            };
            if let Err(failure) = hook.poll(Instant::now(), timeout)? {
                return Some(Err(format!("{key} hook {number} failed: {}", failure.reason)));
            }
            self.running = None;
            self.pending.pop_front();
        }
        Some(Ok(()))
    }
}
