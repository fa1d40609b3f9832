//! `verwalter app describe`, `architecture` and `fingerprint-key`, which vagga runs before it builds a release.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::api_client::{DaemonApiClient, parse_json_response};
use common::application::command_data::ApplicationDescription;
use common::application::process::{BUILD_CONTEXT_VARIABLE, DeployedApplication, ReleaseProcessKind};
use common::image::architecture::HOST_ARCHITECTURE;
use common::secrets::SecretFingerprints;
use sys::deadline;
use sys::time::MonotonicTime;
use verwalter_model::distribution::messages::{ApplicationReleaseHistory, DeployPreflightResponse};
use verwalter_model::remote::{decode_response, explain_unreachable_node};
use verwalter_model::secrets_key;

use super::target::{ApplicationClusterView, ApplicationTarget};
use crate::deploy::report::signed_get;
use crate::deploy::{architecture, read_key};

/// Covers a busy node, an election and the first schedule of a new application.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub fn fetch(target: &ApplicationTarget, includes_files: bool) -> Result<ApplicationDescription, String> {
    // Over SSH, each client starts its own session on the node.
    let client = &mut target.connection.client(TIMEOUT)?;
    let mut deployed: DeployedApplication = fetch_first(target, client, "deployed")?;
    if let Some(parent) = deployed.copy_of {
        // The release does not replace the parent's instances, and the files of a copy are replaceable.
        let mut description = fetch(&target.for_application(&parent), false)?;
        description.deployed.copy_of = Some(parent);
        return Ok(description);
    }
    let preflight = fetch_preflight(target, client)?;
    deployed.architecture = Some(architecture::for_build(&preflight, HOST_ARCHITECTURE).into());
    if let Some(version) = &deployed.version {
        let history = fetch_history(target, client, version)?;
        deployed.pulled_images = history.running_images();
        let releases = history.releases.iter().rev();
        let running = releases.clone().find(|release| release.version == *version);
        deployed.build_context = running.and_then(|release| BUILD_CONTEXT_VARIABLE.get(&release.variables));
        // A restart or a rollback has no `author`, so the oldest release of the commit provides the values.
        let same_commit =
            Vec::from_iter(releases.filter(|release| release.origin().commit == deployed.commit));
        let origins = || same_commit.iter().map(|release| release.origin());
        deployed.commit_subject = origins().find_map(|origin| origin.commit_subject);
        deployed.commit_author = origins().find_map(|origin| origin.commit_author);
        deployed.deployed_by = origins().find_map(|origin| origin.author);
        // A commit is not newer than its first release, so an unrecorded time cannot let an older checkout pass.
        let first_signed = same_commit.iter().map(|release| release.signed_at_secs).min();
        let recorded = origins().find_map(|origin| origin.commit_time);
        deployed.commit_time = recorded.and_then(|text| text.parse().ok()).or(first_signed);
        if includes_files {
            let view = target.query_files(client, TIMEOUT)?;
            add_instance_files(&mut deployed, &view);
            let services = view.overview.status.services.iter();
            let finished = services.filter(|(_, health)| health.finished > 0);
            deployed.finished_services = finished.map(|(name, _)| name.clone()).collect();
            super::set_aside::print_warning(&target.application, &view);
        }
    }
    Ok(ApplicationDescription {
        deployed,
        fingerprints: read_fingerprints(target, preflight).ok(),
    })
}

/// Adds the state of the files outside volumes. lithos can copy them only into a volume on the same node.
fn add_instance_files(deployed: &mut DeployedApplication, view: &ApplicationClusterView) {
    let overview = &view.overview;
    let unknown = view
        .reports
        .values()
        .filter(|report| report.written_files.is_none());
    deployed.nodes_with_unknown_files = unknown.map(|report| report.node.clone()).collect();
    for (name, files) in view
        .reports
        .values()
        .flat_map(|report| report.written_files.iter().flatten())
    {
        if !files.is_empty() {
            deployed
                .written_files
                .entry(name.clone())
                .or_default()
                .extend(files.clone());
        }
    }
    for (name, process) in &overview.processes {
        let changes_on = |node: &String| view.reports.get(node)?.changed_files.get(name);
        let changed = BTreeSet::from_iter(view.reports.keys().filter_map(changes_on).flatten().cloned());
        if !changed.is_empty() {
            deployed.changed_files.insert(name.clone(), changed);
        }
        let is_stranded = |node: &String| {
            let has_volumes = overview.nodes.len() == 1
                || process.is_replicated
                || overview.data_node.as_ref() == Some(node);
            !has_volumes || changes_on(node).is_none()
        };
        if process.kind == ReleaseProcessKind::Service && process.placement.keys().any(is_stranded) {
            deployed.services_with_stranded_files.insert(name.clone());
        }
    }
}

