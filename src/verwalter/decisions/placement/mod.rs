//! Chooses the nodes of each service, for applications and for the `plan:spread` of a custom scheduler.
//!
//! One [`Placer`] serves a whole scheduler run, so all services share the capacity of the nodes. An instance stays where
//! it is while its node is usable. A new one goes to the zone, and then to the node, with the fewest instances.

mod capacity;
mod cluster;
mod moves;
mod once;
pub mod spread;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use serde_json::Value;
use sys::time::UnixTime;

use self::capacity::Capacity;
pub use self::capacity::{Resource, Resources};
pub use self::cluster::{ClusterNode, ClusterState, scheduled_instances};
use self::moves::Move;
use self::once::SingletonRecord;
use self::spread::Candidate;

/// The most unusable nodes that a problem names.
const MAX_LISTED_NODES: usize = 5;

/// Numbers of instances by node.
pub type InstanceCounts = BTreeMap<String, u32>;

/// One service and its constraints. The manual describes them as the options of `plan:spread`.
#[derive(Debug, Default)]
pub struct SpreadRequest {
    pub role: String,
    pub service: String,
    pub instances: u32,
    /// `None` allows all nodes.
    pub hosts: Option<Vec<String>>,
    pub max_per_node: Option<u32>,
    pub max_by_host: InstanceCounts,
    /// The resources of one instance.
    pub needs: Resources,
    /// Whether there must never be more than `instances`.
    pub once: bool,
    /// The outage after which the node of a singleton counts as off.
    pub off_after: Option<Duration>,
    /// The outage after which the instances of a node are replaced.
    pub grace: Option<Duration>,
    /// Whether scaling down takes instances out of service before it stops them.
    pub is_graceful: bool,
    /// Whether running instances may move, so that the nodes get equal shares.
    pub rebalance: bool,
    pub preferred_host: Option<String>,
    pub pin: Option<Pin>,
}

/// The placement of a service that stays with its data.
#[derive(Debug, Default)]
pub struct Pin {
    /// The instances on reachable nodes.
    pub placed: InstanceCounts,
    pub missing: u32,
    /// Explains to the operator why a drain does not move the service.
    pub reason: String,
}

#[derive(Debug)]
pub struct Placement {
    /// The instances on reachable nodes. During a move, they include both the old and the new ones.
    pub placed: InstanceCounts,
    /// The instances that may receive requests.
    pub serving: InstanceCounts,
    /// The number of instances that fit on no node.
    pub missing: u32,
}

/// The top-level keys of a schedule from which the next run continues. Services are indexed by `ROLE/SERVICE`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementRecords {
    /// The nodes that get no new instances.
    pub drained: BTreeMap<String, Drain>,
    /// The instances that wait for an unreachable node.
    pub away: BTreeMap<String, InstanceCounts>,
    moving: BTreeMap<String, Move>,
    once: BTreeMap<String, SingletonRecord>,
    needs: BTreeMap<String, Resources>,
    /// Indexed by a node, a role or a service.
    #[serde(skip_deserializing)]
    pub problems: BTreeMap<String, String>,
    /// Messages for the event history.
    #[serde(skip_deserializing)]
    pub changes: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Drain {
    pub since: UnixTime,
    /// The reason why each service is still on the node.
    left: BTreeMap<String, String>,
}

#[derive(Debug)]
pub struct Placer {
    pub cluster: ClusterState,
    pub capacity: Capacity,
    pub records: PlacementRecords,
    /// Lines for the scheduler's log.
    pub log: Vec<String>,
    /// The instances that this run has placed so far.
    load: BTreeMap<String, f64>,
    /// The instances of the previous schedule, with the moves of the services that this run has rebalanced so far.
    total_load: BTreeMap<String, f64>,
    pin_reasons: BTreeMap<String, String>,
}

impl SpreadRequest {
    pub fn key(&self) -> String {
        format!("{}/{}", self.role, self.service)
    }

    fn max_on(&self, host: &str) -> u32 {
        let limit = self.max_by_host.get(host).copied();
        limit.or(self.max_per_node).unwrap_or(u32::MAX)
    }
}

impl Placement {
    fn settled(placed: InstanceCounts, missing: u32) -> Placement {
        Placement {
            serving: placed.clone(),
            placed,
            missing,
        }
    }
}

