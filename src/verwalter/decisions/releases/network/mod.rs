//! Owns the nodes and addresses of the instances, and builds the roles that run and connect them.

mod addresses;
mod claims;
mod entries;
mod home;
mod isolation;
pub mod placement;
mod replica_updates;
mod services;

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ApplicationSettings;

use self::home::HomeRecords;
use self::placement::{ServicePlacement, ServicePlacer, VacatedNode};
use self::replica_updates::ReplicaRestart;
pub use self::services::domain_service;
use crate::releases::data::DataRecords;
use crate::releases::input::StepInput;
use crate::releases::jobs::JobRecords;
use crate::releases::output::StepEffects;
use crate::releases::rollout::{ReleaseState, RolloutRecords};
use crate::releases::{ApplicationView, Changes, StepClock};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkRecords {
    /// The machine ID of each node that has created the application's network.
    connected: BTreeMap<String, String>,
    /// The last byte of each service's address.
    #[serde(rename = "numbers")]
    service_numbers: BTreeMap<String, u8>,
    /// The last bytes of each process's addresses, which are the same on all nodes.
    slots: BTreeMap<String, Vec<u8>>,
    last_slot: Option<u8>,
    /// The time at which a service left a node, by `SERVICE/NODE`.
    draining: BTreeMap<String, UnixTime>,
    /// The nodes whose outage has moved instances.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    vacated_nodes: BTreeMap<String, VacatedNode>,
    home: HomeRecords,
    /// The nodes that may be running a single worker or a timer, by entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    claims: BTreeMap<String, BTreeSet<String>>,
    /// The claims with which a node may run the entry, once this step has checked them.
    #[serde(skip)]
    enabled: BTreeMap<String, BTreeSet<String>>,
    /// Indexed by service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    replica_restarts: BTreeMap<String, ReplicaRestart>,
    /// The nodes of each service, once this step has chosen them.
    #[serde(skip)]
    placements: BTreeMap<String, ServicePlacement>,
}

impl NetworkRecords {
    /// Returns `None` unless the node has created the application's network.
    pub fn machine_id(&self, host: &str) -> Option<&String> {
        self.connected.get(host)
    }

    pub fn is_connected(&self, host: &str) -> bool {
        self.connected.contains_key(host)
    }

    pub fn home(&self) -> &HomeRecords {
        &self.home
    }

    /// Returns the records of a removed application, or `None` if no node is left that has its role.
    pub fn after_removal(mut self, has_role: impl Fn(&str) -> bool) -> Option<NetworkRecords> {
        self.connected.retain(|host, _| has_role(host));
        (!self.connected.is_empty()).then(|| NetworkRecords {
            connected: self.connected,
            ..NetworkRecords::default()
        })
    }

    pub fn with_nodes_of(self, other: NetworkRecords) -> NetworkRecords {
        NetworkRecords {
            connected: other.connected,
            draining: other.draining,
            ..self
        }
    }

    pub fn keep_service_addresses(&mut self, earlier: NetworkRecords) {
        self.service_numbers = earlier.service_numbers;
    }
}

/// Changes the nodes and addresses, and only reads the records of the other owners.
pub(super) struct NetworkStep<'a> {
    pub input: &'a StepInput,
    pub settings: &'a ApplicationSettings,
    pub now: UnixTime,
    pub clock: &'a StepClock,
    pub state: &'a ReleaseState,
    pub rollout: &'a RolloutRecords,
    pub jobs: &'a JobRecords,
    pub data: &'a DataRecords,
    pub network: &'a mut NetworkRecords,
    pub effects: &'a mut StepEffects,
}

impl<'a> NetworkStep<'a> {
    fn view(&self) -> ApplicationView<'a, '_> {
        ApplicationView {
            input: self.input,
            settings: self.settings,
            state: self.state,
            rollout: self.rollout,
            jobs: self.jobs,
            data: self.data,
            network: self.network,
        }
    }

    pub(super) fn observe(&mut self) {
        self.network.home.observe_confirmations(self.input);
        let (input, connected) = (self.input, &mut self.network.connected);
        for (host, node) in input.nodes.iter().filter(|(_, node)| node.is_up) {
            let member = input.members.get(host);
            let id = member.and_then(|member| member.id.as_ref());
            if connected.get(host) != id {
                match id.filter(|_| input.previous.network.is_some() && node.is_network_applied) {
                    Some(id) => connected.insert(host.clone(), id.clone()),
                    None => connected.remove(host),
                };
            }
            let reason = match member.and_then(|member| member.conflict.as_ref()) {
                _ if node.is_drained => continue,
                Some(network) => {
                    format!("its address is in the application network {network}; change its address")
                }
                None if node.has_network_errors && !connected.contains_key(host) => {
                    format!("its network setup fails; see `verwalter status --node {host}`")
                }
                None => continue,
            };
            self.effects
                .warn(None, format!("{host} is not used, because {reason}"));
        }
    }

    pub(super) fn step(&mut self, placer: ServicePlacer<'_>) -> Changes {
        self.network.placements.clear();
        self.network.enabled.clear();
        self.release_unused_addresses();
        self.observe_replica_restarts();
        let mut changes = self.place_services(placer);
        if self.input.have_nodes_timers() {
            self.claim_timers(&mut changes);
        }
        self.release_unused_claims();
        changes
    }
}
