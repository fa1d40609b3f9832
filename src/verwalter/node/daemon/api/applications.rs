//! Builds the response of `/v1/applications`, and the applications' part of `/v1/status`, from the schedule and the
//! nodes' health reports.
//!
//! The leader has both in memory, so the response needs no request to another node. It never contains
//! environment variables.

use std::collections::BTreeMap;

use cluster::ClockReading;
use cluster::status_errors::APPLICATION_SUBJECT_PREFIX;
use common::application::process::{PROCESSES_VARIABLE, ReleaseProcesses};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};
use verwalter_model::application::health::ApplicationState;
use verwalter_model::application::status::{ApplicationStatus, has_application_state};
use verwalter_model::application::summary::{ApplicationSummary, describe_failing_service};
use verwalter_model::distribution::release::Release;
use verwalter_model::instances::{ClusterProblem, InstancesByRole};
use verwalter_model::schedule::roles;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use crate::backups::state::BackupState;
use crate::daemon::VerwalterDaemon;
use crate::host::data_directory::DataDirectory;
use crate::probes::application_statuses;

/// The instances on each reachable node whose report this node has, by hostname.
type InstancesByNode<'a> = BTreeMap<&'a str, &'a InstancesByRole>;

fn application_schedule(daemon: &VerwalterDaemon) -> Option<&Map<String, Value>> {
    let schedule = daemon.network.exchange().last()?.data();
    has_application_state(schedule).then_some(schedule)
}

/// Returns the `applications` of `/v1/status`.
pub fn summaries(daemon: &VerwalterDaemon) -> BTreeMap<String, ApplicationSummary> {
    let Some(schedule) = application_schedule(daemon) else {
        return BTreeMap::new();
    };
    let election = daemon.network.status();
    let has_leader = election.is_leader || election.leader.is_some();
    let summaries = ApplicationStatus::all(schedule)
        .into_iter()
        .map(|(name, status)| {
            let rollout = RoleRolloutProgress::for_role(schedule, &name).ok().flatten();
            let rollout = rollout.map(RoleRolloutProgress::into_summary);
            (
                name,
                ApplicationSummary::new(&status, rollout.as_ref(), has_leader),
            )
        });
    summaries.collect()
}

/// Lists the backups from this node's record, because reading the repositories would take seconds.
pub fn backups(application: &str) -> Value {
    let recorded = DataDirectory::of(application).map(|directory| BackupState::load(&directory).backups);
    let backups = recorded.unwrap_or_default().into_iter().map(|backup| {
        json!({
            "id": backup.id,
            "time": backup.time,
            "reason": backup.reason,
            "release": backup.release,
            "bytes": backup.bytes,
            "copies": backup.places(),
        })
    });
    json!({"backups": Vec::from_iter(backups)})
}

/// Returns the warnings of all data nodes about restores and snapshots that are likely to fail.
pub fn backup_forecasts(daemon: &VerwalterDaemon) -> Option<String> {
    let statuses = ApplicationStatus::all(application_schedule(daemon)?).into_values();
    let warnings = statuses
        .filter_map(|status| status.data)
        .flat_map(|data| data.forecasts);
    warnings.reduce(|all, next| format!("{all}. Also, {next}"))
}

/// Returns the subject and the text of an error for each failing application that has no more specific error.
pub fn unexplained_failures(daemon: &VerwalterDaemon) -> Vec<(String, String)> {
    let Some(schedule) = application_schedule(daemon) else {
        return Vec::new();
    };
    let (settings, problems) = (
        &daemon.distribution.deployments().applications,
        daemon.instances.problems(),
    );
    let statuses = application_statuses(schedule, settings, problems).into_iter();
    let errors = statuses.filter_map(|(name, status)| {
        Some((
            format!("{APPLICATION_SUBJECT_PREFIX}{name}"),
            unexplained_failure(&name, &status, problems)?,
        ))
    });
    errors.collect()
}

fn unexplained_failure(
    name: &str,
    status: &ApplicationStatus,
    problems: &[ClusterProblem],
) -> Option<String> {
    let is_explained = status.errors().next().is_some()
        || status
            .problems
            .iter()
            .any(|problem| problem.has_server_errors || problem.broken_domain.is_some())
        || problems.iter().any(|problem| problem.role == name);
    if status.state != Some(ApplicationState::Failing) || is_explained {
        return None;
    }
    let services = status.services.iter();
    let services = services.filter_map(|(service, health)| describe_failing_service(service, health));
    let reason = services.reduce(|all, next| format!("{all}; {next}"));
    let reason = reason.as_deref().unwrap_or("visitors cannot reach it");
    Some(format!("{reason}; see `vagga ps --on {name}`"))
}

