//! Builds status reports: announcements for peers, the report for the verwalter daemon, and rollout status
//! for clients.

use std::collections::{BTreeMap, BTreeSet};

use cluster::ClockReading;
use common::application::process::PROCESSES_VARIABLE;
use common::image::architecture::HOST_ARCHITECTURE;
use verwalter_model::application::sites::whole_domains;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::distribution::accept::DeployAcceptanceRules;
use verwalter_model::distribution::ipc::{
    DeployedReleaseSummary, ImageDistributionReport, ImageOriginAndRetention, RoleHealthLevel,
    RoleImagesAndHealth,
};
use verwalter_model::distribution::json_text::JsonText;
use verwalter_model::distribution::manifest::{CONFIGURATION, SignedReleaseManifest, application_of};
use verwalter_model::distribution::messages::{
    ActiveAppVersionHealth, NodeReleaseAnnouncement, NodeRolloutStatus, ReleaseRolloutStatus,
};
use verwalter_model::distribution::release_variables;
use verwalter_model::distribution::sandbox_rules::ApplicationSettingsByName;
use verwalter_model::distribution::version;

use super::ImageDistributionProcess;

/// Returns the name of the key that signed `release`, or its fingerprint if the key is unknown.
pub fn signer_name<'a>(rules: &'a DeployAcceptanceRules, release: &'a SignedReleaseManifest) -> &'a str {
    rules
        .find_signer(&release.manifest.key)
        .map_or(&release.manifest.key, |authorized| &authorized.name)
}

fn applications(role: &RoleImagesAndHealth) -> impl Iterator<Item = &str> {
    role.images.iter().filter_map(|image| application_of(image))
}

/// The dependencies of a first release's job start while the role has no version. `deploy` must show their errors
/// and their failing checks.
fn is_unready_before_first_release(
    process: &ImageDistributionProcess,
    application: &str,
    role: &RoleImagesAndHealth,
) -> bool {
    role.version.is_none()
        && (matches!(role.state, RoleHealthLevel::Failing(_)) || !role.pending_checks.is_empty())
        && process.inputs.application_status.contains_key(application)
        && applications(role).any(|name| name == application)
}

/// Returns the active version of each application on this node, with its health. Several roles (scheduled
/// services) may use different versions of one application. In that case, the newest version is reported,
/// with the worst health among the roles that use it.
pub(super) fn active_versions(
    process: &ImageDistributionProcess,
) -> BTreeMap<String, ActiveAppVersionHealth> {
    let mut roles_by_image_owner = BTreeMap::<&str, Vec<&RoleImagesAndHealth>>::new();
    for role in process.inputs.roles.values() {
        for owner in BTreeSet::from_iter(applications(role)) {
            roles_by_image_owner.entry(owner).or_default().push(role);
        }
    }
    let running = |application: &str| {
        // The releases of a copy also have images of its parent.
        let releases = process.store.releases.for_application(application);
        let images = releases.iter().flat_map(|release| release.image_names());
        let owners = BTreeSet::from_iter(
            images
                .filter_map(|image| application_of(image))
                .chain([application]),
        );
        let roles = owners
            .into_iter()
            .filter_map(|owner| roles_by_image_owner.get(owner));
        let versions = roles.flatten().filter_map(|role| {
            let recency = match process.store.releases.for_role(application, role) {
                Some(release) => release.recency(),
                None if is_unready_before_first_release(process, application, role) => (0, ""),
                None => return None,
            };
            Some((
                recency,
                &role.state,
                role.is_observed,
                &role.pending_checks,
                &role.oom_kills,
            ))
        });
        let ((_, version), state, is_observed, pending_checks, oom_kills) = versions.max()?;
        Some((
            application.into(),
            ActiveAppVersionHealth {
                version: version.into(),
                state: state.clone(),
                is_observed,
                pending_checks: pending_checks.clone(),
                oom_kills: oom_kills.clone(),
            },
        ))
    };
    roles_by_image_owner.keys().copied().filter_map(running).collect()
}

