//! Points in time on the monotonic clock and on the wall clock.
//!
//! A monotonic time and a wall-clock time cannot be compared with or subtracted from each other. Only a
//! [`Duration`] can be added to them. Unlike [`std::time::Instant`], they can be constructed by simulations,
//! stored, and passed to another process. Both have millisecond resolution and serialize as a number of
//! milliseconds. Arithmetic saturates, because many values come from files or from other nodes.

use std::ops::{Add, AddAssign, Sub};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_derive::{Deserialize, Serialize};

/// Converts `duration` to whole milliseconds, saturating at `u64::MAX`.
pub const fn millis(duration: Duration) -> u64 {
    let whole_seconds = duration.as_secs().saturating_mul(1000);
    whole_seconds.saturating_add(duration.subsec_millis() as u64)
}

/// Stores a [`Duration`] as a number of milliseconds. Use it with `#[serde(with = "…")]`.
pub mod duration_as_millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(super::millis(*duration))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

macro_rules! time_point {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            pub const ZERO: $name = $name(0);

            pub const fn from_millis(millis: u64) -> $name {
                $name(millis)
            }

            pub const fn as_millis(self) -> u64 {
                self.0
            }

            /// Returns the time from `earlier` to `self`, or zero if `earlier` is later than `self`.
            pub const fn duration_since(self, earlier: $name) -> Duration {
                Duration::from_millis(self.0.saturating_sub(earlier.0))
            }
        }

        impl Add<Duration> for $name {
            type Output = $name;

            fn add(self, duration: Duration) -> $name {
                $name(self.0.saturating_add(millis(duration)))
            }
        }

        impl AddAssign<Duration> for $name {
            fn add_assign(&mut self, duration: Duration) {
                *self = *self + duration;
            }
        }

        impl Sub<Duration> for $name {
            type Output = $name;

            fn sub(self, duration: Duration) -> $name {
                $name(self.0.saturating_sub(millis(duration)))
            }
        }
    };
}

time_point! {
    /// A reading of this host's monotonic clock. Use it for timeouts and intervals. It has no meaning on
    /// another host or after a reboot.
    MonotonicTime
}

time_point! {
    /// A wall-clock time, counted from the Unix epoch. The wall clock can jump in both directions.
    UnixTime
}

impl MonotonicTime {
    pub const MAX: MonotonicTime = MonotonicTime(u64::MAX);

    pub fn now() -> MonotonicTime {
        MonotonicTime(crate::monotonic::millis())
    }
}

impl UnixTime {
    pub fn now() -> UnixTime {
        SystemTime::now().into()
    }

    pub const fn from_secs(seconds: u64) -> UnixTime {
        UnixTime(seconds.saturating_mul(1000))
    }

    pub const fn as_secs(self) -> u64 {
        self.0 / 1000
    }
}

impl From<SystemTime> for UnixTime {
    /// Times before the epoch become [`UnixTime::ZERO`].
    fn from(time: SystemTime) -> UnixTime {
        UnixTime(millis(time.duration_since(UNIX_EPOCH).unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let time = MonotonicTime::from_millis(1500);
        let two_seconds = Duration::from_secs(2);
        assert_eq!((time + two_seconds).duration_since(time), two_seconds);
        assert_eq!(time.duration_since(time + two_seconds), Duration::ZERO);
        assert_eq!(time - two_seconds, MonotonicTime::ZERO);
        assert_eq!(time + Duration::MAX, MonotonicTime::MAX);
        assert_eq!(UnixTime::from_secs(u64::MAX), UnixTime::from_millis(u64::MAX));
    }

    #[test]
    fn system_time_before_the_epoch_becomes_zero() {
        let offset = Duration::from_millis(1999);
        assert_eq!(UnixTime::from(UNIX_EPOCH - offset), UnixTime::ZERO);
        assert_eq!(UnixTime::from(UNIX_EPOCH + offset).as_secs(), 1);
    }
}
