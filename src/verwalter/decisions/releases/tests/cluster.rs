//! A simulated cluster of three nodes, which checks the safety properties in every step.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use common::metrics::job::JobState;
use serde_json::{Value, json};
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::requests::RequestCounts;
use verwalter_model::application::status::ApplicationReleaseOutcome::{Deployed, Unstable};
use verwalter_model::application::status::ApplicationStatus;

use super::data::{SimulatedData, data_format};
use super::faults::Fault;
use super::node::{Conditions, SimulatedNode};
use super::proxy::Traffic;
use super::{Verdict, Violation, check};
use crate::releases;
use crate::releases::input::{ObservedNode, StepInput, UploadedRelease};
use crate::releases::output::{NodeRole, StepOutput};
use crate::releases::placement::{PlacementRequest, ServicePlacement};

pub const HOSTS: [&str; 3] = ["a", "b", "c"];

pub fn index_of(host: &str) -> usize {
    HOSTS.iter().position(|other| *other == host).unwrap()
}

/// A schedule and its position in the order of all schedules.
#[derive(Clone, Default)]
struct Replica {
    number: u64,
    output: Rc<StepOutput>,
}

pub type InputDistortion = Box<dyn Fn(&mut StepInput)>;

#[derive(Default)]
pub struct SimulatedCluster {
    pub input: StepInput,
    pub nodes: [SimulatedNode; 3],
    pub leader: usize,
    pub data_node: usize,
    pub data: SimulatedData,
    pub conditions: Conditions,
    pub traffic: Traffic,
    pub step_secs: u64,
    /// The simulated time, which ignores the jumps of the clock.
    pub elapsed_secs: u64,
    /// The status in the last schedule that reached a majority.
    pub status: ApplicationStatus,
    /// Lists the container starts as "ENTRY on NODE".
    pub starts: Vec<String>,
    /// The messages for the event history.
    pub changes: Vec<String>,
    /// The placement requests of the last step, as JSON by service.
    pub placement_requests: BTreeMap<String, Value>,
    pub fault: Option<Fault>,
    /// Changes the input of every step.
    pub distortion: Option<InputDistortion>,
    replicas: [Replica; 3],
    /// The revisions of the runs that have started.
    revisions: BTreeSet<String>,
    /// The migrations that have started since the operator last allowed a repetition.
    pub migrations: BTreeSet<String>,
    /// The releases whose failure or cancellation a majority has stored.
    abandoned: BTreeSet<String>,
}

/// Spreads each service evenly, and moves a running instance only on request.
struct StickyPlacer<'a> {
    input: &'a StepInput,
    requests: Option<&'a mut BTreeMap<String, Value>>,
}

impl StickyPlacer<'_> {
    fn place(&mut self, request: &PlacementRequest) -> ServicePlacement {
        if let Some(requests) = &mut self.requests {
            requests.insert(request.service.clone(), json!(request));
        }
        let previous = |host| {
            Some(
                self.input
                    .previous
                    .roles
                    .get(host)?
                    .daemons
                    .get(&request.service)?
                    .instances,
            )
        };
        let counts = request
            .hosts
            .iter()
            .map(|host| previous(host).filter(|_| !request.rebalance));
        let mut counts = Vec::from_iter(counts.map(Option::unwrap_or_default));
        while !counts.is_empty() && counts.iter().sum::<u32>() != request.instances {
            if counts.iter().sum::<u32>() < request.instances {
                *counts.iter_mut().min().unwrap() += 1;
            } else {
                // An instance that has returned to its origin stays.
                let state = json!(self.input.previous.state);
                let origin = state["home"]["origins"][&request.service].as_str();
                let hosts = request.hosts.iter().zip(&mut counts);
                let fullest = hosts.max_by_key(|(host, count)| (**count, origin != Some(host.as_str())));
                *fullest.unwrap().1 -= 1;
            }
        }
        let placed = request.hosts.iter().cloned().zip(counts);
        let placed = BTreeMap::from_iter(placed.filter(|(_, count)| *count > 0));
        ServicePlacement {
            serving: placed.clone(),
            placed,
        }
    }
}