pub(super) fn build_announcement(
    process: &ImageDistributionProcess,
    mut active: BTreeMap<String, ActiveAppVersionHealth>,
    now: ClockReading,
) -> NodeReleaseAnnouncement {
    let store = &process.store;
    active.extend(
        process
            .installer
            .status(store)
            .map(|running| (CONFIGURATION.into(), running)),
    );
    let mut announcement = NodeReleaseAnnouncement {
        node: process.settings.hostname.clone(),
        zone: process.settings.zone.clone(),
        verwalter_version: env!("CARGO_PKG_VERSION").into(),
        architecture: HOST_ARCHITECTURE.into(),
        emulated_architectures: process.emulated_architectures.clone(),
        accepted_applications: store.accepted_applications.clone(),
        versions: store.releases.precedence_keys(),
        applications: process.applications.settings.clone(),
        images: store.available_fractions(),
        image_errors: store.image_errors(),
        unavailable_images: BTreeSet::new(),
        active_uploads: store.active_uploads(now.monotonic),
        active_versions: active,
        grants: Some(process.rules.grants()),
        key_revocations: process.revoked_keys.records().clone(),
        activation: process.inputs.activation.clone(),
        pending_restarts: super::configuration::local_pending_restarts(process),
        proxy: process.inputs.proxy.clone(),
        persistent: process.persistent_configs.clone(),
    };
    for (application, (release, reason)) in &process.rejected_releases {
        // If this node has rejected a release, keep reporting the rejection to the peers until a newer
        // release of the application is deployed.
        if store
            .releases
            .for_application(application)
            .first()
            .is_none_or(|newest| newest.recency() <= release.recency())
        {
            announcement
                .image_errors
                .insert(release.image().name.clone(), reason.clone());
        }
    }
    for image in store.stalled_images(now.monotonic) {
        if let Some(reason) = unavailable_image_error(process, &image, announcement.image_fraction(&image)) {
            announcement.unavailable_images.insert(image.clone());
            announcement.image_errors.insert(image, reason);
        }
    }
    announcement
}

/// Returns an error message if `image` cannot be downloaded from anywhere: no reachable node has the complete
/// image, and no client is uploading it.
fn unavailable_image_error(process: &ImageDistributionProcess, image: &str, fraction: f64) -> Option<String> {
    if process.exchange.announcements().any(|announcement| {
        let is_ahead =
            announcement.image_fraction(image) > fraction && !announcement.image_errors.contains_key(image);
        is_ahead || announcement.image_fraction(image) >= 1.0 || announcement.active_uploads.contains(image)
    }) {
        return None;
    }
    let unreachable = process
        .exchange
        .unreachable_peers()
        .filter(|(_, announcement)| announcement.image_fraction(image) > fraction);
    let unreachable: Vec<&str> = unreachable.map(|(name, _)| &**name).collect();
    let restart_hint = if unreachable.is_empty() {
        String::new()
    } else {
        format!(", or bring back {}", unreachable.join(" or "))
    };
    let percent = (fraction * 100.0) as u64;
    Some(format!(
        "only {percent} % of {image} is on this node, and no reachable node has the rest; deploy it again{restart_hint}"
    ))
}

/// Returns whether `image` has never been complete on any node, so that no schedule can have used it.
fn is_abandoned_upload(process: &ImageDistributionProcess, image: &str) -> bool {
    let mut unreachable = process.exchange.unreachable_peers();
    process
        .exchange
        .local_announcement()
        .unavailable_images
        .contains(image)
        && !process.store.is_needed(image)
        && !unreachable.any(|(_, announcement)| announcement.image_fraction(image) >= 1.0)
}

