//! Generates the nftables table that isolates applications and balances their connections.
//!
//! A new connection to a service's address passes two levels. The chain `service-ADDRESS` on the client's node
//! selects a node. The chain `instances-ADDRESS` on that node selects an instance. Connection tracking stores
//! both choices, so replacing the table does not affect established connections.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::interfaces::WIREGUARD_INTERFACE;
use super::port_forwarding::UdpDestinations;
use super::rollout_assets;
use super::topology::NetworkTopology;
use crate::metrics::instance::ServiceInstancePhase;
use crate::verwalter::applications::model::network_settings::ApplicationSubnet;
use crate::verwalter::applications::model::published_ports::{PortProtocol, PublishedPort};
use crate::verwalter::applications::model::variables::{
    ApplicationNetwork, NetworkService, ServiceInstancesOnNode,
};
use crate::verwalter::instances::state::ReportedInstancePhase;
use crate::verwalter::instances::{InstancesByRole, ServiceInstanceStatus};
use crate::verwalter::mesh::LocalMesh;

pub const TABLE_NAME: &str = "verwalter";
const TABLE: &str = "inet verwalter";
/// The counters of new connections within an application, before and after the other firewalls of the host.
pub const ADMITTED_COUNTER: &str = "admitted";
pub const FORWARDED_COUNTER: &str = "forwarded";
/// iptables has the priority 0, and firewalld has 10.
const BEFORE_OTHER_FIREWALLS: i32 = -1;
const AFTER_OTHER_FIREWALLS: i32 = 1000;
/// The default ports of verwalter and cantal. They are blocked at every destination, because a node may have
/// more addresses than the one in the schedule.
pub(super) const CLUSTER_PORTS: &str = "{ 8379, 8380, 22682 }";

/// With br_netfilter, the kernel sends a reset to a container without translating it. The first rule therefore
/// restores the address to which the client has connected.
const REFUSE_RULES: [&str; 3] = [
    "meta l4proto tcp ct status dnat ct direction original ip daddr set ct original ip daddr",
    "meta l4proto tcp reject with tcp reset",
    "reject",
];
/// The tunnel has a smaller MTU than the other interfaces.
const CLAMP_SEGMENT_SIZE: &str = "tcp flags syn / syn,rst tcp option maxseg size set rt mtu";
/// The rules for traffic within one application. An invalid packet is not translated, so its receiver would reset
/// a healthy connection.
const INTERNAL_RULES: [&str; 5] = [
    "ct state invalid drop",
    "jump routable",
    CLAMP_SEGMENT_SIZE,
    "ct state new counter name admitted",
    "accept",
];
/// The rules for traffic from an application to this node.
const TO_NODE_RULES: [&str; 4] = [
    "ct state invalid drop",
    "ct state established,related accept",
    "tcp dport { 80, 443 } accept",
    "goto refuse",
];

/// The facts about the host that affect the rules.
#[derive(Debug, Default)]
pub(super) struct HostFirewallFacts {
    /// Whether IP forwarding was off until verwalter enabled it.
    pub owns_forwarding: bool,
    /// The host's DNS servers with link-local addresses, which some cloud providers use.
    pub link_local_resolvers: Vec<Ipv4Addr>,
    pub mesh: Option<LocalMesh>,
}

/// The rules of the base chains, and of the chains that they share.
#[derive(Default)]
struct FirewallChainRules {
    sources: Vec<String>,
    balance: Vec<String>,
    masquerade: Vec<String>,
    routable: Vec<String>,
    input: Vec<String>,
    forward: Vec<String>,
    count_forwarded: Vec<String>,
    egress: Vec<String>,
}

fn chain(name: &str, hook: Option<(&str, &str, i32)>, rules: &[String]) -> String {
    let hook = hook.map_or(String::new(), |(kind, hook, priority)| {
        format!(" {{ type {kind} hook {hook} priority {priority}; }}")
    });
    format!("add chain {TABLE} {name}{hook}\n") + &add_rules(name, rules)
}

fn add_rules(chain: &str, rules: &[String]) -> String {
    let lines = rules
        .iter()
        .map(|rule| format!("add rule {TABLE} {chain} {rule}\n"));
    lines.collect::<Vec<_>>().concat()
}

