//! The delay before a restart, which doubles while a service keeps exiting soon after its start.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use sys::time::{MonotonicTime, millis};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    /// A value below `first` keeps the delay constant. A run as long as the longest delay resets the backoff.
    pub max: Duration,
    pub origin: DelayOrigin,
    /// The maximum random addition to the delay, in percent.
    pub jitter_percent: u32,
    /// Separates the restarts of instances that exit at the same time.
    pub jitter_seed: u64,
}

/// The event from which a restart delay is counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DelayOrigin {
    /// The delay is a minimum interval between two starts.
    #[default]
    Start,
    Exit,
}

impl Backoff {
    /// Docker's delays, with a lower maximum.
    pub const DEVELOPMENT: Backoff = Backoff {
        first: Duration::from_millis(100),
        max: Duration::from_secs(10),
        origin: DelayOrigin::Exit,
        jitter_percent: 0,
        jitter_seed: 0,
    };

    pub(crate) fn longest_delay(&self) -> Duration {
        self.max.max(self.first)
    }

    /// Returns the time of the next start. `rapid_exits` includes the exit at `now`.
    pub(crate) fn restart_time(
        &self,
        rapid_exits: u32,
        started: MonotonicTime,
        now: MonotonicTime,
    ) -> MonotonicTime {
        let doubled = self
            .first
            .saturating_mul(1 << rapid_exits.saturating_sub(1).min(31));
        let delay = doubled.min(self.longest_delay());
        let max_jitter = millis(delay).saturating_mul(self.jitter_percent.min(100).into()) / 100;
        let random = BuildHasherDefault::<DefaultHasher>::default().hash_one((self.jitter_seed, now));
        let origin = match self.origin {
            DelayOrigin::Start => started,
            DelayOrigin::Exit => now,
        };
        origin + delay + Duration::from_millis(random % (max_jitter + 1))
    }
}
