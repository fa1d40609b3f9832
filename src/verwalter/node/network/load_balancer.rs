//! Generates the nftables rules that change with the health of instances and tunnels.
//!
//! A new connection to a service's address passes two levels. The chain `service-ADDRESS` on the client's node
//! selects a node. The chain `instances-ADDRESS` on that node selects an instance. Connection tracking stores
//! both choices, so replacing the rules does not move established connections. The chain `routable` resets
//! the connections whose destination is lost.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::iter::once;
use std::net::Ipv4Addr;
use std::time::Duration;

use common::metrics::instance::ServiceInstancePhase;
use sys::time::UnixTime;
use verwalter_model::application::published_ports::{PortProtocol, PublishedPort};
use verwalter_model::application::variables::{NetworkService, ServiceInstancesOnNode, retry_secs};
use verwalter_model::instances::state::ReportedInstancePhase;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus};

use super::nft_script::ChainRules;
use super::port_forwarding::UdpDestinations;
use super::rollout_assets;
use super::topology::NetworkTopology;

/// Leaves the connections from the nodes' own addresses untranslated, so that they fail and Caddy retries them. The
/// other containers would not retry, and a starting instance may need its own name.
const REFUSE_PROXIES: &str = "ip saddr & 0.0.0.255 == 0.0.0.1 return";

/// Returns the nodes that receive new connections to `service`.
fn selected_nodes<'a>(
    topology: &NetworkTopology,
    service: &'a NetworkService,
    avoided_nodes: &BTreeSet<String>,
) -> Vec<(&'a String, &'a ServiceInstancesOnNode)> {
    let rank = |(name, node): &(&String, &ServiceInstancesOnNode)| {
        let is_unreachable = topology.is_unreachable(name) || avoided_nodes.contains(*name);
        (is_unreachable && *name != topology.node(), node.weight == 0)
    };
    let best = service.nodes.iter().map(|node| rank(&node)).min();
    service
        .nodes
        .iter()
        .filter(|node| Some(rank(node)) == best)
        .collect()
}

/// Returns whether this node's instances fail their health checks while one of the other `nodes` is ready. The
/// leader sets this node's weight to 0 in that case too, but only later, and only with a quorum.
fn yields_to_other_nodes(
    topology: &NetworkTopology,
    nodes: &[(&String, &ServiceInstancesOnNode)],
    states: &[ServiceInstanceStatus],
) -> bool {
    states.iter().any(ServiceInstanceStatus::is_unhealthy)
        && !states.iter().any(ServiceInstanceStatus::is_ready)
        && nodes
            .iter()
            .any(|(name, node)| *name != topology.node() && node.weight > 0)
}

/// Returns the rules that refuse packets to lost nodes and to unassigned addresses.
///
/// The leader also reports a node as unreachable while only its daemon is down. A service that is still scheduled
/// there keeps its connections if the tunnel works, or if no other node can take them.
fn routable_rules(topology: &NetworkTopology, avoided_nodes: &BTreeSet<String>) -> Vec<String> {
    let (peers, mut rules) = (topology.peers(), Vec::new());
    for (_, subnet, network) in topology.networks() {
        for peer in peers.iter().filter(|peer| peer.is_unreachable) {
            // The tunnel probe would take a local reset for the peer's response.
            let mut allowed = BTreeSet::from([subnet.address(peer.number, 1)]);
            for service in network.services.values() {
                let responding = service
                    .nodes
                    .iter()
                    .filter(|(name, node)| !node.is_replaced && !avoided_nodes.contains(*name));
                let kept = responding.chain(selected_nodes(topology, service, avoided_nodes));
                let addresses = kept.map(|(_, node)| node.address);
                allowed.extend(addresses.filter(|address| address.octets()[2] == peer.number));
            }
            let rule = refuse_except(subnet.of_node(peer.number), allowed);
            rules.push(format!("ct direction original {rule}"));
        }
        // A service without instances keeps its own address as the destination, and is refused here.
        let numbers = once(topology.own_number()).chain(peers.iter().map(|peer| peer.number));
        rules.push(refuse_except(
            subnet,
            numbers.map(|number| subnet.of_node(number)),
        ));
    }
    rules
}

fn refuse_except(network: impl Display, allowed: impl IntoIterator<Item = impl Display>) -> String {
    let exceptions = Vec::from_iter(
        allowed
            .into_iter()
            .map(|address| format!("ip daddr != {address}")),
    );
    format!("ip daddr {network} {} goto refuse", exceptions.join(" "))
}

/// Returns the weighted actions of the first level. A connection is translated only once on each node, so
/// `local_chain` selects the instance within the same hook.
fn node_choices(
    topology: &NetworkTopology,
    nodes: &[(&String, &ServiceInstancesOnNode)],
    local_chain: &str,
    translate: impl Fn(Ipv4Addr) -> String,
) -> Vec<(u64, String)> {
    let choice = |(name, node): &(&String, &ServiceInstancesOnNode)| {
        let action = if *name == topology.node() {
            format!("goto {local_chain}")
        } else {
            translate(node.address)
        };
        (u64::from(node.weight.clamp(1, 1000)), action)
    };
    nodes.iter().map(choice).collect()
}

/// Returns rules that take turns among weighted actions. Each rule counts only the connections that reach it.
fn round_robin(choices: &[(u64, String)]) -> Vec<String> {
    let mut remaining: u64 = choices.iter().map(|(weight, _)| weight).sum();
    let rule = |(weight, action): &(u64, String)| {
        let total = remaining;
        remaining -= weight;
        match remaining {
            0 => action.clone(),
            _ => format!("numgen inc mod {total} < {weight} {action}"),
        }
    };
    choices.iter().map(rule).collect()
}

