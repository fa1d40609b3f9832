//! Relates the monotonic clock to the wall clock.
//!
//! Timestamps are stored as monotonic time and converted with the current wall clock for display. A
//! correction of the system time therefore neither creates gaps between samples nor makes reports look stale.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::sys::monotonic;

/// A change in the offset between the two clocks that is smaller than this value is treated as rounding
/// error.
const NOISE: u64 = 5;

/// A simultaneous reading of the wall clock and the monotonic clock, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// Milliseconds since the Unix epoch. The value jumps when the system time is set.
    pub wall: u64,
    /// Monotonic time in milliseconds.
    pub steady: u64,
}

impl Now {
    /// Converts a monotonic timestamp to Unix time in milliseconds, using the clock offset of this reading.
    pub fn date(&self, moment: u64) -> u64 {
        match moment <= self.steady {
            true => self.wall.saturating_sub(self.steady - moment),
            false => self.wall.saturating_add(moment - self.steady),
        }
    }

    /// Converts a signed monotonic timestamp to Unix time in milliseconds. Timestamps from before the last
    /// boot are negative.
    pub fn past(&self, moment: i64) -> u64 {
        self.wall
            .saturating_add_signed(moment.saturating_sub_unsigned(self.steady))
    }

    /// Returns the next monotonic time at which the wall clock is a multiple of `interval`. Nodes with
    /// synchronized clocks use this to take their samples at the same time.
    pub fn next_multiple(&self, interval: u64) -> u64 {
        let interval = interval.max(1);
        self.steady + (interval - self.wall % interval)
    }
}

/// Reads the wall clock and the monotonic clock, and keeps their offset constant until the system time is
/// set.
#[derive(Debug, Clone, Copy, Default)]
pub struct Clock {
    last: Now,
}

impl Clock {
    /// Reads both clocks. Retries if the process was preempted between the two reads.
    pub fn read(&mut self) -> Now {
        let mut readings = std::iter::repeat_with(|| {
            let before = monotonic::millis();
            let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            (monotonic::millis() - before, before, wall)
        });
        let at_once = readings.by_ref().take(10).find(|(gap, _, _)| *gap <= 1);
        let (_, steady, wall) = at_once.or_else(|| readings.next()).unwrap_or_default();
        self.moment(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX), steady)
    }

    /// Combines raw values of the two clocks into a `ClockReading`, removing rounding jitter from their
    /// offset.
    pub fn moment(&mut self, wall: u64, steady: u64) -> Now {
        let expected = self.last.date(steady);
        let wall = if expected.abs_diff(wall) < NOISE {
            expected
        } else {
            wall
        };
        self.last = Now { wall, steady };
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_moves_no_date_and_setting_the_clock_moves_all() {
        let mut clock = Clock::default();
        let first = clock.moment(1_900_000_000_001, 50_000);
        let second = clock.moment(1_900_000_002_003, 52_000);
        assert_eq!(second.date(50_000), first.wall);
        assert_eq!(second.wall, first.wall + 2000);
        let later = clock.moment(1_800_000_000_000, 53_000);
        assert_eq!(later.date(50_000), 1_799_999_997_000);
        assert_eq!(later.date(54_000), 1_800_000_001_000);
    }

    #[test]
    fn measuring_happens_at_whole_multiples() {
        let at = |wall| {
            Now {
                wall,
                steady: 100_000,
            }
            .next_multiple(2000)
        };
        assert_eq!([at(4000), at(4001), at(5999)], [102_000, 101_999, 100_001]);
        assert_eq!(Now { wall: 7, steady: 1 }.next_multiple(0), 2);
    }
}