impl Placer {
    /// Begins a run with the scheduler's `input`. Each node keeps `system_reserve` for itself.
    pub fn new(input: &Value, system_reserve: &Resources) -> Result<Placer, String> {
        let cluster = ClusterState::decode(input)?;
        let previous = cluster.parent.records.drained.iter();
        let mut drained = BTreeMap::from_iter(previous.map(|(host, drain)| (&**host, drain.since)));
        for action in cluster.actions_named("drain") {
            let host = action["host"].as_str().unwrap_or_default();
            match action["undo"] {
                Value::Null | Value::Bool(false) => _ = drained.entry(host).or_insert(cluster.now),
                _ => _ = drained.remove(host),
            }
        }
        let mut records = PlacementRecords::default();
        for (host, since) in drained
            .into_iter()
            .filter(|(host, _)| cluster.nodes.contains_key(*host))
        {
            records.drained.entry(host.into()).or_default().since = since;
        }
        let mut total_load = BTreeMap::new();
        for counts in cluster.parent.instances.values() {
            add_load(&mut total_load, counts, 1.0);
        }
        Ok(Placer {
            capacity: Capacity::new(&cluster, system_reserve),
            cluster,
            records,
            log: Vec::new(),
            load: BTreeMap::new(),
            total_load,
            pin_reasons: BTreeMap::new(),
        })
    }

    /// Places a service and reserves its resources.
    pub fn place(&mut self, request: &SpreadRequest) -> Placement {
        let key = request.key();
        let before = self
            .cluster
            .parents()
            .find_map(|parent| parent.instances.get(&key));
        let before = before.cloned().unwrap_or_default();
        let placement = match &request.pin {
            _ if request.once => self.place_singleton(request),
            Some(pin) => Placement::settled(pin.placed.clone(), pin.missing),
            None => self.place_movable(request, &before),
        };
        if let Some(pin) = &request.pin {
            self.pin_reasons.insert(key.clone(), pin.reason.clone());
        } else if request.once && !placement.placed.is_empty() {
            // A singleton has left its node only when it may run on another one.
            self.record_moves(request, &before, &placement.placed);
        }
        self.capacity.release(&key);
        self.capacity
            .reserve(&key, request.needs.clone(), placement.placed.clone());
        self.records.needs.insert(key.clone(), request.needs.clone());
        add_load(&mut self.load, &placement.placed, 1.0);
        if placement.missing > 0 {
            let limits = self.describe_limits(request);
            let text = format!(
                "cannot place {} of {} instances: {limits}",
                placement.missing, request.instances
            );
            self.log.push(format!("{key}: {text}"));
            self.records.problems.insert(key, text);
        }
        placement
    }

    /// Chooses the nodes for `count` instances, which were at `before`. Also returns the number that fit on no node.
    pub fn choose(
        &mut self,
        request: &SpreadRequest,
        count: u32,
        before: &InstanceCounts,
    ) -> (InstanceCounts, u32) {
        self.capacity.release(&request.key());
        let is_rebalance = request.rebalance || self.is_rebalance_requested(&request.role);
        let fits = |(host, count): (&String, &u32)| {
            self.is_allowed(request, host) && (1..=request.max_on(host)).contains(count)
        };
        // Most services stay as they are, which needs no pass over all nodes.
        if !is_rebalance && sum(before) == count && before.iter().all(fits) {
            return (before.clone(), 0);
        }
        if is_rebalance {
            // An overcommitted node gives up instances only if the others can run them.
            let (placed, missing) =
                spread::spread(self.candidates(request, before, &self.load, false), count);
            if missing == 0 {
                add_load(&mut self.total_load, before, -1.0);
                let placed = spread::rebalance(self.candidates(request, &placed, &self.total_load, false));
                add_load(&mut self.total_load, &placed, 1.0);
                return (placed, 0);
            }
        }
        let (mut placed, mut missing) =
            spread::spread(self.candidates(request, before, &self.load, true), count);
        for (host, count) in before.iter().filter(|(host, _)| self.is_draining(host)) {
            // An instance that fits on no other node stays on the drained one.
            let kept = missing.min(*count);
            if kept > 0 {
                placed.insert(host.clone(), kept);
                missing -= kept;
            }
        }
        (placed, missing)
    }

