//! The simulated volumes, and the process that drives a move, a restore or a recovery.

use std::collections::BTreeMap;

use serde_json::json;
use verwalter_model::application::data::DataOperationKind::{self, Move};
use verwalter_model::application::data::{
    DataAssignment, DataOperation, DataOperationPhase, DataOutcome, DataRelease, DataRequest,
    OPERATION_ACTION, RestoreDetails,
};

use super::cluster::{HOSTS, SimulatedCluster, index_of};
use super::{Verdict, Violation, check};

/// The image `db.N` has upgraded its files to format N once the leader has seen it ready in this many steps.
const UPGRADE_STEPS: u32 = 8;

#[derive(Debug, Clone, Default)]
pub struct DataDirectory {
    /// A restored backup and an intentionally empty directory each start a new history of writes.
    history: u64,
    rows: u64,
    format: u32,
    /// The image of the last migration.
    pub migrated_by: Option<String>,
}

#[derive(Default)]
pub struct SimulatedData {
    /// The sealed directories of operations, by name.
    staged: BTreeMap<String, DataDirectory>,
    /// The node on which the driving process runs, and its operation.
    pub driver: Option<(usize, DataOperation)>,
    operation_count: u64,
    /// The history of a directory that a node creates.
    empty_history: u64,
    /// The newest history that has had a write, and its number of rows.
    acknowledged: (u64, u64),
    pub ready_steps: u32,
    /// The reason for which snapshots fail.
    pub snapshot_error: Option<String>,
    /// The snapshots from before the releases, oldest first.
    pub backups: Vec<(DataRelease, DataDirectory)>,
    /// The data of each restore and recovery, and the number of releases at its start, by operation ID.
    restored: BTreeMap<String, (DataDirectory, usize)>,
    /// That number for the operation that was last committed for each generation.
    release_counts: BTreeMap<u64, usize>,
}

pub fn data_format(image: &str) -> Option<u32> {
    image.strip_prefix("db.")?.parse().ok()
}

impl SimulatedCluster {
    pub fn enable_backups(&mut self) {
        self.nodes
            .iter_mut()
            .for_each(|node| node.data.has_backups = true);
    }

    pub fn send(&mut self, request: DataRequest) {
        self.act(json!({"action": OPERATION_ACTION, "request": json!(request).to_string()}));
    }

    /// Returns an operation that replaces the current generation.
    pub fn operation(&mut self, kind: DataOperationKind, target: &str) -> DataOperation {
        self.data.operation_count += 1;
        let id = self.data.operation_count.to_string();
        let generation = self.status.data.as_ref().map_or(0, |data| data.generation);
        DataOperation {
            directory: id.clone(),
            id,
            kind,
            target: target.into(),
            replaced_generation: generation,
            generation: generation + 1,
            phase: DataOperationPhase::Stopping,
            restore: RestoreDetails::default(),
        }
    }

    /// Starts a process that drives an operation to its end, in place of any earlier one.
    pub fn begin(&mut self, kind: DataOperationKind, target: &str) {
        let operation = self.operation(kind, target);
        self.send(DataRequest::Begin(operation.clone()));
        // The backup is as new as possible, so it has the format of the newest database image.
        let newest = self.nodes[self.data_node].directory.clone().unwrap_or_default();
        self.remember_backup(&operation, newest);
        let node = if kind == Move {
            self.data_node
        } else {
            index_of(target)
        };
        self.data.driver = Some((node, operation));
    }

    /// Starts a process that reserves the application, and then restores a backup together with its release.
    pub fn restore_with_release(&mut self, kind: DataOperationKind, target: &str, backup: usize) {
        let (mut operation, (release, directory)) =
            (self.operation(kind, target), self.data.backups[backup].clone());
        (operation.restore.release, operation.restore.choice.with_release) = (release, true);
        self.log(&format!(
            "{kind} on {target} with {:?}",
            operation.restore.release
        ));
        self.send(DataRequest::Reserve(operation.clone()));
        self.remember_backup(&operation, directory);
        self.data.driver = Some((index_of(target), operation));
    }

    pub fn restore_data_only(&mut self, target: &str, backup: usize, has_all_volumes: bool) {
        let mut operation = self.operation(DataOperationKind::Restore, target);
        let (release, directory) = self.data.backups[backup].clone();
        operation.restore.release = release;
        operation.restore.has_all_volumes = has_all_volumes;
        self.send(DataRequest::Begin(operation.clone()));
        self.remember_backup(&operation, directory);
        self.data.driver = Some((index_of(target), operation));
    }

    fn remember_backup(&mut self, operation: &DataOperation, backup: DataDirectory) {
        let directory = DataDirectory {
            history: self.data.operation_count,
            rows: 0,
            ..backup
        };
        let restored = (directory, self.input.uploaded.len());
        self.data.restored.insert(operation.id.clone(), restored);
    }

    /// Checks a container that has started on a node. Only the restored release and later ones may see restored data.
    pub(super) fn check_restored_code(&self, index: usize, name: &str) -> Verdict {
        let data = self.status_on(index).and_then(|status| status.data.as_ref());
        let record = data.and_then(|data| data.restores.last());
        let Some(record) = record.filter(|record| record.details.choice.with_release) else {
            return Ok(());
        };
        let Some(count) = self.data.release_counts.get(&record.generation) else {
            return Ok(());
        };
        let image = &self.role_on(index).unwrap().entries[name].image;
        let mut allowed = self.input.uploaded.iter().filter(|(version, _)| {
            version[1..].parse::<usize>().unwrap() > *count
                || name == "web" && **version == record.details.release.version
        });
        check(
            !["web", "migrate"].contains(&name)
                || allowed.any(|(_, release)| {
                    release
                        .processes
                        .get(name)
                        .is_some_and(|own| own.spec.image == *image)
                }),
            Violation::WrongCodeOnRestoredData,
        )
    }

