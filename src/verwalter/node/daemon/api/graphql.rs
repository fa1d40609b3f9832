//! The daemon's GraphQL API.

use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use cluster::ClockReading;
use cluster::graphql::{GraphqlFieldResolver, GraphqlSchema, SelectedGraphqlField, SubscriptionUpdatePolicy};
use cluster::http::{HttpConnectionId, WebSocketMessage};
use common::daemon::usage::CpuMemoryIoMonitor;
use serde_json::{Value, json};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_decisions::schedule_exchange::ScheduleReplicationStatus;
use verwalter_model::api::ClusterNode;
use verwalter_model::schedule::ClusterSchedule;

use super::{access, status};
use crate::daemon::VerwalterDaemon;

/// The daemon's GraphQL schema.
pub static SCHEMA: LazyLock<GraphqlSchema> =
    LazyLock::new(|| GraphqlSchema::new(include_str!("schema.graphql")));

/// Interval between checks for changes while a client has a subscription.
const SUBSCRIPTION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The name under which the API reports the built-in web UI.
const BUILTIN_FRONTEND: &str = "common";

/// A snapshot of the daemon's state from which GraphQL queries are resolved.
pub struct GraphqlStatusSnapshot {
    status: Value,
    schedule: Option<Rc<ClusterSchedule>>,
    /// Whether the client may see the schedule's variables.
    may_read_secrets: bool,
    usage: Rc<CpuMemoryIoMonitor>,
    time: UnixTime,
}

impl GraphqlStatusSnapshot {
    /// Captures the daemon's current state.
    pub fn new(daemon: &VerwalterDaemon, may_read_secrets: bool, now: ClockReading) -> GraphqlStatusSnapshot {
        GraphqlStatusSnapshot {
            status: status(daemon, now),
            schedule: daemon.network.exchange().last().cloned(),
            may_read_secrets,
            usage: Rc::clone(&daemon.usage),
            time: now.wall,
        }
    }
}

impl GraphqlFieldResolver for GraphqlStatusSnapshot {
    fn resolve(&self, selection: &SelectedGraphqlField) -> Value {
        if selection.name != "status" {
            return json!({ "ok": true });
        }
        let mut status = self.status.clone();
        if let Some(schedule) = self.schedule.as_ref().filter(|_| selection.selects("schedule")) {
            let stamp = schedule.stamp();
            let data = if self.may_read_secrets {
                json!(schedule.data())
            } else {
                access::redacted_data(schedule)
            };
            status["schedule"] = json!({
                "timestamp": stamp.timestamp, "hash": stamp.hash, "origin": stamp.origin, "data": data,
            });
        }
        if selection.selects("selfReport") || selection.selects("threadsReport") {
            let report = self.usage.report(self.time);
            status["selfReport"] = report.process.clone();
            status["threadsReport"] = report.threads.clone();
        }
        status
    }
}

/// Returns the GraphQL `status` object, without the fields that are large or expensive to measure.
fn status(daemon: &VerwalterDaemon, now: ClockReading) -> Value {
    let all = status::node_status(daemon, now);
    let election = daemon.network.status();
    let fetch = match daemon.network.exchange().state() {
        ScheduleReplicationStatus::Unstable => "UNSTABLE",
        ScheduleReplicationStatus::StableLeader => "STABLE_LEADER",
        ScheduleReplicationStatus::Prefetching => "PREFETCHING",
        ScheduleReplicationStatus::Replicating { .. } => "REPLICATING",
    };
    let mut leader = json!(all.leader);
    if leader.is_object() {
        leader["debugForced"] = json!(election.is_leader && daemon.options.force_leader);
    }
    json!({
        "version": all.version.trim_start_matches('v'),
        "id": all.id,
        "name": all.name,
        "hostname": all.hostname,
        "defaultFrontend": daemon.options.frontend.as_deref().unwrap_or(BUILTIN_FRONTEND),
        "roles": { "number": all.roles, "failed": all.failed_roles },
        "peers": {
            "number": all.peers,
            "errorneous": peers_with_errors(status::peers(daemon, now)),
            "timestamp": all.peers_timestamp,
        },
        "election": {
            "isLeader": election.is_leader,
            "isStable": election.is_stable,
            "promoting": election.promoting,
            "numVotesForMe": election.num_votes_for_me,
            "neededVotes": election.needed_votes,
            "epoch": election.epoch,
            "deadline": now.to_wall_time(election.deadline),
            "lastStableTimestamp": all.last_stable_timestamp,
        },
        "fetch": { "state": fetch },
        "numErrors": all.num_errors,
        "leader": leader,
        "scheduleStatus": all.schedule_status,
    })
}

/// Returns the peers that report errors, sorted by name.
fn peers_with_errors(mut peers: Vec<ClusterNode>) -> Vec<ClusterNode> {
    peers.retain(|peer| peer.errors > 0);
    peers.sort_by_key(|peer| peer.name.clone());
    peers
}

/// Returns the snapshot of the daemon's state that is sent to all GraphQL subscribers.
///
/// Browsers cannot authenticate a WebSocket, so the snapshot excludes secrets if the cluster has a key.
fn subscriber_snapshot(daemon: &VerwalterDaemon, now: ClockReading) -> GraphqlStatusSnapshot {
    GraphqlStatusSnapshot::new(daemon, daemon.options.keys.all().is_empty(), now)
}

/// Handles a GraphQL message from a WebSocket client.
pub fn handle_message(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    message: &WebSocketMessage,
    now: ClockReading,
) {
    let snapshot = subscriber_snapshot(daemon, now);
    daemon
        .subscriptions
        .handle_message(&mut daemon.server, client, message, &snapshot);
}

/// Sends changes to subscribers, at most once per `SUBSCRIPTION_POLL_INTERVAL`.
pub fn notify_subscribers(daemon: &mut VerwalterDaemon, now: ClockReading) {
    if deadline(daemon).is_some_and(|at| now.monotonic >= at) {
        let snapshot = subscriber_snapshot(daemon, now);
        daemon.subscriptions.publish_updates(
            &mut daemon.server,
            SubscriptionUpdatePolicy::OnChange,
            &snapshot,
        );
        daemon.subscribers_notified_at = now.monotonic;
    }
}

/// Returns the time at which `notify_subscribers` must be called even if no event occurs.
pub fn deadline(daemon: &VerwalterDaemon) -> Option<MonotonicTime> {
    (!daemon.subscriptions.is_empty()).then_some(daemon.subscribers_notified_at + SUBSCRIPTION_POLL_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_with_errors_are_sorted_by_name() {
        let peer = |name: &str, errors| ClusterNode {
            name: name.into(),
            errors,
            ..ClusterNode::default()
        };
        let found = peers_with_errors(vec![peer("c", 1), peer("b", 0), peer("a", 2)]);
        assert_eq!(Vec::from_iter(found.iter().map(|peer| &peer.name)), ["a", "c"]);
    }
}
