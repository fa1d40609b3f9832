//! Limits logging to one message per minute for each subject (kind of message), so that a misbehaving client
//! cannot fill the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use sys::time::MonotonicTime;

/// Minimum time between two log messages with the same subject.
const MIN_INTERVAL: Duration = Duration::from_secs(60);

/// Rate limiter for log messages. For each subject (kind of message), it stores the time of the last logged
/// message and the number of messages suppressed since then.
#[derive(Debug, Default)]
pub struct LogRateLimiter(BTreeMap<&'static str, (MonotonicTime, u64)>);

impl LogRateLimiter {
    /// Returns the line to log, or `None` if the message is suppressed.
    pub fn filter_message(
        &mut self,
        subject: &'static str,
        text: &str,
        now: MonotonicTime,
    ) -> Option<String> {
        let entry = self.0.get_mut(subject);
        if let Some((last, suppressed)) = entry
            && now.duration_since(*last) < MIN_INTERVAL
        {
            *suppressed += 1;
            return None;
        }
        let suppressed = self
            .0
            .insert(subject, (now, 0))
            .map_or(0, |(_, suppressed)| suppressed);
        Some(match suppressed {
            0 => text.to_string(),
            count => format!("{text} ({count} more messages about {subject} were suppressed)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_one_message_per_minute_and_subject() {
        let at = MonotonicTime::from_millis;
        let mut log = LogRateLimiter::default();
        assert_eq!(log.filter_message("a", "one", at(5)).unwrap(), "one");
        assert_eq!(log.filter_message("a", "two", at(6)), None);
        assert_eq!(log.filter_message("b", "other", at(6)).unwrap(), "other");
        let later = log.filter_message("a", "three", at(60_005)).unwrap();
        assert_eq!(later, "three (1 more messages about a were suppressed)");
        assert_eq!(log.filter_message("a", "four", at(120_005)).unwrap(), "four");
    }
}
