//! Determines the services that need nodes. The placer chooses the nodes, because applications share them with
//! the roles of a custom scheduler.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::{NetworkRecords, NetworkStep};
use crate::releases::Changes;
use crate::releases::data::DataChange;
use crate::releases::output::NodeRole;
use crate::releases::rollout::Phase;

/// A node that has returned must stay up for this long before it gets instances back.
const RETURN_DELAY: Duration = Duration::from_secs(60);

/// Chooses the nodes of one service.
pub type ServicePlacer<'a> = &'a mut dyn FnMut(&PlacementRequest) -> ServicePlacement;

#[derive(Debug, Clone, Default, Serialize)]
pub struct PlacementRequest {
    pub service: String,
    pub instances: u32,
    pub once: bool,
    pub is_single_worker: bool,
    /// Whether every node in `hosts` runs `instances`, which never move.
    pub has_volume: bool,
    /// Whether `hosts` has the replica nodes instead of the data node.
    pub is_replicated: bool,
    /// The memory to reserve for each instance.
    pub memory_mib: Option<u64>,
    pub hosts: Vec<String>,
    /// Whether running instances may move, so that the nodes get equal shares.
    pub rebalance: bool,
    /// The home, or the node to which an instance returns after its failover.
    pub preferred_host: Option<String>,
}

/// Numbers of instances by node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ServicePlacement {
    /// Includes the instances that stay on an unreachable node.
    pub placed: BTreeMap<String, u32>,
    /// The instances that may receive requests.
    pub serving: BTreeMap<String, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VacatedNode {
    Away,
    UsableSince(UnixTime),
}

impl NetworkRecords {
    pub fn is_placed(&self, service: &str, host: &str) -> bool {
        self.placements
            .get(service)
            .is_some_and(|placement| placement.placed.contains_key(host))
    }

    pub fn placed_node_count(&self, service: &str) -> usize {
        let placement = self.placements.get(service);
        placement.map_or(0, |placement| placement.placed.len())
    }
}

