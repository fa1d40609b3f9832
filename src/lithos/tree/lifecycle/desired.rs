//! The desired state of the containers, which is the input for the supervisor's state machine. These are
//! plain data types that `configuration::read` builds from the configuration files.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::time::Duration;

use common::lithos_config::processes::JobTimerConfig;
use common::service::{RestartRules, ServiceRestartPolicy};
use lifecycle::{Backoff, DelayOrigin, LifecycleRules, ReadinessRule};
use serde_derive::{Deserialize, Serialize};
use sys::fs::InodeAndBirthTime;
use sys::listen::TcpListenOptions;

use super::claims::{ClaimedDirsAndAddress, PersistentDirectory};
use crate::config::sandbox::OutputLogFormat;
use crate::knot::setup::layer::LayerRequest;
use crate::policy::BridgeAddress;

/// The desired configuration of one container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredContainerInstance {
    /// The instance name, `SANDBOX/PROCESS.N`.
    pub name: String,
    /// The instance's configuration as JSON. A running container is up to date only if it was started with
    /// exactly the same JSON, byte for byte.
    pub json: String,
    /// The identity of the image that the image name resolves to. A container that runs another image is
    /// replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<InodeAndBirthTime>,
    /// The minimum time between two starts.
    #[serde(with = "sys::time::duration_as_millis")]
    pub restart_timeout: Duration,
    /// The exponential backoff for repeated failures, if enabled.
    #[serde(default)]
    pub backoff: Option<RestartBackoffPolicy>,
    /// The maximum number of restarts after failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_restarts: Option<u32>,
    /// Whether `lithos_knot` reports readiness. If not, the container is ready as soon as it runs.
    #[serde(default)]
    #[serde(rename = "waits")]
    pub reports_readiness: bool,
    /// Whether the instance has no reliable readiness check. If so, the only evidence that it works is that
    /// it keeps running. A check is unreliable if it looks for a file that an earlier process may have left
    /// behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "silent")]
    pub lacks_readiness_check: bool,
    /// The listening sockets in the host's network that are passed to the container.
    #[serde(default)]
    pub ports: Vec<HostListenSocketSpec>,
    /// The container's IP address in a bridged network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<BridgeAddress>,
    /// The host directories of the container's persistent volumes. `None` if they are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "places")]
    pub directories: Option<Vec<PersistentDirectory>>,
    /// The log file that receives the container's stdout and stderr. `None` if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_log: Option<OutputLogFile>,
    /// The `start-check` of the entry as JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_check: Option<String>,
    /// Whether the container is not restarted after it has completed a run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays_exited: bool,
    /// The `release` of the entry. It is not part of `json`, because a change must not replace the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Set if the entry has `keep-files`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer: Option<LayerRequest>,
}

/// The output log of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLogFile {
    /// The file name in `stdio-log-dir`.
    pub name: String,
    /// The format of the log lines.
    pub format: OutputLogFormat,
}

/// The lower bound of the probation period, during which a new instance must keep running before a rolling
/// update counts it as available. The period is normally `restart-timeout`.
const MIN_PROBATION: Duration = Duration::from_secs(1);

impl DesiredContainerInstance {
    /// Returns the rules for starts and exits. The running container determines those for its stop.
    pub fn rules(&self) -> LifecycleRules {
        let backoff = self.backoff.unwrap_or_default();
        LifecycleRules {
            restart: RestartRules {
                policy: if self.stays_exited {
                    ServiceRestartPolicy::on_failure
                } else {
                    ServiceRestartPolicy::always
                },
                max_restarts: self.max_restarts,
            },
            backoff: Backoff {
                first: self.restart_timeout,
                max: backoff.max,
                origin: DelayOrigin::Start,
                jitter_percent: backoff.jitter,
                jitter_seed: BuildHasherDefault::<DefaultHasher>::default().hash_one(&self.name),
            },
            repeats_batches: true,
            retries_setup: true,
            restart_awaits_dependencies: true,
            readiness: if self.reports_readiness {
                ReadinessRule::Reported
            } else {
                ReadinessRule::AtStart
            },
            ..LifecycleRules::default()
        }
    }

    /// Returns whether a running container with the JSON configuration `json` and the given `image` is up to
    /// date with this desired instance. An unknown image matches any image.
    pub fn matches(&self, json: &str, image: Option<InodeAndBirthTime>) -> bool {
        let image_differs = self
            .image
            .zip(image)
            .is_some_and(|(desired, actual)| desired != actual);
        self.json == json && !image_differs
    }

    /// Returns the persistent directories and IP address that the instance uses, or `None` if they are
    /// unknown.
    pub fn claims(&self) -> Option<ClaimedDirsAndAddress> {
        Some(ClaimedDirsAndAddress {
            directories: self.directories.clone()?,
            address: self.address.clone(),
        })
    }

    /// Returns how long the instance must run before a rolling update counts it as available.
    /// `rapid_exits` is the number of consecutive times that it exited soon after starting.
    pub fn probation(&self, rapid_exits: u32) -> Duration {
        if self.lacks_readiness_check || rapid_exits > 0 {
            self.restart_timeout.max(MIN_PROBATION)
        } else {
            Duration::ZERO
        }
    }
}

/// The settings for a restart delay that doubles each time the container exits again soon after starting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartBackoffPolicy {
    /// The maximum delay. A container that runs for longer than this resets the backoff.
    #[serde(with = "sys::time::duration_as_millis")]
    pub max: Duration,
    /// The maximum random addition to the delay, in percent of the delay.
    pub jitter: u32,
}

