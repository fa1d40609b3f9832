//! Builds the report on one application for `verwalter app`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use common::application::process::{
    RUN_COMMAND_PREFIX, ReleaseProcess, ReleaseProcessKind, ReleaseProcesses,
};
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::{layers, set_aside};
use common::output_log::retained;
use serde::Deserialize as _;
use serde_json::Value;
use sys::fs::space;
use verwalter_model::application::output_log;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::application::variables::ApplicationRoleVariables;
use verwalter_model::distribution::application_report::{
    ApplicationReport, ApplicationReportNode, ApplicationReportProcess, ApplicationReportRelease,
    WRITTEN_FILES_HEADER,
};
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::release::{Release, ReleaseKind};
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::schedule::ScheduleEnvelope;
use verwalter_model::schedule::roles::placements;
use verwalter_model::schedule::rollout::RoleRolloutProgress;
use verwalter_model::secrets_key;

use crate::distribution::process::routes::DistributionApiResult;
use crate::distribution::process::{ImageDistributionProcess, checkout_api, reports};
use crate::distribution::store::ImageStore;
use crate::distribution::volume_rules::processes_with_volumes;
use crate::host::data_directory::DataDirectory;
use crate::host::instances::LithosInstanceStatusReader;

/// Number of bytes at the end of the output log that are searched for the output of jobs.
const JOB_OUTPUT_SEARCH_BYTES: u64 = 512 << 10;
const MAX_JOB_OUTPUT_LINES: usize = 50;

/// The parts of the saved schedule that describe one application.
#[derive(Default)]
struct ScheduledApplicationState {
    wait_reason: Option<String>,
    /// An object whose keys are the drained nodes.
    drained: Value,
    /// The application's role on each node.
    roles: BTreeMap<String, ApplicationRoleVariables>,
}

impl ScheduledApplicationState {
    fn read(path: &Path, application: &str) -> Result<ScheduledApplicationState, String> {
        let explain = |problem: String| {
            format!(
                "cannot read the schedule {}: {problem}; see `verwalter status`",
                path.display()
            )
        };
        let ScheduleEnvelope { data, .. } = match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| explain(e.to_string()))?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(ScheduledApplicationState::default()),
            Err(e) => return Err(explain(e.to_string())),
        };
        let mut roles = BTreeMap::new();
        for (node, role) in placements(&data, application) {
            let role = ApplicationRoleVariables::deserialize(role);
            let role = role.map_err(|e| explain(format!("role {application} on {node}: {e}")))?;
            roles.insert(node.clone(), role);
        }
        let rollout = RoleRolloutProgress::for_role(&data, application)?;
        Ok(ScheduledApplicationState {
            wait_reason: rollout.and_then(|rollout| rollout.wait_reason),
            drained: data.get("drained").cloned().unwrap_or_default(),
            roles,
        })
    }
}

pub fn require_sandbox(process: &ImageDistributionProcess, application: &str) -> DistributionApiResult<()> {
    if SandboxImageSettings::names()
        .iter()
        .any(|name| name == application)
    {
        return Ok(());
    }
    let node = &process.settings.hostname;
    Err((
        404,
        format!(
            "{node} has no application {application}; check the name with `verwalter apps`, or create it with `verwalter new {application}`"
        ),
    ))
}

