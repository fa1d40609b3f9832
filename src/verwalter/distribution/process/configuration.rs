//! Extends the rollout status of a configuration with each node's activation report and pending key
//! revocations.

use std::collections::{BTreeMap, BTreeSet};

use super::DistributionProcess;
use crate::verwalter::distribution::ipc::RoleRunState;
use crate::verwalter::distribution::manifest::{SignedRelease, CONFIGURATION};
use crate::verwalter::distribution::messages::{NodeAnnouncement, ReleaseRolloutStatus};

/// Adds activation reports and unrevoked keys to `status`, the rollout status of the configuration `release`.
pub(super) fn complete_status(
    process: &mut DistributionProcess,
    release: &SignedRelease,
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
    process: &DistributionProcess,
    release: &SignedRelease,
    status: &ReleaseRolloutStatus,
) -> BTreeMap<String, BTreeSet<String>> {
    // Release 0.10.0 does not report its keys, only the configuration that it has installed.
    let is_confirmed_by_version = |announcement: &NodeAnnouncement| {
        let installed = announcement
            .active_versions
            .get(CONFIGURATION)
            .filter(|active| active.state == RoleRunState::Running);
        announcement.grants.is_none()
            && installed.is_some_and(|active| {
                active.version == release.manifest.version || status.newer_versions.contains(&active.version)
            })
    };
    // A node that is up but has never answered on this port has no accept.yaml, so it accepts no key at all.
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
