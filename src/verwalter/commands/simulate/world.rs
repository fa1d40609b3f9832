//! A simulated cluster with nodes that can be stopped, a network that can be partitioned, and a clock.
//!
//! Schedules propagate as in a real cluster. Each network partition that can elect a leader has its own
//! leader and its own schedule. After the network heals, the leader receives the schedules of all former
//! partitions.

mod instances;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster::MachineId;
use serde_json::{Value, json};
use sys::time::UnixTime;
use verwalter_decisions::election::majority;
use verwalter_decisions::schedule_exchange::ParentSchedules;
use verwalter_model::facts::NodeZoneAndCapacity;
use verwalter_model::schedule::ClusterSchedule;
use verwalter_model::schedule::diff::{RoleVariableChange, first_difference};
use verwalter_node::scheduler::worker::SchedulerRunReport;
use verwalter_node::scheduler::{SchedulerClusterSnapshot, SchedulerSnapshotPeer};

use super::nodes;
use super::script::{InstanceCountCondition, SimulatorStatement, expand_range};

/// The time at which a simulation starts: 1 January 2030.
const START_TIME: UnixTime = UnixTime::from_secs(1_893_456_000);
/// The interval between scheduler runs while the schedule changes. It doubles after each run without a
/// change.
const MIN_RUN_INTERVAL: Duration = Duration::from_secs(5);
/// The simulated time that passes during a `quick` script statement, which runs the scheduler only once.
const QUICK_STEP: Duration = Duration::from_secs(1);
/// The maximum interval between scheduler runs.
const MAX_RUN_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of scheduler runs that the simulator waits for the schedule to stop changing. After
/// that, it reports that the schedule does not converge.
const MAX_CONVERGENCE_RUNS: u64 = 100;

/// A callback that runs the scheduler with a JSON input.
pub type SchedulerCallback<'a> = dyn FnMut(&str) -> Result<SchedulerRunReport, String> + 'a;

/// A previous schedule, if any, and the schedule that replaced it.
type ScheduleTransition = (Option<Rc<ClusterSchedule>>, Rc<ClusterSchedule>);

/// A node of the simulated cluster.
#[derive(Debug, Clone)]
pub struct SimulatedNode {
    pub name: String,
    facts: NodeZoneAndCapacity,
    pub is_up: bool,
    /// The network partition that contains this node. All nodes are in partition 0 while the network is
    /// intact.
    pub partition: usize,
    id: MachineId,
    /// The time at which the node was last started or stopped.
    power_changed_at: UnixTime,
    /// The time at which the node entered its current partition.
    partition_changed_at: UnixTime,
    /// The last schedule that the node received, which is its active schedule.
    schedule: Option<Rc<ClusterSchedule>>,
    /// Earlier schedules whose instances may still be running on this node.
    draining_schedules: Vec<Rc<ClusterSchedule>>,
    /// True if the node has stopped all instances of earlier schedules.
    is_settled: bool,
    /// True if the node has received a schedule from a leader since it was started.
    has_received_schedule: bool,
}

/// The leader of one partition of the simulated cluster.
#[derive(Debug, Clone)]
struct SimulatedLeader {
    node_index: usize,
    /// The epoch (election term) in which this leader was elected.
    epoch: u64,
    /// True if more than half of all nodes were reachable during this leader's last run.
    has_quorum: bool,
    parents: ParentSchedules,
}

/// A simulated cluster with its nodes, network partitions, leaders and clock.
#[derive(Debug, Clone)]
pub struct SimulatedCluster {
    pub nodes: Vec<SimulatedNode>,
    /// True if network partitions without a quorum may also elect a leader and run the scheduler.
    allow_minority: bool,
    /// The conditions of the script's `never` statements, which must not be true even temporarily. If there
    /// are any, simulated nodes do not stop instances instantly.
    forbidden_conditions: Vec<InstanceCountCondition>,
    now: UnixTime,
    /// The application metadata from the `runtime/` directory, including additions made by the simulator
    /// script.
    runtime: Value,
    actions: BTreeMap<u64, Value>,
    leaders: Vec<SimulatedLeader>,
    /// The epoch (term number) of the most recent leader election.
    epoch: u64,
}

