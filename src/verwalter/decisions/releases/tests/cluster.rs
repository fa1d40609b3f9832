//! A simulated cluster of three nodes, which checks the safety properties in every step.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use common::metrics::job::JobState;
use serde_json::json;
use verwalter_model::application::status::{ApplicationReleaseOutcome, ApplicationStatus};

use super::faults::Fault;
use super::node::{data_format, SimulatedNode};
use super::{check, Verdict, Violation};
use crate::releases;
use crate::releases::input::{NodeAction, StepInput, UploadedRelease};
use crate::releases::output::{NodeRole, StepOutput};
use crate::releases::placement::{PlacementRequest, ServicePlacement, ServicePlacer};
use crate::releases::state::ApplicationRecords;

pub const HOSTS: [&str; 3] = ["a", "b", "c"];
const STEP_INTERVAL: Duration = Duration::from_secs(3);

/// A schedule and its position in the order of all schedules.
#[derive(Clone, Default)]
struct Replica {
    number: u64,
    output: Rc<StepOutput>,
}

#[derive(Default)]
pub struct SimulatedCluster {
    pub input: StepInput,
    pub nodes: [SimulatedNode; 3],
    pub leader: usize,
    pub data_node: usize,
    /// While this is set, the database and the services that use it crash.
    pub is_database_down: bool,
    /// The status in the last schedule that reached a majority.
    pub status: ApplicationStatus,
    pub scheduled_runs: usize,
    /// Whether the leader wrongly assumes that a majority has its schedule.
    pub ignores_replication: bool,
    fault: Option<Fault>,
    replicas: [Replica; 3],
    /// The revisions of the runs that have started.
    revisions: BTreeSet<String>,
    /// The images of the migrations that have started since the operator last allowed a repetition.
    migrations: BTreeSet<String>,
    /// The releases whose failure or cancellation a majority has stored.
    abandoned: BTreeSet<String>,
}

struct RoundRobinPlacer;

impl ServicePlacer for RoundRobinPlacer {
    fn place(&mut self, request: &PlacementRequest) -> Result<ServicePlacement, String> {
        let mut placed = BTreeMap::new();
        for host in request.hosts.iter().cycle().take(request.instances as usize) {
            *placed.entry(host.clone()).or_default() += 1;
        }
        Ok(ServicePlacement {
            serving: placed.clone(),
            placed,
        })
    }
}

impl SimulatedCluster {
    pub fn new(fault: Option<Fault>) -> SimulatedCluster {
        let members = BTreeMap::from_iter(
            HOSTS
                .iter()
                .zip(1..)
                .map(|(host, number)| (host, json!({"number": number, "id": host}))),
        );
        let settings = json!({"network": "10.201.0.0/16", "data": "b"});
        let input =
            json!({"name": "shop", "now": 1_800_000_000_000u64, "settings": settings, "members": members});
        SimulatedCluster {
            input: serde_json::from_value(input).unwrap(),
            data_node: 1,
            fault,
            ..SimulatedCluster::default()
        }
    }

    pub fn upload(&mut self, release: UploadedRelease) -> String {
        let version = format!("v{:03}", self.input.versions.len());
        self.input.versions.push(version.clone());
        self.input.uploaded.insert(version.clone(), release);
        version
    }

    pub fn heal(&mut self) {
        self.is_database_down = false;
        for node in &mut self.nodes {
            (node.is_off, node.is_isolated) = (false, false);
        }
    }

    pub fn role(&self, node: usize) -> Option<&NodeRole> {
        self.replicas[node].output.schedule.roles.get(HOSTS[node])
    }

    /// Returns the records in the node's copy of the schedule.
    pub fn records(&self, node: usize) -> &ApplicationRecords {
        &self.replicas[node]
            .output
            .schedule
            .state
            .as_ref()
            .unwrap()
            .records
    }

    pub fn retry(&mut self) {
        let version = self.input.versions.last().cloned();
        self.abandoned
            .retain(|abandoned| Some(abandoned) != version.as_ref());
        self.migrations.clear();
        self.input.actions.push(NodeAction {
            version,
            ..NodeAction::default()
        });
    }

    /// Confirms another data node, whose volumes are empty.
    pub fn replace_data_node(&mut self) {
        self.data_node = (self.data_node + 1) % HOSTS.len();
        let host = HOSTS[self.data_node].to_string();
        self.input.settings.as_mut().unwrap().data = Some(host.clone());
        self.input.actions.push(NodeAction {
            action: "data".into(),
            host,
            ..NodeAction::default()
        });
        self.migrations.clear();
    }

    /// Makes a node the leader. It reads the newest schedule of the reachable nodes from its serialized form.
    pub fn elect(&mut self, leader: usize) {
        let reachable = (0..HOSTS.len()).filter(|index| self.nodes[*index].is_reachable());
        let newest = reachable
            .map(|index| &self.replicas[index])
            .max_by_key(|replica| replica.number)
            .unwrap();
        let schedule = serde_json::from_value(json!(newest.output.schedule)).unwrap();
        self.replicas[leader] = Replica {
            number: newest.number,
            output: Rc::new(StepOutput {
                schedule,
                ..StepOutput::default()
            }),
        };
        self.leader = leader;
    }

