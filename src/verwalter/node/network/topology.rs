//! The validated variables of `builtin/network`, and their copy in the storage directory.
//!
//! The generators of nftables rules, `ip` commands and the Caddyfile accept only a [`NetworkTopology`], so every
//! string that they write has passed `NetworkTopology::new`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use cluster::subnet::IpSubnet;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::network_settings::{ApplicationSubnet, validate_bridge};
use verwalter_model::application::published_ports::PublishedPort;
use verwalter_model::application::sites;
use verwalter_model::application::variables::{
    ApplicationNetwork, NetworkMember, NetworkRoleVariables, ServiceInstancesOnNode,
};

use crate::host::wireguard_key;

/// The private network as seen from one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "UncheckedNetworkTopology")]
pub struct NetworkTopology {
    node: String,
    variables: NetworkRoleVariables,
}

#[derive(Deserialize)]
struct UncheckedNetworkTopology {
    node: String,
    variables: NetworkRoleVariables,
}

impl TryFrom<UncheckedNetworkTopology> for NetworkTopology {
    type Error = String;

    fn try_from(unchecked: UncheckedNetworkTopology) -> Result<NetworkTopology, String> {
        NetworkTopology::new(unchecked.node, unchecked.variables)
    }
}

impl NetworkTopology {
    pub fn new(node: String, variables: NetworkRoleVariables) -> Result<NetworkTopology, String> {
        if !variables.networks.is_empty() && !variables.members.contains_key(&node) {
            return Err(format!(
                "node {node:?} is not a member of the private network; wait for the next schedule"
            ));
        }
        let mut numbers = BTreeSet::new();
        for (name, member) in &variables.members {
            if !(1..=254).contains(&member.number) || !numbers.insert(member.number) {
                return Err(format!(
                    "node {name:?} has the number {}; the scheduler must give each node its own number from 1 to 254",
                    member.number
                ));
            }
            if !member
                .wireguard_key
                .as_deref()
                .is_none_or(wireguard_key::is_valid)
            {
                return Err(format!(
                    "node {name:?} has an invalid WireGuard key; remove wireguard.key from its storage directory \
                     and restart verwalter there"
                ));
            }
        }
        let (mut subnets, mut bridges, mut domains) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for (name, network) in &variables.networks {
            let explain = |problem: String| format!("application {name:?}: {problem}");
            let subnet = check_network(network, &variables).map_err(explain)?;
            if !subnets.insert(subnet) || !bridges.insert(&network.bridge) {
                return Err(explain(
                    "another application has the same network or bridge; change `bridged-network` in the sandbox".into(),
                ));
            }
            sites::validate(&network.domains, &network.sites).map_err(explain)?;
            for domain in network.domains.keys() {
                if !domains.insert(domain) {
                    return Err(explain(format!(
                        "the domain {domain:?} is used twice; change `application.domains` in the sandbox"
                    )));
                }
            }
        }
        Ok(NetworkTopology { node, variables })
    }

    pub fn has_application(&self, name: &str) -> bool {
        self.variables.networks.contains_key(name)
    }

    pub fn is_empty(&self) -> bool {
        self.variables.networks.is_empty()
    }

    /// Returns whether any service has instances on this node.
    pub fn has_local_instances(&self) -> bool {
        let mut services = self
            .variables
            .networks
            .values()
            .flat_map(|network| network.services.values());
        services.any(|service| service.nodes.contains_key(&self.node))
    }

    /// Returns the name, subnet and settings of each application.
    pub fn networks(&self) -> impl Iterator<Item = (&str, ApplicationSubnet, &ApplicationNetwork)> {
        self.variables.networks.iter().filter_map(|(name, network)| {
            Some((
                name.as_str(),
                ApplicationSubnet::parse(&network.network).ok()?,
                network,
            ))
        })
    }

    pub(super) fn retain_ports(&mut self, mut keep: impl FnMut(&PublishedPort) -> bool) {
        for network in self.variables.networks.values_mut() {
            (network.ports, network.withheld_ports) = network.ports.drain(..).partition(&mut keep);
        }
    }

    pub fn has_own_proxy(&self) -> bool {
        self.variables
            .networks
            .values()
            .any(|network| network.has_own_proxy)
    }

    /// Returns the domains that Caddy serves.
    pub fn domains(&self) -> BTreeSet<&str> {
        let networks = self.variables.networks.values();
        networks
            .filter(|network| !network.has_own_proxy)
            .flat_map(|network| sites::whole_domains(&network.domains))
            .map(String::as_str)
            .collect()
    }