    /// With `may_overcommit`, a node keeps its `current` instances even if they exceed its resources.
    fn candidates(
        &self,
        request: &SpreadRequest,
        current: &InstanceCounts,
        load: &BTreeMap<String, f64>,
        may_overcommit: bool,
    ) -> Vec<Candidate<'_>> {
        let allowed = self
            .cluster
            .nodes
            .iter()
            .filter(|(host, _)| self.is_allowed(request, host));
        let candidates = allowed.map(|(host, node)| {
            let instances = count_on(current, host);
            let fitting = self.capacity.fitting_instances(host, &request.needs);
            let fitting = if may_overcommit {
                fitting.max(instances)
            } else {
                fitting
            };
            Candidate {
                host,
                zone: &node.zone,
                load: load.get(host).copied().unwrap_or_default(),
                max_instances: fitting.min(request.max_on(host)),
                instances,
                is_preferred: request.preferred_host.as_ref() == Some(host),
            }
        });
        candidates.collect()
    }

    fn is_allowed(&self, request: &SpreadRequest, host: &String) -> bool {
        self.cluster.is_up(host)
            && !self.is_drained(host)
            && request.hosts.as_ref().is_none_or(|hosts| hosts.contains(host))
    }

    pub fn is_drained(&self, host: &str) -> bool {
        self.records.drained.contains_key(host)
    }

    fn is_draining(&self, host: &str) -> bool {
        self.is_drained(host) && self.cluster.is_up(host)
    }

    fn is_rebalance_requested(&self, role: &str) -> bool {
        let mut actions = self.cluster.actions_named("balance");
        actions.any(|action| action["role"].is_null() || action["role"] == role)
    }

    pub fn record_change(&mut self, role: &str, text: &str) {
        self.records.changes.push(format!("{role}: {text}"));
    }

    fn record_moves(&mut self, request: &SpreadRequest, before: &InstanceCounts, after: &InstanceCounts) {
        let sources = before.keys().filter(|host| before[*host] > count_on(after, host));
        let sources = Vec::from_iter(sources.map(|host| match host {
            _ if !self.cluster.is_up(host) => format!("{host} (unreachable)"),
            _ if self.is_drained(host) => format!("{host} (drained)"),
            _ => host.clone(),
        }));
        if sources.is_empty() {
            return;
        }
        let mut text = format!("{} moves off {}", request.service, sources.join(", "));
        let targets = Vec::from_iter(
            after
                .keys()
                .filter(|host| after[*host] > count_on(before, host))
                .cloned(),
        );
        if !targets.is_empty() {
            text += &format!(" to {}", targets.join(", "));
        }
        if self.is_rebalance_requested(&request.role) {
            text += ", to rebalance the cluster";
        }
        self.record_change(&request.role, &text);
    }

    fn describe_limits(&self, request: &SpreadRequest) -> String {
        let mut texts = Vec::new();
        if !request.needs.is_empty() {
            let needs = request
                .needs
                .iter()
                .map(|(resource, amount)| resource.describe(*amount));
            texts.push(format!("each needs {}", Vec::from_iter(needs).join(" and ")));
        }
        texts.extend(
            request
                .max_per_node
                .map(|limit| format!("at most {limit} per node")),
        );
        let all = Vec::from_iter(self.cluster.nodes.keys().cloned());
        texts.push(
            match all.iter().filter(|host| self.is_allowed(request, host)).count() {
                1 => "1 node is available".into(),
                count => format!("{count} nodes are available"),
            },
        );
        let unusable = request.hosts.as_ref().unwrap_or(&all).iter().filter_map(|host| {
            match self.cluster.nodes.get(host) {
                None => Some(format!("{host} is not in the cluster")),
                Some(_) if self.is_drained(host) => Some(format!("{host} is drained")),
                Some(node) if !node.is_up => Some(format!("{host} is unreachable")),
                Some(_) => None,
            }
        });
        texts.extend(unusable.take(MAX_LISTED_NODES));
        texts.join("; ")
    }

    /// Completes `records`. `scheduled` has the instances of the new schedule, at least those on drained nodes.
    pub fn finish(&mut self, scheduled: &BTreeMap<String, InstanceCounts>) {
        self.retire_singletons();
        let records = &mut self.records;
        for (host, drain) in records
            .drained
            .iter_mut()
            .filter(|(host, _)| self.cluster.is_up(host))
        {
            for (key, _) in scheduled.iter().filter(|(_, counts)| counts.contains_key(host)) {
                let reason = self.pin_reasons.get(key).cloned();
                let reason = reason.or_else(|| records.moving.get(key).map(Move::describe));
                if reason.is_none() {
                    let text = format!("no other node has capacity, so it stays on {host}, which is drained");
                    records.problems.insert(key.clone(), text);
                }
                drain.left.insert(
                    key.clone(),
                    reason.unwrap_or("no other node has capacity for it".into()),
                );
            }
        }
        for (host, text) in self.capacity.overcommitted_nodes() {
            records.problems.entry(host).or_insert(text);
        }
    }
}

fn count_on(counts: &InstanceCounts, host: &str) -> u32 {
    counts.get(host).copied().unwrap_or_default()
}

fn sum(counts: &InstanceCounts) -> u32 {
    counts.values().fold(0, |sum, count| sum.saturating_add(*count))
}

/// Gives each node the larger one of its two counts.
fn raise_to(counts: &mut InstanceCounts, other: &InstanceCounts) {
    for (host, count) in other {
        counts.insert(host.clone(), count_on(counts, host).max(*count));
    }
}

fn add_load(load: &mut BTreeMap<String, f64>, counts: &InstanceCounts, sign: f64) {
    for (host, count) in counts {
        *load.entry(host.clone()).or_default() += sign * f64::from(*count);
    }
}
