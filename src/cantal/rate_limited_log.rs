//! Limits log messages to one per minute and subject, so that a misbehaving client cannot fill the disk.

use std::collections::BTreeMap;

/// Minimum time between two log messages with the same subject.
const PAUSE: u64 = 60_000;

/// Rate limiter for log messages. For each subject, it stores the time of the last message and the number of
/// messages suppressed since.
#[derive(Debug, Default)]
pub struct RateLimitedLog(BTreeMap<&'static str, (u64, u64)>);

impl RateLimitedLog {
    /// Returns the line to log, or `None` if the message is suppressed. `now` is in milliseconds of the
    /// monotonic clock.
    pub fn about(&mut self, subject: &'static str, text: &str, now: u64) -> Option<String> {
        let known = self.0.get_mut(subject);
        if let Some((last, left_out)) = known {
            if now.saturating_sub(*last) < PAUSE {
                *left_out += 1;
                return None;
            }
        }
        let left_out = self
            .0
            .insert(subject, (now, 0))
            .map_or(0, |(_, left_out)| left_out);
        Some(match left_out {
            0 => text.to_string(),
            count => format!("{text} ({count} more messages about {subject} were suppressed)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_a_minute_about_each_subject() {
        let mut log = RateLimitedLog::default();
        assert_eq!(log.about("a", "one", 5).unwrap(), "one");
        assert_eq!(log.about("a", "two", 6), None);
        assert_eq!(log.about("b", "other", 6).unwrap(), "other");
        let later = log.about("a", "three", 60_005).unwrap();
        assert_eq!(later, "three (1 more messages about a were suppressed)");
        assert_eq!(log.about("a", "four", 120_005).unwrap(), "four");
    }
}