    /// Returns an address inside the tunnel for each other node that has instances.
    pub fn tunnel_targets(&self) -> BTreeMap<String, Ipv4Addr> {
        let mut targets = BTreeMap::new();
        for (_, subnet, network) in self.networks() {
            for name in network.services.values().flat_map(|service| service.nodes.keys()) {
                if let Some(member) = self.member(name).filter(|_| *name != self.node) {
                    targets
                        .entry(name.clone())
                        .or_insert(subnet.address(member.number, 1));
                }
            }
        }
        targets
    }

    /// Returns whether the leader has lost contact with the daemon on `node`.
    pub fn is_unreachable(&self, node: &str) -> bool {
        self.member(node).is_none_or(|member| member.is_unreachable)
    }

    pub fn has_peer_in(&self, network: IpSubnet) -> bool {
        self.peers()
            .iter()
            .any(|peer| peer.address.is_some_and(|address| network.contains(address)))
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    pub fn own_number(&self) -> u8 {
        self.member(&self.node).map_or(0, |member| member.number)
    }

    pub fn member(&self, node: &str) -> Option<&NetworkMember> {
        self.variables.members.get(node)
    }

    /// Returns the other nodes, sorted by number.
    pub fn other_members(&self) -> Vec<&NetworkMember> {
        let others = self
            .variables
            .members
            .iter()
            .filter(|(name, _)| **name != self.node);
        let mut members: Vec<_> = others.map(|(_, member)| member).collect();
        members.sort_by_key(|member| member.number);
        members
    }

    /// Returns the other nodes to which this node has a tunnel.
    pub fn peers(&self) -> Vec<&NetworkMember> {
        let mut members = self.other_members();
        members.retain(|member| member.wireguard_key.is_some() && !self.is_empty());
        members
    }
}

fn check_network(
    network: &ApplicationNetwork,
    variables: &NetworkRoleVariables,
) -> Result<ApplicationSubnet, String> {
    let subnet = ApplicationSubnet::parse(&network.network)?;
    validate_bridge(&network.bridge)?;
    for (name, member) in &variables.members {
        if matches!(member.address, Some(IpAddr::V4(address)) if subnet.contains(address)) {
            return Err(format!(
                "the network {subnet} contains the address of node {name:?}; set another network in the sandbox"
            ));
        }
    }
    if network.isolation.iter().any(|rule| rule.sources.is_empty()) {
        return Err("an isolation rule has no sources; the scheduler must omit such a rule".into());
    }
    let is_inside = |local: &ServiceInstancesOnNode| {
        subnet.contains(local.address) && local.instances.iter().all(|address| subnet.contains(*address))
    };
    for (name, service) in &network.services {
        if !subnet.contains(service.address) || !service.nodes.values().all(is_inside) {
            return Err(format!(
                "service {name:?} has an address outside {subnet}; the scheduler must assign addresses from that network"
            ));
        }
    }
    Ok(subnet)
}

/// The file `network.json` in the storage directory, which describes the loaded nftables table.
///
/// The renderer replaces the table and this file while it holds the lock. The daemon holds the same lock while
/// it reads this file and updates the backends, so neither overwrites the other's rules with older ones.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedNetworkState {
    pub topology: NetworkTopology,
    /// The host settings that break the containers' network.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The host's DNS servers, for which the rules were written.
    #[serde(default)]
    pub resolvers: BTreeSet<Ipv4Addr>,
    /// The time at which the renderer last filled each chain of the load balancer.
    #[serde(default)]
    pub filled_at: BTreeMap<String, UnixTime>,
}

impl SavedNetworkState {
    pub fn path(storage_dir: &Path) -> PathBuf {
        storage_dir.join("network.json")
    }

    pub fn has_other_resolvers(&self, current: &BTreeSet<Ipv4Addr>) -> bool {
        self.resolvers != *current
    }

    pub fn lock_path(storage_dir: &Path) -> PathBuf {
        storage_dir.join("network.lock")
    }

    /// Returns `None` if this node has never had an application.
    pub fn load(storage_dir: &Path) -> Result<Option<SavedNetworkState>, String> {
        let path = SavedNetworkState::path(storage_dir);
        let explain = |problem: String| {
            format!(
                "cannot read {}: {problem}; run `verwalter render application-network` to write it again",
                path.display()
            )
        };
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| explain(e.to_string())),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(explain(e.to_string())),
        }
    }
}
