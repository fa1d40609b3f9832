//! A simulated cluster with nodes that can be stopped, a network that can be partitioned, and a clock.
//!
//! Schedules propagate as in a real cluster. Each partition that may schedule has its own leader and its own
//! schedule. After the partition heals, the leader receives the schedules of all former partitions.

mod running;

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::{json, Value};

use super::machines;
use super::script::{expand, Condition, Step};
use crate::cluster::MachineId;
use crate::verwalter::election::majority;
use crate::verwalter::exchange::Parents;
use crate::verwalter::facts::Facts;
use crate::verwalter::schedule::difference::{first, Variable};
use crate::verwalter::schedule::Schedule;
use crate::verwalter::scheduler::worker::Report;
use crate::verwalter::scheduler::{Peer, State};

/// The time at which a simulation starts: 1 January 2030, in milliseconds since the Unix epoch.
const START: u64 = 1_893_456_000_000;
/// The interval between scheduler runs while the schedule changes. It doubles after each run without a
/// change.
const PAUSE: u64 = 5000;
/// The simulated duration of a `quick` statement.
const MOMENT: u64 = 1000;
/// The maximum interval between scheduler runs.
const LONGEST_PAUSE: u64 = 60_000;
/// The number of runs after which a schedule that keeps changing counts as not converging.
const RUNS: u64 = 100;

/// A callback that runs the scheduler with a JSON input.
pub type Run<'a> = dyn FnMut(&str) -> Result<Report, String> + 'a;

/// A previous schedule, if any, and the schedule that replaced it.
type Change = (Option<Rc<Schedule>>, Rc<Schedule>);

/// A node of the simulated cluster.
#[derive(Debug, Clone)]
pub struct Machine {
    pub name: String,
    facts: Facts,
    pub is_on: bool,
    /// The network partition that contains this node. All nodes are in partition 0 while the network is
    /// intact.
    pub side: usize,
    id: MachineId,
    /// The time at which the node was last started or stopped.
    switched: u64,
    /// The time at which the node entered its current partition.
    moved: u64,
    /// The last schedule that the node received, which is its active schedule.
    schedule: Option<Rc<Schedule>>,
    /// Earlier schedules whose instances may still be running on this node.
    ending: Vec<Rc<Schedule>>,
    /// True if the node has stopped all instances of earlier schedules.
    is_settled: bool,
    /// True if the node has received a schedule from a leader since it was started.
    is_told: bool,
}

/// The leader of one partition of the simulated cluster.
#[derive(Debug, Clone)]
struct Leader {
    machine: usize,
    /// The epoch in which this leader was elected.
    epoch: u64,
    /// True if more than half of all nodes were reachable during this leader's last run.
    has_majority: bool,
    parents: Parents,
}

/// A simulated cluster with its nodes, network partitions, leaders and clock.
#[derive(Debug, Clone)]
pub struct World {
    pub machines: Vec<Machine>,
    /// True if partitions without a quorum also schedule.
    allow_minority: bool,
    /// Conditions that must never hold, not even temporarily. If there are any, nodes take time to stop
    /// instances.
    never: Vec<Condition>,
    now: u64,
    /// The runtime metadata, including additions made by the script.
    runtime: Value,
    actions: BTreeMap<u64, Value>,
    leaders: Vec<Leader>,
    /// The epoch of the most recent election.
    epoch: u64,
}

impl World {
    /// Creates a cluster in which all nodes are up and the scheduler has not run yet. `runtime` is the
    /// runtime metadata as JSON.
    pub fn new(names: &[String], runtime: &str) -> Result<World, String> {
        let mut machines = Vec::new();
        for (number, (name, facts)) in (1u128..).zip(machines::read(names)?) {
            machines.push(Machine {
                name,
                facts,
                is_on: true,
                side: 0,
                id: MachineId::from_bytes(&number.to_be_bytes()).ok_or("too many nodes")?,
                switched: START,
                moved: START,
                schedule: None,
                ending: Vec::new(),
                is_settled: true,
                is_told: false,
            });
        }
        Ok(World {
            machines,
            allow_minority: false,
            never: Vec::new(),
            now: START,
            runtime: serde_json::from_str(runtime).unwrap_or_default(),
            actions: BTreeMap::new(),
            leaders: Vec::new(),
            epoch: 0,
        })
    }

