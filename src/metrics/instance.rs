//! What a supervisor publishes about one instance of a service, as the text of a metric `state`: whoever reads it, the words are
//! the same.
//!
//! ```text
//! ready
//! ready, exit code 0
//! restarting, exit code 1, 27 restarts, every 3 s
//! ```
//!
//! The time of the state is the last start or end, whichever came later. A worker that exits normally after each batch stays
//! `ready` between its runs. Its exits do not count as restarts and do not change the time of the state.

use std::fmt;

use serde_derive::{Deserialize, Serialize};

/// Two ends that are further apart are no crash loop, seconds.
const ROW: u32 = 300;
/// An instance that lives for so long has not ended in a row, seconds, if it ended more often than that before.
const LEAST: u32 = 5;

/// Larger numbers are not told: the text has to fit.
pub const MOST_RESTARTS: u32 = 999_999;
/// Likewise, seconds.
pub const LONGEST_PACE: u32 = 999;

/// Where an instance is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// It is to be started, for the first time or anew.
    Waiting,
    /// It is being set up, or has yet to say that it is ready.
    Starting,
    /// It serves, as far as is known.
    Ready,
    /// It runs, but was not ready in its time.
    Unready,
    /// It was asked to end.
    Stopping,
    /// It has ended by itself, and is to be started again.
    Restarting,
}

/// The words of the phases.
const PHASES: [(Phase, &str); 6] = [
    (Phase::Waiting, "waiting"),
    (Phase::Starting, "starting"),
    (Phase::Ready, "ready"),
    (Phase::Unready, "not ready"),
    (Phase::Stopping, "stopping"),
    (Phase::Restarting, "restarting"),
];

/// Why an instance ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Its exit code.
    Code(u8),
    /// The signal that ended it.
    Signal(u8),
    /// For want of memory.
    Memory,
    /// It showed no sign of life.
    Unhealthy,
    /// It could not be started at all.
    Setup,
    /// Nothing tells.
    Unknown,
}

/// An instance at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instance {
    /// Where it is.
    pub phase: Phase,
    /// Restarts after a failure since the instance got its current configuration.
    pub restarts: u32,
    /// Why it has ended last.
    pub cause: Option<Cause>,
    /// Seconds between its last two ends; 0: there were no two.
    pub pace: u32,
}

impl Instance {
    /// Whether it ends again and again. `age`: seconds since the last start or end.
    pub fn crashes(&self, age: u64) -> bool {
        let is_row = self.restarts > 1 && (1..=ROW).contains(&self.pace);
        let is_over = self.phase == Phase::Ready && age > u64::from(self.pace.saturating_mul(2).max(LEAST));
        is_row && !is_over
    }

    /// Whether the instance has completed at least one run with its current configuration and has never failed.
    pub fn has_completed_run(&self) -> bool {
        self.phase == Phase::Ready && self.restarts == 0 && self.cause.is_some()
    }
}

impl Phase {
    /// The inverse of `Display`.
    pub fn parse(text: &str) -> Option<Phase> {
        PHASES
            .iter()
            .find(|(_, word)| *word == text)
            .map(|(phase, _)| *phase)
    }
}

impl Cause {
    /// The inverse of `Display`.
    pub fn parse(text: &str) -> Option<Cause> {
        let number = |prefix: &str| text.strip_prefix(prefix)?.parse().ok();
        let words = [Cause::Memory, Cause::Unhealthy, Cause::Setup, Cause::Unknown];
        let word = || words.into_iter().find(|cause| cause.to_string() == text);
        let code = number("exit code ").map(Cause::Code);
        code.or_else(|| number("signal ").map(Cause::Signal))
            .or_else(word)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = PHASES.iter().find(|(phase, _)| phase == self);
        f.write_str(word.map_or("", |(_, word)| word))
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Code(code) => write!(f, "exit code {code}"),
            Cause::Signal(signal) => write!(f, "signal {signal}"),
            Cause::Memory => f.write_str("out of memory"),
            Cause::Unhealthy => f.write_str("unhealthy"),
            Cause::Setup => f.write_str("cannot start"),
            Cause::Unknown => f.write_str("unknown end"),
        }
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.phase)?;
        if let Some(cause) = self.cause {
            write!(f, ", {cause}")?;
        }
        match self.restarts {
            0 => {}
            1 => write!(f, ", 1 restart")?,
            more => write!(f, ", {more} restarts")?,
        }
        match self.pace {
            0 => Ok(()),
            pace => write!(f, ", every {pace} s"),
        }
    }
}

/// Reads the text; `None`: it says something else, or is half of one text and half of the next.
pub fn parse(text: &str) -> Option<Instance> {
    let mut parts = text.split(", ").peekable();
    let word = parts.next()?;
    let mut instance = Instance {
        phase: Phase::parse(word)?,
        restarts: 0,
        cause: parts.peek().and_then(|part| Cause::parse(part)),
        pace: 0,
    };
    if instance.cause.is_some() {
        parts.next();
    }
    for part in parts {
        let (number, is_pace) = match part.strip_prefix("every ") {
            Some(rest) => (rest.strip_suffix(" s")?, true),
            None => (
                part.strip_suffix(" restarts").or(part.strip_suffix(" restart"))?,
                false,
            ),
        };
        let number = number.parse().ok()?;
        match is_pace {
            true => instance.pace = number,
            false => instance.restarts = number,
        }
    }
    Some(instance)
}

#[cfg(test)]
mod tests {
    use super::super::writer::STATE_TEXT;
    use super::*;

    #[test]
    fn every_text_is_read_as_it_was_written_and_fits() {
        let causes = [
            None,
            Some(Cause::Code(255)),
            Some(Cause::Signal(64)),
            Some(Cause::Memory),
            Some(Cause::Unhealthy),
            Some(Cause::Setup),
            Some(Cause::Unknown),
        ];
        for (phase, _) in PHASES {
            for cause in causes {
                for (restarts, pace) in [(0, 0), (1, 0), (27, 3), (MOST_RESTARTS, LONGEST_PACE)] {
                    let instance = Instance {
                        phase,
                        restarts,
                        cause,
                        pace,
                    };
                    let text = instance.to_string();
                    assert_eq!(parse(&text), Some(instance), "{text}");
                    assert!(text.len() < STATE_TEXT, "{text}");
                }
            }
        }
    }

    #[test]
    fn other_texts_say_nothing() {
        for text in [
            "",
            "sql",
            "ready, ",
            "ready, x",
            "ready, -1 restarts",
            "ready, every 3",
            "restarexit code 1",
            "ready, exit code 256",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn one_end_is_no_crash_loop_and_a_loop_ends_when_it_lives_longer_than_before() {
        let crashes = |text: &str, age| parse(text).unwrap().crashes(age);
        assert!(!crashes("restarting, exit code 1, 1 restart", 0));
        assert!(crashes("restarting, exit code 1, 2 restarts, every 1 s", 900));
        assert!(crashes("ready, exit code 1, 2 restarts, every 1 s", 4));
        assert!(!crashes("ready, exit code 1, 2 restarts, every 1 s", 6));
        assert!(crashes("ready, exit code 1, 9 restarts, every 40 s", 79));
        assert!(!crashes("ready, exit code 1, 9 restarts, every 900 s", 1));
    }
}