impl SimulatedCluster {
    /// Returns a cluster without a release, whose data node is b. Each step takes one second.
    pub fn new() -> SimulatedCluster {
        let members = HOSTS.iter().zip(1..);
        let members = BTreeMap::from_iter(
            members.map(|(host, number)| (host, json!({"number": number, "id": host, "has_timers": true}))),
        );
        let settings = json!({"network": "10.201.0.0/16", "bridge": "app-201", "data": "b", "domains": {"shop.test": ""}});
        let midnight = 20_000 * 86_400_000u64;
        let input = json!({"name": "shop", "now": midnight, "settings": settings, "members": members});
        SimulatedCluster {
            input: serde_json::from_value(input).unwrap(),
            data_node: 1,
            step_secs: 1,
            ..SimulatedCluster::default()
        }
    }

    /// Returns the version, which is v1 for the first release.
    pub fn upload(&mut self, release: impl Into<UploadedRelease>) -> String {
        let version = format!("v{}", self.input.uploaded.len() + 1);
        self.input.versions.push(version.clone());
        self.input.uploaded.insert(version.clone(), release.into());
        version
    }

    /// Sends a `NodeAction`.
    pub fn act(&mut self, action: Value) {
        self.input.actions.push(serde_json::from_value(action).unwrap());
    }

    pub fn retry(&mut self) {
        let version = self.input.versions.last().cloned();
        self.abandoned
            .retain(|abandoned| Some(abandoned) != version.as_ref());
        self.migrations.clear();
        self.act(json!({ "version": version }));
    }

    /// Permits the status to drop the results of the releases that have failed so far.
    pub fn forget_failed_releases(&mut self) {
        self.abandoned.clear();
    }

    pub fn settings(&mut self) -> &mut ApplicationSettings {
        self.input.settings.as_mut().unwrap()
    }

    pub fn reconnect_nodes(&mut self) {
        for node in &mut self.nodes {
            (node.is_off, node.is_isolated) = (false, false);
        }
    }

    /// Returns the output of the last step.
    pub fn output(&self) -> &StepOutput {
        &self.replicas[self.leader].output
    }

    /// Returns the role in the node's own copy of the schedule.
    pub fn role_on(&self, node: usize) -> Option<&NodeRole> {
        self.replicas[node].output.schedule.roles.get(HOSTS[node])
    }

    pub fn status_on(&self, node: usize) -> Option<&ApplicationStatus> {
        self.replicas[node].output.status.as_ref()
    }

    pub fn is_downgrade_allowed(&self) -> bool {
        self.input
            .uploaded
            .values()
            .any(|release| release.request.downgrades_data_stores)
    }

    /// Makes a node the leader. It reads the newest schedule of the reachable nodes from its serialized form.
    pub fn elect(&mut self, leader: usize) {
        let reachable = (0..HOSTS.len()).filter(|index| self.nodes[*index].is_reachable());
        let newest = reachable
            .map(|index| &self.replicas[index])
            .max_by_key(|replica| replica.number)
            .unwrap();
        let output = StepOutput {
            schedule: serde_json::from_value(json!(newest.output.schedule)).unwrap(),
            status: newest.output.status.clone(),
            ..StepOutput::default()
        };
        self.replicas[leader] = Replica {
            number: newest.number,
            output: Rc::new(output),
        };
        self.leader = leader;
    }

