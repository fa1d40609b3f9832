//! Relates the monotonic clock to the wall clock.
//!
//! Timestamps are stored as monotonic time and converted with the current wall clock for display. A
//! correction of the system time therefore neither creates gaps between samples nor makes reports look stale.

use std::time::Duration;

use sys::time::{MonotonicTime, UnixTime, millis};

/// Tolerance for the offset between the wall clock and the monotonic clock. A smaller change in the offset is
/// treated as rounding error.
const ROUNDING_TOLERANCE: Duration = Duration::from_millis(5);

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockReading {
    pub wall: UnixTime,
    pub monotonic: MonotonicTime,
}

impl ClockReading {
    /// Converts a monotonic timestamp to Unix time, using the clock offset of this reading.
    pub fn to_wall_time(self, timestamp: MonotonicTime) -> UnixTime {
        if timestamp <= self.monotonic {
            self.wall - self.monotonic.duration_since(timestamp)
        } else {
            self.wall + timestamp.duration_since(self.monotonic)
        }
    }

    /// Converts a signed monotonic timestamp in milliseconds to Unix time. Timestamps from before the last
    /// boot are negative.
    pub fn signed_to_wall_time(&self, timestamp_ms: i64) -> UnixTime {
        let offset_ms = timestamp_ms.saturating_sub_unsigned(self.monotonic.as_millis());
        UnixTime::from_millis(self.wall.as_millis().saturating_add_signed(offset_ms))
    }

    /// Returns the next monotonic time at which the wall clock is a multiple of `interval`. Nodes with
    /// synchronized clocks use this to take their samples at the same time.
    pub fn next_multiple(&self, interval: Duration) -> MonotonicTime {
        let interval_ms = millis(interval).max(1);
        self.monotonic + Duration::from_millis(interval_ms - self.wall.as_millis() % interval_ms)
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
            let before = MonotonicTime::now();
            let wall = UnixTime::now();
            (MonotonicTime::now().duration_since(before), before, wall)
        });
        let uninterrupted = readings
            .by_ref()
            .take(10)
            .find(|(gap, _, _)| gap.as_millis() <= 1);
        let (_, monotonic, wall) = uninterrupted.or_else(|| readings.next()).unwrap_or_default();
        self.combine(wall, monotonic)
    }

    /// Combines raw values of the two clocks into a `ClockReading`, removing rounding jitter from their
    /// offset.
    pub fn combine(&mut self, wall: UnixTime, monotonic: MonotonicTime) -> ClockReading {
        let expected = self.last.to_wall_time(monotonic);
        let deviation = expected.max(wall).duration_since(expected.min(wall));
        let wall = if deviation < ROUNDING_TOLERANCE {
            expected
        } else {
            wall
        };
        self.last = ClockReading { wall, monotonic };
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unix(millis: u64) -> UnixTime {
        UnixTime::from_millis(millis)
    }

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn ignores_rounding_jitter_but_follows_clock_changes() {
        let mut clock = WallAndMonotonicClock::default();
        let first = clock.combine(unix(1_900_000_000_001), at(50_000));
        let second = clock.combine(unix(1_900_000_002_003), at(52_000));
        assert_eq!(second.to_wall_time(at(50_000)), first.wall);
        assert_eq!(second.wall, first.wall + Duration::from_secs(2));
        let later = clock.combine(unix(1_800_000_000_000), at(53_000));
        assert_eq!(later.to_wall_time(at(50_000)), unix(1_799_999_997_000));
        assert_eq!(later.to_wall_time(at(54_000)), unix(1_800_000_001_000));
    }

    #[test]
    fn next_multiple_aligns_to_wall_clock() {
        let reading = |wall, monotonic| ClockReading {
            wall: unix(wall),
            monotonic: at(monotonic),
        };
        let next = |wall| reading(wall, 100_000).next_multiple(Duration::from_secs(2));
        assert_eq!([4000, 4001, 5999].map(next), [102_000, 101_999, 100_001].map(at));
        assert_eq!(reading(7, 1).next_multiple(Duration::ZERO), at(2));
    }
}
