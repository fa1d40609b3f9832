//! The state and the running release of an application, as `verwalter status`, `apps` and `ps` display them.

use serde_derive::{Deserialize, Serialize};

use super::health::{ApplicationState, ServiceHealth, ServiceState};
use super::status::ApplicationStatus;
use crate::schedule::rollout::RolloutSummary;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplicationSummary {
    pub state: ApplicationState,
    /// The last release that has reached all nodes.
    pub version: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stateless: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_proxy: bool,
    /// The parent of a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
}

impl ApplicationSummary {
    /// Only a leader updates the state, so the state is unknown without one.
    pub fn new(status: &ApplicationStatus, rollout: Option<&RolloutSummary>, has_leader: bool) -> Self {
        let version = rollout.map(|rollout| rollout.from.clone());
        ApplicationSummary {
            state: status
                .state
                .filter(|_| has_leader)
                .unwrap_or(ApplicationState::Unknown),
            version: version.filter(|version| !version.is_empty()),
            is_stateless: status.is_stateless,
            has_own_proxy: status.own_proxy_scheme.is_some(),
            copy_of: status.copy.as_ref().map(|copy| copy.parent.clone()),
        }
    }
}

/// Returns a sentence such as `web is failing: 0 of 3 instances are ready`, or `None` if the service is not failing.
pub fn describe_failing_service(name: &str, health: &ServiceHealth) -> Option<String> {
    let reason = match health.state {
        ServiceState::Failing if has_only_failing_requests(health) => "its requests keep failing".into(),
        ServiceState::Failing => format!("{} of {} instances are ready", health.ready, health.expected),
        _ => return None,
    };
    Some(format!("{name} is failing: {reason}"))
}

/// Returns whether the requests of a service fail although its instances run.
pub fn has_only_failing_requests(health: &ServiceHealth) -> bool {
    health.has_failing_requests && health.failing == 0 && health.ready > 0
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_state_is_unknown_without_a_leader_and_with_an_older_one() {
        let state = |status, has_leader| {
            ApplicationSummary::new(&from_value(status).unwrap(), None, has_leader).state
        };
        assert_eq!(
            state(json!({"state": "stopped"}), true),
            ApplicationState::Stopped
        );
        assert_eq!(
            state(json!({"state": "healthy"}), false),
            ApplicationState::Unknown
        );
        assert_eq!(state(json!({}), true), ApplicationState::Unknown);
    }
}