    /// Runs the scheduler and the nodes. Without `replicates`, only the leader gets the new schedule.
    pub fn step(&mut self, replicates: bool) -> Verdict {
        self.drive_operation();
        if !self.nodes[self.leader].is_reachable() {
            self.elect((self.leader + 1) % HOSTS.len());
        }
        self.observe();
        let output = self.schedule();
        self.follow_data_node(&output);
        self.check_entries(&output)?;
        if let Some(status) = output.status.as_ref().filter(|_| replicates) {
            self.check_results(status)?;
        }
        let number = self.replicas.iter().map(|replica| replica.number).max().unwrap() + 1;
        let replica = Replica {
            number,
            output: Rc::new(output),
        };
        self.conditions.has_database = self.has_database();
        for index in 0..HOSTS.len() {
            if index == self.leader || replicates && self.nodes[index].is_reachable() {
                self.replicas[index] = replica.clone();
            }
            if !self.nodes[index].is_off {
                self.apply(index)?;
            }
        }
        self.serve_requests();
        self.write_rows(replicates)?;
        let migrations = self.nodes.iter().filter_map(|node| node.jobs.get("migrate"));
        check(
            migrations.filter(|job| job.state == JobState::Running).count() <= 1,
            Violation::RepeatedJob,
        )
    }

    fn observe(&mut self) {
        let (input, parent) = (&mut self.input, &self.replicas[self.leader]);
        self.elapsed_secs += self.step_secs;
        input.now += Duration::from_secs(self.step_secs);
        input.leader_id = HOSTS[self.leader].into();
        input.previous = parent.output.schedule.clone();
        input.is_replicated = self
            .replicas
            .iter()
            .filter(|replica| replica.number == parent.number)
            .count()
            >= 2;
        for ((host, node), replica) in HOSTS.into_iter().zip(&self.nodes).zip(&self.replicas) {
            let id = input.members[host].id.as_deref().unwrap_or(host);
            let report = if node.is_reachable() {
                node.report(id, replica.number == parent.number, input.now)
            } else {
                ObservedNode {
                    is_drained: node.is_drained,
                    ..ObservedNode::default()
                }
            };
            input.nodes.insert(host.into(), report);
        }
        if let Some(distort) = &self.distortion {
            distort(input);
        }
        if let Some(fault) = self.fault {
            fault.distort_input(input);
        }
    }

    fn schedule(&mut self) -> StepOutput {
        self.placement_requests.clear();
        let mut placer = StickyPlacer {
            input: &self.input,
            requests: self.distortion.is_some().then_some(&mut self.placement_requests),
        };
        let mut output = releases::step(&self.input, &mut |request| placer.place(request)).unwrap();
        self.input.actions.clear();
        if output.keeps_previous {
            let state = output.schedule.state.take();
            output.schedule = self.input.previous.clone();
            output.schedule.state = state;
        }
        match self.fault {
            Some(fault) => fault.distort_output(&self.input, &self.status, &mut output),
            None => output.effects.changes.iter().for_each(|change| self.log(change)),
        }
        self.changes.extend(output.effects.changes.iter().cloned());
        // These tests judge the decision to roll back, which the status shows only later.
        if let Some((status, state)) = output.status.as_mut().zip(output.schedule.state.as_ref()) {
            let pending = status
                .rolling_back
                .as_ref()
                .and_then(|version| state.records.rollout.results().get_key_value(version));
            status
                .results
                .extend(pending.map(|(version, result)| (version.clone(), result.clone())));
        }
        output
    }

    /// Prints a line, which the test harness shows after a failure.
    pub fn log(&self, text: &str) {
        if self.fault.is_none() {
            println!("{:4} s, leader {}: {text}", self.elapsed_secs, HOSTS[self.leader]);
        }
    }

    fn follow_data_node(&mut self, output: &StepOutput) {
        let Some(status) = &output.status else {
            return self.migrations.clear();
        };
        let Some(data) = &status.data else { return };
        let before = self.status.data.as_ref();
        if before.is_some_and(|before| {
            (&before.machine_id, before.generation) != (&data.machine_id, data.generation)
        }) {
            // The new volumes may lack the migrations.
            self.migrations.clear();
        }
        self.data_node = index_of(&data.node);
    }