/// Describes all applications, or only `selected` with the details of each node.
pub fn describe_all(
    daemon: &VerwalterDaemon,
    selected: Option<&str>,
    now: ClockReading,
) -> Map<String, Value> {
    let Some(schedule) = application_schedule(daemon) else {
        return Map::new();
    };
    let reports = reported_instances(daemon, now);
    let applications = &daemon.distribution.deployments().applications;
    let statuses = application_statuses(schedule, applications, daemon.instances.problems()).into_iter();
    let statuses = statuses.filter(|(name, _)| selected.is_none_or(|selected| selected == name));
    let described = statuses.map(|(name, status)| {
        let rollout = RoleRolloutProgress::for_role(schedule, &name)
            .ok()
            .flatten()
            .unwrap_or_default();
        let versions = [status.preparing.as_ref(), Some(&rollout.from), Some(&rollout.to)];
        let settings = applications.get(&name);
        let mut processes = describe_processes(daemon, &name, versions.into_iter().flatten(), &reports);
        for (service, health) in &status.services {
            if let Some(process) = processes.get_mut(service) {
                process["state"] = json!(health.state);
                process["instances"] = health.expected.into();
                process["ready"] = health.ready.into();
                process["failing"] = health.failing.into();
            }
        }
        let description = json!({
            "processes": processes,
            "is_in_maintenance": settings.is_some_and(|settings| settings.maintenance.is_some()),
            "domains": Vec::from_iter(settings.into_iter().flat_map(|settings| settings.domains.keys())),
            "domain_services": settings.map(|settings| &settings.domains),
            "nodes": selected.map(|_| describe_nodes(schedule, &name, &reports)),
            "rollout": rollout,
            "status": status,
        });
        (name, description)
    });
    described.collect()
}

fn reported_instances(daemon: &VerwalterDaemon, now: ClockReading) -> InstancesByNode<'_> {
    let unreachable = daemon.instances.unreachable_nodes(&daemon.network, now.monotonic);
    let peers = daemon.network.peers().iter();
    peers
        .filter_map(|(id, peer)| Some((&*peer.hostname, daemon.instances.peer_instances(*id)?)))
        .filter(|(node, _)| !unreachable.contains(node))
        .chain([(&*daemon.options.hostname, daemon.instances.local_instances())])
        .collect()
}

/// Describes the processes of `versions`. If several versions have a process, the last one defines it.
fn describe_processes<'a>(
    daemon: &VerwalterDaemon,
    application: &str,
    versions: impl Iterator<Item = &'a String>,
    reports: &InstancesByNode,
) -> Map<String, Value> {
    let releases = daemon.distribution.versions().get(application);
    let mut described = Map::new();
    for variables in versions.filter_map(|version| Some(releases?.get(version)?.to_value())) {
        let release = variables.as_object().map(Release::decode).unwrap_or_default();
        let processes = ReleaseProcesses::deserialize(&variables[PROCESSES_VARIABLE]).unwrap_or_default();
        for (name, process) in processes {
            let instances = reports
                .values()
                .filter_map(|report| report.get(application)?.get(&name))
                .flatten();
            let description = json!({
                "kind": process.kind,
                "instances": if release.stopped_services.contains(&name) { 0 } else { process.instances },
                "has_volume": process.has_volume,
                "is_web": process.is_web,
                "schedule": process.schedule,
                "ready": instances.clone().filter(|instance| instance.is_ready()).count(),
                "failing": instances.filter(|instance| instance.is_failing()).count(),
            });
            described.insert(name, description);
        }
    }
    described
}

/// Describes each node that has the application's role. `instances` is null if the node has not reported.
fn describe_nodes(
    schedule: &Map<String, Value>,
    application: &str,
    reports: &InstancesByNode,
) -> Map<String, Value> {
    let described = roles::placements(schedule, application).map(|(node, role)| {
        let services = role["daemons"].as_object().into_iter().flatten();
        let scheduled = services.map(|(name, service)| (name.clone(), service["instances"].clone()));
        let instances = reports
            .get(&**node)
            .map(|report| report.get(application).cloned().unwrap_or_default());
        let description = json!({
            "version": role["version"],
            "scheduled": Map::from_iter(scheduled),
            "instances": instances,
            "is_drained": roles::drain_record(schedule, node).is_some(),
        });
        (node.clone(), description)
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn a_failing_application_has_exactly_one_error() {
        let error = |state: &str, problems: Value| {
            let status = json!({"state": state, "services": {"web": {"state": "failing", "expected": 3}}});
            let problems: Vec<ClusterProblem> = from_value(problems).unwrap();
            unexplained_failure("shop", &from_value(status).unwrap(), &problems)
        };
        assert_eq!(
            error("failing", json!([{"role": "blog"}])).unwrap(),
            "web is failing: 0 of 3 instances are ready; see `vagga ps --on shop`"
        );
        assert_eq!(error("failing", json!([{"role": "shop"}])), None);
        assert_eq!(error("stopped", json!([])), None);
    }
}