pub(super) fn build_report(process: &ImageDistributionProcess) -> ImageDistributionReport {
    let (mut report, store) = (ImageDistributionReport::default(), &process.store);
    let all: Vec<&NodeReleaseAnnouncement> = process.exchange.announcements().collect();
    for (image, release) in store
        .image_releases()
        .filter(|(_, release)| !release.is_configuration())
    {
        let fractions = all
            .iter()
            .filter_map(|announcement| Some((announcement.node.clone(), *announcement.images.get(image)?)));
        report.images.insert(image.clone(), fractions.collect());
        let details = ImageOriginAndRetention {
            version: release.manifest.version.clone(),
            by: signer_name(&process.rules, release).into(),
            retention: store.path(image).map(|_| process.retention.reason(image)),
        };
        report.notes.insert(image.clone(), details);
    }
    // Include unreachable nodes, so that a short outage does not hide a release from the scheduler.
    let all_nodes: Vec<&NodeReleaseAnnouncement> = all
        .into_iter()
        .chain(
            process
                .exchange
                .unreachable_peers()
                .map(|(_, announcement)| announcement),
        )
        .collect();
    report.deployments.applications = scheduled_applications(process, &all_nodes);
    for application in store.releases.applications() {
        if application != CONFIGURATION {
            add_releases(&mut report, process, application, &all_nodes);
        }
    }
    report.zones = all_nodes
        .iter()
        .filter(|announcement| !announcement.zone.is_empty())
        .map(|announcement| (announcement.node.clone(), announcement.zone.clone()))
        .collect();
    let errors = [
        process.rules_error.as_ref(),
        process.installer.error(),
        process.retention.error(),
        process.revoked_keys.error(),
    ];
    let errors = errors.into_iter().flatten().chain(&process.rules.problems);
    let errors = errors.chain(process.applications.errors.values());
    let local = process.exchange.local_announcement();
    let image_errors = local
        .image_errors
        .iter()
        .filter(|(image, _)| !is_abandoned_upload(process, image));
    report.errors = errors
        .chain(image_errors.map(|(_, error)| error))
        .cloned()
        .collect();
    report.errors.extend(process.exchange.ban_messages());
    report
        .errors
        .extend(version::check_nodes(outdated_nodes(process)).err());
    report.image_dirs.clone_from(&store.image_dirs);
    let configuration = process.installer.status(store);
    report.configuration = configuration
        .filter(|active| active.state == RoleHealthLevel::Running)
        .map(|active| active.version);
    if let Some(newest) = store.releases.for_application(CONFIGURATION).first() {
        report.configuration_deployed_at = store.releases.deployed_at(newest);
    }
    report
}

/// Returns the applications that the scheduler must run if this node is the leader.
fn scheduled_applications(
    process: &ImageDistributionProcess,
    nodes: &[&NodeReleaseAnnouncement],
) -> ApplicationSettingsByName {
    let mut applications = ApplicationSettingsByName::new();
    // A node that has just joined may become the leader before it has received the sandbox files.
    if !process.installer.has_installed_sandboxes() {
        let peers = nodes.iter().filter(|peer| peer.node != process.settings.hostname);
        applications.extend(peers.flat_map(|peer| peer.applications.clone()));
    }
    applications.extend(process.applications.settings.clone());
    applications.retain(|name, _| !process.removals.is_stopping(name));
    applications
}

/// Returns the variables of `release` that may be passed to the scheduler. If the release was signed with a
/// deploy key, the variables that only an owner key may set are removed.
///
/// The check at upload time is not enough, because a stored manifest may predate that check.
/// An unknown key is treated as a deploy key, because it may be a
/// revoked deploy key.
fn scheduler_variables(
    release: &SignedReleaseManifest,
    by_owner: bool,
    is_application: bool,
    warnings: &mut Vec<String>,
) -> JsonText {
    let rejected = release.restricted_variables();
    let is_permitted = rejected.is_empty() || by_owner;
    // The built-in scheduler relies on the validation that only format 2 has.
    let is_unvalidated = is_application && release.processes().is_none();
    if is_permitted && !is_unvalidated {
        return release.variables_text().clone();
    }
    let mut variables = release.manifest.variables.clone();
    if !is_permitted {
        warnings.push(format!(
            "ignoring the variables {rejected:?} of release {}, because only an owner's key may set them; to \
             apply them, deploy again with an owner's key",
            release.name()
        ));
        variables = release_variables::permitted_variables(release);
    }
    if is_unvalidated {
        variables.remove(PROCESSES_VARIABLE);
    }
    JsonText::new(&variables)
}