impl SimulatedCluster {
    /// Creates a cluster in which all nodes are up and the scheduler has not run yet. `runtime` is the
    /// application metadata for the scheduler, as JSON.
    pub fn new(names: &[String], runtime: &str) -> Result<SimulatedCluster, String> {
        let mut nodes = Vec::new();
        for (number, (name, facts)) in (1u128..).zip(nodes::parse_nodes(names)?) {
            nodes.push(SimulatedNode {
                name,
                facts,
                is_up: true,
                partition: 0,
                id: MachineId::from_bytes(&number.to_be_bytes()).ok_or("too many nodes")?,
                power_changed_at: START_TIME,
                partition_changed_at: START_TIME,
                schedule: None,
                draining_schedules: Vec::new(),
                is_settled: true,
                has_received_schedule: false,
            });
        }
        Ok(SimulatedCluster {
            nodes,
            allow_minority: false,
            forbidden_conditions: Vec::new(),
            now: START_TIME,
            runtime: serde_json::from_str(runtime).unwrap_or_default(),
            actions: BTreeMap::new(),
            leaders: Vec::new(),
            epoch: 0,
        })
    }

    /// Applies a statement and runs the scheduler. Fails if the statement names an unknown node, if the
    /// scheduler fails, or if the schedule does not converge.
    pub fn apply_and_schedule(
        &mut self,
        step: &SimulatorStatement,
        run: &mut SchedulerCallback<'_>,
    ) -> Result<(), String> {
        self.apply(step)?;
        if let SimulatorStatement::Quick(_) = step {
            return self.run_once(run);
        }
        let min_duration = match step {
            SimulatorStatement::Wait(duration) => *duration,
            _ => Duration::ZERO,
        };
        self.run_until_converged(min_duration, run)
    }

    /// Applies a statement without running the scheduler.
    pub fn apply(&mut self, step: &SimulatorStatement) -> Result<(), String> {
        match step {
            SimulatorStatement::SetPower(names, is_up) => {
                for index in self.node_indexes(names)? {
                    self.set_power(index, *is_up);
                }
            }
            SimulatorStatement::Split(partitions) => {
                let partitions: Result<Vec<_>, _> =
                    partitions.iter().map(|names| self.node_indexes(names)).collect();
                self.split(&partitions?)?;
            }
            SimulatorStatement::Heal => self.split(&[])?,
            SimulatorStatement::AllowMinority => self.allow_minority = true,
            SimulatorStatement::Never(condition) => self.forbidden_conditions.push(condition.clone()),
            SimulatorStatement::Quick(event) => self.apply(event)?,
            SimulatorStatement::Action(action) => {
                let id = self.now.as_millis() + self.actions.len() as u64;
                self.actions.insert(id, action.clone());
            }
            SimulatorStatement::Runtime(extra) => merge(&mut self.runtime, extra),
            _ => {}
        }
        Ok(())
    }

    /// Returns the indexes of the named nodes. Fails on an unknown name.
    fn node_indexes(&self, names: &[String]) -> Result<Vec<usize>, String> {
        let mut indexes = Vec::new();
        for name in names {
            for name in expand_range(name)? {
                let index = self.nodes.iter().position(|node| node.name == name);
                indexes.push(
                    index.ok_or_else(|| {
                        format!("unknown node {name:?}; use a name from the `machines` line")
                    })?,
                );
            }
        }
        Ok(indexes)
    }

    fn set_power(&mut self, index: usize, is_up: bool) {
        if let Some(node) = self.nodes.get_mut(index).filter(|m| m.is_up != is_up) {
            (node.is_up, node.power_changed_at) = (is_up, self.now);
            node.draining_schedules.clear();
            (node.is_settled, node.has_received_schedule) = (false, false);
        }
    }

    /// Splits the network into the given partitions and one partition of all other nodes. An empty list heals
    /// the network. Fails if a node is in two partitions.
    fn split(&mut self, partitions: &[Vec<usize>]) -> Result<(), String> {
        let mut assignments = vec![0; self.nodes.len()];
        for (number, names) in partitions.iter().enumerate() {
            for index in names {
                if ![0, number + 1].contains(&assignments[*index]) {
                    return Err(format!(
                        "node {:?} cannot be in two partitions; list it only once",
                        self.nodes[*index].name
                    ));
                }
                assignments[*index] = number + 1;
            }
        }
        for (node, partition) in self.nodes.iter_mut().zip(assignments) {
            if node.partition != partition {
                (node.partition, node.partition_changed_at) = (partition, self.now);
            }
        }
        Ok(())
    }

