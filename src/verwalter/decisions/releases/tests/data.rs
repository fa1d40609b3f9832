//! Moves, restores and recovers a database while nodes, leaders and the driving process fail.

use std::collections::BTreeMap;

use cluster::SeededRng;
use serde_json::json;
use verwalter_model::application::data::DataOperationKind::{Move, Recovery, Restore};
use verwalter_model::application::data::{
    DataAssignment, DataOperation, DataOperationPhase, DataReport, DataRequest, OPERATION_ACTION,
};

use super::cluster::{SimulatedCluster, HOSTS};
use super::{check, Verdict, Violation};
use crate::releases::input::NodeAction;

struct DataScenario {
    cluster: SimulatedCluster,
    random: SeededRng,
    /// The number of rows in each node's data directory.
    rows: [Option<u64>; 3],
    /// The rows of each sealed directory. A backup has none, and starts a new history.
    staged: BTreeMap<String, u64>,
    acknowledged: u64,
    /// The generations below this one were discarded in a restore or a recovery.
    first_valid_generation: u64,
    /// The node on which the driving process runs, and its operation.
    driver: Option<(usize, DataOperation)>,
}

impl DataScenario {
    fn send(&mut self, request: DataRequest) {
        let action = NodeAction {
            action: OPERATION_ACTION.into(),
            request: Some(json!(request).to_string()),
            ..NodeAction::default()
        };
        self.cluster.input.actions.push(action);
    }

    fn begin(&mut self, target: usize) {
        let source = self.cluster.data_node;
        let (kind, node) = match self.cluster.nodes[source].is_reachable() {
            true if source == target => (Restore, source),
            true => (Move, source),
            false => (Recovery, target),
        };
        let Some(data) = self
            .cluster
            .records(node)
            .data
            .as_ref()
            .filter(|data| data.host == HOSTS[source])
        else {
            return;
        };
        let (id, generation) = (self.random.next_u64().to_string(), data.active.generation);
        let operation = DataOperation {
            directory: id.clone(),
            id,
            kind,
            target: HOSTS[target].into(),
            replaced_generation: generation,
            generation: generation + 1,
            phase: DataOperationPhase::Stopping,
        };
        self.send(DataRequest::Begin(operation.clone()));
        self.driver = Some((node, operation));
    }

    fn drive(&mut self) {
        let Some((node, operation)) = self
            .driver
            .clone()
            .filter(|(node, _)| self.cluster.nodes[*node].is_reachable())
        else {
            return;
        };
        let seen = self
            .cluster
            .records(node)
            .data_operation
            .as_ref()
            .map(|pending| &pending.operation);
        if seen.is_some_and(|seen| seen.id == operation.id && seen.phase == DataOperationPhase::Stopped) {
            let rows = if operation.kind == Move {
                self.rows[node].unwrap()
            } else {
                0
            };
            self.staged.insert(operation.directory, rows);
            self.send(DataRequest::Commit(operation.id));
            self.driver = None;
        }
    }

    fn step(&mut self, replicates: bool) -> Verdict {
        self.drive();
        self.cluster.step(replicates)?;
        for index in 0..HOSTS.len() {
            let assignment = self.cluster.role(index).and_then(|role| role.data.clone());
            let (node, rows) = (&mut self.cluster.nodes[index], &mut self.rows[index]);
            let mut generation = node.data.as_ref().map_or(0, |report| report.generation);
            match assignment.filter(|_| !node.is_off) {
                Some(DataAssignment::Active(data)) => {
                    if let Some(staged) = data.source.and_then(|name| self.staged.remove(&name)) {
                        (*rows, generation) = (Some(staged), data.generation);
                    }
                }
                Some(DataAssignment::Retired(_)) => (*rows, generation) = (None, 0),
                _ => {}
            }
            if *rows == Some(0) && generation >= self.first_valid_generation {
                (self.acknowledged, self.first_valid_generation) = (0, generation);
            }
            if node.is_ready("db") && generation >= self.first_valid_generation {
                check(*rows == Some(self.acknowledged), Violation::LostWrite)?;
                self.acknowledged += 1;
                *rows = Some(self.acknowledged);
            } else if node.is_ready("db") {
                check(!replicates || node.is_isolated, Violation::SecondWriter)?;
            }
            node.data = Some(DataReport {
                generation,
                has_backups: true,
                volumes: rows.iter().map(|_| "db".into()).collect(),
                ..DataReport::default()
            });
        }
        Ok(())
    }

    fn run(&mut self, steps: u64) -> Verdict {
        (0..steps).try_for_each(|_| self.step(true))
    }

    fn random_event(&mut self) -> Verdict {
        let [event, node, steps] = [12, 3, 4].map(|count| self.random.next_u64() % count);
        let is_whole = self.cluster.nodes.iter().all(|node| node.is_reachable());
        match event {
            0..=3 => self.begin(node as usize),
            4 if is_whole => self.cluster.nodes[node as usize].power_off(),
            5..=7 if is_whole => {
                (0..=2 * node).try_for_each(|_| self.step(false))?;
                self.cluster.nodes[self.cluster.leader].is_isolated = true;
                self.run(1)?;
            }
            8 => self
                .driver
                .take()
                .into_iter()
                .for_each(|(_, operation)| self.send(DataRequest::Abort(operation.id))),
            _ => self.cluster.heal(),
        }
        self.run(steps)
    }
}

/// Returns the final generation.
fn simulate(seed: u64, ignores_replication: bool) -> Result<u64, Violation> {
    let mut scenario = DataScenario {
        cluster: SimulatedCluster::new(None),
        random: SeededRng::new(seed),
        rows: [None, Some(0), None],
        staged: BTreeMap::new(),
        acknowledged: 0,
        first_valid_generation: 0,
        driver: None,
    };
    scenario.cluster.ignores_replication = ignores_replication;
    let db = json!({"image": "db", "instances": 1, "has_volume": true, "stops_first": true, "volumes": {"/data": "db"}});
    scenario
        .cluster
        .upload(serde_json::from_value(json!({"processes": {"db": db}})).unwrap());
    scenario.run(10)?;
    (0..40).try_for_each(|_| scenario.random_event())?;
    scenario.cluster.heal();
    scenario.run(20)?;
    let cluster = &scenario.cluster;
    check(
        cluster.nodes[cluster.data_node].is_ready("db"),
        Violation::GoodReleaseIsStuck,
    )?;
    check(
        scenario.rows.iter().flatten().eq([&scenario.acknowledged]),
        Violation::SecondWriter,
    )?;
    Ok(cluster.status.data.as_ref().unwrap().generation)
}

#[test]
fn data_operations_leave_one_database_with_every_write() {
    let generations = super::seeds().map(|seed| {
        simulate(seed, false).unwrap_or_else(|violation| panic!("{violation:?} with SEED={seed}"))
    });
    assert!(generations.sum::<u64>() > 0);
}

#[test]
fn the_simulation_loses_a_write_if_a_commit_needs_no_majority() {
    assert!((0..200).any(|seed| simulate(seed, true) == Err(Violation::LostWrite)));
}
