//! The agent's GraphQL API. Its schema is in `schema.graphql`.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use cluster::ClockReading;
use cluster::cantal::peers::GossipPeerJson;
use cluster::graphql::{GraphqlFieldResolver, GraphqlSchema, SelectedGraphqlField};
use serde_json::{Value as Json, json};
use sys::time::millis;

use crate::access::ProcessListAccessLevel;
use crate::gossip::GossipStateMachine;
use crate::scan::ProcessSnapshot;
use crate::state::MonitoringAgentState;

/// The GraphQL schema of the agent.
pub static SCHEMA: LazyLock<GraphqlSchema> =
    LazyLock::new(|| GraphqlSchema::new(include_str!("schema.graphql")));

/// Resolves GraphQL queries against the agent's current state.
pub struct CantalGraphqlResolver<'a> {
    pub state: &'a MonitoringAgentState,
    /// The client's access level, which determines whether it may read command lines.
    pub access: ProcessListAccessLevel,
    /// The time of the query.
    pub now: ClockReading,
}

impl GraphqlFieldResolver for CantalGraphqlResolver<'_> {
    fn resolve(&self, selection: &SelectedGraphqlField) -> Json {
        let CantalGraphqlResolver { state, access, now } = *self;
        match &*selection.name {
            "status" => resolve_status(state, now, selection),
            "local" => resolve_local(state, access, selection),
            "peers" => (state.gossip.iter())
                .flat_map(|gossip| gossip.peer_views(now))
                .map(peer_json)
                .collect(),
            "noop" => json!({ "ok": true }),
            _ => Json::Null,
        }
    }

    /// Applies the `filter` argument. `namePrefix` selects cgroups by name, and `maximumUptime` selects
    /// processes by age in milliseconds.
    fn matches_filter(&self, item: &Json, arguments: &Json) -> bool {
        let filter = &arguments["filter"];
        let has_prefix = filter["namePrefix"].as_str().is_none_or(|prefix| {
            let name = item["name"].as_str().unwrap_or_default();
            name.starts_with(prefix)
        });
        let is_within_uptime = filter["maximumUptime"].as_i64().is_none_or(|age| {
            let start = item["startTimestamp"].as_i64().unwrap_or_default();
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            now.as_millis() as i64 - start <= age
        });
        has_prefix && is_within_uptime
    }
}

fn resolve_status(state: &MonitoringAgentState, now: ClockReading, selection: &SelectedGraphqlField) -> Json {
    let (peers, stale) = state
        .gossip
        .as_ref()
        .map_or((0, 0), |gossip| gossip.peer_counts(now));
    let identity = state.gossip.as_ref().map(GossipStateMachine::identity);
    let states = state.history.states().count();
    let wants_usage = selection.selects("selfReport") || selection.selects("threadsReport");
    let usage = if wants_usage {
        state.usage.report(now.wall)
    } else {
        Default::default()
    };
    json!({
        "id": state.id(),
        "hostname": state.names[0],
        "name": state.names[1],
        "version": env!("CARGO_PKG_VERSION"),
        "clusterName": identity.map(|identity| &identity.cluster),
        "startupTime": now.to_wall_time(state.started),
        "currentTime": now.wall,
        "bootTime": state.scan.boot_time(),
        "scanDuration": millis(state.scan_duration),
        "processes": state.scan.processes().count(),
        "fineValues": state.history.count() - states,
        "tipValues": states,
        "numPeers": peers,
        "numStale": stale,
        "selfReport": usage.process,
        "threadsReport": usage.threads,
    })
}

fn resolve_local(
    state: &MonitoringAgentState,
    access: ProcessListAccessLevel,
    selection: &SelectedGraphqlField,
) -> Json {
    let to_json = |info| process_json(&access.view(info));
    let mut groups: BTreeMap<&str, Vec<Json>> = BTreeMap::new();
    if selection.selects("cgroups") {
        for info in state.scan.processes() {
            if let Some(group) = &info.cgroup {
                groups.entry(group).or_default().push(to_json(info));
            }
        }
    }
    let all = state.scan.processes().filter(|_| selection.selects("processes"));
    let group = |(name, processes)| json!({ "name": name, "processes": processes });
    json!({
        "cgroups": groups.into_iter().map(group).collect::<Vec<_>>(),
        "processes": all.map(to_json).collect::<Vec<_>>(),
    })
}

fn process_json(process: &ProcessSnapshot) -> Json {
    let time = process.user_time + process.system_time;
    json!({
        "pid": process.pid,
        "ppid": process.ppid,
        "numThreads": process.num_threads,
        "uid": process.uid,
        "gid": process.gid,
        "rss": process.rss,
        "vsize": process.vsize,
        "swap": process.swap,
        "readBytes": process.read_bytes.unwrap_or(0),
        "writeBytes": process.write_bytes.unwrap_or(0),
        "cpuTime": time,
        "accumCpuTime": time + process.child_user_time + process.child_system_time,
        "startTimestamp": process.start_timestamp,
        "name": process.name,
        "command": process.cmdline.split('\0').next(),
        "cgroup": process.cgroup,
    })
}

fn peer_json(peer: GossipPeerJson<'_>) -> Json {
    json!({
        "id": peer.id,
        "name": peer.name,
        "hostname": peer.hostname,
        "primaryAddr": peer.primary_addr,
        "addresses": peer.addresses,
        "knownSince": peer.known_since,
        "lastReportDirect": peer.last_report_direct,
    })
}
