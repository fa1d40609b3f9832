//! The health checks of a service.

use std::path::PathBuf;
use std::time::Duration;

use sys::time::duration_as_millis;

use super::CommandScriptOrArgv;
use super::lifecycle::{PERIOD, optional_millis};
use crate::config::keys::keys;
use crate::config::schema::ABSOLUTE;
use crate::config::{ConfigKeyDefault, ConfigValueSchema};
use crate::daemon::http_check::HttpCheckTarget;

keys! {
    /// The health checks of a service.
    #[derive(Default)]
    pub struct ServiceChecks {
        /// Readiness check: one of `tcp`, `http`, `file` and `command`. Without a check, the service is ready as soon as it
        /// starts.
        ready: Option<Box<ServiceReadinessCheck>>,
        /// Liveness check: one of `tcp`, `http` and `command`. It runs once the service is ready, and the service is
        /// killed if the check keeps failing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        health: Option<Box<ServiceLivenessCheck>>,
        /// Docker-style health check, instead of `ready` and `health`. It marks the service as healthy or
        /// unhealthy, and never stops it. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        healthcheck: Option<Box<ServiceHealthcheckConfig>>,
    }
}

/// Allowed range of the readiness check timeout, in milliseconds.
const TIMEOUT: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 1,
    max: 86_400_000,
};
const FAILURES: ConfigValueSchema = ConfigValueSchema::Number { min: 1, max: 1000 };
const INTERVAL: ConfigValueSchema = ConfigValueSchema::Duration { min: 10, max: 60_000 };

keys! {
    /// Readiness check of a service. Set exactly one of `tcp`, `http`, `file` and `command`.
    pub struct ServiceReadinessCheck {
        /// Port or `ADDRESS:PORT` that must accept TCP connections.
        tcp: Option<String>,
        /// `PORT` or `PORT/PATH` that must respond to an HTTP GET request with a status from 200 to 399.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        http: Option<String>,
        /// Path that must exist in the service's container.
        file: Option<PathBuf> as ABSOLUTE,
        /// Command that must exit with code 0 in the service's container.
        command: Option<CommandScriptOrArgv>,
        /// The service fails if it is not ready within this time.
        #[serde(with = "duration_as_millis")]
        timeout: Duration as TIMEOUT = 60_000,
        /// Maximum interval between two checks.
        #[serde(with = "duration_as_millis")]
        interval: Duration as INTERVAL = 250,
    }
}

keys! {
    /// Liveness check of a service. Set exactly one of `tcp`, `http` and `command`.
    pub struct ServiceLivenessCheck {
        /// Port or `ADDRESS:PORT` that must accept TCP connections.
        tcp: Option<String>,
        /// `PORT` or `PORT/PATH` that must respond to an HTTP GET request with a status from 200 to 399.
        http: Option<String>,
        /// Command that must exit with code 0 in the service's container.
        command: Option<CommandScriptOrArgv>,
        /// Interval between two checks.
        #[serde(with = "duration_as_millis")]
        interval: Duration as TIMEOUT = 10_000,
        /// Timeout of one check.
        #[serde(with = "duration_as_millis")]
        timeout: Duration as TIMEOUT = 5000,
        /// Number of consecutive failed checks after which the service is killed.
        failures: u32 as FAILURES = 3,
    }
}

keys! {
    /// Docker-style health check of a service. With `run: !Image`, the image's `HEALTHCHECK` provides the
    /// keys that are not set.
    #[derive(Default)]
    pub struct ServiceHealthcheckConfig {
        /// Command that must exit with code 0 in the service's container.
        command: Option<CommandScriptOrArgv>,
        /// Time before the first check, and between two checks. Defaults to 30 seconds.
        #[serde(default, with = "optional_millis")]
        interval: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Timeout of one check. Defaults to 30 seconds.
        #[serde(default, with = "optional_millis")]
        timeout: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Number of consecutive failed checks after which the service is unhealthy. Defaults to 3.
        retries: Option<u32>,
        /// Time after the start in which failed checks do not count. The first successful check ends it.
        #[serde(default, with = "optional_millis")]
        start_period: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Replaces `interval` during the start period. Defaults to 5 seconds.
        #[serde(default, with = "optional_millis")]
        start_interval: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Disables the check, including the image's.
        disable: bool,
    }
}

/// Returns Docker's default if `value` is missing or 0.
fn or_seconds(value: Option<Duration>, default: u64) -> Duration {
    value
        .filter(|value| !value.is_zero())
        .unwrap_or(Duration::from_secs(default))
}

impl ServiceHealthcheckConfig {
    /// Returns the check that applies after the start period, completed with Docker's defaults.
    pub fn liveness_check(&self) -> ServiceLivenessCheck {
        ServiceLivenessCheck {
            tcp: None,
            http: None,
            command: self.command.clone(),
            interval: or_seconds(self.interval, 30),
            timeout: or_seconds(self.timeout, 30),
            failures: self.retries.filter(|count| *count > 0).unwrap_or(3),
        }
    }

    pub fn start_interval(&self) -> Duration {
        or_seconds(self.start_interval, 5)
    }

    /// Returns the longest time until a new service is either healthy or unhealthy.
    pub fn max_startup_time(&self) -> Duration {
        let check = self.liveness_check();
        let probes = check
            .interval
            .saturating_add(check.timeout)
            .saturating_mul(check.failures);
        probes.saturating_add(self.start_period.unwrap_or_default())
    }
}

impl ServiceReadinessCheck {
    /// Returns the port or `ADDRESS:PORT` to which a `tcp` or `http` check connects.
    pub fn endpoint(&self) -> Option<String> {
        let http_port = || {
            Some(
                self.http
                    .as_ref()?
                    .parse::<HttpCheckTarget>()
                    .ok()?
                    .port
                    .to_string(),
            )
        };
        self.tcp.clone().or_else(http_port)
    }
}
