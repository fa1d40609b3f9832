//! The node's side of a configuration deployment: describes the active configuration to the client, refuses
//! concurrent deployments, and reports whether the new configuration has taken effect on each node.

use std::collections::{BTreeMap, BTreeSet};

use cluster::ClockReading;
use verwalter_model::application::summary::ApplicationSummary;
use verwalter_model::distribution::manifest::{CONFIGURATION, ReleaseManifest, SignedReleaseManifest};
use verwalter_model::distribution::messages::{
    ActiveConfiguration, NodeReleaseAnnouncement, ReleaseRolloutStatus,
};
use verwalter_model::distribution::revisions::ConfigListings;
use verwalter_model::distribution::sandbox_rules::{SANDBOXES_DIR, startup_fingerprints};

use super::ImageDistributionProcess;
use crate::distribution::process::report_api::instance_reader;

/// Describes the active configuration. `installed` is the content of this node's directories.
pub(super) fn describe(
    process: &ImageDistributionProcess,
    installed: &ConfigListings,
) -> ActiveConfiguration {
    let store = &process.store.releases;
    let releases = store.for_application(CONFIGURATION);
    let recorded = releases
        .iter()
        .find_map(|release| release.manifest.revisions.as_ref());
    let mut revisions = recorded.cloned().unwrap_or_default();
    match releases.first().filter(|_| recorded.is_some()) {
        // No checkout has a revision yet, so the existing files count as older than all checkouts.
        None => revisions.record(installed, 0),
        // The newest stored configuration does not record its changes.
        Some(newest) if newest.manifest.revisions.is_none() => {
            revisions.record(installed, newest.manifest.signed_at_secs)
        }
        Some(_) => {}
    }
    let applications = process.applications.settings.clone();
    let sandboxes = process.rules.directories().get(SANDBOXES_DIR);
    let mut startup_fingerprints = sandboxes.map(|dir| startup_fingerprints(dir)).unwrap_or_default();
    startup_fingerprints
        .retain(|name, _| applications.contains_key(name) && !store.for_application(name).is_empty());
    let data_node = |name: &String| {
        Some((
            name.clone(),
            super::reports::application_status(process, name)?.data_node()?,
        ))
    };
    let summary = |name: &String| {
        let (inputs, status) = (&process.inputs, process.inputs.application_status.get(name)?);
        let has_leader = inputs.no_leader_reason.is_none();
        Some((
            name.clone(),
            ApplicationSummary::new(status, inputs.rollouts.get(name), has_leader),
        ))
    };
    ActiveConfiguration {
        summaries: applications.keys().filter_map(summary).collect(),
        data_nodes: (process.inputs.former_data_nodes.clone().into_iter())
            .chain(applications.keys().filter_map(data_node))
            .collect(),
        revisions,
        applications,
        startup_fingerprints,
        pending_restarts: pending_restarts(process),
    }
}

/// Fails if `release` is a configuration that was checked against another one than `newest`.
pub(super) fn check_base(release: &ReleaseManifest, newest: Option<&ReleaseManifest>) -> Result<(), String> {
    match newest.filter(|_| release.revisions.is_some()) {
        Some(newest) if release.based_on.as_ref() != Some(&newest.version) => Err(format!(
            "nothing was deployed, because the configuration {} arrived in the meantime; run the command again",
            newest.version
        )),
        _ => Ok(()),
    }
}

/// Checks whether the containers of changed sandboxes have restarted.
pub(super) fn observe_restarts(process: &mut ImageDistributionProcess, now: ClockReading) {
    if local_pending_restarts(process).is_empty() {
        return;
    }
    let mut lithos = instance_reader(process);
    let instances = lithos.poll(|_| true, now);
    if lithos.is_reporting() {
        process.installer.sandbox_changes.drop_applied(&instances);
    }
}

/// Returns the applications with containers on this node that still use an earlier sandbox.
pub(super) fn local_pending_restarts(process: &ImageDistributionProcess) -> BTreeSet<String> {
    let applications = process.applications.settings.keys();
    applications
        .filter(|name| process.installer.sandbox_changes.contains(name))
        .cloned()
        .collect()
}

fn pending_restarts(process: &ImageDistributionProcess) -> BTreeSet<String> {
    let nodes = process.exchange.announcements();
    nodes.flat_map(|node| node.pending_restarts.clone()).collect()
}

/// Completes `status`, the rollout status of the configuration deployment `release`. For each node, adds
/// whether the node works with the new configuration, and which revoked deploy keys it may still accept.
pub(super) fn complete_status(
    process: &mut ImageDistributionProcess,
    release: &SignedReleaseManifest,
    status: &mut ReleaseRolloutStatus,
) {
    for announcement in process.exchange.announcements() {
        if let Some(node) = status.nodes.get_mut(&announcement.node) {
            node.activation = Some(announcement.activation.clone());
        }
    }
    status.pending_restarts = pending_restarts(process);
    if release.manifest.directories.iter().any(|name| name == "keys") {
        let unrevoked = unrevoked_keys(process);
        if unrevoked.is_empty() && process.exchange.pending_peers().next().is_none() {
            process.revocations.clear();
        }
        status.unrevoked_keys = Some(unrevoked);
    }
}

/// Returns the unreachable nodes that may accept deploy keys, each with its last announcement.
pub(super) fn unreachable_key_holders(
    process: &ImageDistributionProcess,
) -> impl Iterator<Item = (&String, &NodeReleaseAnnouncement)> {
    // A node that is up but has never responded on the distribution port has no `accept.yaml`.
    process
        .exchange
        .unreachable_peers()
        .filter(move |(node, announcement)| {
            !announcement.node.is_empty() || process.inputs.unreachable_nodes.contains(*node)
        })
}

fn unrevoked_keys(process: &ImageDistributionProcess) -> BTreeMap<String, BTreeSet<String>> {
    let nodes = process
        .exchange
        .announcements()
        .map(|announcement| (&announcement.node, announcement))
        .chain(unreachable_key_holders(process));
    nodes
        .map(|(node, announcement)| {
            (
                node.clone(),
                process.revocations.accepted_by(announcement.grants.as_ref()),
            )
        })
        .filter(|(_, keys)| !keys.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use verwalter_model::testing::sample_manifest;

    use super::*;

    #[test]
    fn a_concurrent_deployment_is_refused_if_it_has_revisions() {
        let [first, second, mut third] = ["v1", "v2", "v3"].map(sample_manifest);
        assert_eq!(check_base(&third, Some(&second)), Ok(()));
        (third.based_on, third.revisions) = (Some("v1".into()), Some(Default::default()));
        assert_eq!(check_base(&third, Some(&first)), Ok(()));
        assert!(
            check_base(&third, Some(&second))
                .unwrap_err()
                .contains("v2 arrived")
        );
    }
}