pub fn handle_request(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let node = &process.settings.hostname;
    require_sandbox(process, application)?;
    let mut status = reports::application_status(process, application).unwrap_or_default();
    let scheduled =
        ScheduledApplicationState::read(&process.settings.schedule, application).unwrap_or_else(|error| {
            status.add_error(error);
            ScheduledApplicationState::default()
        });
    let settings = process.applications.get(application);
    let replica_nodes = settings.map_or(0, |settings| settings.replica_nodes.len());
    let mut lithos = instance_reader(process);
    let mut instances = lithos.poll(|_| true, now);
    let is_reporting = lithos.is_reporting() && !process.inputs.has_unknown_instances;
    let releases = process.store.releases.for_application(application).into_iter();
    let scratch_dir = LithosDirectories::of_this_host().scratch;
    let wants_files = request.headers.get(WRITTEN_FILES_HEADER);
    let written_files = wants_files.map(|_| layers::written_files(&scratch_dir, application));
    let written_files = written_files.transpose().unwrap_or_else(|e| {
        log::warn!("cannot list the files that {application} has written: {e}");
        None
    });
    let mut report = ApplicationReport {
        node: node.clone(),
        verwalter_version: env!("CARGO_PKG_VERSION").into(),
        nodes: nodes(process),
        rules_error: process.rules_error.clone(),
        no_leader_reason: process.inputs.no_leader_reason.clone(),
        // The files of a lithos that has exited or is frozen show states that may be long out of date.
        instances: instances
            .remove(application)
            .filter(|_| is_reporting)
            .unwrap_or_default(),
        has_unknown_instances: !is_reporting,
        changed_files: layers::changed_files(&scratch_dir, application).unwrap_or_default(),
        written_files,
        set_aside: set_aside::list(&scratch_dir, application).unwrap_or_default(),
        checkout_conflicts: checkout_api::last_conflicts(process, application),
        rollout: process.inputs.rollouts.get(application).cloned(),
        wait_reason: scheduled.wait_reason,
        domains: settings
            .map(|settings| settings.domains.clone())
            .unwrap_or_default(),
        data_node: status.data_node().or_else(|| settings?.data.clone()),
        is_drained: scheduled.drained.get(node).is_some(),
        free_bytes: DataDirectory::of(application)
            .ok()
            .and_then(|directory| Some(space(&directory.path).ok()?.available)),
        releases: releases
            .map(|release| describe_release(process, release, &status))
            .collect(),
        secrets_key: fs::read_to_string(secrets_key::PUBLIC_KEY_FILE).ok(),
        status,
        ..ApplicationReport::default()
    };
    let rollout = report
        .rollout
        .iter()
        .flat_map(|rollout| [&rollout.from, &rollout.to]);
    for version in report.status.preparing.iter().chain(rollout) {
        if let Some(release) = process.store.releases.get(&format!("{application}/{version}")) {
            report.processes.extend(describe_processes(
                release,
                &process.store,
                &scheduled.roles,
                replica_nodes,
            ));
        }
    }
    // After a failed first release, no version is current, but its database may be running.
    if let (true, Some(newest)) = (
        report.processes.is_empty(),
        process.store.releases.for_application(application).first(),
    ) {
        report.processes = describe_processes(newest, &process.store, &scheduled.roles, replica_nodes);
    }
    report.job_output = job_output(&report, application);
    Ok(HttpResponse::json(&report))
}

fn nodes(process: &ImageDistributionProcess) -> BTreeMap<String, ApplicationReportNode> {
    let node = |address, is_reachable| ApplicationReportNode {
        address,
        is_reachable,
    };
    let peers = process.inputs.peers.iter().map(|(name, address)| {
        let is_reachable = !process.inputs.unreachable_nodes.contains(name);
        (name.clone(), node(Some(*address), is_reachable))
    });
    peers
        .chain([(process.settings.hostname.clone(), node(None, true))])
        .collect()
}

pub fn describe_release(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
    status: &ApplicationStatus,
) -> ApplicationReportRelease {
    let manifest = &release.manifest;
    let origin = manifest.origin();
    let outcome = status.results.get(&manifest.version);
    let Release {
        kind,
        stopped_services,
        ..
    } = manifest.release();
    let processes = release.processes().into_iter().flatten();
    let restarted = processes.filter(|(_, process)| process.restart.as_ref() == Some(&manifest.version));
    ApplicationReportRelease {
        restarted_services: kind
            .amended_version()
            .map(|_| restarted.map(|(name, _)| name.clone()).collect()),
        version: manifest.version.clone(),
        commit: origin.commit,
        commit_subject: origin.commit_subject,
        dirty: origin.is_dirty,
        author: origin.author,
        key: reports::signer_name(&process.rules, release).into(),
        time: manifest.signed_at(),
        result: outcome.map(|outcome| outcome.result),
        reason: outcome.and_then(|outcome| outcome.reason.clone()),
        rollback_of: kind.restored_version().map(String::from),
        restart_of: kind.amended_version().map(String::from),
        is_cancellation: matches!(
            kind,
            ReleaseKind::Cancellation(_) | ReleaseKind::JobCancellation { .. }
        ),
        stopped_services,
    }
}