    pub fn run(&mut self, steps: u64) -> Verdict {
        (0..steps).try_for_each(|_| self.step(true))
    }

    /// Runs the scheduler and the nodes. Without `replicates`, only the leader gets the new schedule.
    pub fn step(&mut self, replicates: bool) -> Verdict {
        if !self.nodes[self.leader].is_reachable() {
            self.elect((self.leader + 1) % HOSTS.len());
        }
        self.observe();
        if let Some(fault) = self.fault {
            fault.distort_input(&mut self.input);
        }
        let mut output = releases::step(&self.input, &mut RoundRobinPlacer).unwrap();
        if let Some(fault) = self.fault {
            fault.distort_output(&self.input, &mut output);
        }
        if self.fault.is_none() {
            let reachable = self.nodes.each_ref().map(SimulatedNode::is_reachable);
            println!(
                "{reachable:?} {} replicates={replicates} {:?} {:?}",
                self.input.leader_id,
                output.status.as_ref().unwrap().newest,
                output.effects.changes
            );
        }
        self.input.actions.clear();
        // Only the scenarios with data reports let the state machine change the data node.
        if let Some(host) = output
            .status
            .as_ref()
            .unwrap()
            .data_node()
            .filter(|_| self.nodes[0].data.is_some())
        {
            self.data_node = HOSTS.iter().position(|other| *other == host).unwrap();
        }
        self.check_entries(&output)?;
        if replicates {
            self.check_results(output.status.take().unwrap())?;
        }
        let number = self.replicas.iter().map(|replica| replica.number).max().unwrap() + 1;
        let replica = Replica {
            number,
            output: Rc::new(output),
        };
        for index in 0..HOSTS.len() {
            if index == self.leader || replicates && self.nodes[index].is_reachable() {
                self.replicas[index] = replica.clone();
            }
            if !self.nodes[index].is_off {
                self.apply(index)?;
            }
        }
        let migrating = self
            .nodes
            .iter()
            .filter(|node| matches!(node.jobs.get("migrate"), Some((_, JobState::Running))));
        check(migrating.count() <= 1, Violation::RepeatedJob)
    }

    fn observe(&mut self) {
        let (input, parent) = (&mut self.input, &self.replicas[self.leader]);
        input.now += STEP_INTERVAL;
        input.leader_id = HOSTS[self.leader].into();
        input.previous = parent.output.schedule.clone();
        input.is_replicated = self
            .replicas
            .iter()
            .filter(|replica| replica.number == parent.number)
            .count()
            >= 2
            || self.ignores_replication;
        for ((host, node), replica) in HOSTS.into_iter().zip(&self.nodes).zip(&self.replicas) {
            let report = node
                .is_reachable()
                .then(|| node.report(host, replica.number == parent.number, input.now));
            input.nodes.insert(host.into(), report.unwrap_or_default());
        }
    }

    fn apply(&mut self, index: usize) -> Verdict {
        let role = self.replicas[index].output.schedule.roles.get(HOSTS[index]);
        for job in self.nodes[index].apply(
            role.map_or(&BTreeMap::new(), |role| &role.entries),
            self.is_database_down,
        ) {
            check(
                self.revisions
                    .insert(format!("{}@{:?}", job.process, job.revision)),
                Violation::RepeatedJob,
            )?;
            if job.process == "migrate" {
                check(self.migrations.insert(job.image.clone()), Violation::RepeatedJob)?;
                self.nodes[self.data_node].migrated_by = Some(job.image);
            } else {
                self.scheduled_runs += 1;
            }
        }
        Ok(())
    }

    fn check_entries(&self, output: &StepOutput) -> Verdict {
        for (host, role) in &output.schedule.roles {
            for writer in ["db", "web"]
                .iter()
                .filter_map(|name| role.entries.get(*name))
                .filter(|entry| entry.stops_first)
            {
                check(
                    host == HOSTS[self.data_node] && !writer.surge,
                    Violation::SecondWriter,
                )?;
            }
            let node = &self.nodes[self.data_node];
            let formats = [self.input.previous_entry(host, "db"), role.entries.get("db")];
            if let [Some(before), Some(now)] = formats.map(|entry| data_format(entry?)) {
                check(
                    now >= before.min(node.data_format) || !node.is_ready("db"),
                    Violation::DowngradedDatabase,
                )?;
            }
        }
        Ok(())
    }

    fn check_results(&mut self, status: ApplicationStatus) -> Verdict {
        for version in &self.abandoned {
            let is_live = status
                .results
                .get(version)
                .is_none_or(|result| result.result == ApplicationReleaseOutcome::Deployed);
            check(!is_live, Violation::FailedReleaseWentLive)?;
        }
        let failed = status
            .results
            .iter()
            .filter(|(_, result)| result.result != ApplicationReleaseOutcome::Deployed);
        self.abandoned.extend(failed.map(|(version, _)| version.clone()));
        self.status = status;
        Ok(())
    }
}
