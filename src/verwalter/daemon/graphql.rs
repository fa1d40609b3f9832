//! The daemon's GraphQL API. `schema.graphql` uses the same names as verwalter 0.13.

use std::rc::Rc;
use std::sync::LazyLock;

use serde_json::{json, Value};

use super::{access, status, Daemon};
use crate::cluster::Now;
use crate::daemon::usage::Usage;
use crate::graphql::{Asked, News, Schema, Source};
use crate::http::{Id, Message};
use crate::verwalter::exchange::State;
use crate::verwalter::schedule::Schedule;

/// The daemon's GraphQL schema.
pub static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::new(include_str!("schema.graphql")));

/// Interval between checks for changes while a client has a subscription.
const PAUSE: u64 = 250;

/// The name of the default frontend in older verwalter versions.
const FRONTEND: &str = "common";

/// A snapshot of the daemon's state from which GraphQL queries are resolved.
pub struct Answers {
    status: Value,
    schedule: Option<Rc<Schedule>>,
    /// Whether the client may see the schedule's variables.
    reads: bool,
    usage: Rc<Usage>,
    time: u64,
}

impl Answers {
    /// Captures the daemon's current state.
    pub fn new(daemon: &Daemon, reads: bool, now: Now) -> Answers {
        Answers {
            status: status(daemon, now),
            schedule: daemon.network.exchange().last().cloned(),
            reads,
            usage: Rc::clone(&daemon.usage),
            time: now.wall,
        }
    }
}

impl Source for Answers {
    fn field(&self, asked: &Asked) -> Value {
        if asked.name != "status" {
            return json!({ "ok": true });
        }
        let mut status = self.status.clone();
        if let Some(schedule) = self.schedule.as_ref().filter(|_| asked.wants("schedule")) {
            let stamp = schedule.stamp();
            let data = match self.reads {
                true => json!(schedule.data()),
                false => access::data(schedule),
            };
            status["schedule"] = json!({
                "timestamp": stamp.timestamp, "hash": stamp.hash, "origin": stamp.origin, "data": data,
            });
        }
        if asked.wants("selfReport") || asked.wants("threadsReport") {
            let report = self.usage.report(self.time);
            status["selfReport"] = report.process.clone();
            status["threadsReport"] = report.threads.clone();
        }
        status
    }
}

/// Returns the GraphQL `status` object, without the fields that are large or expensive to measure.
fn status(daemon: &Daemon, now: Now) -> Value {
    let all = status::of(daemon, now);
    let election = &all["election_state"];
    let fetch = match daemon.network.exchange().state() {
        State::Unstable => "UNSTABLE",
        State::StableLeader => "STABLE_LEADER",
        State::Prefetching => "PREFETCHING",
        State::Replicating { .. } => "REPLICATING",
    };
    let mut leader = all["leader"].clone();
    if leader.is_object() {
        leader["debugForced"] = json!(election["is_leader"] == true && daemon.options.force_leader);
    }
    json!({
        "version": all["version"].as_str().unwrap_or_default().trim_start_matches('v'),
        "id": all["id"],
        "name": all["name"],
        "hostname": all["hostname"],
        "defaultFrontend": daemon.options.frontend.as_deref().unwrap_or(FRONTEND),
        "roles": { "number": all["roles"], "failed": all["failed_roles"] },
        "peers": {
            "number": all["peers"],
            "errorneous": errorneous(status::peers(daemon, now)),
            "timestamp": all["peers_timestamp"],
        },
        "election": {
            "isLeader": election["is_leader"],
            "isStable": election["is_stable"],
            "promoting": election["promoting"],
            "numVotesForMe": election["num_votes_for_me"],
            "neededVotes": election["needed_votes"],
            "epoch": election["epoch"],
            "deadline": election["deadline"],
            "lastStableTimestamp": election["last_stable_timestamp"],
        },
        "fetch": { "state": fetch },
        "numErrors": all["num_errors"],
        "leader": leader,
        "scheduleStatus": all["schedule_status"],
    })
}

/// Returns the peers that report errors, sorted by name.
fn errorneous(peers: Value) -> Vec<Value> {
    let all = peers.as_array().cloned().unwrap_or_default().into_iter();
    let mut wrong: Vec<Value> = all.filter(|peer| peer["errors"].as_u64() > Some(0)).collect();
    wrong.sort_by_key(|peer| peer["name"].as_str().map(str::to_string));
    wrong
}

/// Returns the snapshot that all subscribers share.
///
/// Browsers cannot authenticate a WebSocket, so the snapshot excludes secrets if the cluster has a key.
fn for_all(daemon: &Daemon, now: Now) -> Answers {
    Answers::new(daemon, daemon.options.keys.all().is_empty(), now)
}

/// Handles a GraphQL message from a WebSocket client.
pub fn hear(daemon: &mut Daemon, client: Id, message: &Message, now: Now) {
    let answers = for_all(daemon, now);
    daemon
        .subscriptions
        .hear(&mut daemon.server, client, message, &answers);
}

/// Sends changes to subscribers, at most once per `SUBSCRIPTION_POLL_INTERVAL_MS`.
pub fn tell(daemon: &mut Daemon, now: Now) {
    if deadline(daemon).is_some_and(|at| now.steady >= at) {
        let answers = for_all(daemon, now);
        daemon
            .subscriptions
            .tell(&mut daemon.server, News::Changes, &answers);
        daemon.told = now.steady;
    }
}

/// Returns the time at which `notify_subscribers` must be called even if no event occurs.
pub fn deadline(daemon: &Daemon) -> Option<u64> {
    (!daemon.subscriptions.is_empty()).then_some(daemon.told + PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_machines_with_errors_are_listed_by_name() {
        let peer = |name: &str, errors: u64| json!({ "name": name, "errors": errors });
        let names = |all: Vec<Value>| all.iter().map(|peer| peer["name"].clone()).collect::<Vec<_>>();
        let found = errorneous(json!([peer("c", 1), peer("b", 0), peer("a", 2)]));
        assert_eq!(names(found), ["a", "c"]);
    }
}