impl NetworkStep<'_> {
    pub(super) fn place_services(&mut self, placer: ServicePlacer<'_>) -> Changes {
        let mut changes = Changes::default();
        let base = if self.state.running().is_empty() {
            self.state.candidate()
        } else {
            self.state.running()
        };
        self.choose_home(base);
        let home = self.network.home.current().cloned();
        let hosts = self.input.usable_hosts().filter(|host| {
            let is_in_use = self
                .input
                .previous
                .roles
                .get(*host)
                .is_some_and(|role| *role != NodeRole::default());
            // The first release waits for the home's images, because its instances would not move there later.
            let is_awaited = self.state.running().is_empty() && home.as_ref() == Some(*host);
            self.network.connected.contains_key(*host)
                && (is_in_use || is_awaited || self.view().has_images(host, base))
        });
        let hosts = Vec::from_iter(hosts.cloned());
        let has_node_returned = self.track_vacated_nodes(&hosts);
        let can_fill_home = self.is_settled() && home.as_ref().is_some_and(|host| hosts.contains(host));
        let mut requests = Vec::from_iter(self.wanted_services());
        // Services with volumes reserve their memory first, because no other node can run them.
        requests.sort_by_key(|(_, request)| !request.has_volume);
        for (name, mut request) in requests {
            if self.view().is_replicated_service(&name) {
                self.pin_to_replica_nodes(&mut request, &mut changes);
            } else if !request.has_volume {
                // Moving a single instance would discard its files, and what it holds in memory, such as a queue.
                let undoes_outage = has_node_returned && request.instances > 1;
                let follows_home = can_fill_home && self.must_follow_home(&request, &hosts);
                request.rebalance = follows_home || undoes_outage;
                request.hosts.clone_from(&hosts);
                let origin = self
                    .network
                    .home
                    .origins
                    .get(&name)
                    .filter(|host| hosts.contains(host));
                request.preferred_host = origin.or(home.as_ref()).cloned();
                self.place_movable(&request, placer, base);
                if follows_home && self.lacks_room_at_home(&request) {
                    self.network.home.resident_elsewhere.insert(name);
                }
                continue;
            } else {
                changes.data.push(DataChange::Claim(name.clone()));
                let Some(host) = self
                    .view()
                    .data_node()
                    .ok()
                    .filter(|host| self.network.is_connected(host))
                else {
                    continue;
                };
                self.pin_to_data_node(&mut request, host);
            }
            self.network.home.origins.remove(&name);
            self.network.placements.insert(name, placer(&request));
        }
        // An outage that moves no instance, such as a restart in an upgrade, needs no rebalance.
        for (host, role) in &self.input.previous.roles {
            let has_lost_instance = role
                .daemons
                .keys()
                .any(|name| !self.network.is_placed(name, host));
            if has_lost_instance && self.input.node_if_up(host).is_none() {
                self.network.vacated_nodes.insert(host.clone(), VacatedNode::Away);
            }
        }
        changes
    }

    fn place_movable(&mut self, request: &PlacementRequest, placer: ServicePlacer<'_>, version: &str) {
        let (input, name) = (self.input, &request.service);
        let awaited = input.previous.roles.keys().find(|host| {
            let is_unconfirmed = input.node_if_up(host).is_none() && !self.network.home.is_off(host);
            request.is_single_worker
                && is_unconfirmed
                && input.was_placed(host, name)
                && input.was_enabled(host, name)
        });
        let mut placement = match awaited {
            Some(host) => ServicePlacement {
                placed: [(host.clone(), 1)].into(),
                ..ServicePlacement::default()
            },
            None => placer(request),
        };
        if request.once {
            self.network.home.origins.remove(name);
        } else {
            self.track_origin(request, &mut placement, version);
        }
        if request.is_single_worker {
            self.claim(name, name, placement.placed.keys().cloned().collect());
        }
        self.network.placements.insert(name.clone(), placement);
    }

    fn is_settled(&self) -> bool {
        matches!(self.state.phase(), Phase::Deployed | Phase::Failed { .. })
    }

    /// Returns `true` once when a node that lost its instances in an outage is ready to take them back.
    fn track_vacated_nodes(&mut self, usable_hosts: &[String]) -> bool {
        let input = self.input;
        let vacated = std::mem::take(&mut self.network.vacated_nodes);
        let mut has_returned = false;
        for (host, node) in vacated
            .into_iter()
            .filter(|(host, _)| input.members.contains_key(host))
        {
            let node = match node {
                _ if !usable_hosts.contains(&host) => VacatedNode::Away,
                VacatedNode::Away => VacatedNode::UsableSince(self.now),
                VacatedNode::UsableSince(since) => VacatedNode::UsableSince(since.min(self.now)),
            };
            if matches!(node, VacatedNode::UsableSince(since) if self.clock.has_elapsed(since, RETURN_DELAY) && self.is_settled())
            {
                has_returned |= !self.has_every_spread_service(&host);
            } else {
                self.network.vacated_nodes.insert(host, node);
            }
        }
        has_returned
    }

    fn has_every_spread_service(&self, host: &str) -> bool {
        let services = self.rollout.services(self.state.running());
        let mut spread =
            services.filter(|(_, service)| service.spec.instances > 1 && !service.spec.has_volume);
        spread.all(|(name, _)| self.input.previous_entry(host, name).is_some())
    }

    /// During a rollout, a service gets the larger number of instances and the stricter rules of both releases.
    fn wanted_services(&self) -> BTreeMap<String, PlacementRequest> {
        let (state, records) = (self.state, self.rollout);
        let early = records
            .services(state.candidate())
            .filter(|(name, _)| records.starts_early(name));
        let mut requests: BTreeMap<String, PlacementRequest> = BTreeMap::new();
        for (name, service) in records
            .services(state.running())
            .chain(records.services(state.target()))
            .chain(early)
        {
            let request = requests.entry(name.clone()).or_default();
            request.service.clone_from(name);
            request.once |= service.spec.once;
            request.is_single_worker |= service.is_single_worker();
            // A copy stays on one node, and reserves no memory that production could use.
            request.has_volume |= service.spec.has_volume || self.settings.copy_of.is_some();
            request.instances = if request.once {
                1
            } else {
                request.instances.max(service.spec.instances)
            };
            request.is_single_worker &= request.instances == 1 && !request.once;
            request.memory_mib = service
                .spec
                .memory
                .filter(|_| self.settings.copy_of.is_none())
                .map(|bytes| bytes.div_ceil(1 << 20));
        }
        requests
    }

    fn pin_to_data_node(&mut self, request: &mut PlacementRequest, host: &str) {
        request.hosts = vec![host.into()];
        let Some(node) = self.input.node_if_up(host) else {
            return;
        };
        let needed = request
            .memory_mib
            .unwrap_or_default()
            .saturating_mul(request.instances.into());
        if let Some(capacity) = node.memory_mib.filter(|capacity| needed > *capacity as u64) {
            request.memory_mib = None;
            self.effects.warn(Some(&request.service), format!("it needs {needed} MiB of memory, but its data node {host} has {capacity:.0} MiB, so none is reserved; \
                 lower its `memory`"));
        }
        if node.is_drained {
            self.effects.warn(Some(&request.service), format!("its data is on {host}, which is drained; to move it, run `verwalter drain --move-data {host}`"));
        }
    }

    fn pin_to_replica_nodes(&mut self, request: &mut PlacementRequest, changes: &mut Changes) {
        let (input, service) = (self.input, request.service.clone());
        (request.has_volume, request.is_replicated, request.instances) = (true, true, 1);
        for host in Vec::from_iter(self.data.replicas().map(|(_, host)| host.clone())) {
            let Some(node) = input
                .nodes
                .get(&host)
                .filter(|_| self.view().has_replica_volumes(&host))
            else {
                continue;
            };
            // Backups need a recorded data node, but a problem with that record must not stop a running replica.
            if node.is_up && self.settings.data.as_ref() == Some(&host) {
                if self.view().data_node().is_ok() && self.view().requested_data_node().is_none() {
                    changes.data.push(DataChange::Claim(service.clone()));
                } else {
                    // The usual advice is `move` or `recover`, which both refuse an application with replicas.
                    let name = &input.name;
                    self.effects.error(None, format!(
                        "its data node was changed or reinstalled; to continue with the volumes on {host}, which may be empty, \
                         run: verwalter action {name} data host={host}"
                    ));
                    if input.previous_entry(&host, &service).is_none() {
                        continue;
                    }
                }
            }
            if node.is_up && node.is_drained {
                self.effects.warn(Some(&service), format!("a replica is on {host}, which is drained; it stays there until you change `replica-nodes` in the sandbox"));
            }
            request.hosts.push(host);
        }
    }
}
