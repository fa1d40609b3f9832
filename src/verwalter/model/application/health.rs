//! The state of an application and of its services. The release machine computes it, and all programs display it.

use std::fmt;

use serde_derive::{Deserialize, Serialize};

use super::input::is_zero;

/// The first state that applies, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplicationState {
    /// The operator has stopped all services, or all public ones.
    Stopped,
    /// A service is failing, or a problem keeps visitors from the application.
    Failing,
    Maintenance,
    Deploying,
    /// A service has fewer ready instances than expected, or is stopped.
    Degraded,
    /// All services are healthy, but the newest release has failed.
    ReleaseFailed,
    NotDeployed,
    Healthy,
    /// A node has not reported yet, or the state comes from a newer scheduler.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// The operator has stopped the service, or it waits for a restore or a move.
    Stopped,
    /// An instance is failing, the requests keep failing, or no instance is ready or starting.
    Failing,
    /// Instances are missing, and all of them are starting.
    Starting,
    /// Instances are missing, but at least one is ready or starting.
    Degraded,
    Healthy,
    /// A node has not reported yet, or the state comes from a newer scheduler.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceHealth {
    pub state: ServiceState,
    /// The number of instances that the release requests, or 0 for a stopped service.
    pub expected: u32,
    pub ready: u32,
    /// The instances that are in a crash loop, are unhealthy or have missed their readiness timeout.
    pub failing: u32,
    /// Whether visitors keep getting server errors or no response.
    pub has_failing_requests: bool,
    /// The `ready` instances that have exited with code 0, and are not restarted.
    #[serde(skip_serializing_if = "is_zero")]
    pub finished: u32,
    /// The time for which an instance has been running without a response.
    #[serde(skip_serializing_if = "is_zero")]
    pub starting_secs: u32,
}

impl fmt::Display for ApplicationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ReleaseFailed => f.write_str("release failed"),
            Self::NotDeployed => f.write_str("not deployed"),
            _ => serde::Serialize::serialize(self, f),
        }
    }
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}