/// The node that responds first may lag behind the one that has reported the running `version`.
fn fetch_history(
    target: &ApplicationTarget,
    client: &mut DaemonApiClient,
    version: &str,
) -> Result<ApplicationReleaseHistory, String> {
    let history = deadline::wait_for(TIMEOUT, RETRY_INTERVAL, || {
        let history: ApplicationReleaseHistory = fetch_first(target, client, "history")?;
        let has_version = history.releases.iter().any(|release| release.version == version);
        Ok::<_, String>((history.rollout.is_some() && has_version).then_some(history))
    })?;
    history.ok_or_else(|| {
        format!(
            "a node has not received the running release {version}; check `verwalter status`, and try again"
        )
    })
}

pub fn fetch_architecture(target: &ApplicationTarget) -> Result<String, String> {
    let preflight = fetch_preflight(target, &mut target.connection.client(TIMEOUT)?)?;
    Ok(architecture::for_build(&preflight, HOST_ARCHITECTURE).into())
}

pub fn fetch_fingerprints(target: &ApplicationTarget) -> Result<SecretFingerprints, String> {
    read_fingerprints(
        target,
        fetch_preflight(target, &mut target.connection.client(TIMEOUT)?)?,
    )
}

fn read_fingerprints(
    target: &ApplicationTarget,
    preflight: DeployPreflightResponse,
) -> Result<SecretFingerprints, String> {
    let import =
        |encrypted: String| secrets_key::import_fingerprint_key(read_key(&target.key_file)?, &encrypted);
    if let Some(encrypted) = preflight.fingerprints {
        return serde_json::from_str(&import(encrypted)?)
            .map_err(|e| format!("invalid fingerprint keys: {e}"));
    }
    Ok(SecretFingerprints {
        key: preflight.fingerprint_key.map(import).transpose()?,
        ..SecretFingerprints::default()
    })
}

/// Fails if the responding node is too old.
pub fn fetch_preflight(
    target: &ApplicationTarget,
    client: &mut DaemonApiClient,
) -> Result<DeployPreflightResponse, String> {
    let preflight: DeployPreflightResponse = fetch_first(target, client, "terms")?;
    preflight.outdated.check_sender(&preflight.node)?;
    Ok(preflight)
}

/// Asks all given nodes at once and returns the first response, so an unreachable node causes no delay.
fn fetch_first<T: serde::de::DeserializeOwned>(
    target: &ApplicationTarget,
    client: &mut DaemonApiClient,
    route: &str,
) -> Result<T, String> {
    let key = read_key(&target.key_file)?;
    let path = format!("/v1/{route}/{}", target.application);
    let request = |address| signed_get(address, &key, &path);
    let deadline = MonotonicTime::now() + TIMEOUT;
    let mut pending = BTreeMap::from_iter(
        target
            .connection
            .nodes()
            .iter()
            .map(|node| (client.send(request(node.0)), node)),
    );
    let mut errors = BTreeSet::new();
    while !pending.is_empty() {
        let (id, response) = client.receive()?;
        let Some(node @ (address, _)) = pending.remove(&id) else {
            continue;
        };
        match response {
            Err(e) => drop(errors.insert(explain_unreachable_node(e))),
            Ok(response) if response.status == 503 && MonotonicTime::now() < deadline => {
                std::thread::sleep(RETRY_INTERVAL);
                pending.insert(client.send(request(*address)), node);
            }
            Ok(response) if matches!(response.status, 200 | 409) => return decode_response(Ok(response)),
            Ok(response) => errors.extend(parse_json_response(response).err()),
        }
    }
    Err(Vec::from_iter(errors).join("\n"))
}
