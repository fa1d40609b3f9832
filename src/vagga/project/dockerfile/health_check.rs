//! The `HEALTHCHECK` of an image, in the JSON format of Docker's image configuration.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};

/// An image's health check. An option that is `None` has Docker's default value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "DockerHealthCheckJson", into = "DockerHealthCheckJson")]
pub struct ImageHealthCheck {
    /// `["CMD", PROGRAM, ARGUMENT…]`, `["CMD-SHELL", SCRIPT]` or `["NONE"]`.
    pub test: Vec<String>,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    /// Time after the start during which failures are not counted.
    pub start_period: Option<Duration>,
    /// Replaces `interval` during the start period.
    pub start_interval: Option<Duration>,
    /// Number of consecutive failures after which the service is unhealthy.
    pub retries: Option<u32>,
}

impl ImageHealthCheck {
    /// Returns the command line of the check, or `None` if the check is disabled.
    pub fn argv(&self) -> Option<Vec<String>> {
        let (kind, command) = self.test.split_first().filter(|(_, rest)| !rest.is_empty())?;
        match kind.as_str() {
            "CMD" => Some(command.to_vec()),
            "CMD-SHELL" => Some([&["/bin/sh".into(), "-c".into()], command].concat()),
            _ => None,
        }
    }
}

/// Durations are in nanoseconds. Zero selects the default value.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DockerHealthCheckJson {
    test: Option<Vec<String>>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

impl From<DockerHealthCheckJson> for ImageHealthCheck {
    fn from(json: DockerHealthCheckJson) -> ImageHealthCheck {
        let duration = |nanos| (nanos > 0).then(|| Duration::from_nanos(nanos));
        ImageHealthCheck {
            test: json.test.unwrap_or_default(),
            interval: duration(json.interval),
            timeout: duration(json.timeout),
            start_period: duration(json.start_period),
            start_interval: duration(json.start_interval),
            retries: (json.retries > 0).then_some(json.retries),
        }
    }
}

impl From<ImageHealthCheck> for DockerHealthCheckJson {
    fn from(check: ImageHealthCheck) -> DockerHealthCheckJson {
        let nanos = |time: Option<Duration>| time.unwrap_or_default().as_nanos().min(i64::MAX as u128) as u64;
        DockerHealthCheckJson {
            test: Some(check.test),
            interval: nanos(check.interval),
            timeout: nanos(check.timeout),
            start_period: nanos(check.start_period),
            start_interval: nanos(check.start_interval),
            retries: check.retries.unwrap_or(0),
        }
    }
}
