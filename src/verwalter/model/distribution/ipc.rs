//! The channel between the verwalter daemon and its image distribution process: JSON lines over a
//! non-blocking socket pair.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use cluster::monitoring::MonitoringGaps;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::time::UnixTime;

use super::json_text::JsonText;
use super::manifest::is_image_name;
use crate::application::input::ApplicationSettings;
use crate::application::status::ApplicationStatus;
use crate::application::variables::NETWORK_ROLE;
use crate::schedule::rollout::RolloutSummary;

const READ_BUFFER_BYTES: usize = 64 << 10;
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The startup settings of the image distribution process. They are passed as JSON in the only command-line
/// argument of that process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ImageDistributionSettings {
    /// The directory that contains `accept.yaml`.
    pub config: PathBuf,
    /// The directory for the on-disk state of image distribution. That state can be recovered if it is lost.
    pub storage: PathBuf,
    /// The file that holds the active schedule. Its backups are in the same directory.
    pub schedule: PathBuf,
    /// The listen address of the distribution process.
    pub address: SocketAddr,
    /// Whether the process also listens on 127.0.0.1.
    #[serde(default)]
    pub binds_localhost: bool,
    /// The name of this node in schedules.
    pub hostname: String,
    /// The zone of this node. May be empty.
    pub zone: String,
    /// The cluster name, which is sent to joining nodes. May be empty.
    pub cluster: String,
    /// Path of the cluster key file, if it differs from the default.
    pub key: Option<String>,
    /// The path of lithos's metric files, without the extension.
    pub lithos_metrics: PathBuf,
    /// The address of the cantal agent on this node.
    pub cantal: SocketAddr,
}

/// The cluster and schedule state that the verwalter daemon sends to the distribution process.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DaemonToDistributionUpdate {
    /// Addresses of the distribution processes on other nodes, indexed by node name.
    #[serde(rename = "machines")]
    pub peers: BTreeMap<String, SocketAddr>,
    /// The nodes that the verwalter daemon cannot reach. Without this list, the image distribution process
    /// would notice an unreachable node only when it next sends a request to that node.
    #[serde(rename = "silent")]
    pub unreachable_nodes: BTreeSet<String>,
    /// The images that the template variables of this node's roles (applications) refer to. This covers both
    /// the applied variables and scheduled variables that are not applied yet.
    #[serde(rename = "needed")]
    pub needed_images: BTreeSet<String>,
    /// The image usage and health of each role (application) whose template variables refer to images,
    /// indexed by role name.
    pub roles: BTreeMap<String, RoleImagesAndHealth>,
    /// All roles on this node, including those whose removal has not finished.
    #[serde(default)]
    pub local_roles: BTreeSet<String>,
    /// The rollout of each role, indexed by role name.
    #[serde(rename = "upgrades")]
    pub rollouts: BTreeMap<String, RolloutSummary>,
    /// The jobs, release results and problems of each application, from the schedule.
    #[serde(default)]
    pub application_status: BTreeMap<String, ApplicationStatus>,
    /// The node on which each removed application has left its volumes.
    #[serde(default)]
    pub former_data_nodes: BTreeMap<String, String>,
    /// Whether lithos has exited or is frozen. Only the daemon observes it long enough to detect a freeze.
    #[serde(default)]
    pub has_unknown_instances: bool,
    /// Hash of the schedule.
    pub schedule: String,
    /// The reason why the cluster has no leader. `None` if there is one.
    #[serde(rename = "lacks_leader")]
    pub no_leader_reason: Option<String>,
    /// The number of nodes that must store the release of an application before it is acknowledged.
    #[serde(default)]
    pub write_quorum: usize,
    #[serde(default)]
    pub monitoring_gaps: MonitoringGaps,
    /// A value that changes whenever the configuration files of the distribution process change.
    #[serde(rename = "files")]
    pub files_revision: u64,
    /// Whether this node's scheduler and roles (applications) work with the most recently installed
    /// configuration.
    pub activation: ConfigActivationReport,
    /// `None` on a node without applications.
    pub proxy: Option<NodeProxyStatus>,
}

