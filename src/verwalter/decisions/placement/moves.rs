//! Moves the instances of a service that may briefly run twice, without failing a request.
//!
//! 1. The new instances start, while the old ones serve.
//! 2. The new instances are ready, and serve instead.
//! 3. Every node has applied that change, so the old instances stop.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};

use super::cluster::ClusterState;
use super::{InstanceCounts, Placement, Placer, SpreadRequest, count_on, raise_to, sum};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Move {
    #[serde(rename = "at")]
    target: InstanceCounts,
    #[serde(rename = "from")]
    source: InstanceCounts,
    /// Whether the new instances are ready.
    #[serde(rename = "ready")]
    is_ready: bool,
    #[serde(rename = "waits")]
    awaited_host: Option<String>,
}

impl Move {
    pub fn describe(&self) -> String {
        match &self.awaited_host {
            None => "moving to another node".into(),
            Some(host) if self.is_ready => format!("will move when {host} has applied the schedule"),
            Some(host) => format!("will move when its replacement is ready on {host}"),
        }
    }
}

impl Placer {
    pub(super) fn place_movable(&mut self, request: &SpreadRequest, before: &InstanceCounts) -> Placement {
        let key = request.key();
        let records = &self.cluster.parent.records;
        let ongoing = records.moving.get(&key).cloned();
        let was_away = records.away.get(&key).cloned().unwrap_or_default();
        let mut known = was_away.clone();
        known.extend(ongoing.as_ref().map_or(before, |ongoing| &ongoing.target).clone());

        let away = request
            .grace
            .map(|grace| self.awaited_instances(request, &known, grace));
        let away = away.unwrap_or_default();
        for host in away.keys().filter(|host| !was_away.contains_key(*host)) {
            let text = format!("{} is waiting for {host}, which is unreachable", request.service);
            self.record_change(&request.role, &text);
        }
        let (target, missing) = self.choose(request, request.instances - sum(&away), &known);
        self.record_moves(
            request,
            &known,
            &away.clone().into_iter().chain(target.clone()).collect(),
        );
        self.records.away.insert(key.clone(), away);

        let is_graceful = ongoing.is_some()
            || request.is_graceful
            || self.is_rebalance_requested(&request.role)
            || before.keys().any(|host| self.is_draining(host));
        let mut running = before.clone();
        running.retain(|host, _| is_graceful && self.cluster.is_up(host));
        let Some(next) = advance(&self.cluster, &request.role, ongoing, &running, &target) else {
            return Placement::settled(target, missing);
        };
        raise_to(&mut running, &target);
        let serving = if next.is_ready || next.source.is_empty() {
            target
        } else {
            next.source.clone()
        };
        self.records.moving.insert(key, next);
        Placement {
            placed: running,
            serving,
            missing,
        }
    }

    /// Returns the instances that are not replaced yet, because their node has been unreachable for less than `grace`.
    fn awaited_instances(
        &self,
        request: &SpreadRequest,
        known: &InstanceCounts,
        grace: Duration,
    ) -> InstanceCounts {
        let remaining = known.iter().filter(|(host, _)| self.is_allowed(request, host));
        let mut missing = request
            .instances
            .saturating_sub(remaining.map(|(_, count)| count).sum());
        let mut away = InstanceCounts::new();
        for (host, count) in known {
            let node = self.cluster.nodes.get(host);
            let count = missing.min(*count);
            if count > 0
                && node.is_some_and(|node| !node.is_up && self.cluster.now.duration_since(node.since) < grace)
            {
                away.insert(host.clone(), count);
                missing -= count;
            }
        }
        away
    }
}

/// Returns the next state of the move from `running` to `target`, or `None` if the old instances can stop.
fn advance(
    cluster: &ClusterState,
    role: &str,
    ongoing: Option<Move>,
    running: &InstanceCounts,
    target: &InstanceCounts,
) -> Option<Move> {
    if running
        .iter()
        .all(|(host, count)| *count <= count_on(target, host))
    {
        return None;
    }
    let has_started = |host: &str| count_on(target, host) <= count_on(running, host);
    let was_ready = ongoing.as_ref().is_some_and(|ongoing| ongoing.is_ready)
        && target.keys().all(|host| has_started(host));
    let mut source = ongoing.map_or_else(|| running.clone(), |ongoing| ongoing.source);
    source.retain(|host, _| running.contains_key(host));
    let mut nodes = cluster.up_nodes();
    let awaited = if was_ready {
        // A node with an error never reports that it has applied everything.
        Some(nodes.find(|(_, node)| node.applied == Some(false) && node.errors == 0)?)
    } else {
        nodes.find(|(host, node)| {
            // A node without lithos does not report its instances.
            let are_ready = node
                .instances
                .get(role)
                .is_none_or(|instances| instances.ready >= instances.total);
            count_on(target, host) > count_on(&source, host)
                && !(has_started(host) && node.has_applied(role) && are_ready)
        })
    };
    Some(Move {
        target: target.clone(),
        source,
        is_ready: was_ready || awaited.is_none(),
        awaited_host: awaited.map(|(host, _)| host.clone()),
    })
}