    fn apply(&mut self, index: usize) -> Verdict {
        self.apply_data_assignment(index);
        let role = self.replicas[index].output.schedule.roles.get(HOSTS[index]);
        let started = self.nodes[index].apply(
            role.map_or(&BTreeMap::new(), |role| &role.entries),
            &self.conditions,
            self.input.now,
        );
        for name in started {
            self.starts.push(format!("{name} on {}", HOSTS[index]));
            self.check_restored_code(index, &name)?;
            let Some(job) = self.nodes[index].jobs.get(&name).map(|job| job.entry.clone()) else {
                continue;
            };
            check(
                self.revisions.insert(format!("{name}@{:?}", job.revision)),
                Violation::RepeatedJob,
            )?;
            if name == "migrate" {
                let identity = format!("{} {:?}", job.image, job.variable_sets);
                check(self.migrations.insert(identity), Violation::RepeatedJob)?;
                if let Some(directory) = &mut self.nodes[self.data_node].directory {
                    directory.migrated_by = Some(job.image);
                }
            }
        }
        Ok(())
    }

    pub fn has_database(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.is_reachable() && node.is_ready("db"))
    }

    /// Spreads the requests of each node over the ready instances of `web`, which need the database.
    fn serve_requests(&mut self) {
        let (mut ready, mut broken) = (0, 0);
        let reachable = self.nodes.iter().filter(|node| node.is_reachable());
        for web in reachable.filter_map(|node| node.services.get("web")) {
            ready += u64::from(web.counts.ready);
            broken += u64::from(web.counts.ready) * u64::from(web.serving_image().contains("errors"));
        }
        let requests = self.traffic.requests_per_step;
        let failures = match (requests * broken).checked_div(ready) {
            Some(failures) if self.has_database() => {
                failures.max(requests * self.traffic.failure_percent / 100)
            }
            _ => requests,
        };
        for index in 0..HOSTS.len() {
            let watch = self.status_on(index).and_then(|status| status.request_watch);
            let (counts, is_conclusive) = (
                RequestCounts { requests, failures },
                !self.traffic.is_single_client,
            );
            if self.nodes[index].is_reachable() {
                self.nodes[index]
                    .proxy
                    .record(watch, counts, is_conclusive, self.elapsed_secs);
            }
        }
    }

    fn check_entries(&self, output: &StepOutput) -> Verdict {
        for (host, role) in &output.schedule.roles {
            let writers = ["db", "web"].iter().filter_map(|name| role.entries.get(*name));
            for writer in writers.filter(|entry| entry.stops_first) {
                check(
                    host == HOSTS[self.data_node] && !writer.surge,
                    Violation::SecondWriter,
                )?;
            }
            let entries = [self.input.previous_entry(host, "db"), role.entries.get("db")];
            if let [Some(before), Some(now)] = entries.map(|entry| data_format(&entry?.image)) {
                let is_in_use = self.nodes[self.data_node].is_ready("db");
                check(
                    now >= before || !is_in_use || self.is_downgrade_allowed(),
                    Violation::DowngradedDatabase,
                )?;
            }
        }
        Ok(())
    }

    fn has_same_generation(&self, status: &ApplicationStatus) -> bool {
        let [before, now] = [&self.status, status].map(|status| Some(status.data.as_ref()?.generation));
        before == now
    }

    fn check_results(&mut self, status: &ApplicationStatus) -> Verdict {
        // An application that is created again starts without results.
        self.abandoned.retain(|_| status.newest.is_some());
        // The owner may return to a release that has failed.
        let restore = status.data.as_ref().and_then(|data| data.restores.last());
        if let Some(record) = restore.filter(|_| !self.has_same_generation(status)) {
            self.abandoned.remove(&record.details.release.version);
        }
        for version in &self.abandoned {
            let is_live = status
                .results
                .get(version)
                .is_none_or(|result| result.result == Deployed);
            check(!is_live, Violation::FailedReleaseWentLive)?;
        }
        let results = status.results.iter();
        let failed = results.filter(|(_, result)| !matches!(result.result, Deployed | Unstable));
        self.abandoned.extend(failed.map(|(version, _)| version.clone()));
        self.status = status.clone();
        Ok(())
    }
}