/// The state of Caddy on one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProxyStatus {
    /// The domains in the Caddyfile. Empty if `error` is set.
    pub domains: BTreeSet<String>,
    /// The reason why Caddy is not running with the current configuration, with the next step.
    pub error: Option<String>,
    /// The domains for which the node has not completed a TLS handshake with a valid certificate.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified_domains: BTreeSet<String>,
}

impl NodeProxyStatus {
    /// Returns an error if the node does not serve one of `domains`.
    pub fn error_for<'a>(&self, mut domains: impl Iterator<Item = &'a String>) -> Option<String> {
        let missing = domains.find(|domain| !self.domains.contains(*domain))?;
        Some(self.error.clone().unwrap_or_else(|| {
            format!("the Caddyfile lacks {missing}; run `verwalter render {NETWORK_ROLE}` there")
        }))
    }
}

/// A node's report on whether its scheduler and its roles (applications) work with a newly installed
/// configuration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigActivationReport {
    /// The version of the configuration. Empty if none was installed recently.
    pub version: String,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The hash of the schedule that the node applies.
    pub schedule: String,
    /// Whether the node is still loading files, running the scheduler or rendering roles.
    pub is_pending: bool,
    /// The error from loading or running the scheduler.
    pub scheduler_error: Option<String>,
    /// One line for each role (application) that has failed since the configuration was installed.
    pub failures: Vec<String>,
    /// One line for each problem of a role (application) that the new configuration did not cause. These
    /// problems do not make the deployment fail.
    pub warnings: Vec<String>,
}

/// The images that a role (application) uses on one node, and the role's health.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RoleImagesAndHealth {
    /// Image names that occur in the role's variables.
    pub images: BTreeSet<String>,
    /// The value of the role's `version` template variable. It distinguishes versions of an application that
    /// share one image.
    pub version: Option<String>,
    /// The health of the role on the node.
    pub state: RoleHealthLevel,
    /// Whether an instance of the role started too recently to count as stable.
    pub is_observed: bool,
    /// For each service with a new instance that is not ready yet, the check that fails and its reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pending_checks: BTreeMap<String, String>,
    /// The number of OOM kills that have ended an instance, for each service that had any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub oom_kills: BTreeMap<String, u64>,
}

impl RoleImagesAndHealth {
    /// Collects the image names and the version from a role's variables. `sources` are maps of variables,
    /// ordered from the highest to the lowest priority.
    pub fn from_variables<'a>(
        sources: impl IntoIterator<Item = &'a Map<String, Value>>,
    ) -> RoleImagesAndHealth {
        let mut role = RoleImagesAndHealth::default();
        for variables in sources {
            variables
                .values()
                .for_each(|value| collect_image_names(value, &mut role.images));
            let version = variables.get("version").and_then(Value::as_str);
            role.version = role.version.or(version.map(String::from));
        }
        role
    }
}

/// The health of a role (application) on one node. The variants are ordered from best to worst, so `max`
/// selects the worst.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleHealthLevel {
    /// The role is applied and its instances are ready.
    #[serde(rename = "runs")]
    Running,
    /// The role is not applied yet, or its instances are not ready yet.
    #[default]
    #[serde(rename = "starts")]
    Starting,
    /// The role has failed. Holds the error message, followed by the last lines of the log.
    #[serde(rename = "fails")]
    Failing(Vec<String>),
}

