//! Previews the changes that an action would cause, before an operator submits it.

use std::collections::BTreeMap;
use std::io;

use serde_json::Value;
use sys::time::MonotonicTime;

use super::frame::SchedulerWorkerMessageKind;
use super::one_shot::OneShotSchedulerWorker;
use super::{SchedulerClusterSnapshot, SchedulerRunner};

impl SchedulerRunner {
    /// Starts a worker process that runs the scheduler with the input `state` and the operator's `action`,
    /// and reports the resulting changes without applying them.
    ///
    /// The worker process is registered with the same poller as the scheduler. Polling the worker yields a
    /// JSON object with `changes`, `notes`, `answer` and `log`, or the scheduler's error. Fails if the
    /// process cannot be started.
    pub fn preview(
        &self,
        action: Value,
        state: &SchedulerClusterSnapshot,
        now: MonotonicTime,
    ) -> io::Result<OneShotSchedulerWorker> {
        let actions = BTreeMap::from([(state.now.as_millis(), action)]);
        let text = state.to_json(&actions, &self.status.runtime);
        OneShotSchedulerWorker::start(
            &self.command,
            (&self.poller, self.token),
            ("the scheduler", self.limits),
            (SchedulerWorkerMessageKind::Preview, &text),
            now,
        )
    }
}
