//! Checks the ports between this node and the others, for `join` and `check-ports`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use cluster::ClusterSecretKey;
use cluster::api_client::DaemonApiClient;
use cluster::cantal::peers::PeerListResponse;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Value, json};
use verwalter_model::api::DaemonResource;
use verwalter_model::distribution::DISTRIBUTION_PORT_OFFSET;
use verwalter_model::failure::CommandResult;
use verwalter_model::remote::{DEFAULT_PORT, decode, source_address};
use verwalter_node::mesh::daemon_options::CANTAL_PORT;
use verwalter_node::mesh::{DEFAULT_STORAGE_DIR, LocalMesh, daemon_options, links};
use verwalter_node::port_check::{
    BlockedPorts, NodePort, PortCheckHost, PortProbe, PortProbeReport, TransportProtocol, firewall_commands,
    firewall_rules,
};

use super::{encrypted_mesh, print_line};
use crate::ctl::check_no_problems;

/// A port counts as blocked after this many rounds. They last long enough for TCP to repeat a lost packet.
const MAX_ROUNDS: usize = 30;
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Each node needs eight file descriptors while it is checked.
const MAX_CONCURRENT_NODES: usize = 50;

/// The result of a port check, which `check-ports --json` prints.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PortCheckResult {
    pub blocked: BTreeSet<BlockedPorts>,
    /// A message for each node that could not be checked completely.
    pub unchecked: BTreeSet<String>,
}

impl PortCheckResult {
    /// Returns the warnings and the missing firewall rules, or an empty string if all ports are open.
    pub fn text(&self) -> String {
        let warnings: String = self
            .unchecked
            .iter()
            .map(|reason| format!("Warning: {reason}\n"))
            .collect();
        warnings + &firewall_rules(&self.blocked)
    }
}

/// Another node whose ports are checked.
struct CheckedPeer {
    name: String,
    address: Option<IpAddr>,
    is_up: bool,
}

/// The running check of the ports between this node and one other.
struct NodePairCheck {
    local: PortCheckHost,
    remote: PortCheckHost,
    /// Whether the other node is known to be up, so that a timeout indicates a firewall.
    is_up: bool,
    probe: PortProbe,
    /// The other node's latest report or error. `None` until its daemon's port was reached.
    remote_report: Option<Result<PortProbeReport, String>>,
}

impl NodePairCheck {
    /// Runs one round. Returns false once further rounds cannot change the result.
    fn advance(&mut self, client: &mut DaemonApiClient) -> bool {
        if !self.probe.poll().connected.contains(&DEFAULT_PORT) {
            return true;
        }
        let response = client.post(
            SocketAddr::new(self.remote.address, DEFAULT_PORT),
            "/v1/port_check",
            &Value::Null,
        );
        let report = response
            .map_err(|e| e.to_string())
            .and_then(decode::<PortProbeReport>);
        // The other node has just emptied its capture buffer, so the probes fit even if it is busy. A node that
        // does not support the check gets none, because it would log them as packets with a wrong key.
        if report.is_ok() {
            self.probe.send_probes();
        }
        let own = self.probe.poll();
        let is_pending = report
            .as_ref()
            .is_ok_and(|other| !own.blocked_ports(other).is_empty() || !other.blocked_ports(own).is_empty());
        self.remote_report = Some(report);
        is_pending
    }

    fn finish(mut self, result: &mut PortCheckResult) {
        let (own, name) = (self.probe.poll(), &self.remote.name);
        let (mut outgoing, mut incoming) = (BTreeSet::new(), BTreeSet::new());
        let reason = match &self.remote_report {
            Some(Ok(other)) => {
                (outgoing, incoming) = (own.blocked_ports(other), other.blocked_ports(own));
                None
            }
            Some(Err(reason)) => Some(reason.to_string()),
            // An open deployment port shows that verwalter runs, and that the refusal comes from a firewall.
            None if own.refused.contains(&DEFAULT_PORT)
                && !own.connected.contains(&(DEFAULT_PORT + DISTRIBUTION_PORT_OFFSET)) =>
            {
                Some(format!(
                    "its TCP port {DEFAULT_PORT} refuses connections; start verwalter there, or open the port"
                ))
            }
            None if !self.is_up => Some("it is down, or its firewall blocks this node".into()),
            None => {
                let is_reached = |port: &NodePort| {
                    port.protocol == TransportProtocol::Tcp && own.connected.contains(&port.number)
                };
                outgoing = private_ports().filter(|port| !is_reached(port)).collect();
                Some(format!(
                    "its TCP port {DEFAULT_PORT} is blocked, so its UDP ports count as blocked and the opposite direction is unknown"
                ))
            }
        };
        result
            .unchecked
            .extend(reason.map(|reason| format!("cannot check all ports of {name}: {reason}")));
        for (from, to, ports) in [
            (&self.local, &self.remote, outgoing),
            (&self.remote, &self.local, incoming),
        ] {
            if !ports.is_empty() {
                let (from, to) = (from.clone(), to.clone());
                result.blocked.insert(BlockedPorts { from, to, ports });
            }
        }
    }
}

fn private_ports() -> impl Iterator<Item = NodePort> {
    NodePort::all().filter(|port| !port.is_public())
}

/// Returns this host with the address from which it reaches `peer`.
fn local_host(peer: IpAddr) -> Option<PortCheckHost> {
    Some(PortCheckHost {
        name: match cluster::NodeIdentity::published() {
            Some(identity) => identity.name,
            None => nix::unistd::gethostname().ok()?.to_string_lossy().into(),
        },
        address: source_address(SocketAddr::new(peer, DEFAULT_PORT))?,
    })
}

