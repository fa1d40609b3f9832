//! Waits for the load balancer to confirm that a stopping container gets no new connections.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use common::metrics::instance_files::read_unrouted;
use sys::time::MonotonicTime;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A later confirmation would not shorten the drain timeout that verwalter sets.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct DrainingContainers {
    stopped_at: BTreeMap<String, MonotonicTime>,
    next_poll_at: MonotonicTime,
}

impl DrainingContainers {
    pub fn add(&mut self, name: &str, now: MonotonicTime) {
        self.stopped_at.insert(name.into(), now);
    }

    pub fn deadline(&self) -> Option<MonotonicTime> {
        (!self.stopped_at.is_empty()).then_some(self.next_poll_at)
    }

    /// Returns the containers that have been confirmed since the last call.
    pub fn take_unrouted(&mut self, metrics_prefix: &Path, now: MonotonicTime) -> Vec<String> {
        if self.deadline().is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.next_poll_at = now + POLL_INTERVAL;
        self.stopped_at.retain(|_, at| now < *at + CONFIRMATION_TIMEOUT);
        let unrouted = read_unrouted(metrics_prefix).into_iter();
        unrouted
            .filter(|name| self.stopped_at.remove(name).is_some())
            .collect()
    }
}
