//! The specification of a liveness check.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::probe::ServiceProbe;
use crate::config::container;

/// A validated liveness check: its probe, interval and failure threshold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessCheckSpec {
    pub probe: LivenessProbe,
    /// Interval between probes, or the maximum interval between watchdog messages.
    pub interval: Duration,
    /// Number of consecutive failures after which the process is stopped.
    pub failures: u32,
}

/// The method by which a liveness check tests a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivenessProbe {
    /// The process must accept TCP connections.
    Tcp {
        /// The address to connect to.
        address: SocketAddr,
        /// User and group ID of the process inside the container.
        ids: (u32, u32),
        /// The connection timeout.
        timeout: Duration,
    },
    /// The process must pass an HTTP or command probe within the timeout.
    Service(ServiceProbe, Duration),
    /// The process must modify a file regularly.
    File {
        /// Path of the file inside the container.
        path: PathBuf,
        /// Maximum time between modifications.
        max_age: Duration,
    },
    /// The process must send `WATCHDOG=1` regularly. See sd_notify(3).
    Watchdog,
}

impl LivenessCheckSpec {
    /// Builds the check from the container file's `health` section. `address` is the resolved `tcp` port,
    /// `service_probe` is its `http` or `command`, and `ids` are the process's user and group.
    ///
    /// Fails unless exactly one probe is configured.
    pub fn from_config(
        keys: &container::LivenessCheckConfig,
        address: Option<SocketAddr>,
        service_probe: Option<ServiceProbe>,
        ids: (u32, u32),
    ) -> Result<LivenessCheckSpec, String> {
        let seconds = |n: u32| Duration::from_secs(n.into());
        let probe = match (address, service_probe, &keys.file, keys.watchdog) {
            (Some(address), None, None, false) => LivenessProbe::Tcp {
                address,
                ids,
                timeout: seconds(keys.timeout),
            },
            (None, Some(probe), None, false) => LivenessProbe::Service(probe, seconds(keys.timeout)),
            (None, None, Some(path), false) => LivenessProbe::File {
                path: path.clone(),
                max_age: seconds(keys.max_age),
            },
            (None, None, None, true) => LivenessProbe::Watchdog,
            _ => return Err("health: needs exactly one of tcp, http, command, file and watchdog".into()),
        };
        Ok(LivenessCheckSpec {
            probe,
            interval: seconds(keys.interval),
            failures: keys.failures,
        })
    }

    /// Returns the message that describes a failed probe.
    pub fn failure_message(&self) -> String {
        match &self.probe {
            LivenessProbe::Tcp { address, .. } => format!("cannot connect to {address}"),
            LivenessProbe::File { path, max_age } => {
                format!("{} was not modified for {max_age:?}", path.display())
            }
            LivenessProbe::Service(probe, _) => format!("{probe} failed"),
            LivenessProbe::Watchdog => format!("no WATCHDOG=1 received for {:?}", self.interval),
        }
    }
}

impl fmt::Display for LivenessCheckSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.probe {
            LivenessProbe::Tcp { address, timeout, .. } => write!(f, "tcp={address} timeout={timeout:?}")?,
            LivenessProbe::File { path, max_age } => {
                write!(f, "file={} max-age={max_age:?}", path.display())?
            }
            LivenessProbe::Service(probe, timeout) => write!(f, "{probe} timeout={timeout:?}")?,
            LivenessProbe::Watchdog => f.write_str("watchdog")?,
        }
        write!(f, " interval={:?} failures={}", self.interval, self.failures)
    }
}