/// Adds the usable releases of `application` to `report`. A release is included if each of its images is
/// complete on one of `nodes` or needed by this node.
fn add_releases(
    report: &mut ImageDistributionReport,
    process: &ImageDistributionProcess,
    application: &str,
    nodes: &[&NodeReleaseAnnouncement],
) {
    let oldest_first = process
        .store
        .releases
        .for_application(application)
        .into_iter()
        .rev();
    for (sequence, release) in (1..).zip(oldest_first) {
        let is_usable = |image: &String| {
            process.store.is_needed(image) || nodes.iter().any(|node| node.image_fraction(image) >= 1.0)
        };
        if !release.image_names().all(is_usable) {
            continue;
        }
        add_release(report, &process.rules, release, sequence);
        let persistent = release.image_names().filter_map(|image| {
            let configs = nodes.iter().find_map(|node| node.persistent.get(image))?;
            Some((image.clone(), configs.clone()))
        });
        report.deployments.persistent.extend(persistent);
    }
}

/// Adds the variables and the metadata of `release` to `report`. `sequence` is the release's position in the
/// deployment order of its application.
fn add_release(
    report: &mut ImageDistributionReport,
    rules: &DeployAcceptanceRules,
    release: &SignedReleaseManifest,
    sequence: usize,
) {
    let (application, version) = (&release.manifest.application, &release.manifest.version);
    let by_owner = rules.is_signed_by_owner(release);
    let is_application = report.deployments.applications.contains_key(application);
    // The operator's templates may pass variables to a shell, and typed variables can contain any character.
    if release.processes().is_some() && !is_application && !by_owner {
        return;
    }
    let variables = scheduler_variables(release, by_owner, is_application, &mut report.restricted_releases);
    let versions = report.versions.entry(application.clone()).or_default();
    versions.insert(version.clone(), variables);
    let info = DeployedReleaseSummary {
        image: release.image().name.clone(),
        sequence,
        supersedes: release.manifest.supersedes,
        by_owner,
    };
    let releases = report
        .deployments
        .releases
        .entry(application.clone())
        .or_default();
    releases.insert(version.clone(), info);
}

/// Returns the reachable nodes whose verwalter is too old. A lost node must not block deployments.
pub fn outdated_nodes(process: &ImageDistributionProcess) -> BTreeSet<String> {
    let nodes = process.exchange.announcements();
    let old = nodes.filter(|node| !node.node.is_empty() && !version::is_supported(&node.verwalter_version));
    old.map(|node| node.node.clone()).collect()
}

pub(super) fn is_complete_somewhere(process: &ImageDistributionProcess, image: &str) -> bool {
    let mut nodes = process.exchange.announcements();
    nodes.any(|node| node.image_fraction(image) >= 1.0)
}

/// Returns `None` if the sandbox of `application` does not have the key `application`.
pub fn application_status(
    process: &ImageDistributionProcess,
    application: &str,
) -> Option<ApplicationStatus> {
    process.applications.get(application)?;
    Some(
        process
            .inputs
            .application_status
            .get(application)
            .cloned()
            .unwrap_or_default(),
    )
}

fn complete_copies(process: &ImageDistributionProcess, release: &SignedReleaseManifest) -> usize {
    let nodes = process
        .exchange
        .announcements()
        .filter(|node| node.versions.contains_key(&release.name()));
    nodes
        .filter(|node| {
            release
                .image_names()
                .all(|image| node.image_fraction(image) >= 1.0)
        })
        .count()
}

