//! The state and last exit cause of an instance, as nodes report them at `/v1/instances`.
//!
//! Both are serialized as the strings of [`crate::metrics::instance`]. A string from a newer release is
//! preserved, so that it can be displayed and forwarded.

use std::fmt;

use serde_derive::{Deserialize, Serialize};

use crate::metrics::instance::{InstanceExitCause, InstancePhase};

const UNKNOWN: &str = "unknown";

/// The lifecycle state of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum InstanceState {
    /// The phase that lithos reports.
    Reported(InstancePhase),
    /// lithos has stopped reporting the instance.
    Unknown,
    /// A state that this release does not define. It counts as neither ready nor failing.
    Unrecognized(String),
}

impl Default for InstanceState {
    fn default() -> Self {
        Self::Unrecognized(String::new())
    }
}

impl From<String> for InstanceState {
    fn from(text: String) -> Self {
        match InstancePhase::parse(&text) {
            Some(phase) => Self::Reported(phase),
            None if text == UNKNOWN => Self::Unknown,
            None => Self::Unrecognized(text),
        }
    }
}

impl From<InstanceState> for String {
    fn from(state: InstanceState) -> Self {
        match state {
            InstanceState::Reported(phase) => phase.to_string(),
            InstanceState::Unknown => UNKNOWN.into(),
            InstanceState::Unrecognized(text) => text,
        }
    }
}

/// The reason for the last exit of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ExitCause {
    /// The cause that lithos reports.
    Reported(InstanceExitCause),
    /// A cause that this release does not define.
    Unrecognized(String),
}

impl From<String> for ExitCause {
    fn from(text: String) -> Self {
        InstanceExitCause::parse(&text).map_or(Self::Unrecognized(text), Self::Reported)
    }
}

impl From<ExitCause> for String {
    fn from(cause: ExitCause) -> Self {
        cause.to_string()
    }
}

impl fmt::Display for ExitCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reported(cause) => cause.fmt(f),
            Self::Unrecognized(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn released_and_future_states_survive_a_round_trip() {
        use InstanceState::{Reported, Unknown, Unrecognized};
        for (text, state) in [
            ("waiting", Reported(InstancePhase::Waiting)),
            ("starting", Reported(InstancePhase::Starting)),
            ("ready", Reported(InstancePhase::Ready)),
            ("not ready", Reported(InstancePhase::Unready)),
            ("stopping", Reported(InstancePhase::Stopping)),
            ("restarting", Reported(InstancePhase::Restarting)),
            ("unknown", Unknown),
            ("frozen", Unrecognized("frozen".into())),
        ] {
            assert_eq!(from_value::<InstanceState>(json!(text)).unwrap(), state);
            assert_eq!(json!(state), text);
        }
    }

    #[test]
    fn released_and_future_causes_survive_a_round_trip() {
        use ExitCause::{Reported, Unrecognized};
        for (text, cause) in [
            ("exit code 1", Reported(InstanceExitCause::Code(1))),
            ("signal 9", Reported(InstanceExitCause::Signal(9))),
            ("out of memory", Reported(InstanceExitCause::Memory)),
            ("unhealthy", Reported(InstanceExitCause::Unhealthy)),
            ("cannot start", Reported(InstanceExitCause::Setup)),
            ("unknown end", Reported(InstanceExitCause::Unknown)),
            ("evicted", Unrecognized("evicted".into())),
        ] {
            assert_eq!(from_value::<ExitCause>(json!(text)).unwrap(), cause);
            assert_eq!(json!(cause), text);
        }
    }
}
