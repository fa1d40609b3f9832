//! Generates the nftables table that isolates applications. The load balancer fills some of its chains.

use std::net::{IpAddr, Ipv4Addr};

use sys::netlink::NetlinkSocket;
use verwalter_model::application::network_settings::ApplicationSubnet;
use verwalter_model::application::published_ports::{PortProtocol, PublishedPort};
use verwalter_model::application::variables::ApplicationNetwork;
use verwalter_model::schedule::canonical;

use super::isolation;
use super::load_balancer::{instances_chain, port_chains, service_chain};
use super::nft_script::{TABLE, TABLE_NAME, chain};
use super::topology::NetworkTopology;
use crate::mesh::LocalMesh;
use crate::mesh::wireguard::INTERFACE as WIREGUARD_INTERFACE;

/// The counters of new connections within an application, before and after the other firewalls of the host.
pub const ADMITTED_COUNTER: &str = "admitted";
pub const FORWARDED_COUNTER: &str = "forwarded";
/// iptables has the priority 0, and firewalld has 10.
const BEFORE_OTHER_FIREWALLS: i32 = -1;
const AFTER_OTHER_FIREWALLS: i32 = 1000;
/// The default ports of verwalter and cantal. They are blocked at every destination, because a node may have
/// more addresses than the one in the schedule.
pub const CLUSTER_PORTS: &str = "{ 8379, 8380, 22682 }";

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
pub struct HostFirewallFacts {
    /// Whether IP forwarding was off until verwalter enabled it.
    pub owns_forwarding: bool,
    /// The host's DNS servers with link-local addresses, which some cloud providers use.
    pub link_local_resolvers: Vec<Ipv4Addr>,
    pub mesh: Option<LocalMesh>,
    /// The interfaces that only look like those of Docker, such as `br-lan`.
    pub other_bridges: Vec<String>,
}

/// The rules of the base chains, and of the chains that they share.
#[derive(Default)]
struct FirewallChainRules {
    sources: Vec<String>,
    balance: Vec<String>,
    masquerade: Vec<String>,
    input: Vec<String>,
    forward: Vec<String>,
    count_forwarded: Vec<String>,
    egress: Vec<String>,
}

/// Returns an `nft` script that replaces the tables, and leaves the chains of the load balancer empty. Returns `None` if
/// the kernel has these tables already, which a counter with their digest in its name shows.
pub fn missing_tables(
    topology: &NetworkTopology,
    previous: &NetworkTopology,
    host: &HostFirewallFacts,
    is_forced: bool,
) -> Option<String> {
    let table = table(topology, host);
    let digest = canonical::hash(&(isolation::bridge_table(topology, topology) + &table));
    let counter = format!("sha1-{digest}");
    let found =
        NetlinkSocket::netfilter().and_then(|mut socket| socket.counted_packets(TABLE_NAME, &counter));
    if found.is_ok() && !is_forced {
        return None;
    }
    let marker = chain("version", None, &[format!("counter name {counter}")]);
    let bridge_table = isolation::bridge_table(topology, previous);
    Some(format!(
        "{table}add counter {TABLE} {counter}\n{marker}{bridge_table}"
    ))
}

pub fn table(topology: &NetworkTopology, host: &HostFirewallFacts) -> String {
    // Adding the table first keeps the deletion from failing if the table does not exist.
    let mut script = format!("add table {TABLE}\ndelete table {TABLE}\nadd table {TABLE}\n");
    for counter in [ADMITTED_COUNTER, FORWARDED_COUNTER] {
        script += &format!("add counter {TABLE} {counter}\n");
    }
    script += &chain("refuse", None, &REFUSE_RULES.map(String::from));
    let mut rules = FirewallChainRules {
        input: isolation::input_rules(topology),
        forward: isolation::forward_rules(topology),
        ..FirewallChainRules::default()
    };
    // These rules precede those of the applications, because the containers of other applications may use a published port too.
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
        ("routable", None, &[]),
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
    script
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
        let to_gateway = format!("iifname {bridge} ct original ip daddr {}", subnet.address(0, 1));
        for port in &network.host_ports {
            for protocol in [PortProtocol::Tcp, PortProtocol::Udp] {
                let rule =
                    format!("{to_gateway} meta l4proto {protocol} ct original proto-dst {port} accept");
                self.input.push(rule.clone());
                // Docker forwards the ports that it publishes.
                self.forward.push(rule);
            }
        }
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
        // Docker accepts any other source for a container port, even if it publishes that port only on loopback.
        let exceptions = String::from_iter(
            host.other_bridges
                .iter()
                .map(|name| format!("oifname != \"{name}\" ")),
        );
        for bridge in ["docker*", "br-*"] {
            self.egress
                .push(format!("oifname \"{bridge}\" {exceptions}goto refuse"));
        }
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