fn fetch_peers(key: Option<&ClusterSecretKey>, agent: IpAddr) -> Result<Vec<CheckedPeer>, String> {
    let mut client = DaemonApiClient::new(key.cloned(), REQUEST_TIMEOUT)?;
    let list = PeerListResponse::fetch(&mut client, SocketAddr::new(agent, CANTAL_PORT));
    let list =
        list.map_err(|e| format!("cannot get the node list from cantal: {e}; check that it is running"))?;
    let peers = list.valid_peers().map(|peer| CheckedPeer {
        name: peer.hostname.into(),
        address: peer.primary_addr.map(|address| address.ip()),
        is_up: peer.is_alive,
    });
    Ok(peers.collect())
}

fn check(key: Option<&ClusterSecretKey>, peers: &[CheckedPeer]) -> Result<PortCheckResult, String> {
    let mut result = PortCheckResult::default();
    for peers in peers.chunks(MAX_CONCURRENT_NODES) {
        let mut client = DaemonApiClient::new(key.cloned(), REQUEST_TIMEOUT)?;
        let mut pending = Vec::new();
        for peer in peers {
            let name = peer.name.clone();
            match peer.address.zip(peer.address.and_then(local_host)) {
                None => drop(result.unchecked.insert(format!(
                    "cannot check the ports of {name}: there is no route to it"
                ))),
                // The list of another node includes this one if `join` is repeated.
                Some((address, local)) if local.address == address => {}
                Some((address, local)) => pending.push(NodePairCheck {
                    probe: PortProbe::start(local.address, address)?,
                    local,
                    remote: PortCheckHost { name, address },
                    is_up: peer.is_up,
                    remote_report: None,
                }),
            }
        }
        for round in 1..=MAX_ROUNDS {
            for mut pair in std::mem::take(&mut pending) {
                if pair.advance(&mut client) && round < MAX_ROUNDS {
                    pending.push(pair);
                } else {
                    pair.finish(&mut result);
                }
            }
            if !pending.is_empty() {
                std::thread::sleep(ROUND_INTERVAL);
            }
        }
    }
    Ok(result)
}

/// A broken tunnel counts as unchecked, because the other node cannot report which direction is blocked.
fn check_tunnels(mesh: &LocalMesh) -> Result<PortCheckResult, String> {
    let links = links::check(mesh, &[], DEFAULT_STORAGE_DIR.as_ref())?;
    Ok(PortCheckResult {
        blocked: BTreeSet::new(),
        unchecked: links
            .iter()
            .filter_map(|link| link.problem(&mesh.own.name))
            .collect(),
    })
}

/// Runs the command `check-ports`.
pub fn check_ports(key: Option<&ClusterSecretKey>, is_json: bool) -> CommandResult {
    let (result, names) = match encrypted_mesh()?.filter(|_| daemon_options::are_ports_closed()) {
        Some(mesh) => (
            check_tunnels(&mesh)?,
            Vec::from_iter(mesh.peers().map(|peer| peer.name.clone())),
        ),
        None => {
            let peers = fetch_peers(key, [127, 0, 0, 1].into())?;
            (
                check(key, &peers)?,
                peers.into_iter().map(|peer| peer.name).collect(),
            )
        }
    };
    let text = result.text();
    let names = names.join(", ");
    print_line(&match (is_json, text.is_empty(), names.is_empty()) {
        (true, ..) => format!("{:#}", json!(result)),
        (_, false, _) => text.trim_end().into(),
        (_, _, true) => "no other nodes are known".into(),
        (_, _, false) => format!("all ports are open to and from {names}"),
    })?;
    check_no_problems(text.is_empty())
}

/// Checks the ports between this host and all nodes of the cluster of `contact`, and prints the missing rules.
/// Fails if the cluster could not work.
pub fn check_before_join(key: &ClusterSecretKey, contact: PortCheckHost) -> Result<(), String> {
    let mut peers = fetch_peers(Some(key), contact.address)?;
    peers.push(CheckedPeer {
        name: contact.name,
        address: Some(contact.address),
        is_up: true,
    });
    // These listeners stand in for the daemons. Without them, a firewall that rejects connections would look
    // like an open port on which nothing listens. Binding fails harmlessly if the daemons already run.
    let own_addresses = BTreeSet::from_iter(
        peers
            .iter()
            .filter_map(|peer| Some(local_host(peer.address?)?.address)),
    );
    let tcp_ports = private_ports().filter(|port| port.protocol == TransportProtocol::Tcp);
    let _listeners = Vec::from_iter(tcp_ports.flat_map(|port| {
        own_addresses
            .iter()
            .map(move |address| TcpListener::bind((*address, port.number)))
    }));
    let result = check(Some(key), &peers)?;
    let mut ports = result.blocked.iter().flat_map(|blocked| &blocked.ports);
    let text = result.text();
    if !ports.all(|port| port.is_only_for_applications()) {
        return Err(format!(
            "a firewall blocks ports that the cluster needs, so nothing was changed\n{text}Then repeat this command."
        ));
    }
    if !result.blocked.is_empty() {
        print_line("Warning: a firewall blocks ports that only applications need.")?;
    }
    print_line(if text.is_empty() {
        "all ports are open in both directions"
    } else {
        text.trim_end()
    })
}

/// Returns the firewall rules that let this host reach the node at `address`, for an error message.
pub fn firewall_hint(address: IpAddr) -> String {
    let name = address.to_string();
    let blocked = local_host(address).map(|from| BlockedPorts {
        from,
        to: PortCheckHost { name, address },
        ports: private_ports().collect(),
    });
    blocked.map_or(String::new(), |blocked| {
        format!(
            "\nIf a firewall is the cause:\n{}",
            firewall_commands(&[blocked].into()).trim_end()
        )
    })
}
