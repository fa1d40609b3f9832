//! The request with which a client asks a node to roll back, restart, stop, start or cancel.
//!
//! The node selects the stored release that the request refers to, and adds a marked copy of it as a new release.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};

use super::rollback_secrets::SecretDifferences;

/// An operation that repeats a stored release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RedeployAction {
    /// Restores a version, by default the last successful one that differs from the current one.
    Rollback(Option<String>),
    /// Restarts a service, by default all that are not stopped.
    Restart(Option<String>),
    Stop(Vec<String>),
    Start(Vec<String>),
    /// Stops the run of a job, or by default the release in progress and its jobs.
    Cancel(Option<String>),
}

/// The body of a rollback or restart in the web UI.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsoleRedeployRequest {
    /// The newest release that the operator has seen. It keeps a repeated request from running twice, and a
    /// rollback from undoing a deployment that has just arrived.
    pub newest: String,
    pub version: Option<String>,
    pub service: Option<String>,
}

/// The body of `POST /v1/request/APPLICATION`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    pub action: RedeployAction,
    /// The name of the new release. The client chooses it, so that it can repeat the request on another node.
    pub version: String,
    /// The newest release that the client has seen. The node refuses the request if another one has arrived since.
    pub based_on: Option<String>,
    /// The volumes of the running release that a rollback may detach, and the detached ones that it may attach.
    #[serde(default)]
    pub detached_volumes: BTreeSet<String>,
    /// Whether a rollback also restores the images of data stores.
    #[serde(default)]
    pub downgrades_data_stores: bool,
    /// Whether a rollback keeps the secrets that have replaced those of its target.
    #[serde(default)]
    pub keeps_secrets: bool,
    /// Whether the node only returns the release, without storing it.
    #[serde(default)]
    pub is_preview: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseRequestResponse {
    /// The secrets of a rollback that differ from the current ones. `None` if the node has not compared them.
    pub secrets: Option<SecretDifferences>,
    /// The signed manifest of the new release. `None` if the services already have the requested state.
    pub release: Option<String>,
    /// A line that describes the release.
    pub summary: String,
    /// Whether the release works only with an owner's signature, which a node cannot make. This applies to a custom
    /// scheduler, and to variables that a deploy key may not set. The client then signs and uploads the preview.
    pub needs_owner_signature: bool,
}
