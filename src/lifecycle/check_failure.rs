//! The timer that restarts an unhealthy service. The service keeps running until then, because it may recover or still
//! serve some requests.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;

use crate::UnhealthyPolicy;

const FIRST_RESTART_DELAY: Duration = Duration::from_secs(10);
const MAX_DELAY_DOUBLINGS: u32 = 4;
/// The time that a service gets to recover after restarts have been turned on again.
const RECOVERY_PERIOD: Duration = Duration::from_secs(30);
/// A service whose check first fails after this uptime gets the shortest delay again.
pub(crate) const BACKOFF_RESET_UPTIME: Duration = Duration::from_mins(10);

/// The current result of a service's health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckStatus {
    Passing,
    /// A check fails, but the service does not count as unhealthy.
    Failing,
    Unhealthy,
}

/// The state of a running service while one of its checks fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckFailure {
    pub is_unhealthy: bool,
    pub restart_at: Option<MonotonicTime>,
    pub were_restarts_paused: bool,
}

impl CheckFailure {
    /// Updates the timer, and returns whether it has expired. It then starts again, in case the restart has no effect.
    pub(crate) fn poll(
        &mut self,
        policy: UnhealthyPolicy,
        earlier_restarts: u32,
        now: MonotonicTime,
    ) -> bool {
        self.were_restarts_paused |= policy == UnhealthyPolicy::Paused;
        if !self.is_unhealthy || policy != UnhealthyPolicy::Restart {
            self.restart_at = None;
            return false;
        }
        let mut delay = FIRST_RESTART_DELAY * (1 << earlier_restarts.min(MAX_DELAY_DOUBLINGS));
        if self.were_restarts_paused {
            delay = delay.max(RECOVERY_PERIOD);
        }
        let has_expired = self.restart_at.take_if(|at| *at <= now).is_some();
        self.restart_at.get_or_insert(now + delay);
        has_expired
    }
}
