//! Builds the responses of `/v1/status` and `/v1/peers`, which describe this node and its cluster to
//! operators.

use std::collections::BTreeMap;

use cluster::ClockReading;
use cluster::status_errors::application_of_subject;
use serde_json::{Value, json};
use sys::time;
use verwalter_decisions::election::ElectionStatus;
use verwalter_decisions::schedule_exchange::{ScheduleReplicationStateMachine, ScheduleReplicationStatus};
use verwalter_model::api::{ClusterLeader, ClusterNode, NodeStatus, PeerDetails, SchedulerMetrics};
use verwalter_model::application::status;
use verwalter_model::schedule::roles;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use super::applications;
use crate::daemon::VerwalterDaemon;
use crate::daemon::membership::peers::public_address_warning;
use crate::render::VERSION;

/// Returns the `errors` of `/v1/status`, by subject. `error_report` raises an alert for each.
pub fn status_errors(daemon: &VerwalterDaemon, now: ClockReading) -> BTreeMap<String, String> {
    let network = &daemon.network;
    let last = network.exchange().last().map(|schedule| schedule.data());
    let mut errors = BTreeMap::<String, String>::new();
    errors.extend(last.into_iter().flat_map(roles::problems));
    errors.extend(
        last.and_then(roles::structure_warning)
            .map(|message| ("schedule".into(), message)),
    );
    let no_leader = |message| {
        (
            "leader".into(),
            daemon.isolation_probe.reason(now.monotonic).unwrap_or(message),
        )
    };
    errors.extend(network.no_leader_error(now.monotonic).map(no_leader));
    errors.extend(unreachable_zones(daemon, now));
    errors.extend(applications::unexplained_failures(daemon));
    let health_problems = daemon.instances.problems();
    errors.extend(
        health_problems
            .iter()
            .map(|problem| (problem.subject(), problem.description().into())),
    );
    // A failing copy is no fault of the cluster. `vagga ps` shows its problems.
    let copies = Vec::from_iter(last.into_iter().flat_map(status::copies));
    errors.retain(|subject, _| {
        let owner = application_of_subject(subject).or(subject.split('/').next());
        !owner.is_some_and(|owner| copies.contains(&owner))
    });
    for (component, message) in daemon.errors(now) {
        errors.entry(component.name().into()).or_insert(message);
    }
    errors
}

/// Returns the response of `/v1/status`.
pub fn node_status(daemon: &VerwalterDaemon, now: ClockReading) -> NodeStatus {
    let (options, network, active_schedule) = (&daemon.options, &daemon.network, &daemon.active_schedule);
    let election = network.status();
    let exchange = network.exchange();
    let last = exchange.last().map(|schedule| schedule.data());
    let errors = status_errors(daemon, now);
    let failed_roles = Vec::from_iter(active_schedule.failed().into_iter().map(String::from));
    let counts = daemon.scheduling.scheduler().stats();
    NodeStatus {
        version: VERSION.into(),
        id: options.id.to_string(),
        name: options.name.clone(),
        hostname: options.hostname.clone(),
        zone: options.zone.clone(),
        architecture: network.facts(options.id).architecture,
        cantal_port: options.cantal.port(),
        started: daemon.started.wall,
        peers: network.peers().len(),
        peers_timestamp: daemon.cantal.as_ref().ok().copied(),
        leader: leader(daemon, &election),
        minority: election.minority,
        partition: election.partition,
        roles: last.map_or(0, |data| roles::names(data).len()),
        last_stable_timestamp: election.last_stable_timestamp.map(|at| now.to_wall_time(at)),
        num_errors: errors.len() + failed_roles.len(),
        errors,
        warnings: warnings(daemon, now),
        monitoring_gaps: network.monitoring_gaps(),
        failed_roles,
        own_roles: active_schedule.status(now.monotonic),
        applications: applications::summaries(daemon),
        problems: last.into_iter().flat_map(roles::problems).collect(),
        health_problems: daemon.instances.problems().to_vec(),
        instances: daemon.instances.local_instances().clone(),
        debug_force_leader: options.force_leader,
        has_key: !options.keys.all().is_empty(),
        metrics: SchedulerMetrics {
            scheduling_time: time::millis(counts.last_duration),
            scheduler_succeeded: counts.succeeded,
            scheduler_failed: counts.failed,
        },
        fetch_state: json!(exchange.state()),
        election_state: self::election(&election, now),
        schedule_id: exchange.stable().map(|schedule| schedule.stamp().hash.clone()),
        schedule_status: schedule_status(&election, exchange).into(),
    }
}

fn unconfigured_warning(daemon: &VerwalterDaemon) -> Option<String> {
    daemon.is_unconfigured().then(|| {
        format!(
            "nothing is scheduled yet; create an application with `verwalter new`, or write a custom scheduler in {}",
            daemon.options.config.join("scheduler/v1/main.lua").display()
        )
    })
}

/// Returns the warnings for `/v1/status`, indexed by topic. A warning describes a limitation or risk that
/// does not stop the node from working.
fn warnings(daemon: &VerwalterDaemon, now: ClockReading) -> BTreeMap<String, String> {
    let all = [
        ("election", daemon.network.election_progress(now.monotonic)),
        (
            "backups",
            daemon
                .instances
                .data_monitor
                .as_ref()
                .and_then(|monitor| monitor.warning()),
        ),
        ("volumes", super::applications::backup_forecasts(daemon)),
        ("wireguard", daemon.instances.wireguard_key_error()),
        (
            "forwarding",
            daemon
                .backends
                .warning()
                .filter(|_| !daemon.request_path.is_forwarding_proven()),
        ),
        ("image-dir", daemon.distribution.image_dir_warning()),
        ("release-variables", daemon.distribution.release_warning()),
        ("scheduler", unconfigured_warning(daemon)),
        ("rollout-state", invalid_rollout_states(daemon)),
        ("network", public_address_warning(daemon.network.peers())),
    ];
    all.into_iter()
        .filter_map(|(subject, message)| Some((subject.into(), message?)))
        .collect()
}

