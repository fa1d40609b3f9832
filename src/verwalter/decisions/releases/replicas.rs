//! Keeps each replica of the replicated services on the node that has its volumes.
//!
//! The records decide where replicas run, and `replica-nodes` only requests changes to them. A mistake in that list
//! therefore cannot give a volume another identity, or replace it with an empty one.

use serde_derive::{Deserialize, Serialize};
use verwalter_model::application::replica_rules::check_order;

use super::placement::PlacementRequest;
use super::ReleaseMachine;

/// The identity of the replicated volumes on one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaRecord {
    number: usize,
    /// The machine ID, which changes when the node is reinstalled.
    id: String,
    /// Whether the node has left `replica-nodes`. It may still have the volumes.
    #[serde(default)]
    is_retired: bool,
}

impl ReleaseMachine<'_> {
    /// Returns the number and the node of each replica, including the replicas that cannot run.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (usize, &String)> {
        let current = self
            .records
            .replicas
            .iter()
            .filter(|(_, record)| !record.is_retired);
        current.map(|(host, record)| (record.number, host))
    }

    /// Includes the replicas that have yet to start, because containers copy the hosts file only once.
    pub(super) fn replica_count(&self) -> usize {
        let counts = self.replicas().map(|(number, _)| number + 1);
        counts.fold(self.settings.replica_nodes.len(), usize::max)
    }

    pub(super) fn is_replicated_service(&self, name: &str) -> bool {
        let versions = [&self.state.running, self.state.target(), &self.state.candidate];
        let process = versions
            .iter()
            .find_map(|version| self.records.release(version).get(name));
        process.is_some_and(|process| process.spec.is_replicated)
    }

    /// Applies `replica-nodes` and `verwalter action APP replica host=NODE` to the records.
    pub(super) fn assign_replicas(&mut self) {
        let mut processes = self.records.releases.values().flatten();
        if !processes.any(|(name, _)| self.is_replicated_service(name)) {
            return;
        }
        let nodes = &self.settings.replica_nodes;
        if nodes.is_empty() {
            return self.effects.error(None, "it has replicated services, but the sandbox has no `replica-nodes`; add them and deploy the configuration".into());
        }
        if let Err(problem) = check_order(self.replicas(), nodes) {
            return self.effects.error(None, problem);
        }
        for record in self.records.replicas.values_mut() {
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
        for record in self.records.replicas.values_mut() {
            record.is_retired |= record.number == number;
        }
        self.records.replicas.insert(
            host.into(),
            ReplicaRecord {
                number,
                id: id.into(),
                is_retired: false,
            },
        );
    }

    fn confirmation_reason(&self, number: usize, host: &str, id: &str) -> Option<String> {
        let mut records = self.records.replicas.iter();
        match self.records.replicas.get(host) {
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

    pub(super) fn pin_to_replica_nodes(&mut self, request: &mut PlacementRequest) {
        let (input, service) = (self.input, request.service.clone());
        (request.has_volume, request.is_replicated, request.instances) = (true, true, 1);
        for host in Vec::from_iter(self.replicas().map(|(_, host)| host.clone())) {
            let has_volumes = self.records.connected.get(&host) == Some(&self.records.replicas[&host].id);
            let Some(node) = input.nodes.get(&host).filter(|_| has_volumes) else {
                continue;
            };
            // Backups need a recorded data node, but a problem with that record must not stop a running replica.
            let is_unclaimed = node.is_up
                && self.settings.data.as_ref() == Some(&host)
                && !self.claim_backed_up_replica(&service, &host);
            if is_unclaimed && input.previous_entry(&host, &service).is_none() {
                continue;
            }
            if node.is_up && node.is_drained {
                self.effects.warn(Some(&service), format!("a replica is on {host}, which is drained; it stays there until you change `replica-nodes` in the sandbox"));
            }
            request.hosts.push(host);
        }
    }

    /// Replaces the usual advice to run `move` or `recover`, which both refuse an application with replicas.
    fn claim_backed_up_replica(&mut self, service: &str, host: &str) -> bool {
        if self.data_node().is_ok() && self.requested_data_node().is_none() {
            return self.claim_data_node(service).is_some();
        }
        let name = &self.input.name;
        self.effects.error(None, format!(
            "its data node was changed or reinstalled; to continue with the volumes on {host}, which may be empty, \
             run: verwalter action {name} data host={host}"
        ));
        false
    }
}