/// Returns an `nft` script that replaces the table in one transaction.
pub(super) fn table(
    topology: &NetworkTopology,
    host: &HostFirewallFacts,
    states: &InstancesByRole,
) -> String {
    // Adding the table first keeps the deletion from failing if the table does not exist.
    let mut script = format!("add table {TABLE}\ndelete table {TABLE}\nadd table {TABLE}\n");
    for counter in [ADMITTED_COUNTER, FORWARDED_COUNTER] {
        script += &format!("add counter {TABLE} {counter}\n");
    }
    script += &chain("refuse", None, &REFUSE_RULES.map(String::from));
    let mut rules = FirewallChainRules::default();
    // These rules come first, because the containers of other applications may use a published port too.
    for (_, subnet, network) in topology.networks() {
        for port in &network.ports {
            script.extend(port_chains(port).map(|name| chain(&name, None, &[])));
            rules.publish(topology, subnet, port);
        }
    }
    for (_, subnet, network) in topology.networks() {
        rules.isolate(topology, subnet, network);
        for service in network.services.values() {
            if let Some(local) = service.nodes.get(topology.node()) {
                script += &chain(&instances_chain(local), None, &[]);
                rules.balance.push(format!(
                    "ip daddr {} goto {}",
                    local.address,
                    instances_chain(local)
                ));
            }
            let name = service_chain(service);
            script += &chain(&name, None, &[]);
            rules
                .balance
                .push(format!("ip daddr {} goto {name}", service.address));
        }
    }
    rules.add_common(topology, host);
    let balance = ["jump balance".to_string()];
    for (name, hook, rules) in [
        ("balance", None, &rules.balance[..]),
        ("routable", None, &rules.routable),
        ("internal", None, &INTERNAL_RULES.map(String::from)),
        ("to-node", None, &TO_NODE_RULES.map(String::from)),
        ("egress", None, &rules.egress),
        ("sources", Some(("filter", "prerouting", -300)), &rules.sources),
        ("balance-received", Some(("nat", "prerouting", -100)), &balance),
        ("balance-local", Some(("nat", "output", -100)), &balance),
        ("source-nat", Some(("nat", "postrouting", 100)), &rules.masquerade),
        (
            "input",
            Some(("filter", "input", BEFORE_OTHER_FIREWALLS)),
            &rules.input,
        ),
        (
            "forward",
            Some(("filter", "forward", BEFORE_OTHER_FIREWALLS)),
            &rules.forward,
        ),
        (
            "count-forwarded",
            Some(("filter", "forward", AFTER_OTHER_FIREWALLS)),
            &rules.count_forwarded,
        ),
        (
            "output",
            Some(("filter", "output", 0)),
            &["jump routable".to_string()],
        ),
    ] {
        script += &chain(name, hook, rules);
    }
    script + &backends(topology, states, &BTreeSet::new()).script
}

impl FirewallChainRules {
    fn publish(&mut self, topology: &NetworkTopology, subnet: ApplicationSubnet, published: &PublishedPort) {
        let (protocol, port, [chain, _]) = (published.protocol, published.port, port_chains(published));
        self.balance.push(format!(
            "{protocol} dport {port} ip daddr != 127.0.0.0/8 fib daddr type local goto {chain}"
        ));
        let is_published = format!(
            "meta l4proto {protocol} ct status dnat ct original proto-dst {port} ct original ip daddr != {subnet} \
             ct reply ip saddr {subnet}"
        );
        if protocol == PortProtocol::Tcp {
            self.forward.push(format!("{is_published} {CLAMP_SEGMENT_SIZE}"));
        }
        self.forward
            .extend(["jump routable", "accept"].map(|action| format!("{is_published} {action}")));
        // A local instance sees the client's address. The replies of a remote one must return through this node.
        let (local, own_address) = (
            subnet.of_node(topology.own_number()),
            subnet.address(topology.own_number(), 1),
        );
        self.masquerade.push(format!(
            "{is_published} ip daddr != {local} snat ip to {own_address}"
        ));
    }

