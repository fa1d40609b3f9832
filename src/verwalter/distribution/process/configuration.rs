//! Extends the rollout status of a configuration deployment. For each node, the status then shows whether the
//! scheduler and the roles (applications) work with the new configuration, and which revoked deploy keys the
//! node may still accept.

use std::collections::{BTreeMap, BTreeSet};

use super::ImageDistributionProcess;
use crate::verwalter::distribution::ipc::RoleHealthLevel;
use crate::verwalter::distribution::manifest::{SignedReleaseManifest, CONFIGURATION};
use crate::verwalter::distribution::messages::{NodeReleaseAnnouncement, ReleaseRolloutStatus};

/// Completes `status`, the rollout status of the configuration deployment `release`. For each node, adds
/// whether the node works with the new configuration, and which revoked deploy keys it may still accept.
pub(super) fn complete_status(
    process: &mut ImageDistributionProcess,
    release: &SignedReleaseManifest,
    status: &mut ReleaseRolloutStatus,
) {
    for announcement in process.exchange.announcements() {
        if let Some(node) = status.nodes.get_mut(&announcement.node) {
            node.activation.clone_from(&announcement.activation);
        }
    }
    if release.manifest.directories.iter().any(|name| name == "keys") {
        let unrevoked = unrevoked_keys(process, release, status);
        if unrevoked.is_empty() && process.exchange.pending_peers().next().is_none() {
            process.revocations.clear();
        }
        status.unrevoked_keys = Some(unrevoked);
    }
}

fn unrevoked_keys(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
    status: &ReleaseRolloutStatus,
) -> BTreeMap<String, BTreeSet<String>> {
    // A node that runs verwalter 0.10.0 does not report which deploy keys it accepts. For such a node, use
    // the version of its installed configuration to decide whether it has received the key revocation.
    let is_confirmed_by_version = |announcement: &NodeReleaseAnnouncement| {
        let installed = announcement
            .active_versions
            .get(CONFIGURATION)
            .filter(|active| active.state == RoleHealthLevel::Running);
        announcement.grants.is_none()
            && installed.is_some_and(|active| {
                active.version == release.manifest.version || status.newer_versions.contains(&active.version)
            })
    };
    // Skip a node that is up but has never responded on the distribution port. Such a node has no
    // `accept.yaml`, so it accepts no deploy key at all.
    let unreachable = process.exchange.unreachable_peers();
    let unreachable = unreachable.filter(|(node, announcement)| {
        !announcement.node.is_empty() || process.inputs.unreachable_nodes.contains(*node)
    });
    let nodes = process
        .exchange
        .announcements()
        .map(|announcement| (&announcement.node, announcement))
        .chain(unreachable);
    nodes
        .filter(|(_, announcement)| !is_confirmed_by_version(announcement))
        .map(|(node, announcement)| {
            (
                node.clone(),
                process.revocations.accepted_by(announcement.grants.as_ref()),
            )
        })
        .filter(|(_, keys)| !keys.is_empty())
        .collect()
}
