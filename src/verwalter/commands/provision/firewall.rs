//! The port checks of `verwalter setup`: between all nodes, and from the workstation to each node.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use cluster::subnet::is_public;
use common::cli::output::print_stderr;
use verwalter_model::distribution::DISTRIBUTION_PORT_OFFSET;
use verwalter_model::remote::{DEFAULT_PORT, resolve_addresses};
use verwalter_node::port_check::{BlockedPorts, NodePort, PortCheckHost, firewall_rules};

use super::server::SetupServer;
use crate::ctl::setup::ports::PortCheckResult;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints the missing firewall rules. Fails if a port between two nodes is blocked. The nodes of an encrypted
/// cluster need only their tunnels, which `members::check_tunnels` tests.
pub fn check(servers: &[SetupServer], is_encrypted: bool) -> Result<(), String> {
    let mut between_nodes = PortCheckResult::default();
    for server in servers.iter().filter(|_| !is_encrypted) {
        match server.check_ports() {
            Ok(result) => {
                between_nodes.blocked.extend(result.blocked);
                between_nodes.unchecked.extend(result.unchecked);
            }
            Err(reason) => print_stderr(&format!(
                "Warning: cannot check the ports of {}: {reason}\n",
                server.name
            )),
        }
    }
    // An operator may keep these ports closed on purpose, such as behind a load balancer.
    let from_workstation = BTreeSet::from_iter(
        servers
            .iter()
            .filter_map(|server| blocked_from_workstation(server, is_encrypted)),
    );
    if !from_workstation.is_empty() {
        print_stderr(&format!("Warning: {}", firewall_rules(&from_workstation)));
    }
    print_stderr(&between_nodes.text());
    if between_nodes.blocked.is_empty() {
        return Ok(());
    }
    Err("a firewall blocks ports between the nodes; add the rules above and repeat this command".into())
}

fn blocked_from_workstation(server: &SetupServer, is_encrypted: bool) -> Option<BlockedPorts> {
    let address = server_address(server)?;
    let is_needed = |port: &NodePort| {
        port.is_public() && !server.listener().is_behind_proxy()
            || !is_encrypted && port.number == DEFAULT_PORT + DISTRIBUTION_PORT_OFFSET
    };
    let is_blocked = |port: &NodePort| match connect(address, port.number) {
        // Caddy opens port 443 only when the first application has a domain.
        Err(ErrorKind::ConnectionRefused) => server.is_listening(*port),
        result => result.is_err(),
    };
    let ports = BTreeSet::from_iter(NodePort::all().filter(is_needed).filter(is_blocked));
    let from = PortCheckHost {
        name: "this workstation".into(),
        // The server may see another address than the workstation's own, because of NAT.
        address: server.value("connection")?.split(' ').next()?.parse().ok()?,
    };
    let name = server.name.clone();
    let to = PortCheckHost { name, address };
    (!ports.is_empty()).then_some(BlockedPorts { from, to, ports })
}

/// Returns the instructions for logging a browser on the workstation in to the web UI of `server`.
pub fn login_instructions(server: &SetupServer) -> String {
    let destination = &server.ssh.destination;
    let sudo = if destination.starts_with("root@") {
        ""
    } else {
        "sudo "
    };
    let login = format!("ssh {destination} {sudo}verwalter login");
    // The web UI has no TLS, so a login must not cross the internet without a tunnel.
    let is_usable = |address: &IpAddr| !is_public(*address) && connect(*address, DEFAULT_PORT).is_ok();
    match server_address(server).filter(is_usable) {
        Some(address) => format!(
            "To log in to the web UI, open the URL that this command prints:\n  {login} --node {address}"
        ),
        None => format!(
            "To log in to the web UI, open the URL that the first command prints while the second one runs:\n  \
             {login}\n  ssh -N -L {DEFAULT_PORT}:127.0.0.1:{DEFAULT_PORT} {destination}"
        ),
    }
}

/// Returns the address at which the workstation reaches `server`, preferably the one that SSH uses.
fn server_address(server: &SetupServer) -> Option<IpAddr> {
    let addresses = resolve_addresses(&server.ssh.host()).ok()?;
    let connected = server.connected_address();
    addresses
        .iter()
        .map(SocketAddr::ip)
        .min_by_key(|address| Some(*address) != connected)
}

fn connect(address: IpAddr, port: u16) -> Result<(), ErrorKind> {
    let stream = TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT);
    stream.map(drop).map_err(|e| e.kind())
}
