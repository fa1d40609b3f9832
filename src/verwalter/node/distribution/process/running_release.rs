//! Describes the running release of an application, and protects its volumes from a new release.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cluster::http::HttpResponse;
use common::application::process::{
    DeployedApplication, MOUNT_KINDS_VARIABLE, RULES_VARIABLE, ReleaseProcess, ReleaseProcessKind,
    ReleaseProcesses,
};
use common::application::replicas::check_conversion;
use common::lithos_config::container::container_file_path;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::parse;
use common::lithos_config::sandbox::HOST_PATH_KEYS;
use serde_json::json;
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::version;

use super::deploy_api::RequestedParts;
use super::report_api;
use crate::distribution::process::routes::DistributionApiResult;
use crate::distribution::process::{ImageDistributionProcess, deploy_api, reports};
use crate::distribution::volume_rules::{detached, needs_container_file, processes_with_volumes, volumes_of};

/// Returns the running release, followed by a release that is being rolled out. Fails if they are unknown.
pub fn active_releases<'a>(
    process: &'a ImageDistributionProcess,
    application: &str,
) -> Result<Vec<&'a SignedReleaseManifest>, String> {
    if process.applications.get(application).is_none() {
        return process
            .applications
            .errors
            .get(application)
            .cloned()
            .map_or(Ok(Vec::new()), Err);
    }
    let (inputs, releases) = (&process.inputs, &process.store.releases);
    let unknown = |missing: &str| {
        format!(
            "cannot determine the running release of {application}: {} has not received {missing}; check \
             `verwalter status` there and try again",
            process.settings.hostname
        )
    };
    if !inputs.application_status.contains_key(application) {
        return Err(unknown("a schedule with this application"));
    }
    let rollout = inputs.rollouts.get(application).into_iter();
    let mut versions = Vec::from_iter(rollout.flat_map(|rollout| [&rollout.from, &rollout.to]));
    versions.dedup();
    let find = |version: &String| {
        releases
            .get(&format!("{application}/{version}"))
            .map(|release| &**release)
            .ok_or_else(|| unknown(version))
    };
    versions
        .into_iter()
        .filter(|version| !version.is_empty())
        .map(find)
        .collect()
}

/// Responds with status 503 if another node or a later request may succeed.
pub fn describe(process: &mut ImageDistributionProcess, application: &str) -> DistributionApiResult {
    report_api::require_sandbox(process, application)?;
    process.applications.refresh();
    if let Some(reason) = &process.inputs.no_leader_reason {
        return Err((
            503,
            format!("cannot determine the running release of {application}: {reason}"),
        ));
    }
    let settings = process.applications.get(application);
    let mut deployed = DeployedApplication {
        domains: settings
            .map(|settings| settings.domains.clone())
            .unwrap_or_default(),
        stripped_routes: settings
            .into_iter()
            .flat_map(|settings| &settings.sites)
            .flat_map(|(domain, site)| {
                site.strip_prefixes
                    .iter()
                    .map(move |path| format!("{domain}{path}"))
            })
            .collect(),
        has_own_proxy: settings.is_some_and(|settings| settings.own_proxy),
        has_other_sites: process
            .applications
            .settings
            .iter()
            .any(|(name, other)| name != application && (other.own_proxy || !other.domains.is_empty())),
        published_ports: settings
            .into_iter()
            .flat_map(|settings| &settings.ports)
            .map(|port| {
                (
                    format!("{}:{}/{}", port.service, port.service_port, port.protocol),
                    port.port,
                )
            })
            .collect(),
        host_ports: settings
            .map(|settings| settings.host_ports.clone())
            .unwrap_or_default(),
        copy_of: settings.and_then(|settings| settings.copy_of.clone()),
        network: settings.map(|settings| settings.network.clone()),
        ..DeployedApplication::default()
    };
    if let Some(release) = active_releases(process, application)
        .map_err(|reason| (503, reason))?
        .first()
    {
        let origin = release.manifest.origin();
        let variables = &release.manifest.variables;
        deployed.version = Some(release.manifest.version.clone());
        deployed.rules = RULES_VARIABLE.get(variables);
        deployed.commit = origin.commit;
        deployed.is_dirty = origin.is_dirty;
        deployed.mount_kinds = MOUNT_KINDS_VARIABLE.get(variables).unwrap_or_default();
        deployed.processes =
            processes_with_volumes(release, &process.store).map_err(|reason| (503, reason))?;
    }
    let mut response = json!(deployed);
    response[version::DNS_FLAG] = true.into();
    Ok(HttpResponse::json(&response))
}