    /// Applies a statement and runs the scheduler. Fails if the statement names an unknown node, if the
    /// scheduler fails, or if the schedule does not converge.
    pub fn happen(&mut self, step: &Step, run: &mut Run<'_>) -> Result<(), String> {
        self.begin(step)?;
        if let Step::Quick(_) = step {
            return self.run_once(run);
        }
        let seconds = if let Step::Wait(seconds) = step {
            *seconds
        } else {
            0
        };
        self.settle(seconds.saturating_mul(1000), run)
    }

    /// Applies a statement without running the scheduler.
    pub fn begin(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Switch(names, is_on) => {
                for index in self.find(names)? {
                    self.switch(index, *is_on);
                }
            }
            Step::Split(sides) => {
                let sides: Result<Vec<_>, _> = sides.iter().map(|names| self.find(names)).collect();
                self.split(&sides?)?;
            }
            Step::Heal => self.split(&[])?,
            Step::AllowMinority => self.allow_minority = true,
            Step::Never(condition) => self.never.push(condition.clone()),
            Step::Quick(event) => self.begin(event)?,
            Step::Action(action) => {
                let id = self.now + self.actions.len() as u64;
                self.actions.insert(id, action.clone());
            }
            Step::Runtime(more) => merge(&mut self.runtime, more),
            _ => {}
        }
        Ok(())
    }

    /// Returns the indexes of the named nodes. Fails on an unknown name.
    fn find(&self, names: &[String]) -> Result<Vec<usize>, String> {
        let mut found = Vec::new();
        for name in names {
            for name in expand(name)? {
                let index = self.machines.iter().position(|machine| machine.name == name);
                found.push(index.ok_or_else(|| format!("unknown node {name:?}"))?);
            }
        }
        Ok(found)
    }

    fn switch(&mut self, index: usize, is_on: bool) {
        if let Some(machine) = self.machines.get_mut(index).filter(|m| m.is_on != is_on) {
            (machine.is_on, machine.switched) = (is_on, self.now);
            machine.ending.clear();
            (machine.is_settled, machine.is_told) = (false, false);
        }
    }

    /// Splits the network into the given partitions and one partition of all other nodes. An empty list heals
    /// the network. Fails if a node is in two partitions.
    fn split(&mut self, sides: &[Vec<usize>]) -> Result<(), String> {
        let mut moved = vec![0; self.machines.len()];
        for (number, names) in sides.iter().enumerate() {
            for index in names {
                if ![0, number + 1].contains(&moved[*index]) {
                    return Err(format!(
                        "node {:?} cannot be in two partitions",
                        self.machines[*index].name
                    ));
                }
                moved[*index] = number + 1;
            }
        }
        for (machine, side) in self.machines.iter_mut().zip(moved) {
            if machine.side != side {
                (machine.side, machine.moved) = (side, self.now);
            }
        }
        Ok(())
    }

    /// Returns the number of running nodes in the largest partition.
    fn together(&self) -> usize {
        self.sides().map(|side| self.reached(side)).max().unwrap_or(0)
    }

    fn sides(&self) -> std::ops::RangeInclusive<usize> {
        let last = self.machines.iter().map(|machine| machine.side).max();
        0..=last.unwrap_or(0)
    }

    fn reached(&self, side: usize) -> usize {
        let here = |machine: &&Machine| machine.is_on && machine.side == side;
        self.machines.iter().filter(here).count()
    }

    /// Returns the quorum size: more than half of all nodes, including stopped ones, as in a real election.
    fn majority(&self) -> usize {
        majority(self.machines.len() as u32) as usize
    }

    /// Returns the number of connected nodes that are required to elect a leader.
    fn needed(&self) -> usize {
        if self.allow_minority {
            1
        } else {
            self.majority()
        }
    }

    /// Returns true if `partition` has enough running nodes to elect a leader.
    fn decides(&self, side: usize) -> bool {
        self.reached(side) >= self.needed()
    }

    /// Returns an explanation if no partition can elect a leader.
    pub fn undecided(&self) -> Option<String> {
        let (together, needed, all) = (self.together(), self.needed(), self.machines.len());
        (together < needed)
            .then(|| format!("no quorum: {together} of {all} nodes are connected, {needed} are needed"))
    }

    /// Returns the number of nodes that can fail while the others can still elect a leader.
    pub fn spare(&self) -> usize {
        self.machines.len().saturating_sub(self.needed())
    }

    /// Returns the number of nodes that are stopped or in a partition without a leader.
    pub fn down(&self) -> usize {
        let deciding = self.sides().filter(|side| self.decides(*side));
        self.machines.len() - deciding.map(|side| self.reached(side)).sum::<usize>()
    }

    /// Returns true if transient states are checked, and not only the converged result.
    pub fn is_watched(&self) -> bool {
        !self.never.is_empty()
    }

    /// Runs the scheduler once in each partition. In odd seconds, the result reaches only the leader and the
    /// node after it.
    fn run_once(&mut self, run: &mut Run<'_>) -> Result<(), String> {
        let is_cut_short = self.now / MOMENT % 2 == 1;
        for side in self.sides() {
            self.decide(side, is_cut_short, run)?;
        }
        self.actions.clear();
        self.now += MOMENT;
        Ok(())
    }

    /// Runs the schedulers until the schedules stop changing and at least `min_duration_ms` have passed.
    /// Fails if a scheduler fails or the schedule does not converge.
    fn settle(&mut self, time: u64, run: &mut Run<'_>) -> Result<(), String> {
        let end = self.now.saturating_add(time);
        let (mut pause, mut last) = (PAUSE, None);
        for _ in 0..RUNS.saturating_add(time / PAUSE) {
            // Run again while nodes are still stopping instances, because the scheduler has not seen them
            // finish.
            let mut is_changed = self.is_watched() && self.is_busy();
            for side in self.sides() {
                if let Some(change) = self.decide(side, false, run)? {
                    (is_changed, last) = (true, Some(change));
                }
            }
            self.actions.clear();
            let is_settled = !is_changed && self.now >= end;
            pause = if is_changed {
                PAUSE
            } else {
                LONGEST_PAUSE.min(pause * 2)
            };
            self.now += pause.min(end.saturating_sub(self.now)).max(PAUSE);
            if is_settled {
                return Ok(());
            }
        }
        let last = last.and_then(|(before, after)| first(before?.data(), after.data()));
        let last = last.map(|Variable { name, before, after }| {
            format!("; the last difference is {name}: {before} -> {after}")
        });
        Err(format!(
            "the schedule does not converge: it changed in each of {RUNS} runs{}; check the scheduler \
             for values that change on every run, such as the time or a counter",
            last.unwrap_or_default()
        ))
    }

    /// Returns true if a node that has a leader is still stopping instances.
    fn is_busy(&self) -> bool {
        let led = |machine: &&Machine| machine.is_on && self.decides(machine.side);
        self.machines
            .iter()
            .filter(led)
            .any(|machine| !machine.is_settled)
    }

    /// Runs the scheduler once in `partition`. Returns the previous and the new schedule if they differ.
    fn decide(
        &mut self,
        side: usize,
        is_cut_short: bool,
        run: &mut Run<'_>,
    ) -> Result<Option<Change>, String> {
        let Some(mut leader) = self.leader(side) else {
            return Ok(None);
        };
        for machine in self.machines.iter().filter(|m| m.is_on && m.side == side) {
            if let Some(schedule) = machine
                .schedule
                .as_ref()
                .filter(|s| leader.parents.want(s.stamp()))
            {
                leader.parents.add(Rc::clone(schedule));
            }
        }
        let state = self.state(leader.machine, leader.parents.give());
        let report = run(&state.to_json(&self.actions, &self.runtime.to_string()))?;
        if let Some(error) = report.error {
            return Err(error);
        }
        let data = report.schedule.unwrap_or_default();
        let schedule = Rc::new(Schedule::new(data, self.now, state.current_id));
        leader.parents.merged_into(Rc::clone(&schedule));
        let before = self.machines[leader.machine].schedule.clone();
        let first = [leader.machine, (leader.machine + 1) % self.machines.len()];
        self.leaders.push(leader);
        for (index, machine) in self.machines.iter_mut().enumerate() {
            if machine.is_on && machine.side == side && (!is_cut_short || first.contains(&index)) {
                machine.adopt(&schedule);
            }
        }
        self.check_moment()?;
        let is_same = before
            .as_ref()
            .is_some_and(|before| before.stamp().hash == schedule.stamp().hash);
        Ok((!is_same).then_some((before, schedule)))
    }

    /// Removes and returns the leader of `partition`, or `None` if the partition cannot have one.
    ///
    /// A leader stays in office as long as it can. Otherwise the first running node is elected. When
    /// partitions merge, a leader with a quorum wins, and then the most recently elected one.
    fn leader(&mut self, side: usize) -> Option<Leader> {
        let leaders = std::mem::take(&mut self.leaders);
        let place = |leader: &Leader| &self.machines[leader.machine];
        let able = leaders
            .into_iter()
            .filter(|leader| place(leader).is_on && self.decides(place(leader).side));
        let (here, elsewhere): (Vec<_>, _) = able.partition(|leader| place(leader).side == side);
        self.leaders = elsewhere;
        if !self.decides(side) {
            return None;
        }
        let before = here
            .into_iter()
            .max_by_key(|leader| (leader.has_majority, leader.epoch));
        let mut leader = before.or_else(|| self.elect(side))?;
        leader.has_majority = self.reached(side) >= self.majority();
        Some(leader)
    }

    fn elect(&mut self, side: usize) -> Option<Leader> {
        let can = |machine: &Machine| machine.is_on && machine.side == side;
        let machine = self.machines.iter().position(can)?;
        let mut parents = Parents::default();
        parents.restart(self.machines[machine].schedule.clone());
        self.epoch += 1;
        Some(Leader {
            machine,
            epoch: self.epoch,
            has_majority: false,
            parents,
        })
    }

    /// Builds the scheduler input as the node at index `leader` sees the cluster.
    fn state(&self, leader: usize, parents: Vec<Rc<Schedule>>) -> State {
        let me = &self.machines[leader];
        let newest = parents.first().map(|parent| parent.stamp().hash.clone());
        let hash = |machine: &Machine| Some(machine.schedule.as_ref()?.stamp().hash.clone());
        let applied = |machine: &Machine| !self.is_watched() || machine.is_settled && hash(machine) == newest;
        let peer = |machine: &Machine| Peer {
            id: machine.id,
            addr: None,
            name: machine.name.clone(),
            hostname: machine.name.clone(),
            known_since: START,
            last_report_direct: Some(match answers(me, machine) {
                true => self.now,
                false => since(me, machine),
            }),
            alive: answers(me, machine),
            since: since(me, machine),
            facts: machine.facts.clone(),
            schedule: machine.schedule.as_ref().map(|schedule| schedule.stamp().clone()),
            errors: 0,
            applied: applied(machine),
            instances: None,
            role_health: Default::default(),
        };
        let others = self.machines.iter().filter(|machine| machine.id != me.id);
        State {
            now: self.now,
            current_host: me.name.clone(),
            current_id: me.id,
            facts: me.facts.clone(),
            parents,
            peers: others.map(peer).collect(),
            unanswered: 0,
            metrics: json!({}),
            images: BTreeMap::new(),
            versions: BTreeMap::new(),
            errors: 0,
            applied: !self.is_watched() || me.is_settled,
            instances: None,
            role_health: Default::default(),
            deployments: Default::default(),
        }
    }
}

