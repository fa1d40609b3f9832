//! Runs a service's `healthcheck` in the prober process, with Docker's timing.
//!
//! The first check runs only after one interval. Database images rely on that delay, because the temporary
//! server of their first start would already pass the check.

use std::time::{Duration, Instant};
use std::{io, thread};

use common::service::{ServiceHealthcheckConfig, ServiceLivenessCheck};
use vagga_base::failure::VaggaError;
use vagga_project::config::CommandScriptOrArgv;

use super::check_output::CheckOutputPipe;
use super::init_channel::{InitProcessChannel, InitToLauncherMessage};

/// The timing of a `healthcheck`, completed with Docker's defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthcheckSchedule {
    interval: Duration,
    timeout: Duration,
    retries: u32,
    start_period: Duration,
    start_interval: Duration,
}

impl HealthcheckSchedule {
    /// As in Docker, a value of 0 selects the default.
    pub fn new(check: &ServiceHealthcheckConfig) -> HealthcheckSchedule {
        let or_seconds = |value: Option<Duration>, default| {
            value
                .filter(|value| !value.is_zero())
                .unwrap_or(Duration::from_secs(default))
        };
        HealthcheckSchedule {
            interval: or_seconds(check.interval, 30),
            timeout: or_seconds(check.timeout, 30),
            retries: check.retries.filter(|count| *count > 0).unwrap_or(3),
            start_period: or_seconds(check.start_period, 0),
            start_interval: or_seconds(check.start_interval, 5),
        }
    }

    /// Returns the longest time until a new service is either healthy or unhealthy.
    pub fn max_startup_time(&self) -> Duration {
        let checks = self
            .interval
            .saturating_add(self.timeout)
            .saturating_mul(self.retries);
        checks.saturating_add(self.start_period)
    }

    /// Returns the check that runs in production once the service is ready.
    pub fn liveness_check(&self, command: Option<CommandScriptOrArgv>) -> ServiceLivenessCheck {
        ServiceLivenessCheck {
            tcp: None,
            http: None,
            command,
            interval: self.interval,
            timeout: self.timeout,
            failures: self.retries,
        }
    }

    /// Repeats the check until this process is killed, and reports each change of the service's health.
    pub fn monitor(
        &self,
        channel: &InitProcessChannel,
        start_check: &dyn Fn() -> Result<i32, VaggaError>,
    ) -> io::Result<()> {
        let output = CheckOutputPipe::install()?;
        let mut reported_failure = String::new();
        let started_at = Instant::now();
        let (mut reported, mut failures) = (None, 0u32);
        loop {
            let is_in_start_period = || reported.is_none() && started_at.elapsed() < self.start_period;
            thread::sleep(if is_in_start_period() {
                self.start_interval
            } else {
                self.interval
            });
            let failure_counts = !is_in_start_period();
            let failure = match start_check() {
                Ok(pid) => output.wait_for_failure(pid, self.timeout)?,
                Err(e) => Some(format!("the health check did not run: {e}")),
            };
            let health = if let Some(failure) = failure {
                failures = failures.saturating_add(failure_counts.into());
                if failures < self.retries {
                    continue;
                }
                if failure != reported_failure {
                    reported_failure.clone_from(&failure);
                    channel.send_to_launcher(InitToLauncherMessage::CheckFailed(failure))?;
                }
                InitToLauncherMessage::Unhealthy
            } else {
                failures = 0;
                InitToLauncherMessage::Ready
            };
            if reported.as_ref() != Some(&health) {
                reported = Some(health.clone());
                channel.send_to_launcher(health)?;
            }
        }
    }
}
