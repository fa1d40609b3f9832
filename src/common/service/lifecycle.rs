//! The settings with which a supervisor starts, restarts and stops a service.

use std::time::Duration;

use crate::config::keys::keys;
use crate::config::{ConfigKeyDefault, ConfigValueSchema};

/// The longest stop timeout, and the longest period of a `healthcheck`.
pub const MAX_PERIOD: Duration = Duration::from_hours(24);

pub(super) const PERIOD: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 0,
    max: MAX_PERIOD.as_millis() as i64,
};

keys! {
    /// The services that start before a service.
    #[derive(Default)]
    pub struct ServiceDependencies {
        /// Services that must be ready or healthy before this one starts.
        #[serde(default)]
        after: Vec<String>,
        /// Services that must have started before this one starts. They need not be ready or healthy.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        after_start: Vec<String>,
        /// Services from `after` or `after-start`. If you restart or recreate one of them, this service restarts too.
        /// Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        restart_with: Vec<String>,
        /// Services from `after`. If one of them fails or is unhealthy, this service starts anyway in development.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        start_despite: Vec<String>,
    }
}

impl ServiceDependencies {
    /// Returns the services in `after` and `after-start`.
    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.after.iter().chain(&self.after_start)
    }
}

keys! {
    /// Restart policy of a service.
    pub enum ServiceRestartPolicy = never | on_failure | always;
}

/// The keys `restart` and `max-restarts`. They are not adjacent in the stored form of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestartRules {
    pub policy: ServiceRestartPolicy,
    pub max_restarts: Option<u32>,
}

keys! {
    /// The signal and the timeout with which a service is stopped.
    #[derive(Default)]
    pub struct StopSettings {
        /// Signal that stops the service. Defaults to the image's `STOPSIGNAL` for `run: !Image`, or else to
        /// SIGTERM. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stop_signal: Option<String>,
        /// Time between the stop signal and SIGKILL. Defaults to 10 seconds, or to the group's
        /// `kill-unresponsive-after` if that is longer. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Option::is_none", with = "optional_millis")]
        stop_timeout: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
    }
}

/// Like `duration_as_millis`, for an optional key.
pub(super) mod optional_millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        duration.map(sys::time::millis).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(Duration::from_millis))
    }
}