    /// Returns the number of running nodes in the largest partition.
    fn largest_partition_size(&self) -> usize {
        self.partitions()
            .map(|partition| self.running_node_count(partition))
            .max()
            .unwrap_or(0)
    }

    fn partitions(&self) -> std::ops::RangeInclusive<usize> {
        let last = self.nodes.iter().map(|node| node.partition).max();
        0..=last.unwrap_or(0)
    }

    fn running_node_count(&self, partition: usize) -> usize {
        let is_member = |node: &&SimulatedNode| node.is_up && node.partition == partition;
        self.nodes.iter().filter(is_member).count()
    }

    /// Returns the quorum size: more than half of all nodes, including stopped ones, as in a real election.
    fn quorum_size(&self) -> usize {
        majority(self.nodes.len() as u32) as usize
    }

    /// Returns the number of connected nodes that are required to elect a leader.
    fn nodes_needed_for_leader(&self) -> usize {
        if self.allow_minority {
            1
        } else {
            self.quorum_size()
        }
    }

    /// Returns true if `partition` has enough running nodes to elect a leader.
    fn can_schedule(&self, partition: usize) -> bool {
        self.running_node_count(partition) >= self.nodes_needed_for_leader()
    }

    /// Returns an explanation if no partition can elect a leader.
    pub fn quorum_error(&self) -> Option<String> {
        let (connected, needed, total) = (
            self.largest_partition_size(),
            self.nodes_needed_for_leader(),
            self.nodes.len(),
        );
        (connected < needed)
            .then(|| format!("no quorum: {connected} of {total} nodes are connected, {needed} are needed"))
    }

    /// Returns the number of nodes that can fail while the others can still elect a leader.
    pub fn tolerated_failures(&self) -> usize {
        self.nodes.len().saturating_sub(self.nodes_needed_for_leader())
    }

    /// Returns the number of nodes that are stopped or in a partition without a leader.
    pub fn unavailable_node_count(&self) -> usize {
        let scheduling_partitions = self
            .partitions()
            .filter(|partition| self.can_schedule(*partition));
        self.nodes.len()
            - scheduling_partitions
                .map(|partition| self.running_node_count(partition))
                .sum::<usize>()
    }

    /// Returns true if the script has `never` conditions. The simulator then checks every intermediate state,
    /// and not only the state after the schedule has stopped changing.
    pub fn checks_transient_states(&self) -> bool {
        !self.forbidden_conditions.is_empty()
    }

    /// Runs the scheduler once in each network partition. To simulate incomplete delivery, the new schedule
    /// sometimes reaches only the leader and one other node. This happens whenever the simulated time is an
    /// odd number of seconds.
    fn run_once(&mut self, run: &mut SchedulerCallback<'_>) -> Result<(), String> {
        let is_partial_delivery = self.now.as_secs() % 2 == 1;
        for partition in self.partitions() {
            self.schedule_partition(partition, is_partial_delivery, run)?;
        }
        self.actions.clear();
        self.now += QUICK_STEP;
        Ok(())
    }

