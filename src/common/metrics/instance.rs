//! The text format in which supervisors publish the status of a service instance as a `state` metric. All
//! programs that read the metric use this module to parse it.
//!
//! ```text
//! ready
//! ready, exit code 0
//! restarting, exit code 1, 27 restarts, every 3 s
//! ```
//!
//! The timestamp of the metric is the time of the instance's last start or exit, whichever is later.
//!
//! Some processes exit successfully after each batch of work and are restarted by design. Such a process
//! stays `ready` between its runs. Its exits do not count as restarts and do not change the timestamp.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::values::MetricValue;

/// Two exits of a service instance that are more than this many seconds apart do not count as a crash loop.
const CRASH_LOOP_WINDOW_SECS: u32 = 300;
/// Replaces `CRASH_LOOP_WINDOW_SECS` after a failed health check, which can take minutes to detect a hang.
const UNHEALTHY_LOOP_WINDOW_SECS: u32 = 600;
const MAX_RECOVERY_SECS: u32 = 600;
/// The minimum time that an instance must stay up before its crash loop is considered over.
const MIN_RECOVERY_SECS: u32 = 5;

/// The published restart count is capped at this value so that the text fits in the metric.
pub const MAX_REPORTED_RESTARTS: u32 = 999_999;
/// The published interval between exits is capped at this value so that the text fits in the metric.
pub const MAX_REPORTED_EXIT_INTERVAL_SECS: u32 = 999;

/// The lifecycle phase of a service instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceInstancePhase {
    /// The instance is not running and is waiting to be started.
    Waiting,
    /// The instance is being set up or has not reported readiness yet.
    Starting,
    /// The instance is serving, as far as the supervisor can determine.
    Ready,
    /// The instance is running but did not become ready before its timeout.
    Unready,
    /// The instance was ready and still runs, but fails its health check.
    Unhealthy,
    /// The supervisor has asked the instance to stop.
    Stopping,
    /// The instance exited on its own and will be restarted.
    Restarting,
    /// The instance has failed more often than `max-restarts` allows, and stays stopped.
    Failed,
}

/// The published name of each phase.
const PHASE_NAMES: [(ServiceInstancePhase, &str); 8] = [
    (ServiceInstancePhase::Waiting, "waiting"),
    (ServiceInstancePhase::Starting, "starting"),
    (ServiceInstancePhase::Ready, "ready"),
    (ServiceInstancePhase::Unready, "not ready"),
    (ServiceInstancePhase::Unhealthy, "unhealthy"),
    (ServiceInstancePhase::Stopping, "stopping"),
    (ServiceInstancePhase::Restarting, "restarting"),
    (ServiceInstancePhase::Failed, "failed"),
];

/// The reason why a service instance exited without being asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceExitCause {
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

/// Describes instances that fail repeatedly, as the rest of a sentence that begins with their service's name.
pub fn describe_crash_loop(
    last_cause: Option<InstanceExitCause>,
    has_reached_limit: bool,
    restarts: u64,
) -> String {
    match last_cause {
        Some(InstanceExitCause::Setup) => format!("cannot start, {restarts} attempts"),
        Some(cause) if has_reached_limit => {
            format!("has reached its restart limit: {cause}, {restarts} restarts")
        }
        Some(cause) => format!("is in a crash loop: {cause}, {restarts} restarts"),
        None => format!("is in a crash loop: {restarts} restarts"),
    }
}

/// The current status of a service instance, as published in its `state` metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceStateMetric {
    pub phase: ServiceInstancePhase,
    /// The number of times that the instance was restarted after a failure since its configuration last
    /// changed.
    pub restarts: u32,
    /// The cause of the most recent exit.
    pub cause: Option<InstanceExitCause>,
    /// The time between the last two exits in seconds, or 0 if the instance has exited fewer than two times.
    pub exit_interval_secs: u32,
}

/// The `state` metric of one instance in the metric files of `lithos_tree`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedInstance {
    /// `SANDBOX/PROCESS.N`.
    pub name: String,
    pub release: Option<String>,
    /// The time of the last start or exit. It is zero while lithos writes the metric.
    pub since: UnixTime,
    /// `None` if the metric was read while lithos wrote it.
    pub state: Option<InstanceStateMetric>,
}

