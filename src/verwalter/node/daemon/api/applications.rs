//! Builds the response of `/v1/applications` from the schedule and the nodes' health reports.
//!
//! The leader has both in memory, so the response needs no request to another node. It never contains
//! environment variables.

use std::collections::BTreeMap;

use cluster::ClockReading;
use common::application::process::PROCESSES_VARIABLE;
use serde_json::{json, Map, Value};
use verwalter_model::application::status::has_application_state;
use verwalter_model::distribution::release_rules::{RESTART_VARIABLE, STOPPED_VARIABLE};
use verwalter_model::instances::InstancesByRole;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use crate::daemon::VerwalterDaemon;
use crate::probes::application_statuses;

/// The instances on each reachable node whose report this node has, by hostname.
type InstancesByNode<'a> = BTreeMap<&'a str, &'a InstancesByRole>;

/// Describes all applications, or only `selected` with the details of each node.
pub fn describe_all(
    daemon: &VerwalterDaemon,
    selected: Option<&str>,
    now: ClockReading,
) -> Map<String, Value> {
    let schedule = daemon.network.exchange().last().map(|schedule| schedule.data());
    let Some(schedule) = schedule.filter(|schedule| has_application_state(schedule)) else {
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
        let description = json!({
            "processes": describe_processes(daemon, &name, versions.into_iter().flatten(), &reports),
            "is_in_maintenance": settings.is_some_and(|settings| settings.maintenance.is_some()),
            "domains": Vec::from_iter(settings.into_iter().flat_map(|settings| settings.domains.keys())),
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
    let processes = versions.filter_map(|version| {
        let variables = releases?.get(version)?;
        Some(
            variables[PROCESSES_VARIABLE]
                .as_object()?
                .iter()
                .map(move |process| (process, variables)),
        )
    });
    let described = processes.flatten().map(|((name, process), variables)| {
        let stopped = variables[STOPPED_VARIABLE]
            .as_array()
            .filter(|_| variables[RESTART_VARIABLE].is_string());
        let is_stopped = stopped.is_some_and(|names| names.iter().any(|other| other == name));
        let instances = reports
            .values()
            .filter_map(|report| report.get(application)?.get(name))
            .flatten();
        let description = json!({
            "kind": process["kind"].as_str().unwrap_or("service"),
            "instances": process["instances"].as_u64().filter(|_| !is_stopped).unwrap_or(0),
            "has_volume": process["has_volume"] == true,
            "schedule": process["schedule"],
            "ready": instances.clone().filter(|instance| instance.is_ready()).count(),
            "failing": instances.filter(|instance| instance.is_failing()).count(),
        });
        (name.clone(), description)
    });
    described.collect()
}

/// Describes each node that has the application's role. `instances` is null if the node has not reported.
fn describe_nodes(
    schedule: &Map<String, Value>,
    application: &str,
    reports: &InstancesByNode,
) -> Map<String, Value> {
    let nodes = schedule
        .get("nodes")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let described = nodes.filter_map(|(node, variables)| {
        let role = variables["roles"].get(application)?;
        let services = role["daemons"].as_object().into_iter().flatten();
        let scheduled = services.map(|(name, service)| (name.clone(), service["instances"].clone()));
        let instances = reports
            .get(&**node)
            .map(|report| report.get(application).cloned().unwrap_or_default());
        let description = json!({
            "version": role["version"],
            "scheduled": Map::from_iter(scheduled),
            "instances": instances,
            "is_drained": schedule.get("drained").is_some_and(|drained| drained.get(node).is_some()),
        });
        Some((node.clone(), description))
    });
    described.collect()
}
