//! Computes previews (dry runs) of the schedule changes that an operator action would cause. Only one preview
//! runs at a time, to limit the load on the node.

use std::collections::VecDeque;

use cluster::ClockReading;
use cluster::http::{HttpConnectionId, HttpResponse};
use serde_json::Value;
use sys::time::MonotonicTime;

use crate::scheduler::{OneShotSchedulerWorker, SchedulerClusterSnapshot, SchedulerRunner};

const MAX_QUEUED_PREVIEWS: usize = 20;

/// The queue of previews that HTTP clients have requested. A preview is a dry run of the scheduler with an
/// operator action.
#[derive(Default)]
pub struct ActionPreviewQueue {
    waiting: VecDeque<(HttpConnectionId, Value)>,
    running: Option<(HttpConnectionId, OneShotSchedulerWorker)>,
}

impl ActionPreviewQueue {
    /// Queues a preview of `action` for `client`. Returns `false` if the queue is full.
    pub fn enqueue(&mut self, client: HttpConnectionId, action: Value) -> bool {
        let has_capacity = self.waiting.len() < MAX_QUEUED_PREVIEWS;
        if has_capacity {
            self.waiting.push_back((client, action));
        }
        has_capacity
    }

    /// Cancels the previews of a client that has disconnected.
    pub fn remove_client(&mut self, client: HttpConnectionId) {
        self.waiting.retain(|(waiting, _)| *waiting != client);
        self.running.take_if(|(waiting, _)| *waiting == client);
    }

    /// Cancels all previews and returns the clients that were waiting for them.
    pub fn stop(&mut self) -> Vec<HttpConnectionId> {
        let all = std::mem::take(self);
        let running = all.running.map(|(client, _)| client);
        let waiting = all.waiting.into_iter().map(|(client, _)| client);
        running.into_iter().chain(waiting).collect()
    }

    /// Returns the time at which `poll` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        match &self.running {
            Some((_, preview)) => Some(preview.deadline()),
            None => self.waiting.front().map(|_| MonotonicTime::ZERO),
        }
    }

    /// Polls the running preview or starts the next one. Returns the response once a preview has finished.
    pub fn poll(
        &mut self,
        scheduler: &SchedulerRunner,
        now: ClockReading,
        state: impl Fn() -> SchedulerClusterSnapshot,
    ) -> Option<(HttpConnectionId, HttpResponse)> {
        if let Some((client, preview)) = &mut self.running {
            let result = preview.poll(now.monotonic)?;
            let client = *client;
            self.running = None;
            let response = match result {
                Ok(json) => HttpResponse::bytes(200, "application/json", json),
                Err(reason) => HttpResponse::error(500, &reason),
            };
            return Some((client, response));
        }
        let (client, action) = self.waiting.pop_front()?;
        match scheduler.preview(action, &state(), now.monotonic) {
            Ok(preview) => self.running = Some((client, preview)),
            Err(e) => return Some((client, HttpResponse::error(500, &e.to_string()))),
        }
        None
    }
}