/// The state of images and releases in the cluster, as the distribution process reports it to the verwalter
/// daemon.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ImageDistributionReport {
    /// The fraction of each image (0 to 1) that each node has, indexed by image and node. Nodes without any
    /// block are omitted.
    pub images: BTreeMap<String, BTreeMap<String, f64>>,
    /// For each image name, the release that the image came from and the reason why this node retains it.
    /// Used only for display.
    pub notes: BTreeMap<String, ImageOriginAndRetention>,
    /// The variables of each release whose images are complete on some node.
    pub versions: VariablesByRelease,
    /// The zone of each node that has one.
    pub zones: BTreeMap<String, String>,
    /// Image distribution errors on this node, one line each.
    pub errors: Vec<String>,
    /// One warning line for each release that was signed with a deploy key, but sets variables that only an
    /// owner key may set. Those variables are not passed to the scheduler.
    pub restricted_releases: Vec<String>,
    /// The directories in which this node stores images: the `image-dir` setting of each accepted
    /// application.
    pub image_dirs: BTreeSet<PathBuf>,
    /// The version of the newest deployed configuration. `None` until that configuration is installed on this
    /// node.
    pub configuration: Option<String>,
    /// The time from which that configuration may have affected this node.
    #[serde(default)]
    pub configuration_deployed_at: UnixTime,
    /// Further metadata of the releases: their deployment order, whether an owner key signed them, and their
    /// persistent volumes.
    pub deployments: DeployedReleaseCatalog,
}

/// The variables of releases, indexed by application and version.
pub type VariablesByRelease = BTreeMap<String, BTreeMap<String, JsonText>>;

/// Metadata of deployed releases, apart from their variables. Both fields are passed to the scheduler
/// unchanged.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployedReleaseCatalog {
    /// Releases, indexed by application and version.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub releases: BTreeMap<String, BTreeMap<String, DeployedReleaseSummary>>,
    /// For each image, the paths of the lithos container configuration files that declare a persistent
    /// volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub persistent: StatefulContainerConfigPaths,
    /// The settings of each sandbox that has the key `application`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub applications: BTreeMap<String, ApplicationSettings>,
}

/// Metadata of one deployed release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DeployedReleaseSummary {
    /// The name of the release's first image.
    pub image: String,
    /// The release's position in deployment order, starting at 1 for the oldest known release.
    pub sequence: usize,
    /// Whether the release replaces all earlier releases, regardless of how their names sort.
    pub supersedes: bool,
    /// Whether the release was signed with an owner key (full permissions) rather than a deploy key (limited
    /// to certain applications).
    pub by_owner: bool,
}

/// The release that an image came from, and the reason why this node retains the image.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageOriginAndRetention {
    /// The newest version that uses the image.
    pub version: String,
    /// The name of the key that signed the newest release that uses the image.
    pub by: String,
    /// The reason why this node retains the image. `None` if the image is not complete on this node.
    #[serde(rename = "kept")]
    pub retention: Option<ImageRetentionReason>,
}

/// The reason why a node retains an image. `/v1/images` returns the serialized variant names, so they must
/// not change between versions of verwalter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum ImageRetentionReason {
    #[serde(rename = "it is among the newest")]
    Recent,
    #[serde(rename = "it ran well")]
    LastKnownGood,
    #[serde(rename = "a role needs it")]
    UsedByRole,
    #[serde(rename = "it is on its way")]
    InTransfer,
    #[serde(rename = "a schedule of the last day names it")]
    RecentlyScheduled,
    #[serde(rename = "lithos has use for it")]
    UsedByLithos,
}

impl ImageRetentionReason {
    /// Returns the text that `verwalter images` prints.
    pub fn label(self) -> &'static str {
        match self {
            ImageRetentionReason::Recent => "recent version",
            ImageRetentionReason::LastKnownGood => "last known good",
            ImageRetentionReason::UsedByRole => "used by a role",
            ImageRetentionReason::InTransfer => "being transferred",
            ImageRetentionReason::RecentlyScheduled => "scheduled in the last day",
            ImageRetentionReason::UsedByLithos => "used by lithos",
        }
    }
}

