//! Converts between the `Instant`s of an event loop and the times of the state machine.

use std::time::{Duration, Instant};

use sys::time::{MonotonicTime, millis};

/// Counts the time since its first reading, without the pauses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stopwatch {
    origin: Option<Instant>,
    paused_at: Option<Instant>,
}

impl Stopwatch {
    pub fn read(&mut self, now: Instant) -> MonotonicTime {
        let now = self.paused_at.unwrap_or(now);
        let origin = *self.origin.get_or_insert(now);
        MonotonicTime::from_millis(millis(now.saturating_duration_since(origin)))
    }

    /// Returns the instant at which the stopwatch shows `time`, unless it is paused before.
    pub fn instant(&self, time: MonotonicTime) -> Option<Instant> {
        self.origin?.checked_add(Duration::from_millis(time.as_millis()))
    }

    pub fn pause(&mut self, now: Instant) {
        self.paused_at.get_or_insert(now);
    }

    pub fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }

    pub fn resume(&mut self, now: Instant) {
        if let (Some(paused_at), Some(origin)) = (self.paused_at.take(), &mut self.origin) {
            *origin += now.saturating_duration_since(paused_at);
        }
    }
}