/// The settings of a listening socket that the supervisor opens for a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostListenSocketSpec {
    /// The address and port to listen on.
    pub address: SocketAddr,
    /// The socket's file descriptor number in the container's process.
    pub fd: i32,
    /// With `reuse_port`, each process gets its own socket.
    #[serde(flatten)]
    pub options: TcpListenOptions,
    /// The host UID that owns the socket's inode.
    pub uid: u32,
    /// The host GID that owns the socket's inode.
    pub gid: u32,
}

/// The desired instances and the rolling update settings of one entry in a processes file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredDaemonConfig {
    /// The regular instances, ordered by index from 0.
    pub instances: Vec<DesiredContainerInstance>,
    /// The additional instances that run only during a rolling update (`max-surge`). Their indexes follow the
    /// regular instances.
    #[serde(default)]
    #[serde(rename = "spares")]
    pub surge_instances: Vec<DesiredContainerInstance>,
    /// Whether a surge instance can take the place of a regular one (`keep-surge`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_surge: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarts_unhealthy: bool,
    /// The number of instances that may be unavailable during a rolling update. `None` replaces all instances
    /// at once.
    #[serde(default)]
    pub max_unavailable: Option<usize>,
    /// Whether the entry runs once instead of being restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timer: Option<JobTimerConfig>,
    /// The `SANDBOX/PROCESS` keys of the daemons that start before this entry and stop after it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
}

/// The result of reading one part of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigReadResult<T> {
    /// This part of the configuration is valid. A sandbox or processes file entry that was configured before
    /// and is missing from it has been removed on purpose.
    Good(T),
    /// This part of the configuration is unreadable or invalid, for the given reason. Its last good version
    /// stays active.
    Broken(String),
    /// The reload concerns only other sandboxes, so this one stays as it is.
    Skipped,
}

/// The read results of one sandbox's daemon and job entries, keyed by process name.
pub type DaemonConfigReadResults = BTreeMap<String, ConfigReadResult<DesiredDaemonConfig>>;
/// The parsed configuration, or an error, for each sandbox, keyed by sandbox name.
pub type SandboxConfigReadResults =
    ConfigReadResult<BTreeMap<String, ConfigReadResult<DaemonConfigReadResults>>>;

impl DesiredDaemonConfig {
    /// Returns the instance with the given index. It may be a regular instance, or an extra (surge) instance
    /// that runs only during a rolling update.
    pub fn instance(&self, index: u32) -> Option<&DesiredContainerInstance> {
        self.all_instances().nth(usize::try_from(index).ok()?)
    }

    /// Returns all instances in index order: first the regular instances, then the extra (surge) instances
    /// that run only during a rolling update.
    pub fn all_instances(&self) -> impl Iterator<Item = &DesiredContainerInstance> {
        self.instances.iter().chain(&self.surge_instances)
    }
}

/// Splits a container name into its `SANDBOX/PROCESS` key and its instance index.
pub fn split_name(name: &str) -> Option<(&str, u32)> {
    let (entry, index) = name.rsplit_once('.')?;
    let (sandbox, process) = entry.split_once('/')?;
    let canonical = index.parse::<u32>().ok()?.to_string() == index;
    (canonical && !sandbox.is_empty() && !process.is_empty()).then_some((entry, index.parse().ok()?))
}

/// The result of looking up a processes file entry (`SANDBOX/PROCESS`) in a newly read configuration.
pub enum DaemonConfigLookupResult {
    /// The processes file entry, or the configuration of its sandbox, is unreadable or invalid.
    Unreadable,
    /// The entry is not in the configuration.
    Removed,
    /// The entry is valid and has this configuration.
    Configured(DesiredDaemonConfig),
}

/// Looks up the processes file entry `key` (`SANDBOX/PROCESS`) in the newly read configuration `readings`.
pub fn look_up_entry(readings: &SandboxConfigReadResults, key: &str) -> DaemonConfigLookupResult {
    let (ConfigReadResult::Good(sandboxes), Some((sandbox, process))) = (readings, key.split_once('/'))
    else {
        return DaemonConfigLookupResult::Unreadable;
    };
    match sandboxes.get(sandbox) {
        None => DaemonConfigLookupResult::Removed,
        Some(ConfigReadResult::Broken(_) | ConfigReadResult::Skipped) => DaemonConfigLookupResult::Unreadable,
        Some(ConfigReadResult::Good(entries)) => match entries.get(process) {
            None => DaemonConfigLookupResult::Removed,
            Some(ConfigReadResult::Broken(_) | ConfigReadResult::Skipped) => {
                DaemonConfigLookupResult::Unreadable
            }
            Some(ConfigReadResult::Good(entry)) => DaemonConfigLookupResult::Configured(entry.clone()),
        },
    }
}

/// Returns the `SANDBOX/PROCESS` keys of all valid processes file entries.
pub(super) fn valid_entry_keys(readings: &SandboxConfigReadResults) -> Vec<String> {
    let ConfigReadResult::Good(sandboxes) = readings else {
        return Vec::new();
    };
    let mut keys = Vec::new();
    for (sandbox, entries) in sandboxes {
        let ConfigReadResult::Good(entries) = entries else {
            continue;
        };
        let good = entries
            .iter()
            .filter(|(_, entry)| matches!(entry, ConfigReadResult::Good(_)));
        keys.extend(good.map(|(process, _)| format!("{sandbox}/{process}")));
    }
    keys
}