/// The labels of the metrics of `lithos_tree` that other programs read.
#[derive(Deserialize)]
struct SupervisorLabels {
    state: Option<String>,
    release: Option<String>,
    group: Option<String>,
    metric: Option<String>,
}

/// Returns the instances among the `metrics` of a supervisor.
pub fn published(metrics: &[(String, MetricValue)]) -> impl Iterator<Item = PublishedInstance> {
    metrics.iter().filter_map(|(labels, value)| {
        let MetricValue::State(since, text) = value else {
            return None;
        };
        let labels: SupervisorLabels = serde_json::from_str(labels).ok()?;
        Some(PublishedInstance {
            name: labels.state?,
            release: labels.release,
            since: UnixTime::from_millis(*since),
            state: parse(text),
        })
    })
}

/// Returns the number of OOM kills in each group that has any. A group is named `processes.SANDBOX.PROCESS`.
pub fn oom_kills(metrics: &[(String, MetricValue)]) -> BTreeMap<String, u64> {
    let counters = metrics.iter().filter_map(|(labels, value)| {
        let MetricValue::Counter(count @ 1..) = *value else {
            return None;
        };
        let labels: SupervisorLabels = serde_json::from_str(labels).ok()?;
        (labels.metric? == "ooms").then_some((labels.group?, count))
    });
    counters.collect()
}

impl InstanceStateMetric {
    /// Returns whether the instance is in a crash loop, or its restart limit has ended one. `age` is the time since its
    /// last start or exit.
    pub fn is_crash_looping(&self, age: Duration) -> bool {
        let window_secs = match self.cause {
            Some(InstanceExitCause::Unhealthy) => UNHEALTHY_LOOP_WINDOW_SECS,
            _ => CRASH_LOOP_WINDOW_SECS,
        };
        let recovery_secs = self
            .exit_interval_secs
            .saturating_mul(2)
            .clamp(MIN_RECOVERY_SECS, MAX_RECOVERY_SECS);
        let exits_repeatedly = self.restarts > 1 && (1..=window_secs).contains(&self.exit_interval_secs);
        let has_recovered = matches!(
            self.phase,
            ServiceInstancePhase::Ready | ServiceInstancePhase::Unhealthy
        ) && age.as_secs() > u64::from(recovery_secs);
        self.phase == ServiceInstancePhase::Failed || exits_repeatedly && !has_recovered
    }

    /// Returns whether the instance has exited successfully at least once with its current configuration and
    /// has never failed.
    pub fn has_completed_run(&self) -> bool {
        self.phase == ServiceInstancePhase::Ready && self.restarts == 0 && self.cause.is_some()
    }
}

impl ServiceInstancePhase {
    /// Parses the output of `Display`.
    pub fn parse(text: &str) -> Option<ServiceInstancePhase> {
        PHASE_NAMES
            .iter()
            .find(|(_, word)| *word == text)
            .map(|(phase, _)| *phase)
    }
}

impl InstanceExitCause {
    /// Parses the output of `Display`.
    pub fn parse(text: &str) -> Option<InstanceExitCause> {
        let number = |prefix: &str| text.strip_prefix(prefix)?.parse().ok();
        let words = [
            InstanceExitCause::Memory,
            InstanceExitCause::Unhealthy,
            InstanceExitCause::Setup,
            InstanceExitCause::Unknown,
        ];
        let word = || words.into_iter().find(|cause| cause.to_string() == text);
        let code = number("exit code ").map(InstanceExitCause::Code);
        code.or_else(|| number("signal ").map(InstanceExitCause::Signal))
            .or_else(word)
    }
}

impl fmt::Display for ServiceInstancePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = PHASE_NAMES.iter().find(|(phase, _)| phase == self);
        f.write_str(word.map_or("", |(_, word)| word))
    }
}

impl fmt::Display for InstanceExitCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InstanceExitCause::Code(code) => write!(f, "exit code {code}"),
            InstanceExitCause::Signal(signal) => write!(f, "signal {signal}"),
            InstanceExitCause::Memory => f.write_str("out of memory"),
            InstanceExitCause::Unhealthy => f.write_str("unhealthy"),
            InstanceExitCause::Setup => f.write_str("cannot start"),
            InstanceExitCause::Unknown => f.write_str("unknown end"),
        }
    }
}

