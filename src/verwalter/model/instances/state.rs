//! The state and last exit cause of an instance, as nodes report them at `/v1/instances`.
//!
//! Both values are serialized as the strings that [`common::metrics::instance`] defines. An unknown string
//! from a newer version of verwalter is preserved, so that it can be displayed and forwarded.

use std::fmt;

use common::metrics::instance::{InstanceExitCause, ServiceInstancePhase};
use serde_derive::{Deserialize, Serialize};

const UNKNOWN: &str = "unknown";

/// The lifecycle state of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ReportedInstancePhase {
    /// The lifecycle phase of the instance, as reported by the container supervisor lithos.
    Reported(ServiceInstancePhase),
    /// lithos has stopped reporting the instance.
    Unknown,
    /// A state that this version of verwalter does not define. An instance in this state counts as neither
    /// ready nor failing.
    Unrecognized(String),
}

impl Default for ReportedInstancePhase {
    fn default() -> Self {
        Self::Unrecognized(String::new())
    }
}

impl From<String> for ReportedInstancePhase {
    fn from(text: String) -> Self {
        match ServiceInstancePhase::parse(&text) {
            Some(phase) => Self::Reported(phase),
            None if text == UNKNOWN => Self::Unknown,
            None => Self::Unrecognized(text),
        }
    }
}

impl From<ReportedInstancePhase> for String {
    fn from(state: ReportedInstancePhase) -> Self {
        match state {
            ReportedInstancePhase::Reported(phase) => phase.to_string(),
            ReportedInstancePhase::Unknown => UNKNOWN.into(),
            ReportedInstancePhase::Unrecognized(text) => text,
        }
    }
}

/// The reason for the last exit of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ReportedInstanceExitCause {
    /// The exit cause of the instance, as reported by the container supervisor lithos.
    Reported(InstanceExitCause),
    /// An exit cause that this version of verwalter does not define.
    Unrecognized(String),
}

impl From<String> for ReportedInstanceExitCause {
    fn from(text: String) -> Self {
        InstanceExitCause::parse(&text).map_or(Self::Unrecognized(text), Self::Reported)
    }
}

impl From<ReportedInstanceExitCause> for String {
    fn from(cause: ReportedInstanceExitCause) -> Self {
        cause.to_string()
    }
}

impl fmt::Display for ReportedInstanceExitCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reported(cause) => cause.fmt(f),
            Self::Unrecognized(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn released_and_future_states_survive_a_round_trip() {
        use ReportedInstancePhase::{Reported, Unknown, Unrecognized};
        for (text, state) in [
            ("waiting", Reported(ServiceInstancePhase::Waiting)),
            ("starting", Reported(ServiceInstancePhase::Starting)),
            ("ready", Reported(ServiceInstancePhase::Ready)),
            ("not ready", Reported(ServiceInstancePhase::Unready)),
            ("stopping", Reported(ServiceInstancePhase::Stopping)),
            ("restarting", Reported(ServiceInstancePhase::Restarting)),
            ("unknown", Unknown),
            ("frozen", Unrecognized("frozen".into())),
        ] {
            assert_eq!(from_value::<ReportedInstancePhase>(json!(text)).unwrap(), state);
            assert_eq!(json!(state), text);
        }
    }

    #[test]
    fn released_and_future_causes_survive_a_round_trip() {
        use ReportedInstanceExitCause::{Reported, Unrecognized};
        for (text, cause) in [
            ("exit code 1", Reported(InstanceExitCause::Code(1))),
            ("signal 9", Reported(InstanceExitCause::Signal(9))),
            ("out of memory", Reported(InstanceExitCause::Memory)),
            ("unhealthy", Reported(InstanceExitCause::Unhealthy)),
            ("cannot start", Reported(InstanceExitCause::Setup)),
            ("unknown end", Reported(InstanceExitCause::Unknown)),
            ("evicted", Unrecognized("evicted".into())),
        ] {
            assert_eq!(
                from_value::<ReportedInstanceExitCause>(json!(text)).unwrap(),
                cause
            );
            assert_eq!(json!(cause), text);
        }
    }
}