    fn isolate(
        &mut self,
        topology: &NetworkTopology,
        subnet: ApplicationSubnet,
        network: &ApplicationNetwork,
    ) {
        let bridge = format!("\"{}\"", network.bridge);
        let tunnel = format!("\"{WIREGUARD_INTERFACE}\"");
        let local = subnet.of_node(topology.own_number());
        let own_address = subnet.address(topology.own_number(), 1);
        self.sources.extend([
            format!("iifname {bridge} ip saddr {local} accept"),
            // This rule drops forged source addresses and all of IPv6.
            format!("iifname {bridge} drop"),
            // WireGuard has checked that the source address belongs to the peer.
            format!("iifname {tunnel} ip saddr {subnet} ip daddr {local} accept"),
        ]);
        self.masquerade.extend([
            // Without source NAT, an instance on the client's bridge would reply to the client directly, from an
            // address that the client did not connect to.
            format!("ct status dnat ip saddr {local} ip daddr {local} snat ip to {own_address}"),
            format!("ip saddr {local} ip daddr != {subnet} oifname != {bridge} masquerade"),
        ]);
        self.input.push(format!("iifname {bridge} goto to-node"));
        self.forward.extend([
            format!("ip saddr {subnet} ip daddr {subnet} goto internal"),
            format!("iifname {bridge} goto egress"),
            format!("oifname {bridge} ct state established,related accept"),
        ]);
        self.count_forwarded.push(format!(
            "ct state new ip saddr {subnet} ip daddr {subnet} counter name {FORWARDED_COUNTER}"
        ));
        self.egress.push(format!("ip daddr {subnet} goto refuse"));

        let mut routable = vec![local];
        for peer in topology.peers() {
            routable.push(subnet.of_node(peer.number));
            if !peer.is_unreachable {
                continue;
            }
            // A node also counts as unreachable while only its daemon is down. Its services therefore keep their
            // connections as long as no other node can take them.
            let mut rule = format!("ct direction original ip daddr {}", subnet.of_node(peer.number));
            for service in network.services.values() {
                for (_, node) in selected_nodes(topology, service, &BTreeSet::new()) {
                    if node.address.octets()[2] == peer.number {
                        rule += &format!(" ip daddr != {}", node.address);
                    }
                }
            }
            self.routable.push(rule + " goto refuse");
        }
        // A service without instances keeps its own address as the destination, and is refused here.
        let exceptions: Vec<String> = routable.iter().map(|net| format!("ip daddr != {net}")).collect();
        self.routable
            .push(format!("ip daddr {subnet} {} goto refuse", exceptions.join(" ")));
    }

    /// Adds the rules that follow those of the individual applications.
    fn add_common(&mut self, topology: &NetworkTopology, host: &HostFirewallFacts) {
        let tunnel = format!("iifname \"{WIREGUARD_INTERFACE}\"");
        if let Some(mesh) = &host.mesh {
            let rule = format!(
                "{tunnel} ip saddr {} ip daddr {} accept",
                mesh.list.network, mesh.own.address
            );
            self.sources.push(rule.clone());
            self.input.push(rule);
        }
        self.sources
            .extend([format!("{tunnel} drop"), "iifname \"lo\" accept".into()]);
        self.input.push(format!("{tunnel} goto to-node"));
        for (_, subnet, _) in topology.networks() {
            self.sources.extend([
                format!("ip saddr {subnet} drop"),
                format!("ip daddr {subnet} drop"),
            ]);
            self.forward.push(format!("ip daddr {subnet} drop"));
        }
        if host.owns_forwarding {
            // The host was not a router before. The bridges and published ports of Docker and libvirt stay usable.
            self.forward.extend(
                [
                    "ct state established,related accept",
                    "ct status dnat accept",
                    "iifname \"docker*\" accept",
                    "iifname \"br-*\" accept",
                    "iifname \"virbr*\" accept",
                    "meta nfproto ipv4 drop",
                ]
                .map(String::from),
            );
        }
        // A port that another program forwards from this node, such as Docker, is still a port of this node.
        self.egress.push("ct status dnat goto refuse".into());
        let scheduled = topology
            .other_members()
            .into_iter()
            .filter_map(|member| member.address);
        let endpoints = host
            .mesh
            .iter()
            .flat_map(LocalMesh::peers)
            .flat_map(|peer| &peer.endpoints);
        for address in scheduled.chain(endpoints.map(|endpoint| endpoint.ip())) {
            if let IpAddr::V4(address) = address {
                self.egress
                    .push(format!("ip daddr {address} tcp dport {{ 80, 443 }} accept"));
                self.egress.push(format!("ip daddr {address} goto refuse"));
            }
        }
        for resolver in &host.link_local_resolvers {
            self.egress.push(format!(
                "ip daddr {resolver} meta l4proto {{ tcp, udp }} th dport 53 accept"
            ));
        }
        self.egress.extend([
            "ip daddr 169.254.0.0/16 goto refuse".into(),
            format!("meta l4proto {{ tcp, udp }} th dport {CLUSTER_PORTS} goto refuse"),
        ]);
    }
}

