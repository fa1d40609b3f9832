//! Builds the responses of `/v1/status` and `/v1/peers`, which describe this node and its cluster to
//! operators.

use std::collections::BTreeMap;

use serde_json::{json, Value};

use super::{access, Daemon};
use crate::cluster::Now;
use crate::verwalter::election::Status;
use crate::verwalter::exchange::{Exchange, State};
use crate::verwalter::render::VERSION;
use crate::verwalter::roles;
use crate::verwalter::schedule::rollout::RolloutState;

/// Returns the response of `/v1/status`. Times are in milliseconds since the Unix epoch.
pub fn of(daemon: &Daemon, now: Now) -> Value {
    let (options, network, in_force) = (&daemon.options, &daemon.network, &daemon.in_force);
    let election = network.status();
    let exchange = network.exchange();
    let last = exchange.last().map(|schedule| schedule.data());
    let mut errors: BTreeMap<String, String> = daemon
        .errors(now)
        .into_iter()
        .map(|(subject, why)| (subject.name().into(), why))
        .collect();
    let problems: BTreeMap<String, String> = last.into_iter().flat_map(roles::problems).collect();
    errors.extend(problems.clone());
    errors.extend(last.and_then(roles::misfit).map(|why| ("schedule".into(), why)));
    let no_leader = |why| ("leader".into(), daemon.left_out.why(now.steady).unwrap_or(why));
    errors.extend(network.lacks_leader(now.steady).map(no_leader));
    errors.extend(silent_zones(daemon, now));
    let troubles = daemon.instances.troubles();
    errors.extend(
        troubles
            .iter()
            .map(|trouble| (trouble.subject(), trouble.description().into())),
    );
    let failed = in_force.failed();
    let counts = daemon.scheduling.scheduler().counts();
    json!({
        "version": VERSION,
        "id": options.id,
        "name": options.name,
        "hostname": options.hostname,
        "zone": options.zone,
        "cantal_port": options.cantal.port(),
        "started": daemon.started.wall,
        "peers": network.peers().len(),
        "peers_timestamp": daemon.cantal.as_ref().ok(),
        "leader": leader(daemon, &election),
        "minority": election.minority,
        "partition": election.partition,
        "roles": last.map_or(0, |data| roles::names(data).len()),
        "last_stable_timestamp": election.last_stable_timestamp.map(|at| now.date(at)),
        "num_errors": errors.len() + failed.len(),
        "errors": errors,
        "warnings": warnings(daemon, now),
        "failed_roles": failed,
        "own_roles": in_force.status(now.steady),
        "problems": problems,
        "troubles": troubles,
        "instances": daemon.instances.own(),
        "debug_force_leader": options.force_leader,
        "has_key": !options.keys.all().is_empty(),
        "metrics": {
            "scheduling_time": counts.time,
            "scheduler_succeeded": counts.succeeded,
            "scheduler_failed": counts.failed,
        },
        "fetch_state": exchange.state(),
        "election_state": self::election(&election, now),
        "schedule_id": exchange.stable().map(|schedule| &schedule.stamp().hash),
        "schedule_status": schedule_status(&election, exchange),
    })
}

/// Returns warnings by subject. A warning describes something that works, but not as well as an operator may
/// assume.
fn warnings(daemon: &Daemon, now: Now) -> BTreeMap<&'static str, String> {
    let all = [
        ("cluster-key", access::forgotten(daemon)),
        ("election", daemon.network.election_progress(now.steady)),
        ("lithos", daemon.instances.unseen()),
        ("image-dir", daemon.carrier.image_dir_warning()),
        ("release-variables", daemon.carrier.release_warning()),
        ("rollout-state", invalid_rollout_states(daemon)),
        (
            "network",
            super::peers::public_address_warning(daemon.network.peers()),
        ),
    ];
    all.into_iter()
        .filter_map(|(subject, why)| Some((subject, why?)))
        .collect()
}