    /// Runs the schedulers until the schedules stop changing and at least `min_duration` has passed.
    /// Fails if a scheduler fails or the schedule does not converge.
    fn run_until_converged(
        &mut self,
        min_duration: Duration,
        run: &mut SchedulerCallback<'_>,
    ) -> Result<(), String> {
        let end = self.now + min_duration;
        let (mut interval, mut last) = (MIN_RUN_INTERVAL, None);
        for _ in 0..MAX_CONVERGENCE_RUNS.saturating_add(min_duration.as_secs() / MIN_RUN_INTERVAL.as_secs()) {
            // While nodes are still stopping instances, keep running the scheduler. The scheduler has not yet
            // received an input in which those instances are stopped.
            let mut is_changed = self.checks_transient_states() && self.has_unsettled_nodes();
            for partition in self.partitions() {
                if let Some(change) = self.schedule_partition(partition, false, run)? {
                    (is_changed, last) = (true, Some(change));
                }
            }
            self.actions.clear();
            let is_settled = !is_changed && self.now >= end;
            interval = if is_changed {
                MIN_RUN_INTERVAL
            } else {
                MAX_RUN_INTERVAL.min(interval * 2)
            };
            self.now += interval.min(end.duration_since(self.now)).max(MIN_RUN_INTERVAL);
            if is_settled {
                return Ok(());
            }
        }
        let last = last.and_then(|(before, after)| first_difference(before?.data(), after.data()));
        let last = last.map(|RoleVariableChange { name, before, after }| {
            format!("; the last difference is {name}: {before} -> {after}")
        });
        Err(format!(
            "the schedule does not converge: it changed in each of {MAX_CONVERGENCE_RUNS} runs{}; check the scheduler \
             for values that change on every run, such as the time or a counter",
            last.unwrap_or_default()
        ))
    }

    /// Returns true if any node that can reach a leader is still stopping instances.
    fn has_unsettled_nodes(&self) -> bool {
        let has_leader = |node: &&SimulatedNode| node.is_up && self.can_schedule(node.partition);
        self.nodes.iter().filter(has_leader).any(|node| !node.is_settled)
    }

    /// Runs the scheduler once in `partition`. Returns the previous and the new schedule if they differ.
    fn schedule_partition(
        &mut self,
        partition: usize,
        is_partial_delivery: bool,
        run: &mut SchedulerCallback<'_>,
    ) -> Result<Option<ScheduleTransition>, String> {
        let Some(mut leader) = self.take_leader(partition) else {
            return Ok(None);
        };
        for node in self.nodes.iter().filter(|m| m.is_up && m.partition == partition) {
            if let Some(schedule) = node
                .schedule
                .as_ref()
                .filter(|s| leader.parents.is_new(s.stamp()))
            {
                leader.parents.add(Rc::clone(schedule));
            }
        }
        let state = self.scheduler_input(leader.node_index, leader.parents.begin_run());
        let report = run(&state.to_json(&self.actions, &self.runtime.to_string()))?;
        if let Some(error) = report.error {
            return Err(error);
        }
        let data = report.schedule.unwrap_or_default();
        let schedule = Rc::new(ClusterSchedule::new(data, self.now, state.current_id));
        leader.parents.finish_run(Rc::clone(&schedule));
        let before = self.nodes[leader.node_index].schedule.clone();
        let first_recipients = [leader.node_index, (leader.node_index + 1) % self.nodes.len()];
        self.leaders.push(leader);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if node.is_up
                && node.partition == partition
                && (!is_partial_delivery || first_recipients.contains(&index))
            {
                node.adopt(&schedule);
            }
        }
        self.check_forbidden_conditions()?;
        let is_same = before
            .as_ref()
            .is_some_and(|before| before.stamp().hash == schedule.stamp().hash);
        Ok((!is_same).then_some((before, schedule)))
    }

    /// Determines the leader of the network partition `partition`, removes that leader from the list of
    /// current leaders and returns it. Returns `None` if the partition cannot have a leader.
    ///
    /// An existing leader is kept if possible. Otherwise the first running node is elected. When partitions
    /// merge, a leader with a quorum wins over a leader without one. If that does not decide, the most
    /// recently elected leader wins.
    fn take_leader(&mut self, partition: usize) -> Option<SimulatedLeader> {
        let leaders = std::mem::take(&mut self.leaders);
        let node_of = |leader: &SimulatedLeader| &self.nodes[leader.node_index];
        let viable = leaders
            .into_iter()
            .filter(|leader| node_of(leader).is_up && self.can_schedule(node_of(leader).partition));
        let (here, elsewhere): (Vec<_>, _) =
            viable.partition(|leader| node_of(leader).partition == partition);
        self.leaders = elsewhere;
        if !self.can_schedule(partition) {
            return None;
        }
        let incumbent = here
            .into_iter()
            .max_by_key(|leader| (leader.has_quorum, leader.epoch));
        let mut leader = incumbent.or_else(|| self.elect(partition))?;
        leader.has_quorum = self.running_node_count(partition) >= self.quorum_size();
        Some(leader)
    }

    fn elect(&mut self, partition: usize) -> Option<SimulatedLeader> {
        let is_candidate = |node: &SimulatedNode| node.is_up && node.partition == partition;
        let node = self.nodes.iter().position(is_candidate)?;
        let mut parents = ParentSchedules::default();
        parents.restart(self.nodes[node].schedule.clone());
        self.epoch += 1;
        Some(SimulatedLeader {
            node_index: node,
            epoch: self.epoch,
            has_quorum: false,
            parents,
        })
    }

    /// Builds the scheduler input as the node at index `leader` sees the cluster.
    fn scheduler_input(&self, leader: usize, parents: Vec<Rc<ClusterSchedule>>) -> SchedulerClusterSnapshot {
        let leader_node = &self.nodes[leader];
        let newest = parents.first().map(|parent| parent.stamp().hash.clone());
        let hash = |node: &SimulatedNode| Some(node.schedule.as_ref()?.stamp().hash.clone());
        let applied =
            |node: &SimulatedNode| !self.checks_transient_states() || node.is_settled && hash(node) == newest;
        let peer = |node: &SimulatedNode| SchedulerSnapshotPeer {
            id: node.id,
            addr: None,
            name: node.name.clone(),
            hostname: node.name.clone(),
            known_since: START_TIME,
            last_report_direct: Some(if is_reachable(leader_node, node) {
                self.now
            } else {
                reachability_changed_at(leader_node, node)
            }),
            alive: is_reachable(leader_node, node),
            since: reachability_changed_at(leader_node, node),
            facts: node.facts.clone(),
            schedule: node.schedule.as_ref().map(|schedule| schedule.stamp().clone()),
            errors: 0,
            applied: applied(node),
            instances: None,
            role_health: Default::default(),
            application_report: Default::default(),
        };
        let others = self.nodes.iter().filter(|node| node.id != leader_node.id);
        SchedulerClusterSnapshot {
            now: self.now,
            current_host: leader_node.name.clone(),
            current_id: leader_node.id,
            facts: leader_node.facts.clone(),
            parents,
            peers: others.map(peer).collect(),
            unanswered: 0,
            metrics: json!({}),
            images: BTreeMap::new(),
            versions: BTreeMap::new(),
            errors: 0,
            applied: !self.checks_transient_states() || leader_node.is_settled,
            instances: None,
            role_health: Default::default(),
            application_report: Default::default(),
            applications_unknown: false,
            deployments: Default::default(),
        }
    }
}

