//! Lines for the log, one a minute about each subject: a client that sends nonsense cannot fill a disk.

use std::collections::BTreeMap;

/// Time between two lines about a subject, milliseconds.
const PAUSE: u64 = 60_000;

/// Subjects with the moment of the last line, and how many were left out since.
#[derive(Debug, Default)]
pub struct RateLimitedLog(BTreeMap<&'static str, (u64, u64)>);

impl RateLimitedLog {
    /// The line to write now, if any. `now`: steady clock, milliseconds.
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