pub(super) fn rollout_status(
    process: &mut ImageDistributionProcess,
    release: &SignedReleaseManifest,
) -> ReleaseRolloutStatus {
    let application = &release.manifest.application;
    let versions = &process.store.releases;
    let mut nodes: BTreeMap<String, NodeRolloutStatus> = BTreeMap::new();
    for (name, roles) in process.schedule_reader.roles() {
        let newest = roles
            .iter()
            .filter_map(|role| versions.for_role(application, role))
            .map(|release| release.recency())
            .max();
        if let Some((_, version)) = newest {
            let reason =
                Some("the node is unreachable, or accepts no images because it has no accept.yaml".into());
            nodes.insert(
                name.clone(),
                NodeRolloutStatus {
                    scheduled: Some(version.into()),
                    error: reason,
                    ..NodeRolloutStatus::default()
                },
            );
        }
    }
    for name in process.exchange.pending_peers() {
        nodes.entry(name.clone()).or_default().error = None;
    }
    for announcement in process.exchange.announcements() {
        let accepts = announcement.accepted_applications.contains(application);
        if accepts || nodes.contains_key(&announcement.node) {
            let node = nodes.entry(announcement.node.clone()).or_default();
            let refusal = (!accepts).then(|| {
                format!("the node does not accept {application}; check its accept.yaml and sandboxes")
            });
            let fractions = release
                .image_names()
                .map(|image| announcement.image_fraction(image));
            node.image_fraction = fractions.sum::<f64>() / release.images().len() as f64;
            let error = release.image_names().find_map(|image| {
                // A peer may have reported the error before the upload finished.
                let is_stale =
                    announcement.unavailable_images.contains(image) && is_complete_somewhere(process, image);
                announcement.image_errors.get(image).filter(|_| !is_stale)
            });
            node.error = refusal.or(error.cloned());
            node.active_version = announcement.active_versions.get(application).cloned();
            let proxy = announcement
                .proxy
                .as_ref()
                .zip(process.applications.get(application));
            node.unverified_domains = proxy
                .map(|(proxy, _)| proxy.unverified_domains.clone())
                .unwrap_or_default();
            node.proxy_error = proxy.and_then(|(proxy, settings)| match settings.own_proxy {
                true => proxy.error.clone(),
                false => proxy.error_for(whole_domains(&settings.domains)),
            });
        }
    }
    let mut roles = process
        .inputs
        .roles
        .iter()
        .filter(|(_, role)| applications(role).any(|name| name == application));
    let (rollouts, settings) = (&process.inputs.rollouts, process.applications.get(application));
    let newer = versions
        .for_application(application)
        .into_iter()
        .take_while(|other| other.recency() > release.recency());
    ReleaseRolloutStatus {
        lacks_quorum: settings.is_some() && complete_copies(process, release) < process.inputs.write_quorum,
        nodes,
        unreachable_nodes: process
            .exchange
            .unreachable_peers()
            .map(|(name, _)| name.clone())
            .collect(),
        no_leader_reason: process.inputs.no_leader_reason.clone(),
        rollout: rollouts
            .get(application)
            .or_else(|| roles.find_map(|(name, _)| rollouts.get(name)))
            .cloned(),
        newer_versions: newer.map(|other| other.manifest.version.clone()).collect(),
        content: Some(release.manifest.content_digest()),
        unrevoked_keys: None,
        pending_restarts: BTreeSet::new(),
        application: application_status(process, application),
        domains: Vec::from_iter(
            settings
                .into_iter()
                .flat_map(|settings| whole_domains(&settings.domains).cloned()),
        ),
    }
}

#[cfg(test)]
mod tests {
    use common::secrets::openssh;
    use sys::testing::TestTempDir;
    use verwalter_model::testing::{keys, load_rules, sample_manifest};

    use super::*;

    #[test]
    fn a_stored_release_sets_control_variables_only_if_an_owner_signed_it() {
        let dir = TestTempDir::new();
        let rules = load_rules(&dir.0, "").unwrap().unwrap();
        let [owner, other] = &keys()[..] else {
            unreachable!()
        };
        for (signer, claimed_signer, is_allowed) in
            [(owner, owner, true), (other, other, false), (other, owner, false)]
        {
            let mut manifest = sample_manifest("v7");
            manifest.variables.insert("template".into(), "proxy/v1".into());
            manifest.key = openssh::fingerprint(claimed_signer.public());
            let release = SignedReleaseManifest::new(manifest, signer).unwrap();
            let mut report = ImageDistributionReport::default();
            add_release(&mut report, &rules, &release, 1);
            assert_eq!(report.deployments.releases["shop"]["v7"].by_owner, is_allowed);
            let variables = report.versions["shop"]["v7"].to_value();
            let variables = variables.as_object().unwrap();
            let warnings = &report.restricted_releases;
            assert_eq!(
                (variables.contains_key("template"), warnings.is_empty()),
                (is_allowed, is_allowed)
            );
            assert!(variables.contains_key("image") && variables.contains_key("n"));
        }
    }
}