/// Returns the nodes that receive new connections to `service`.
fn selected_nodes<'a>(
    topology: &NetworkTopology,
    service: &'a NetworkService,
    avoided_nodes: &BTreeSet<String>,
) -> Vec<(&'a String, &'a ServiceInstancesOnNode)> {
    let rank = |(name, node): &(&String, &ServiceInstancesOnNode)| {
        let is_unreachable =
            topology.member(name).is_none_or(|member| member.is_unreachable) || avoided_nodes.contains(*name);
        (is_unreachable && *name != topology.node(), node.weight == 0)
    };
    let best = service.nodes.iter().map(|node| rank(&node)).min();
    service
        .nodes
        .iter()
        .filter(|node| Some(rank(node)) == best)
        .collect()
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

fn service_chain(service: &NetworkService) -> String {
    format!("service-{}", service.address)
}

/// Returns the names of both levels for a published port.
fn port_chains(port: &PublishedPort) -> [String; 2] {
    ["port", "instances"].map(|level| format!("{level}-{}-{}", port.protocol, port.port))
}

fn replace_rules(chain: &str, rules: &[String]) -> String {
    format!("flush chain {TABLE} {chain}\n") + &add_rules(chain, rules)
}

fn instances_chain(node: &ServiceInstancesOnNode) -> String {
    format!("instances-{}", node.address)
}

/// The rules of both levels.
pub(super) struct BackendRules {
    /// An `nft` script that replaces the rules in one transaction.
    pub script: String,
    pub udp_destinations: UdpDestinations,
}

/// The `avoided_nodes` get only the connections that no other node can take.
pub(super) fn backends(
    topology: &NetworkTopology,
    states: &InstancesByRole,
    avoided_nodes: &BTreeSet<String>,
) -> BackendRules {
    // This command makes the script fail without the table, even on a node that has no instances.
    let mut script = format!("add chain {TABLE} balance\n");
    let mut udp_destinations = UdpDestinations::new();
    for (application, _, network) in topology.networks() {
        for (name, service) in &network.services {
            let nodes = selected_nodes(topology, service, avoided_nodes);
            let local = service.nodes.get(topology.node());
            let states = states.get(application).and_then(|services| services.get(name));
            let states = states.map_or(&[][..], Vec::as_slice);
            let mut addresses = local.map_or(Vec::new(), |local| select_backends(&local.instances, states));
            // Caddy retries a connection that fails, but not a POST request that an exiting instance resets.
            let stopping = ReportedInstancePhase::Reported(ServiceInstancePhase::Stopping);
            let is_draining = !states.is_empty() && states.iter().all(|status| status.state == stopping);
            if is_draining && service.stops_first && network.domains.values().any(|public| public == name) {
                addresses.clear();
            }
            let both_levels = |local_chain: &str, translate: &dyn Fn(Ipv4Addr) -> String| {
                let instances = Vec::from_iter(addresses.iter().map(|address| (1, translate(*address))));
                [node_choices(topology, &nodes, local_chain, translate), instances]
                    .map(|choices| round_robin(&choices))
            };

            let local_chain = local.map(instances_chain).unwrap_or_default();
            let [first, second] = both_levels(&local_chain, &|address| format!("dnat ip to {address}"));
            script += &replace_rules(&service_chain(service), &first);
            if let Some(local) = local {
                let by_release = rollout_assets::rules(service, &local.instances, states);
                script += &replace_rules(&local_chain, &[by_release, second].concat());
            }
            for port in network.ports.iter().filter(|port| port.service == *name) {
                let (chains, protocol, service_port) = (port_chains(port), port.protocol, port.service_port);
                let translate =
                    |address| format!("meta l4proto {protocol} dnat ip to {address}:{service_port}");
                for (chain, rules) in chains.iter().zip(both_levels(&chains[1], &translate)) {
                    script += &replace_rules(chain, &rules);
                }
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
        script,
        udp_destinations,
    }
}

/// Returns the addresses of the ready instances. If there are none, falls back to the draining instances, then to
/// the running ones, and then to all `addresses`, which are indexed by instance number.
pub(super) fn select_backends(addresses: &[Ipv4Addr], states: &[ServiceInstanceStatus]) -> Vec<Ipv4Addr> {
    use ServiceInstancePhase::{Restarting, Stopping, Waiting};
    let rank = |number: u32| match states.iter().find(|status| status.number == number) {
        Some(status) if status.is_ready() => 0,
        Some(status) => match status.state {
            ReportedInstancePhase::Reported(Stopping) => 1,
            ReportedInstancePhase::Reported(Waiting | Restarting) => 3,
            _ => 2,
        },
        None => 3,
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
