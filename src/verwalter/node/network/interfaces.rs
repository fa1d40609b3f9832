//! Configures the bridges, routes and WireGuard tunnel of the private network.

use std::net::SocketAddr;
use std::path::Path;

use sys::netlink::NetlinkSocket;

use super::ipv6_relay::RELAY_ADDRESS;
use super::topology::NetworkTopology;
use crate::host::programs::WIREGUARD_GO;
use crate::host::wireguard_key;
use crate::mesh::wireguard::INTERFACE as WIREGUARD_INTERFACE;
use crate::mesh::wireguard::{self, PORT as WIREGUARD_PORT};
use crate::render::builtin_steps::BuiltinRenderSteps;

/// The routes with this metric take over when the tunnel is gone. The default route would send clear text.
pub const FALLBACK_METRIC: u32 = 1000;

pub fn exists(interface: &str) -> bool {
    NetlinkSocket::route()
        .and_then(|mut socket| socket.link(interface))
        .is_ok()
}

/// Returns whether the interfaces of `topology` exist. The tunnel disappears if `wireguard-go` exits.
pub fn has_all_interfaces(topology: &NetworkTopology) -> bool {
    topology.networks().all(|(_, _, network)| exists(&network.bridge))
        && (topology.peers().is_empty() || exists(WIREGUARD_INTERFACE))
}

/// Creates the WireGuard interface if it is missing. Returns whether the interface is new.
pub fn create_tunnel(steps: &mut BuiltinRenderSteps<'_, '_>, ip: &Path) -> Result<bool, String> {
    if exists(WIREGUARD_INTERFACE) {
        return Ok(false);
    }
    if steps
        .run(
            ip,
            &["link", "add", "name", WIREGUARD_INTERFACE, "type", "wireguard"],
        )
        .is_err()
    {
        let program = WIREGUARD_GO
            .find()
            .map_err(|e| format!("the kernel lacks WireGuard: {e}"))?;
        // The program forks into the background and outlives the renderer.
        steps.run(&program, &[WIREGUARD_INTERFACE])?;
    }
    Ok(true)
}

/// Returns the `[Peer]` sections of the WireGuard configuration.
pub fn tunnel_peers(topology: &NetworkTopology) -> String {
    let mut text = String::new();
    for peer in topology.peers() {
        let key = peer.wireguard_key.as_deref().unwrap_or_default();
        let subnets: Vec<String> = topology
            .networks()
            .map(|(_, subnet, _)| subnet.of_node(peer.number))
            .collect();
        text += &format!("[Peer]\nPublicKey = {key}\nAllowedIPs = {}\n", subnets.join(", "));
        if let Some(address) = peer.address {
            text += &format!("Endpoint = {}\n", SocketAddr::new(address, WIREGUARD_PORT));
        }
    }
    text
}

pub fn configure_tunnel(steps: &mut BuiltinRenderSteps<'_, '_>, peers: &str) -> Result<(), String> {
    steps.session.log_line(peers.trim_end());
    if steps.is_dry_run() {
        return Ok(());
    }
    let key = wireguard_key::private_key(&steps.session.input.storage_dir)?;
    let text = format!("[Interface]\nPrivateKey = {key}\nListenPort = {WIREGUARD_PORT}\n{peers}");
    wireguard::run(&["syncconf", WIREGUARD_INTERFACE, "/dev/stdin"], &text).map(drop)
}

/// Returns the `ip -batch` commands that remove the parts of `previous` that `topology` no longer has.
pub fn cleanup_commands(previous: &NetworkTopology, topology: &NetworkTopology, has_mesh: bool) -> String {
    let mut commands = String::new();
    for (_, old_subnet, old) in previous.networks().filter(|(_, _, old)| exists(&old.bridge)) {
        let bridge = &old.bridge;
        // The kernel removes an application's route together with the bridge's address.
        match topology.networks().find(|(_, _, new)| new.bridge == *bridge) {
            None => commands += &format!("link delete dev {bridge} type bridge\n"),
            Some((_, subnet, _))
                if (subnet, topology.own_number()) != (old_subnet, previous.own_number()) =>
            {
                commands += &format!("address flush dev {bridge}\n");
            }
            Some(_) => {}
        }
    }
    if !has_mesh && topology.peers().is_empty() && !previous.peers().is_empty() && exists(WIREGUARD_INTERFACE)
    {
        commands += &format!("link delete dev {WIREGUARD_INTERFACE}\n");
    }
    commands
}

/// Returns the `ip -batch` commands that create or complete the bridges and routes.
pub fn setup_commands(topology: &NetworkTopology, tunnel_mtu: u16) -> String {
    let mut commands = String::new();
    // The node answers ARP requests for the addresses that it routes away from the bridge. A lone node has no
    // tunnel, so it needs another interface for that route. nftables refuses packets that would really take it.
    let mut remote_interface = "lo";
    if !topology.peers().is_empty() {
        remote_interface = WIREGUARD_INTERFACE;
        commands += &format!("link set dev {WIREGUARD_INTERFACE} mtu {tunnel_mtu} up\n");
    }
    for (_, subnet, network) in topology.networks() {
        let bridge = &network.bridge;
        let (gateway, own_address) = (subnet.address(0, 1), subnet.address(topology.own_number(), 1));
        if !exists(bridge) {
            commands += &format!("link add name {bridge} type bridge\n");
        }
        commands += &format!(
            "address replace {own_address}/24 dev {bridge}\n\
             address replace {gateway}/32 dev {bridge}\n\
             link set dev {bridge} up\n\
             route replace {subnet} dev {remote_interface} src {own_address}\n"
        );
        if network.has_own_proxy {
            commands += &format!("address replace {RELAY_ADDRESS}/32 dev {bridge}\n");
        }
        if remote_interface == WIREGUARD_INTERFACE {
            commands +=
                &format!("route replace unreachable {subnet} src {own_address} metric {FALLBACK_METRIC}\n");
        }
    }
    commands
}
