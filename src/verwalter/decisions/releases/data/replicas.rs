//! Keeps each replica of the replicated services on the node that has its volumes.
//!
//! The records decide where replicas run, and `replica-nodes` only requests changes to them. A mistake in that list
//! therefore cannot give a volume another identity, or replace it with an empty one.

use serde_derive::{Deserialize, Serialize};
use verwalter_model::application::replica_rules::check_order;

use super::{DataRecords, DataStep};
use crate::releases::ApplicationView;

/// The identity of the replicated volumes on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplicaRecord {
    number: usize,
    /// The machine ID, which changes when the node is reinstalled.
    id: String,
    /// Whether the node has left `replica-nodes`. It may still have the volumes.
    #[serde(default)]
    is_retired: bool,
}

impl DataRecords {
    /// Returns the number and the node of each replica, including the replicas that cannot run.
    pub fn replicas(&self) -> impl Iterator<Item = (usize, &String)> {
        let current = self.replicas.iter().filter(|(_, record)| !record.is_retired);
        current.map(|(host, record)| (record.number, host))
    }
}

impl ApplicationView<'_, '_> {
    /// Includes the replicas that have yet to start, because containers copy the hosts file only once.
    pub fn replica_count(&self) -> usize {
        let counts = self.data.replicas().map(|(number, _)| number + 1);
        counts.fold(self.settings.replica_nodes.len(), usize::max)
    }

    /// Returns whether `host` is still the installation that has its replica's volumes.
    pub fn has_replica_volumes(&self, host: &str) -> bool {
        let record = self.data.replicas.get(host);
        record.is_some_and(|record| self.network.machine_id(host) == Some(&record.id))
    }

    pub fn is_replicated_service(&self, name: &str) -> bool {
        let versions = [self.state.running(), self.state.target(), self.state.candidate()];
        let process = versions
            .iter()
            .find_map(|version| self.rollout.release(version).get(name));
        process.is_some_and(|process| process.spec.is_replicated)
    }
}

impl DataStep<'_> {
    /// Applies `replica-nodes` and `verwalter action APP replica host=NODE` to the records.
    pub(super) fn assign_replicas(&mut self) {
        let mut processes = self.rollout.releases().values().flatten();
        if !processes.any(|(name, _)| self.view().is_replicated_service(name)) {
            return;
        }
        let nodes = &self.settings.replica_nodes;
        if nodes.is_empty() {
            return self.effects.error(None, "it has replicated services, but the sandbox has no `replica-nodes`; add them and deploy the configuration".into());
        }
        if let Err(problem) = check_order(self.data.replicas(), nodes) {
            return self.effects.error(None, problem);
        }
        for record in self.data.replicas.values_mut() {
            record.is_retired |= record.number >= nodes.len();
        }
        for (number, host) in nodes.iter().enumerate() {
            match self.input.nodes.get(host) {
                Some(node) if node.is_up => self.assign_replica(number, host, &node.id),
                Some(_) => self.effects.warn(None, format!("replica {number} is on {host}, which is unreachable; if its disk is lost, reinstall it or replace it in `replica-nodes`")),
                None => self.effects.error(None, format!("its replica node {host} is not in the cluster; add it, or replace it in `replica-nodes`")),
            }
        }
    }

    fn assign_replica(&mut self, number: usize, host: &str, id: &str) {
        if let Some(reason) = self.confirmation_reason(number, host, id) {
            if !self.input.has_action("replica", host) {
                let name = &self.input.name;
                return self.effects.error(
                    None,
                    format!("{reason}, run: verwalter action {name} replica host={host}"),
                );
            }
            self.effects
                .changes
                .push(format!("the operator confirmed {host} as replica {number}"));
        }
        for record in self.data.replicas.values_mut() {
            record.is_retired |= record.number == number;
        }
        self.data.replicas.insert(
            host.into(),
            ReplicaRecord {
                number,
                id: id.into(),
                is_retired: false,
            },
        );
    }

    fn confirmation_reason(&self, number: usize, host: &str, id: &str) -> Option<String> {
        let mut records = self.data.replicas.iter();
        match self.data.replicas.get(host) {
            Some(own) if own.id != id => Some(format!(
                "{host} was reinstalled and may have lost its volumes; to start replica {number} empty"
            )),
            Some(own) if own.is_retired => Some(format!(
                "{host} may have outdated volumes of replica {}; after deleting them",
                own.number
            )),
            Some(_) => None,
            None => records.any(|(_, other)| other.number == number).then(|| {
                format!("the volumes of replica {number} are not on {host}; to start it empty there")
            }),
        }
    }
}