/// Returns the processes of `release`, each with its placement according to `roles`, which is indexed by node.
fn describe_processes(
    release: &SignedReleaseManifest,
    store: &ImageStore,
    roles: &BTreeMap<String, ApplicationRoleVariables>,
    replica_nodes: usize,
) -> BTreeMap<String, ApplicationReportProcess> {
    let placement = |name: &str| {
        let counts = roles
            .iter()
            .filter_map(|(node, role)| Some((node.clone(), role.entries.get(name)?.instances)));
        counts.filter(|(_, count)| *count > 0).collect()
    };
    let stopped = release.manifest.release().stopped_services;
    let with_volumes = processes_with_volumes(release, store).ok();
    let described = release.processes().into_iter().flatten().map(|(name, process)| {
        let description = ApplicationReportProcess {
            kind: process.kind,
            instances: process.total_instances(replica_nodes),
            is_replicated: process.is_replicated,
            has_volume: process.has_volume,
            is_stopped: stopped.contains(name),
            runs_as: with_volumes.as_ref().and_then(|all| runs_as(name, all)),
            schedule: process.schedule.clone(),
            placement: placement(name),
        };
        (name.clone(), description)
    });
    described.collect()
}

/// Returns the services and jobs whose settings the command `name` has, or `None` if it is not a `run-` command.
fn runs_as(name: &str, all: &ReleaseProcesses) -> Option<BTreeSet<String>> {
    let is_command = |process: &ReleaseProcess| process.kind == ReleaseProcessKind::Command;
    let suffix = name.strip_prefix(RUN_COMMAND_PREFIX)?;
    let command = all.get(name).filter(|process| is_command(process))?;
    let originals = all.iter().filter(|(name, process)| {
        // Without a private configuration, the command is named after a container and copies its first service.
        let is_copy = if command.has_private_config {
            *name == suffix
        } else {
            process.image == command.image
                && process.volumes == command.volumes
                && process.variables().eq(command.variables())
        };
        is_copy && !is_command(process)
    });
    Some(originals.map(|(name, _)| name.clone()).collect())
}

fn job_output(report: &ApplicationReport, application: &str) -> BTreeMap<String, Vec<String>> {
    // A job of a failed release may be missing from `processes`.
    let is_release_job = |name: &str| {
        report
            .processes
            .get(name)
            .is_none_or(|job| job.kind == ReleaseProcessKind::Job)
    };
    let jobs = report.status.jobs.iter();
    let jobs: Vec<_> = jobs
        .filter(|(name, job)| job.node == report.node && is_release_job(name))
        .collect();
    if jobs.is_empty() {
        return BTreeMap::new();
    }
    let log = retained::read_end(&output_log::path(application), JOB_OUTPUT_SEARCH_BYTES);
    let log = log.map(|tail| tail.bytes).unwrap_or_default();
    let output = |name: &str| {
        let mut lines = output_log::runs(&log, application, name, None)
            .pop()
            .unwrap_or_default()
            .output;
        lines.split_off(lines.len().saturating_sub(MAX_JOB_OUTPUT_LINES))
    };
    jobs.into_iter()
        .map(|(name, _)| (name.clone(), output(name)))
        .collect()
}

pub fn instance_reader(process: &ImageDistributionProcess) -> LithosInstanceStatusReader {
    LithosInstanceStatusReader::new(metrics_prefix(process).into())
}

pub fn metrics_prefix(process: &ImageDistributionProcess) -> &Path {
    &process.settings.lithos_metrics
}
