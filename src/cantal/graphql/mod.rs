//! The agent's GraphQL API. `schema.graphql` uses the same names as cantal 0.6.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{json, Value as Json};

use super::access::Access;
use super::gossip::{Gossip, PeerView};
use super::known::Known;
use super::scan::Process;
use crate::cluster::Now;
use crate::graphql::{Asked, Schema, Source};

/// The GraphQL schema of the agent.
pub static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::new(include_str!("schema.graphql")));

/// Resolves GraphQL queries against the agent's current state.
pub struct Answers<'a> {
    pub known: &'a Known,
    /// The client's access level, which determines whether it may read command lines.
    pub access: Access,
    /// The time of the query.
    pub now: Now,
}

impl Source for Answers<'_> {
    fn field(&self, asked: &Asked) -> Json {
        let Answers { known, access, now } = *self;
        match &*asked.name {
            "status" => status(known, now, asked),
            "local" => local(known, access, asked),
            "peers" => (known.gossip.iter())
                .flat_map(|gossip| gossip.view(now))
                .map(peer)
                .collect(),
            "noop" => json!({ "ok": true }),
            _ => Json::Null,
        }
    }

    /// Applies the `filter` argument. `namePrefix` selects cgroups by name, and `maximumUptime` selects
    /// processes by age in milliseconds.
    fn keeps(&self, item: &Json, arguments: &Json) -> bool {
        let filter = &arguments["filter"];
        let has_prefix = filter["namePrefix"].as_str().is_none_or(|prefix| {
            let name = item["name"].as_str().unwrap_or_default();
            name.starts_with(prefix)
        });
        let is_young = filter["maximumUptime"].as_i64().is_none_or(|age| {
            let start = item["startTimestamp"].as_i64().unwrap_or_default();
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            now.as_millis() as i64 - start <= age
        });
        has_prefix && is_young
    }
}

fn status(known: &Known, now: Now, asked: &Asked) -> Json {
    let (peers, stale) = known.gossip.as_ref().map_or((0, 0), |gossip| gossip.count(now));
    let me = known.gossip.as_ref().map(Gossip::me);
    let states = known.history.states().count();
    let wants_usage = asked.wants("selfReport") || asked.wants("threadsReport");
    let usage = match wants_usage {
        true => known.usage.report(now.wall),
        false => Default::default(),
    };
    json!({
        "id": known.id(),
        "hostname": known.names[0],
        "name": known.names[1],
        "version": env!("CARGO_PKG_VERSION"),
        "clusterName": me.map(|me| &me.cluster),
        "startupTime": now.date(known.started),
        "currentTime": now.wall,
        "bootTime": known.scan.boot_time(),
        "scanDuration": known.scan_duration,
        "processes": known.scan.processes().count(),
        "fineValues": known.history.count() - states,
        "tipValues": states,
        "numPeers": peers,
        "numStale": stale,
        "selfReport": usage.process,
        "threadsReport": usage.threads,
    })
}

fn local(known: &Known, access: Access, asked: &Asked) -> Json {
    let process = |one| process(&access.view(one));
    let mut groups: BTreeMap<&str, Vec<Json>> = BTreeMap::new();
    if asked.wants("cgroups") {
        for one in known.scan.processes() {
            if let Some(group) = &one.cgroup {
                groups.entry(group).or_default().push(process(one));
            }
        }
    }
    let all = known.scan.processes().filter(|_| asked.wants("processes"));
    let group = |(name, processes)| json!({ "name": name, "processes": processes });
    json!({
        "cgroups": groups.into_iter().map(group).collect::<Vec<_>>(),
        "processes": all.map(process).collect::<Vec<_>>(),
    })
}

fn process(one: &Process) -> Json {
    let time = one.user_time + one.system_time;
    json!({
        "pid": one.pid,
        "ppid": one.ppid,
        "numThreads": one.num_threads,
        "uid": one.uid,
        "gid": one.gid,
        "rss": one.rss,
        "vsize": one.vsize,
        "swap": one.swap,
        "readBytes": one.read_bytes.unwrap_or(0),
        "writeBytes": one.write_bytes.unwrap_or(0),
        "cpuTime": time,
        "accumCpuTime": time + one.child_user_time + one.child_system_time,
        "startTimestamp": one.start_timestamp,
        "name": one.name,
        "command": one.cmdline.split('\0').next(),
        "cgroup": one.cgroup,
    })
}

fn peer(one: PeerView<'_>) -> Json {
    json!({
        "id": one.id,
        "name": one.name,
        "hostname": one.hostname,
        "primaryAddr": one.primary_addr,
        "addresses": one.addresses,
        "knownSince": one.known_since,
        "lastReportDirect": one.last_report_direct,
    })
}
