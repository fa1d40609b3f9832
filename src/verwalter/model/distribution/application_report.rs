//! The response of `GET /v1/application/APPLICATION`. It is sent unencrypted, so it never contains the values
//! of environment variables or secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use common::application::process::ReleaseProcessKind;
use common::lithos_config::checkout::ConflictsByVolume;
use common::lithos_config::layers::FilesByProcess;
use common::lithos_config::set_aside::SetAsideFiles;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use crate::application::status::{ApplicationReleaseOutcome, ApplicationStatus};
use crate::instances::ServiceInstanceStatus;
use crate::schedule::rollout::RolloutSummary;

/// The request header that asks for [`ApplicationReport::written_files`], which can take seconds.
pub const WRITTEN_FILES_HEADER: &str = "verwalter-written-files";

/// The state of one application, as seen by one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationReport {
    /// The name of the responding node.
    pub node: String,
    /// The responding node's version.
    #[serde(default)]
    pub verwalter_version: String,
    /// All nodes of the cluster, including the responding node.
    pub nodes: BTreeMap<String, ApplicationReportNode>,
    pub no_leader_reason: Option<String>,
    /// The reason why the responding node cannot reload `accept.yaml` or the cluster key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules_error: Option<String>,
    /// The processes of the current release and of a release that is being rolled out.
    pub processes: BTreeMap<String, ApplicationReportProcess>,
    /// The instances on the responding node, by process.
    pub instances: BTreeMap<String, Vec<ServiceInstanceStatus>>,
    /// Whether `instances` is empty only because lithos is not reporting.
    pub has_unknown_instances: bool,
    /// The services whose files the responding node keeps, each with the mounted files that it has changed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub changed_files: FilesByProcess,
    /// Some of the files that each service has written outside its volumes on the responding node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_files: Option<FilesByProcess>,
    /// The files that the responding node keeps from replaced instances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<SetAsideFiles>,
    /// The project files for which a checkout on the responding node has a service's version, by volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checkout_conflicts: ConflictsByVolume,
    pub status: ApplicationStatus,
    pub rollout: Option<RolloutSummary>,
    /// The reason why the rollout is not advancing.
    pub wait_reason: Option<String>,
    /// The service of each domain. An empty name selects the release's only web service.
    pub domains: BTreeMap<String, String>,
    pub data_node: Option<String>,
    /// Whether the responding node is drained.
    pub is_drained: bool,
    /// The responding node's free space for volumes.
    pub free_bytes: Option<u64>,
    /// The releases, newest first.
    pub releases: Vec<ApplicationReportRelease>,
    /// The public key for which secrets are encrypted, as in a `.pub` file.
    pub secrets_key: Option<String>,
    /// The last output lines of each release job whose latest run was on the responding node.
    pub job_output: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationReportNode {
    /// The node's distribution port in the cluster's network. `None` for the responding node.
    pub address: Option<SocketAddr>,
    /// Whether the responding node can reach the node.
    pub is_reachable: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationReportProcess {
    pub kind: ReleaseProcessKind,
    /// The number of instances that the release requests.
    pub instances: u32,
    pub has_volume: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replicated: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// For a `run-` command, the services and jobs whose variables and volumes it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs_as: Option<BTreeSet<String>>,
    pub schedule: Option<String>,
    /// The number of scheduled instances by node. For a command, the nodes that can run it.
    pub placement: BTreeMap<String, u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationReportRelease {
    pub version: String,
    pub commit: Option<String>,
    pub commit_subject: Option<String>,
    /// Whether the project had uncommitted changes.
    pub dirty: bool,
    pub author: Option<String>,
    /// The name of the key that signed the release, or its fingerprint if the key has been revoked.
    pub key: String,
    pub time: UnixTime,
    /// The outcome of the rollout. `None` until the rollout has ended.
    pub result: Option<ApplicationReleaseOutcome>,
    pub reason: Option<String>,
    pub rollback_of: Option<String>,
    pub restart_of: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cancellation: bool,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub stopped_services: BTreeSet<String>,
    /// The services that this release has restarted on request. `None` if it amends no other release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted_services: Option<BTreeSet<String>>,
}

/// The effect of a `restart`, `stop` or `start` request.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ServiceChange {
    /// The name of the command.
    pub action: &'static str,
    /// Empty if the services are unknown.
    pub services: Vec<String>,
}

impl ApplicationReportRelease {
    /// Returns `None` for a deployment, rollback or cancellation.
    ///
    /// A restart, a stop and a start have the same marker, so they differ only from the release that they repeat.
    pub fn service_change(&self, releases: &[Self]) -> Option<ServiceChange> {
        let original = self.restart_of.as_ref().filter(|_| !self.is_cancellation)?;
        let original = releases.iter().find(|other| other.version == *original);
        let was_stopped = original.map(|original| original.stopped_services.clone());
        let was_stopped = was_stopped.unwrap_or_default();
        let started = &was_stopped - &self.stopped_services;
        let stopped = &self.stopped_services - &was_stopped;
        let (action, services) = match &self.restarted_services {
            _ if !started.is_empty() => ("start", started),
            Some(restarted) if !restarted.is_empty() => ("restart", restarted.clone()),
            _ if !stopped.is_empty() => ("stop", stopped),
            // The original has been deleted, and with it the names of the services that were stopped.
            Some(_) if original.is_none() => ("start", started),
            _ => ("restart", BTreeSet::new()),
        };
        Some(ServiceChange {
            action,
            services: Vec::from_iter(services),
        })
    }

    /// Returns the rollback with which an operator replaced this release after its rollout.
    /// `releases` is sorted newest first.
    pub fn undone_by<'a>(&self, releases: &'a [Self]) -> Option<&'a Self> {
        use ApplicationReleaseOutcome::{Deployed, Unstable};
        let has_run = |release: &Self| matches!(release.result, Some(Deployed | Unstable));
        let newer = releases.iter().take_while(|other| other.version != self.version);
        let successor = newer.filter(|other| has_run(other)).last()?;
        // A rollback to this release has replaced another one that never became stable.
        (has_run(self) && *successor.rollback_of.as_ref()? != self.version).then_some(successor)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stop_and_a_start_are_no_restart() {
        let releases: Vec<ApplicationReportRelease> = serde_json::from_value(json!([
            {"version": "v9", "restart_of": "v8", "is_cancellation": true},
            {"version": "v8", "restart_of": "v7"},
            {"version": "v7", "restart_of": "v6", "restarted_services": ["db"]},
            {"version": "v6", "restart_of": "v5", "stopped_services": ["db"], "restarted_services": []},
            {"version": "v5", "restart_of": "v4", "stopped_services": ["db", "worker"], "restarted_services": ["web"]},
            {"version": "v4", "restart_of": "v3", "stopped_services": ["db", "worker"], "restarted_services": []},
            {"version": "v3", "restart_of": "v2", "stopped_services": ["worker"]},
            {"version": "v2", "restart_of": "v0", "restarted_services": []},
            {"version": "v1"},
        ]))
        .unwrap();
        let changes = releases
            .iter()
            .map(|release| match release.service_change(&releases) {
                Some(change) => format!("{} {}", change.action, change.services.join(",")),
                None => "-".into(),
            });
        assert_eq!(
            Vec::from_iter(changes),
            [
                "-",
                "restart ",
                "start db",
                "start worker",
                "restart web",
                "stop db",
                "stop worker",
                "start ",
                "-"
            ]
        );
    }
}