fn omits_volumes(release: &SignedReleaseManifest) -> bool {
    let mut processes = release.processes().into_iter().flatten();
    processes.any(|(_, process)| needs_container_file(process))
}

/// The images of a deployment, which have its container files, are not on the node yet.
fn has_unknown_volumes(release: &SignedReleaseManifest) -> bool {
    omits_volumes(release) && release.manifest.release().kind.repeated_version().is_none()
}

/// Checks the volumes of a deployment that does not list them. Returns the blocks that the check needs first, if any.
pub fn check_container_files(
    process: &mut ImageDistributionProcess,
    release: &SignedReleaseManifest,
) -> DistributionApiResult<RequestedParts> {
    let mut requested = RequestedParts::new();
    let active = active_releases(process, &release.manifest.application).unwrap_or_default();
    if !has_unknown_volumes(release) || active.into_iter().all(omits_volumes) {
        return Ok(requested);
    }
    let mut processes = release.processes().cloned().unwrap_or_default();
    for image in release.images() {
        let mut users = BTreeMap::new();
        for (name, user) in processes
            .iter_mut()
            .filter(|(_, user)| needs_container_file(user) && user.image == image.name)
        {
            users.insert(
                PathBuf::from(container_file_path(name, false).trim_start_matches('/')),
                user,
            );
        }
        if users.is_empty() {
            continue;
        }
        let layout = deploy_api::stored_index(&process.store, image)?;
        match process
            .inspector
            .read(image, &layout, |path| users.contains_key(path))
        {
            Ok(files) => {
                for (path, user) in users {
                    user.volumes = files
                        .get(&path)
                        .and_then(|content| Some(volumes_of(&parse("", content).ok()?)))
                        .unwrap_or_default();
                }
            }
            Err(blocks) => drop(requested.insert(image.name.clone(), blocks)),
        }
    }
    if requested.is_empty() {
        check_volumes(process, release, Some(&processes))?;
    }
    Ok(requested)
}