    /// Confirms another data node, whose volumes are empty.
    pub fn replace_data_node(&mut self, host: &str) {
        self.settings().data = Some(host.into());
        self.act(json!({"action": "data", "host": host, "volumes": "empty"}));
        self.allow_empty_volumes();
    }

    pub fn allow_empty_volumes(&mut self) {
        self.data.operation_count += 1;
        self.data.empty_history = self.data.operation_count;
    }

    fn empty_directory(&self) -> DataDirectory {
        DataDirectory {
            history: self.data.empty_history,
            ..DataDirectory::default()
        }
    }

    pub(super) fn drive_operation(&mut self) {
        let driver = self.data.driver.clone();
        let Some((node, operation)) = driver.filter(|(node, _)| self.nodes[*node].is_reachable()) else {
            return;
        };
        let reservation = self
            .status_on(node)
            .and_then(|status| status.data_reservation.as_ref());
        if reservation.is_some_and(|reserved| reserved.id == operation.id) {
            // The backup is unpacked in a few steps.
            return self.send(match (self.elapsed_secs / self.step_secs) % 4 {
                0 => DataRequest::Begin(operation),
                _ => DataRequest::Renew(operation.id),
            });
        }
        let seen = self
            .status_on(node)
            .and_then(|status| status.data.as_ref()?.operation.as_ref());
        match seen.filter(|seen| seen.id == operation.id).map(|seen| seen.phase) {
            Some(DataOperationPhase::Stopping) => self.send(DataRequest::Renew(operation.id)),
            Some(DataOperationPhase::Stopped) => {
                let directory = match operation.kind {
                    Move => self.nodes[node]
                        .directory
                        .clone()
                        .unwrap_or(self.empty_directory()),
                    _ => {
                        let (directory, count) = self.data.restored[&operation.id].clone();
                        self.data.release_counts.insert(operation.generation, count);
                        DataDirectory {
                            history: self.data.operation_count,
                            ..directory
                        }
                    }
                };
                self.data.staged.insert(operation.directory, directory);
                self.send(DataRequest::Commit(operation.id));
                self.data.driver = None;
            }
            _ => {}
        }
    }

    /// Activates or retires the directory of a node, and takes a requested snapshot.
    pub(super) fn apply_data_assignment(&mut self, index: usize) {
        let assignment = self.role_on(index).and_then(|role| role.data.clone());
        let request = self
            .status_on(index)
            .and_then(|status| status.data.as_ref()?.snapshot_request.clone());
        let data = self.status_on(index).and_then(|status| status.data.as_ref());
        let release = data.map(|data| DataRelease {
            version: data.release.clone(),
            commit: data.commit.clone(),
            data_stores: data.data_stores.clone(),
            is_migrating: false,
        });
        let node = &mut self.nodes[index];
        match assignment {
            Some(DataAssignment::Active(active)) => {
                if let Some(staged) = active.source.and_then(|name| self.data.staged.remove(&name)) {
                    node.directory = Some(staged);
                }
                node.data.generation = active.generation;
            }
            Some(DataAssignment::Retired(_)) => (node.directory, node.data.generation) = (None, 0),
            None => {}
        }
        node.data.volumes = node.directory.iter().map(|_| "db".into()).collect();
        if let Some(request) = request.filter(|_| index == self.data_node) {
            let (error, answered) = (self.data.snapshot_error.clone(), &node.data.requested_snapshot);
            if error.is_none() && answered.as_ref().is_none_or(|outcome| outcome.id != request.id) {
                self.data.backups.extend(release.zip(node.directory.clone()));
            }
            node.data.requested_snapshot = Some(DataOutcome {
                backup: error
                    .is_none()
                    .then(|| format!("backup-{}", self.data.backups.len())),
                id: request.id,
                error,
                ..DataOutcome::default()
            });
        }
    }

    /// Writes a row in every database that is ready or has not exited yet.
    pub(super) fn write_rows(&mut self, replicates: bool) -> Verdict {
        let ready_steps = std::mem::take(&mut self.data.ready_steps);
        let is_downgrade_allowed = self.is_downgrade_allowed();
        for index in 0..HOSTS.len() {
            let empty = self.empty_directory();
            let (node, data) = (&mut self.nodes[index], &mut self.data);
            let (counts, is_reachable) = (node.counts("db"), node.is_reachable());
            if counts == Default::default() {
                continue;
            }
            let format = data_format(&node.services["db"].entry.image);
            if counts.stopping == 0 {
                node.directory.get_or_insert(empty);
            }
            let Some(directory) = &mut node.directory else {
                continue;
            };
            if directory.history < data.acknowledged.0 {
                // The operator has given up this directory, but its node may not have learned that.
                check(
                    counts.ready == 0 || !replicates || !is_reachable,
                    Violation::SecondWriter,
                )?;
                continue;
            }
            let is_readable = format.is_none_or(|format| format >= directory.format);
            check(is_readable || is_downgrade_allowed, Violation::DowngradedDatabase)?;
            if counts.ready > 0 && replicates && is_reachable {
                data.ready_steps = ready_steps + 1;
                if data.ready_steps >= UPGRADE_STEPS {
                    directory.format = format.unwrap_or_default();
                }
            }
            if counts.ready + counts.stopping > 0 {
                let is_new = directory.history > data.acknowledged.0;
                check(
                    is_new || directory.rows == data.acknowledged.1,
                    Violation::LostWrite,
                )?;
                directory.rows += 1;
                data.acknowledged = (directory.history, directory.rows);
            }
        }
        Ok(())
    }
}