/// Returns a warning that names the roles whose rollout state cannot be decoded, because deployments cannot
/// follow their progress. Clients without the cluster key can read warnings, so the decoding errors, which
/// quote the schedule, are left out.
fn invalid_rollout_states(daemon: &Daemon) -> Option<String> {
    let schedule = daemon.network.exchange().last()?;
    let invalid = RolloutState::all(schedule.data()).filter(|(_, state)| state.is_err());
    let roles: Vec<&str> = invalid.map(|(role, _)| role.as_str()).collect();
    if roles.is_empty() {
        return None;
    }
    Some(format!(
        "cannot read the rollout state of {}; check what the scheduler writes to `upgrades`",
        roles.join(", ")
    ))
}

/// Returns a subject and an error for each other zone in which all nodes are unreachable. A failed network
/// link is then more likely than a failure of every node.
fn silent_zones(daemon: &Daemon, now: Now) -> Vec<(String, String)> {
    let network = &daemon.network;
    let silent = daemon.instances.silent(network, now.steady);
    let mut zones: BTreeMap<String, Vec<bool>> = BTreeMap::new();
    for (id, peer) in network.peers().iter().filter(|_| !silent.is_empty()) {
        // A follower may never have received a packet from another follower.
        let zone = daemon
            .carrier
            .zone(&peer.hostname)
            .unwrap_or_else(|| network.facts(*id).zone);
        zones
            .entry(zone)
            .or_default()
            .push(silent.contains(&*peer.hostname));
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
pub fn election(status: &Status, now: Now) -> Value {
    let mut value = json!(status);
    for key in ["deadline", "last_stable_timestamp"] {
        if let Some(at) = value.get(key).and_then(Value::as_u64) {
            value[key] = now.date(at).into();
        }
    }
    value
}

fn leader(daemon: &Daemon, status: &Status) -> Value {
    let exchange = daemon.network.exchange();
    if status.is_leader {
        let (options, stable) = (&daemon.options, exchange.stable());
        let hash = stable.map(|schedule| &schedule.stamp().hash);
        return json!({
            "id": options.id, "name": options.name, "hostname": options.hostname, "addr": null, "schedule": hash,
        });
    }
    let Some(id) = status.leader else {
        return Value::Null;
    };
    let peer = daemon.network.peers().get(&id);
    let report = exchange.report(id).and_then(|report| report.schedule.as_ref());
    json!({
        "id": id,
        "name": peer.map(|peer| &peer.name),
        "hostname": peer.map(|peer| &peer.hostname),
        "addr": daemon.network.address(id),
        "schedule": report.map(|stamp| &stamp.hash),
    })
}

fn schedule_status(status: &Status, exchange: &Exchange) -> &'static str {
    match exchange.state() {
        _ if status.is_leader => "ok",
        State::Replicating {
            schedule: Some(_), ..
        } => "fetching",
        State::Replicating { .. } if exchange.stable().is_some() => "ok",
        // The leader has no schedule yet.
        State::Replicating { .. } => "waiting",
        _ => "unstable",
    }
}

/// Returns the response of `/v1/peers`. Only the leader fills in `alive` and `since`.
pub fn peers(daemon: &Daemon, now: Now) -> Value {
    let network = &daemon.network;
    let leads = network.status().is_leader;
    let members = network.election().members();
    let peer = |member: &crate::verwalter::election::Member| {
        let peer = network.peers().get(&member.id)?;
        let report = network.exchange().report(member.id);
        Some(json!({
            "id": member.id,
            "primary_addr": network.address(member.id),
            "name": peer.name,
            "hostname": peer.hostname,
            "zone": network.facts(member.id).zone,
            "known_since": peer.known_since,
            "last_report_direct": peer.last_report_direct,
            "errors": report.map_or(0, |report| report.errors),
            "applied": report.is_some_and(|report| report.applied),
            "schedule": report.and_then(|report| report.schedule.as_ref()),
            "alive": leads.then_some(member.answers),
            "since": leads.then(|| now.date(member.since)),
        }))
    };
    members.iter().filter_map(peer).collect()
}
