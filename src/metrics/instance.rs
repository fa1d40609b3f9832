//! The text format in which supervisors publish the status of a service instance as a `state` metric. All
//! readers share this vocabulary.
//!
//! ```text
//! ready
//! ready, exit code 0
//! restarting, exit code 1, 27 restarts, every 3 s
//! ```
//!
//! The timestamp of the state is the time of the last start or exit, whichever is later. A worker that exits
//! normally after each batch stays `ready` between its runs. Its exits do not count as restarts and do not
//! change the timestamp.

use std::fmt;

use serde_derive::{Deserialize, Serialize};

/// Two exits that are further apart than this do not count as a crash loop.
const ROW: u32 = 300;
/// The minimum time that an instance must stay up before its crash loop is considered over.
const LEAST: u32 = 5;

/// The published restart count is capped at this value so that the text fits in the metric.
pub const MOST_RESTARTS: u32 = 999_999;
/// The published interval between exits is capped at this value so that the text fits in the metric.
pub const LONGEST_PACE: u32 = 999;

/// The lifecycle phase of a service instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The instance is waiting for its first start or for a new start.
    Waiting,
    /// The instance is being set up or has not reported readiness yet.
    Starting,
    /// The instance is serving, as far as the supervisor can determine.
    Ready,
    /// The instance is running but did not become ready before its timeout.
    Unready,
    /// The supervisor has asked the instance to stop.
    Stopping,
    /// The instance exited on its own and will be restarted.
    Restarting,
}

/// The published name of each phase.
const PHASES: [(Phase, &str); 6] = [
    (Phase::Waiting, "waiting"),
    (Phase::Starting, "starting"),
    (Phase::Ready, "ready"),
    (Phase::Unready, "not ready"),
    (Phase::Stopping, "stopping"),
    (Phase::Restarting, "restarting"),
];

/// The reason why a service instance exited without being asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The process exited with this exit code.
    Code(u8),
    /// The process was killed by this signal.
    Signal(u8),
    /// The instance ran out of memory.
    Memory,
    /// The instance failed its liveness check.
    Unhealthy,
    /// The instance could not be started.
    Setup,
    /// The cause could not be determined.
    Unknown,
}

/// The current status of a service instance, as published in its `state` metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instance {
    pub phase: Phase,
    /// Restarts after a failure since the instance got its current configuration.
    pub restarts: u32,
    /// The cause of the most recent exit.
    pub cause: Option<Cause>,
    /// The time between the last two exits in seconds, or 0 if the instance has exited fewer than two times.
    pub pace: u32,
}

impl Instance {
    /// Returns whether the instance is in a crash loop. `age` is the number of seconds since its last start
    /// or exit.
    pub fn crashes(&self, age: u64) -> bool {
        let is_row = self.restarts > 1 && (1..=ROW).contains(&self.pace);
        let is_over = self.phase == Phase::Ready && age > u64::from(self.pace.saturating_mul(2).max(LEAST));
        is_row && !is_over
    }

    /// Returns whether the instance has completed at least one run with its current configuration and has
    /// never failed.
    pub fn has_completed_run(&self) -> bool {
        self.phase == Phase::Ready && self.restarts == 0 && self.cause.is_some()
    }
}

impl Phase {
    /// Parses the output of `Display`.
    pub fn parse(text: &str) -> Option<Phase> {
        PHASES
            .iter()
            .find(|(_, word)| *word == text)
            .map(|(phase, _)| *phase)
    }
}

impl Cause {
    /// Parses the output of `Display`.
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

/// Parses the text of a `state` metric. Returns `None` if the text is not an instance status, or if a
/// concurrent write left parts of two texts.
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
        if is_pace {
            instance.pace = number;
        } else {
            instance.restarts = number;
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