/// Returns a warning that names the roles (applications) whose rollout state in the schedule cannot be
/// decoded. The `deploy` command cannot follow the progress of such a role.
///
/// The warning omits the decoding errors, because they quote the schedule and clients without the cluster key
/// can read warnings.
fn invalid_rollout_states(daemon: &VerwalterDaemon) -> Option<String> {
    let schedule = daemon.network.exchange().last()?;
    let invalid = RoleRolloutProgress::all(schedule.data()).filter(|(_, state)| state.is_err());
    let roles: Vec<&str> = invalid.map(|(role, _)| role.as_str()).collect();
    if roles.is_empty() {
        return None;
    }
    Some(format!(
        "cannot read the rollout state of {}; check what the scheduler writes to `upgrades`",
        roles.join(", ")
    ))
}

/// Returns an error for each remote availability zone in which every node is unreachable. Each error is a
/// pair of a key and a message. The likely cause is a failed network link to that zone, and not a failure of
/// every node.
fn unreachable_zones(daemon: &VerwalterDaemon, now: ClockReading) -> Vec<(String, String)> {
    let network = &daemon.network;
    let unreachable = daemon.instances.unreachable_nodes(network, now.monotonic);
    let mut zones: BTreeMap<String, Vec<bool>> = BTreeMap::new();
    for (id, peer) in network.peers().iter().filter(|_| !unreachable.is_empty()) {
        // Look up the peer's availability zone in the data of the image distribution process first. Election
        // packets also carry the zone, but a follower may never have received a packet from another follower.
        let zone = daemon
            .distribution
            .zone(&peer.hostname)
            .unwrap_or_else(|| network.facts(*id).zone);
        zones
            .entry(zone)
            .or_default()
            .push(unreachable.contains(&*peer.hostname));
    }
    zones.retain(|zone, all| {
        !zone.is_empty() && *zone != daemon.options.zone && all.len() > 1 && !all.contains(&false)
    });
    let line = |(zone, all): (String, Vec<bool>)| {
        (
            format!("zone {zone}"),
            format!(
                "all {} nodes in this zone are unreachable; check the network link to the zone",
                all.len()
            ),
        )
    };
    zones.into_iter().map(line).collect()
}

/// Returns the response of `/v1/election`.
pub fn election(status: &ElectionStatus, now: ClockReading) -> Value {
    let mut value = json!(status);
    value["deadline"] = json!(now.to_wall_time(status.deadline));
    value["last_stable_timestamp"] = json!(status.last_stable_timestamp.map(|at| now.to_wall_time(at)));
    value
}

fn leader(daemon: &VerwalterDaemon, status: &ElectionStatus) -> Option<ClusterLeader> {
    let exchange = daemon.network.exchange();
    if status.is_leader {
        return Some(ClusterLeader {
            id: daemon.options.id.to_string(),
            name: Some(daemon.options.name.clone()),
            hostname: Some(daemon.options.hostname.clone()),
            addr: None,
            schedule: exchange.stable().map(|schedule| schedule.stamp().hash.clone()),
        });
    }
    let id = status.leader?;
    let peer = daemon.network.peers().get(&id);
    let stamp = exchange.report(id).and_then(|report| report.schedule.as_ref());
    Some(ClusterLeader {
        id: id.to_string(),
        name: peer.map(|peer| peer.name.clone()),
        hostname: peer.map(|peer| peer.hostname.clone()),
        addr: daemon.network.address(id),
        schedule: stamp.map(|stamp| stamp.hash.clone()),
    })
}

fn schedule_status(status: &ElectionStatus, exchange: &ScheduleReplicationStateMachine) -> &'static str {
    match exchange.state() {
        _ if status.is_leader => "ok",
        ScheduleReplicationStatus::Replicating {
            schedule: Some(_), ..
        } => "fetching",
        ScheduleReplicationStatus::Replicating { .. } if exchange.stable().is_some() => "ok",
        // The leader has no schedule yet.
        ScheduleReplicationStatus::Replicating { .. } => "waiting",
        _ => "unstable",
    }
}

/// Returns the response of `/v1/peers`.
pub fn peers(daemon: &VerwalterDaemon, now: ClockReading) -> Vec<ClusterNode> {
    let network = &daemon.network;
    let is_leader = network.status().is_leader;
    let members = network.election().members();
    let peer = |member: &verwalter_decisions::election::ElectionMember| {
        let peer = network.peers().get(&member.id)?;
        let report = network.exchange().report(member.id);
        let facts = network.facts(member.id);
        Some(ClusterNode {
            name: peer.name.clone(),
            hostname: peer.hostname.clone(),
            primary_addr: network.address(member.id),
            alive: is_leader.then_some(member.is_up),
            since: is_leader.then(|| now.to_wall_time(member.since)),
            errors: report.map_or(0, |report| report.errors as usize),
            is_leader: false,
            details: Some(PeerDetails {
                id: member.id.to_string(),
                zone: facts.zone,
                architecture: facts.architecture,
                known_since: peer.known_since,
                last_report_direct: peer.last_report_direct,
                applied: report.is_some_and(|report| report.applied),
                schedule: report.and_then(|report| report.schedule.clone()),
            }),
        })
    };
    members.iter().filter_map(peer).collect()
}