impl SimulatedNode {
    /// Makes `schedule` the node's active schedule. Instances of earlier schedules count as still running
    /// until the node receives the same schedule a second time.
    fn adopt(&mut self, schedule: &Rc<ClusterSchedule>) {
        let before = self.schedule.replace(Rc::clone(schedule));
        let is_same = before
            .as_ref()
            .is_some_and(|s| s.stamp().hash == schedule.stamp().hash);
        if is_same {
            self.draining_schedules.clear();
        } else {
            if self.has_received_schedule {
                self.draining_schedules.extend(before);
            }
        }
        (self.is_settled, self.has_received_schedule) = (is_same, true);
    }
}

fn is_reachable(leader: &SimulatedNode, node: &SimulatedNode) -> bool {
    node.is_up && node.partition == leader.partition
}

/// Returns the time at which `node` last became reachable or unreachable for `leader`.
fn reachability_changed_at(leader: &SimulatedNode, node: &SimulatedNode) -> UnixTime {
    if (leader.partition, leader.partition_changed_at) == (node.partition, node.partition_changed_at) {
        node.power_changed_at
    } else {
        node.power_changed_at
            .max(node.partition_changed_at)
            .max(leader.partition_changed_at)
    }
}

/// Merges `overlay` into `target` recursively. Objects are merged, and all other values are replaced.
fn merge(target: &mut Value, overlay: &Value) {
    match (target, overlay) {
        (Value::Object(target), Value::Object(overlay)) => {
            for (key, value) in overlay {
                merge(target.entry(key.as_str()).or_insert(Value::Null), value);
            }
        }
        (target, overlay) => *target = overlay.clone(),
    }
}