/// Fails if `release` detaches a volume without a confirmation. Status 507 makes a client try the next node.
///
/// `inspected` has the processes with the volumes from [`check_container_files`].
pub fn check_volumes(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
    inspected: Option<&ReleaseProcesses>,
) -> DistributionApiResult<()> {
    let (manifest, application) = (&release.manifest, &release.manifest.application);
    let is_first = process.store.releases.for_application(application).is_empty()
        && !process.inputs.rollouts.contains_key(application);
    if is_first || release.processes().is_none() {
        return Ok(());
    }
    let with_volumes =
        |release| processes_with_volumes(release, &process.store).map_err(|reason| (507, reason));
    let kind = manifest.release().kind;
    let repeated = kind.repeated_version();
    let has_unknown_volumes = has_unknown_volumes(release);
    let (mut lost, mut in_use) = (BTreeMap::new(), BTreeSet::new());
    let mut may_attach = repeated.is_some();
    for running in active_releases(process, application).map_err(|reason| (507, reason))? {
        // A script that never lists its volumes manages them itself.
        let are_unlisted = has_unknown_volumes && omits_volumes(running);
        if are_unlisted || repeated == Some(&running.manifest.version) {
            may_attach = false;
            continue;
        }
        let old = with_volumes(running)?;
        in_use.extend(
            old.values()
                .flat_map(ReleaseProcess::volume_names)
                .map(String::from),
        );
        if let Some(new) = release.processes() {
            check_conversion(&old, new).map_err(|reason| (409, reason))?;
        }
        if old.values().all(|process| process.volumes.is_empty()) {
            continue;
        }
        match inspected {
            Some(new) => lost.extend(detached(&old, new)),
            None if has_unknown_volumes => {}
            None => lost.extend(detached(&old, &with_volumes(release)?)),
        }
    }
    let attached = match may_attach {
        true => attached_volumes(&with_volumes(release)?, &in_use),
        false => Vec::new(),
    };
    // The confirmation of a detached volume also covers the one that it had replaced.
    if lost.is_empty() {
        return check_attached_volumes(release, &attached);
    }
    let options = Vec::from_iter(lost.keys().map(|name| format!("--detach-volume {name}"))).join(" ");
    lost.retain(|name, _| {
        !manifest
            .detached_volumes
            .as_ref()
            .is_some_and(|names| names.contains(name))
    });
    if lost.is_empty() {
        return Ok(());
    }
    let volumes = describe_volumes(process, application, &lost).map_err(|reason| (507, reason))?;
    let command = repeated.map_or("deploy".into(), |version| format!("rollback {version}"));
    let attached = match attached.is_empty() {
        true => String::new(),
        false => format!(", and would {}", describe_return(&attached)),
    };
    Err((
        409,
        format!(
            "the release would detach {volumes}{attached}; keep each mount, or confirm with `vagga {command} --on {application} {options}`"
        ),
    ))
}

/// Returns the volumes of the `restored` services that no running release has `in_use`.
fn attached_volumes(restored: &ReleaseProcesses, in_use: &BTreeSet<String>) -> Vec<String> {
    let services = restored
        .values()
        .filter(|process| process.kind == ReleaseProcessKind::Service);
    let names = BTreeSet::from_iter(services.flat_map(ReleaseProcess::volume_names).map(String::from));
    names.difference(in_use).cloned().collect()
}

fn describe_return(attached: &[String]) -> String {
    format!(
        "return to the detached volume {}, which lacks all later writes",
        attached.join(" and the volume ")
    )
}

/// Fails if a rollback returns to `attached` volumes without a confirmation.
fn check_attached_volumes(release: &SignedReleaseManifest, attached: &[String]) -> DistributionApiResult<()> {
    let manifest = &release.manifest;
    let is_confirmed = |name: &String| manifest.detached_volumes.iter().any(|names| names.contains(name));
    if attached.iter().all(is_confirmed) {
        return Ok(());
    }
    let options = Vec::from_iter(attached.iter().map(|name| format!("--attach-volume {name}")));
    Err((
        409,
        format!(
            "nothing was changed, because the rollback would {}; deploy a fix instead, or confirm with \
         `vagga rollback --on {} {} {}`",
            describe_return(attached),
            manifest.application,
            manifest.release().kind.repeated_version().unwrap_or_default(),
            options.join(" ")
        ),
    ))
}

fn describe_volumes(
    process: &ImageDistributionProcess,
    application: &str,
    mounts: &BTreeMap<String, String>,
) -> Result<String, String> {
    let sandbox = LithosDirectories::of_this_host().read_sandbox(application, HOST_PATH_KEYS)?;
    let dir = sandbox.data_dir().unwrap_or(Path::new(""));
    let status = reports::application_status(process, application).unwrap_or_default();
    let node = status
        .data_node()
        .or_else(|| process.applications.get(application)?.data.clone());
    let node = node.as_deref().unwrap_or("the data node");
    let volumes = mounts.iter().map(|(name, mount)| {
        format!(
            "the volume {name} from {mount} (its data stays in {} on {node})",
            dir.join(name).display()
        )
    });
    Ok(Vec::from_iter(volumes).join(" and "))
}