impl fmt::Display for InstanceStateMetric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.phase)?;
        if let Some(cause) = self.cause {
            write!(f, ", {cause}")?;
        }
        match self.restarts {
            0 => {}
            1 => write!(f, ", 1 restart")?,
            count => write!(f, ", {count} restarts")?,
        }
        match self.exit_interval_secs {
            0 => Ok(()),
            exit_interval_secs => write!(f, ", every {exit_interval_secs} s"),
        }
    }
}

/// Parses the text of a `state` metric. Returns `None` if the text is not a valid instance status. This can
/// happen if the metric is read while it is being written, which yields a mix of the old and new text.
pub fn parse(text: &str) -> Option<InstanceStateMetric> {
    let mut parts = text.split(", ").peekable();
    let word = parts.next()?;
    let mut instance = InstanceStateMetric {
        phase: ServiceInstancePhase::parse(word)?,
        restarts: 0,
        cause: parts.peek().and_then(|part| InstanceExitCause::parse(part)),
        exit_interval_secs: 0,
    };
    if instance.cause.is_some() {
        parts.next();
    }
    for part in parts {
        let (number, is_interval) = match part.strip_prefix("every ") {
            Some(rest) => (rest.strip_suffix(" s")?, true),
            None => (
                part.strip_suffix(" restarts").or(part.strip_suffix(" restart"))?,
                false,
            ),
        };
        let number = number.parse().ok()?;
        if is_interval {
            instance.exit_interval_secs = number;
        } else {
            instance.restarts = number;
        }
    }
    Some(instance)
}

#[cfg(test)]
mod tests {
    use super::super::writer::STATE_TEXT_BYTES;
    use super::*;

    #[test]
    fn status_text_round_trips_and_fits_in_metric() {
        let causes = [
            None,
            Some(InstanceExitCause::Code(255)),
            Some(InstanceExitCause::Signal(64)),
            Some(InstanceExitCause::Memory),
            Some(InstanceExitCause::Unhealthy),
            Some(InstanceExitCause::Setup),
            Some(InstanceExitCause::Unknown),
        ];
        for (phase, _) in PHASE_NAMES {
            for cause in causes {
                for (restarts, exit_interval_secs) in [
                    (0, 0),
                    (1, 0),
                    (27, 3),
                    (MAX_REPORTED_RESTARTS, MAX_REPORTED_EXIT_INTERVAL_SECS),
                ] {
                    let instance = InstanceStateMetric {
                        phase,
                        restarts,
                        cause,
                        exit_interval_secs,
                    };
                    let text = instance.to_string();
                    assert_eq!(parse(&text), Some(instance), "{text}");
                    assert!(text.len() < STATE_TEXT_BYTES, "{text}");
                }
            }
        }
    }

    #[test]
    fn rejects_unrelated_and_partial_text() {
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
    fn crash_loop_needs_repeated_exits_and_ends_after_stable_uptime() {
        let is_crash_looping =
            |text: &str, age| parse(text).unwrap().is_crash_looping(Duration::from_secs(age));
        assert!(!is_crash_looping("restarting, exit code 1, 1 restart", 0));
        assert!(is_crash_looping("failed, exit code 1, 1 restart", 86_400));
        assert!(is_crash_looping(
            "restarting, exit code 1, 2 restarts, every 1 s",
            900
        ));
        assert!(is_crash_looping("ready, exit code 1, 2 restarts, every 1 s", 4));
        assert!(!is_crash_looping("ready, exit code 1, 2 restarts, every 1 s", 6));
        assert!(is_crash_looping("ready, exit code 1, 9 restarts, every 40 s", 79));
        assert!(is_crash_looping("ready, unhealthy, 2 restarts, every 400 s", 100));
        assert!(!is_crash_looping(
            "unhealthy, exit code 1, 2 restarts, every 1 s",
            100
        ));
        assert!(!is_crash_looping(
            "ready, exit code 1, 9 restarts, every 900 s",
            1
        ));
    }
}
