//! Time zones as POSIX rules, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
//!
//! A release carries the rule instead of the zone's name, so that every leader computes the same times without a
//! time zone database. All times in this module are seconds.

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use sys::calendar;

const ZONE_DIR: &str = "/usr/share/zoneinfo";

#[derive(Debug)]
pub struct TimeZoneRule(TimeZone);

/// Returns the current rule of a zone such as `Europe/Berlin`, which is the last line of its TZif file.
pub fn read_rule(name: &str) -> Result<String, String> {
    let bytes = std::fs::read(format!("{ZONE_DIR}/{name}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let rule = text.lines().last().unwrap_or_default();
    if !text.starts_with("TZif") {
        return Err(format!(
            "cannot find the time zone {name:?} in {ZONE_DIR}; write a name such as Europe/Berlin, and install tzdata"
        ));
    }
    TimeZoneRule::parse(rule).map(|_| rule.into())
}

impl TimeZoneRule {
    pub const UTC: TimeZoneRule = TimeZoneRule(TimeZone::UTC);

    pub fn parse(text: &str) -> Result<TimeZoneRule, String> {
        TimeZone::posix(text)
            .map(TimeZoneRule)
            .map_err(|_| format!("unsupported time zone rule {text:?}; choose another time zone"))
    }

    pub fn to_local(&self, utc: i64) -> i64 {
        utc + i64::from(self.0.to_offset(timestamp(utc)).seconds())
    }

    /// Converts a local time. A time that occurs twice means its first occurrence, and a time that a transition
    /// skips means the moment of that transition. The result therefore never decreases.
    pub fn to_utc(&self, local: i64) -> i64 {
        let subtract = |offset: Offset| local - i64::from(offset.seconds());
        match self.0.to_ambiguous_timestamp(calendar::to_civil(local)).offset() {
            AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
                subtract(offset)
            }
            AmbiguousOffset::Gap { before, after } => {
                let transition = self.0.following(timestamp(subtract(after))).next();
                transition.map_or(subtract(before), |transition| transition.timestamp().as_second())
            }
        }
    }
}

fn timestamp(utc: i64) -> Timestamp {
    Timestamp::from_second(utc).unwrap_or(Timestamp::MAX)
}