impl Machine {
    /// Makes `schedule` the node's active schedule. The node counts as having stopped its old instances when
    /// it receives the same schedule again.
    fn adopt(&mut self, schedule: &Rc<Schedule>) {
        let before = self.schedule.replace(Rc::clone(schedule));
        let is_same = before
            .as_ref()
            .is_some_and(|s| s.stamp().hash == schedule.stamp().hash);
        if is_same {
            self.ending.clear();
        } else {
            if self.is_told {
                self.ending.extend(before);
            }
        }
        (self.is_settled, self.is_told) = (is_same, true);
    }
}

fn answers(leader: &Machine, machine: &Machine) -> bool {
    machine.is_on && machine.side == leader.side
}

/// Returns the time at which `node` last became reachable or unreachable for `leader`.
fn since(leader: &Machine, machine: &Machine) -> u64 {
    match (leader.side, leader.moved) == (machine.side, machine.moved) {
        true => machine.switched,
        false => machine.switched.max(machine.moved).max(leader.moved),
    }
}

/// Merges `overlay` into `target` recursively. Objects are merged, and all other values are replaced.
fn merge(into: &mut Value, more: &Value) {
    match (into, more) {
        (Value::Object(into), Value::Object(more)) => {
            for (key, value) in more {
                merge(into.entry(key.as_str()).or_insert(Value::Null), value);
            }
        }
        (into, more) => *into = more.clone(),
    }
}