pub(super) fn service_chain(service: &NetworkService) -> String {
    format!("service-{}", service.address)
}

/// Returns the names of both levels for a published port.
pub(super) fn port_chains(port: &PublishedPort) -> [String; 2] {
    ["port", "instances"].map(|level| format!("{level}-{}-{}", port.protocol, port.port))
}

pub(super) fn instances_chain(node: &ServiceInstancesOnNode) -> String {
    format!("instances-{}", node.address)
}

pub struct BackendRules {
    pub chains: ChainRules,
    pub udp_destinations: UdpDestinations,
}

/// The `avoided_nodes`, which fail the tunnel probe, get only the connections that no other node can take.
pub fn backends(
    topology: &NetworkTopology,
    states: &InstancesByRole,
    avoided_nodes: &BTreeSet<String>,
    now: UnixTime,
) -> BackendRules {
    let mut chains = ChainRules::from([("routable".into(), routable_rules(topology, avoided_nodes))]);
    let mut udp_destinations = UdpDestinations::new();
    for (application, _, network) in topology.networks() {
        for (name, service) in &network.services {
            let mut nodes = selected_nodes(topology, service, avoided_nodes);
            let local = service.nodes.get(topology.node());
            let states = states.get(application).and_then(|services| services.get(name));
            let states = states.map_or(&[][..], Vec::as_slice);
            if yields_to_other_nodes(topology, &nodes, states) {
                nodes.retain(|(name, _)| *name != topology.node());
            }
            let mut addresses = local.map_or(Vec::new(), |local| select_backends(&local.instances, states));
            // Caddy retries a connection that fails, but not a POST request that an exiting instance resets.
            let stopping = ReportedInstancePhase::Reported(ServiceInstancePhase::Stopping);
            let is_draining = !states.is_empty() && states.iter().all(|status| status.state == stopping);
            let is_public = !network.has_own_proxy && network.domains.values().any(|public| public == name);
            if is_draining && service.stops_first && is_public {
                addresses.clear();
            }
            let both_levels = |local_chain: &str, translate: &dyn Fn(Ipv4Addr) -> String| {
                let instances = Vec::from_iter(addresses.iter().map(|address| (1, translate(*address))));
                [node_choices(topology, &nodes, local_chain, translate), instances]
                    .map(|choices| round_robin(&choices))
            };

            let local_chain = local.map(instances_chain).unwrap_or_default();
            let [first, second] = both_levels(&local_chain, &|address| format!("dnat ip to {address}"));
            chains.insert(service_chain(service), first);
            if let Some(local) = local {
                let by_release = rollout_assets::rules(service, &local.instances, states);
                let holds_visitors = is_public && can_visitors_wait(service, states, now);
                let held = Vec::from_iter(holds_visitors.then(|| REFUSE_PROXIES.into()));
                chains.insert(local_chain, [held, by_release, second].concat());
            }
            for port in network.ports.iter().filter(|port| port.service == *name) {
                let (names, protocol, service_port) = (port_chains(port), port.protocol, port.service_port);
                let translate =
                    |address| format!("meta l4proto {protocol} dnat ip to {address}:{service_port}");
                let levels = both_levels(&names[1], &translate);
                chains.extend(names.into_iter().zip(levels));
                if protocol == PortProtocol::Udp {
                    let all = nodes
                        .iter()
                        .map(|(_, node)| node.address)
                        .chain(addresses.clone());
                    udp_destinations.insert(format!("--dport {}", port.port), all.collect());
                    udp_destinations
                        .extend(local.map(|local| (format!("--dst {}", local.address), addresses.clone())));
                }
            }
        }
    }
    BackendRules {
        chains,
        udp_destinations,
    }
}

/// Returns whether all running instances are starting, and have not done so for longer than Caddy retries. Later, they
/// get the requests, so that a wrong readiness check cannot keep the site down.
fn can_visitors_wait(service: &NetworkService, states: &[ServiceInstanceStatus], now: UnixTime) -> bool {
    use ServiceInstancePhase::{Restarting, Starting, Waiting};
    let limit = Duration::from_secs(retry_secs(service.stops_first).into());
    let is_young = |status: &ServiceInstanceStatus| {
        status.state == ReportedInstancePhase::Reported(Starting) && now.duration_since(status.since) < limit
    };
    let mut running = states.iter().filter(|status| {
        !matches!(
            status.state,
            ReportedInstancePhase::Reported(Waiting | Restarting)
        )
    });
    states.iter().any(is_young) && running.all(is_young)
}

/// Returns the addresses of the ready instances. If there are none, falls back to the draining instances, then to
/// the running ones, and then to all `addresses`, which are indexed by instance number. Among the running instances,
/// an unhealthy one has served before, so it is preferred to one that is still starting.
pub fn select_backends(addresses: &[Ipv4Addr], states: &[ServiceInstanceStatus]) -> Vec<Ipv4Addr> {
    use ServiceInstancePhase::{Ready, Restarting, Stopping, Waiting};
    let rank = |number: u32| match states.iter().find(|status| status.number == number) {
        Some(status) if status.is_ready() => 0,
        Some(status) if status.is_unhealthy() => 3,
        Some(status) => match status.state {
            ReportedInstancePhase::Reported(Stopping) => 1,
            // This instance passes its checks, but is in a crash loop.
            ReportedInstancePhase::Reported(Ready) => 2,
            ReportedInstancePhase::Reported(Waiting | Restarting) => 5,
            _ => 4,
        },
        None => 5,
    };
    let ranked = || {
        (0..)
            .zip(addresses)
            .map(|(number, address)| (rank(number), *address))
    };
    let best = ranked().map(|(rank, _)| rank).min();
    ranked()
        .filter(|(rank, _)| Some(*rank) == best)
        .map(|(_, address)| address)
        .collect()
}
