//! Relates the monotonic clock to the wall clock.
//!
//! Timestamps are stored as monotonic time and converted with the current wall clock for display. A
//! correction of the system time therefore neither creates gaps between samples nor makes reports look stale.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::sys::monotonic;

/// Tolerance for the offset between the wall clock and the monotonic clock. A smaller change in the offset is
/// treated as rounding error.
const ROUNDING_TOLERANCE_MS: u64 = 5;

/// A simultaneous reading of the wall clock and the monotonic clock, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockReading {
    /// Milliseconds since the Unix epoch. The value jumps when the system time is set.
    pub wall: u64,
    /// Monotonic time in milliseconds.
    pub monotonic: u64,
}

impl ClockReading {
    /// Converts a monotonic timestamp to Unix time in milliseconds, using the clock offset of this reading.
    pub fn to_wall_time(&self, timestamp: u64) -> u64 {
        match timestamp <= self.monotonic {
            true => self.wall.saturating_sub(self.monotonic - timestamp),
            false => self.wall.saturating_add(timestamp - self.monotonic),
        }
    }

    /// Converts a signed monotonic timestamp to Unix time in milliseconds. Timestamps from before the last
    /// boot are negative.
    pub fn signed_to_wall_time(&self, timestamp: i64) -> u64 {
        self.wall
            .saturating_add_signed(timestamp.saturating_sub_unsigned(self.monotonic))
    }

    /// Returns the next monotonic time at which the wall clock is a multiple of `interval`. Nodes with
    /// synchronized clocks use this to take their samples at the same time.
    pub fn next_multiple(&self, interval: u64) -> u64 {
        let interval = interval.max(1);
        self.monotonic + (interval - self.wall % interval)
    }
}

/// Reads the wall clock and the monotonic clock together. The offset between the two returned times stays
/// constant until the system time is set.
#[derive(Debug, Clone, Copy, Default)]
pub struct WallAndMonotonicClock {
    last: ClockReading,
}

impl WallAndMonotonicClock {
    /// Reads both clocks. Retries if the process was preempted between the two reads.
    pub fn read(&mut self) -> ClockReading {
        let mut readings = std::iter::repeat_with(|| {
            let before = monotonic::millis();
            let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            (monotonic::millis() - before, before, wall)
        });
        let uninterrupted = readings.by_ref().take(10).find(|(gap, _, _)| *gap <= 1);
        let (_, monotonic_ms, wall) = uninterrupted.or_else(|| readings.next()).unwrap_or_default();
        self.combine(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX), monotonic_ms)
    }

    /// Combines raw values of the two clocks into a `ClockReading`, removing rounding jitter from their
    /// offset.
    pub fn combine(&mut self, wall: u64, monotonic_ms: u64) -> ClockReading {
        let expected = self.last.to_wall_time(monotonic_ms);
        let wall = if expected.abs_diff(wall) < ROUNDING_TOLERANCE_MS {
            expected
        } else {
            wall
        };
        self.last = ClockReading {
            wall,
            monotonic: monotonic_ms,
        };
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_rounding_jitter_but_follows_clock_changes() {
        let mut clock = WallAndMonotonicClock::default();
        let first = clock.combine(1_900_000_000_001, 50_000);
        let second = clock.combine(1_900_000_002_003, 52_000);
        assert_eq!(second.to_wall_time(50_000), first.wall);
        assert_eq!(second.wall, first.wall + 2000);
        let later = clock.combine(1_800_000_000_000, 53_000);
        assert_eq!(later.to_wall_time(50_000), 1_799_999_997_000);
        assert_eq!(later.to_wall_time(54_000), 1_800_000_001_000);
    }

    #[test]
    fn next_multiple_aligns_to_wall_clock() {
        let at = |wall| {
            ClockReading {
                wall,
                monotonic: 100_000,
            }
            .next_multiple(2000)
        };
        assert_eq!([at(4000), at(4001), at(5999)], [102_000, 101_999, 100_001]);
        assert_eq!(
            ClockReading {
                wall: 7,
                monotonic: 1
            }
            .next_multiple(0),
            2
        );
    }
}