/// Adds to `found` every string in `value` that has the form of a deployed image's name.
pub fn collect_image_names(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::String(text) if is_image_name(text) => drop(found.insert(text.clone())),
        Value::Array(values) => values.iter().for_each(|value| collect_image_names(value, found)),
        Value::Object(values) => values
            .values()
            .for_each(|value| collect_image_names(value, found)),
        _ => {}
    }
}

/// One end of a non-blocking socket that carries one JSON message per line.
#[derive(Debug)]
pub struct JsonLineChannel {
    stream: UnixStream,
    read_buffer: Vec<u8>,
    write_buffer: Vec<u8>,
}

impl JsonLineChannel {
    /// Switches `stream` to non-blocking mode and wraps it.
    pub fn new(stream: UnixStream) -> io::Result<JsonLineChannel> {
        stream.set_nonblocking(true)?;
        Ok(JsonLineChannel {
            stream,
            read_buffer: Vec::new(),
            write_buffer: Vec::new(),
        })
    }

    /// Sends `value`. Data that does not fit into the socket is buffered until the next call to `flush`.
    pub fn send(&mut self, value: &impl Serialize) {
        if let Ok(text) = serde_json::to_vec(value) {
            self.write_buffer.extend(text);
            self.write_buffer.push(b'\n');
        }
        self.flush();
    }

    /// Writes buffered data to the socket. Returns `false` if data remains because the socket is full.
    pub fn flush(&mut self) -> bool {
        while !self.write_buffer.is_empty() {
            match self.stream.write(&self.write_buffer) {
                Ok(count) => drop(self.write_buffer.drain(..count)),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return false,
                // Ignore the write error and discard the data. The next read detects that the other process
                // has exited.
                Err(_) => self.write_buffer.clear(),
            }
        }
        true
    }

    /// Returns the most recent complete message, if any, and discards older ones.
    ///
    /// Fails if the other side has closed the socket or sent an invalid message.
    pub fn receive_latest<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let mut chunk = vec![0; READ_BUFFER_BYTES];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.read_buffer.extend(chunk.iter().take(count)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
            if self.read_buffer.len() > MAX_MESSAGE_BYTES {
                return Err(io::Error::other(
                    "a message between verwalter and its image distribution process is too long; \
                         this is a bug, please report it",
                ));
            }
        }
        let Some(end) = self.read_buffer.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(None);
        };
        let rest = self.read_buffer.split_off(end + 1);
        let lines = std::mem::replace(&mut self.read_buffer, rest);
        let last = lines.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
        serde_json::from_slice(last.unwrap_or_default())
            .map(Some)
            .map_err(io::Error::other)
    }
}

impl AsFd for JsonLineChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// For each image name, the absolute paths of the lithos container configuration files that declare a
/// persistent volume.
///
/// An image has no entry if it could not be scanned, because it is incomplete, unreadable, or an erofs or
/// squashfs file.
pub type StatefulContainerConfigPaths = BTreeMap<String, BTreeSet<String>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_message_wins_and_calls_do_not_block() {
        let (sender, receiver) = UnixStream::pair().unwrap();
        let (mut sender, mut receiver) = (
            JsonLineChannel::new(sender).unwrap(),
            JsonLineChannel::new(receiver).unwrap(),
        );
        assert_eq!(
            receiver.receive_latest::<DaemonToDistributionUpdate>().unwrap(),
            None
        );
        let mut inputs = DaemonToDistributionUpdate::default();
        for number in 0..3 {
            inputs.files_revision = number;
            sender.send(&inputs);
        }
        assert_eq!(receiver.receive_latest().unwrap(), Some(inputs.clone()));
        inputs.needed_images = (0..200_000).map(|n| n.to_string()).collect();
        sender.send(&inputs);
        assert!(!sender.flush(), "more than a socket holds");
        let mut received = None;
        while received.is_none() {
            received = receiver.receive_latest().unwrap();
            sender.flush();
        }
        assert_eq!(received, Some(inputs));
        drop(sender);
        assert!(receiver.receive_latest::<DaemonToDistributionUpdate>().is_err());
    }
}
