//! JSON messages of the image distribution protocol, sent to peers, deployment clients and joining nodes.
//! Unknown fields are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use cluster::monitoring::MonitoringGaps;
use serde_derive::{Deserialize, Serialize};

use super::accept::DeployKeyGrants;
use super::ipc::{ConfigActivationReport, NodeProxyStatus, RoleHealthLevel, StatefulContainerConfigPaths};
use super::manifest::ReleaseManifest;
use super::release_rules::InstanceLimit;
use super::revisions::{ConfigListings, ConfigRevisions};
use super::revocation::KeyRevocations;
use super::sandbox::SandboxIdMaps;
use crate::application::status::ApplicationStatus;
use crate::application::summary::ApplicationSummary;
use crate::distribution::sandbox_rules::ApplicationSettingsByName;
use crate::distribution::version::OutdatedNodes;
use crate::schedule::rollout::RolloutSummary;

/// A node's announcement of its releases, images and running versions to its peers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReleaseAnnouncement {
    /// The node's name in schedules.
    #[serde(rename = "machine")]
    pub node: String,
    /// The node's zone. May be empty.
    pub zone: String,
    /// The node's version of verwalter.
    pub verwalter_version: String,
    /// The node's CPU architecture.
    pub architecture: String,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub emulated_architectures: BTreeSet<String>,
    /// Applications whose images the node accepts.
    #[serde(rename = "takes")]
    pub accepted_applications: BTreeSet<String>,
    /// The release manifests that the node has, indexed by `APPLICATION/VERSION`. Each value is the
    /// manifest's tie-breaker: if two different manifests have the same name, the one with the smaller value
    /// wins.
    pub versions: BTreeMap<String, String>,
    /// The applications in the node's sandbox files.
    pub applications: ApplicationSettingsByName,
    /// The fraction of each image (0 to 1) that the node has. Images without any block are omitted.
    pub images: BTreeMap<String, f64>,
    /// The errors that prevent the node from completing images, indexed by image name.
    #[serde(rename = "troubles")]
    pub image_errors: BTreeMap<String, String>,
    /// The keys of `image_errors` whose only problem is that no reachable node has the whole image.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unavailable_images: BTreeSet<String>,
    /// Images that a deployment client is currently uploading to the node.
    #[serde(rename = "receives")]
    pub active_uploads: BTreeSet<String>,
    /// The active version of each application on the node.
    #[serde(rename = "runs")]
    pub active_versions: BTreeMap<String, ActiveAppVersionHealth>,
    /// The permissions of the deploy keys that the node accepts. `None` until the node has responded.
    pub grants: Option<DeployKeyGrants>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub key_revocations: KeyRevocations,
    /// Whether the node's scheduler and roles (applications) work with its most recently installed
    /// configuration.
    pub activation: ConfigActivationReport,
    /// The applications with containers on the node that still use an earlier sandbox.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pending_restarts: BTreeSet<String>,
    /// The state of Caddy. Only a node with applications sends this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<NodeProxyStatus>,
    /// For each image that is complete on the node, the paths of the lithos container configuration files
    /// that declare a persistent volume.
    pub persistent: StatefulContainerConfigPaths,
}

impl NodeReleaseAnnouncement {
    /// Returns the fraction of `image` that the node has, from 0 to 1.
    pub fn image_fraction(&self, image: &str) -> f64 {
        self.images.get(image).copied().unwrap_or_default()
    }
}

/// The version of an application that is active on a node, and its health.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ActiveAppVersionHealth {
    /// The version name.
    pub version: String,
    /// The health of the roles (scheduled applications) that use this version on the node.
    pub state: RoleHealthLevel,
    /// Whether an instance started too recently to count as stable.
    #[serde(default)]
    pub is_observed: bool,
    /// For each service with a new instance that is not ready yet, the check that fails and its reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pending_checks: BTreeMap<String, String>,
    /// The number of OOM kills that have ended an instance, for each service that had any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub oom_kills: BTreeMap<String, u64>,
}

/// The information that a client needs before it deploys an application to a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployPreflightResponse {
    /// The name of the responding node.
    #[serde(rename = "machine")]
    pub node: String,
    /// The reason why the node does not accept the application. `None` if it does.
    pub refusal: Option<String>,
    /// Lets a dry run apply `max-instances`.
    pub instance_limit: Option<InstanceLimit>,
    pub monitoring_gaps: MonitoringGaps,
    /// The addresses of the other nodes that accept the application.
    #[serde(rename = "others")]
    pub other_nodes: BTreeMap<String, SocketAddr>,
    /// The CPU architecture of each node that accepts the application.
    pub architectures: BTreeMap<String, String>,
    /// The architectures that each node emulates.
    pub emulated_architectures: BTreeMap<String, BTreeSet<String>>,
    /// Whether the request was signed with a deploy key.
    pub is_deploy_key: bool,
    /// The UID and GID maps from the application's lithos sandbox file.
    pub ids: SandboxIdMaps,
    /// The newest release of the application that the node has.
    pub newest: Option<ReleaseManifest>,
    /// For a configuration deployment, the current content of each configuration directory.
    pub directories: ConfigListings,
    /// Set for a configuration deployment.
    pub configuration: Option<ActiveConfiguration>,
    /// For a configuration deployment, maps each deployed directory to all directories of the same deployment.
    pub deployed_together: Option<BTreeMap<String, Vec<String>>>,
    #[serde(flatten)]
    pub outdated: OutdatedNodes,
    /// For a configuration deployment, the data directories of each existing application.
    pub application_data: BTreeMap<String, Vec<PathBuf>>,
    /// Whether `newest` was rolled back, its job failed, or its jobs must run again on a new data node.
    pub has_newest_failed: bool,
    /// Whether the sandbox has the key `application`.
    pub is_application: bool,
    /// The stopped services of the running release.
    pub stopped_services: BTreeSet<String>,
    /// The application's fingerprint key, encrypted for the key that has signed the request.
    pub fingerprint_key: Option<String>,
    /// Like `fingerprint_key`, with the keys of all generations.
    pub fingerprints: Option<String>,
}

/// The state against which a client checks and plans a configuration deployment.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActiveConfiguration {
    pub revisions: ConfigRevisions,
    pub applications: ApplicationSettingsByName,
    /// The node that has the volumes of each application, which differs from its `data` after a move.
    pub data_nodes: BTreeMap<String, String>,
    /// The state of each application.
    pub summaries: BTreeMap<String, ApplicationSummary>,
    /// For each application that has a release, the hash of the sandbox settings that containers read at their start.
    pub startup_fingerprints: BTreeMap<String, u64>,
    /// The applications with containers that still use an earlier sandbox, on any reachable node.
    pub pending_restarts: BTreeSet<String>,
}

/// The releases of an application that a rollback or a restart can repeat.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationReleaseHistory {
    /// The manifests, newest first.
    pub releases: Vec<ReleaseManifest>,
    /// The versions whose images are all on reachable nodes.
    pub available: BTreeSet<String>,
    pub rollout: Option<RolloutSummary>,
    pub status: ApplicationStatus,
    /// The service of each domain, as in the sandbox.
    #[serde(default)]
    pub domains: BTreeMap<String, String>,
}

impl ApplicationReleaseHistory {
    pub fn find(&self, version: &str) -> Option<&ReleaseManifest> {
        self.releases.iter().find(|release| release.version == version)
    }

    /// Returns the time that orders a new release after all stored ones.
    pub fn next_signing_time(&self, now_secs: u64) -> u64 {
        let after_newest = self
            .releases
            .first()
            .map(|newest| newest.signed_at_secs.saturating_add(1));
        after_newest.unwrap_or_default().max(now_secs)
    }

    /// Returns the newest release that is running its jobs or being rolled out.
    pub fn release_in_progress(&self) -> Option<&String> {
        let rolling = self.rollout.as_ref().filter(|rollout| rollout.from != rollout.to);
        self.status
            .preparing
            .as_ref()
            .or(rolling.map(|rollout| &rollout.to))
    }
}

/// A node's response to a manifest upload: the image data that the client still has to send.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImagePartsToUpload {
    /// The node lacks the image index (the list of files and blocks) and the file attributes.
    Description,
    /// The node cannot list the missing blocks yet, because it is still searching its existing images for
    /// reusable blocks, or is verifying the image. The client must send the manifest again.
    Unknown,
    /// The listed blocks are missing. The string uses the range format of the `block_ranges` module.
    Blocks(String),
    /// For a manifest of format 2, the missing data by image name. Images may be omitted while an index is
    /// missing.
    Images(BTreeMap<String, ImagePartsToUpload>),
}

/// The progress of a release across the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseRolloutStatus {
    /// The status of each node that accepts the application or is scheduled to run it.
    #[serde(rename = "machines")]
    pub nodes: BTreeMap<String, NodeRolloutStatus>,
    /// Nodes whose distribution process does not respond.
    #[serde(rename = "silent")]
    pub unreachable_nodes: BTreeSet<String>,
    /// The reason why the cluster has no leader. `None` if there is one.
    #[serde(rename = "lacks_leader")]
    pub no_leader_reason: Option<String>,
    /// Whether fewer than a majority of the nodes have stored this release of an application, or its images.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_quorum: bool,
    /// The state of the application's rolling update. Set only if the scheduler manages the application's
    /// versions with verwalter's built-in Lua library.
    #[serde(rename = "upgrade")]
    pub rollout: Option<RolloutSummary>,
    /// Versions of the application that were deployed after this release.
    #[serde(rename = "newer")]
    pub newer_versions: BTreeSet<String>,
    /// For each node, the revoked deploy keys that the node may still accept. Only set for a configuration
    /// deployment that includes `keys/`.
    pub unrevoked_keys: Option<BTreeMap<String, BTreeSet<String>>>,
    /// For a configuration deployment, the applications with containers that still use an earlier sandbox.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pending_restarts: BTreeSet<String>,
    /// The digest of the image and variables that the responding node stores under the requested version
    /// name.
    pub content: Option<String>,
    /// Set if the sandbox has the key `application`.
    pub application: Option<ApplicationStatus>,
    pub domains: Vec<String>,
}

/// The progress of a release on one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRolloutStatus {
    /// The fraction of the release's images that the node has, from 0 to 1.
    #[serde(rename = "part")]
    pub image_fraction: f64,
    /// The reason why the node cannot finish downloading the image.
    #[serde(rename = "why")]
    pub error: Option<String>,
    /// The version that the schedule assigns to the node.
    pub scheduled: Option<String>,
    /// The version that is active on the node.
    #[serde(rename = "runs")]
    pub active_version: Option<ActiveAppVersionHealth>,
    /// In a configuration deployment, whether the node's scheduler and roles (applications) work with the new
    /// configuration. `None` until the node has responded.
    pub activation: Option<ConfigActivationReport>,
    /// The reason why the node's Caddy does not serve the application's domains.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_error: Option<String>,
    /// The domains of all applications for which the node has no valid certificate.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified_domains: BTreeSet<String>,
}

/// The settings that a new node needs to join the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterJoinSettings {
    /// The name of the responding node.
    #[serde(rename = "machine")]
    pub node: String,
    /// The cluster name. May be empty.
    pub cluster: String,
    /// The content of the responding node's `accept.yaml`.
    pub accept: String,
    /// The cluster's secrets key, encrypted with a key derived from the cluster key.
    pub secrets_key: Option<String>,
}
