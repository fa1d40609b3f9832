//! Sets up this node's part of the mesh: its address, routes, firewall rules and WireGuard peers.
//!
//! The address is on the loopback interface. The daemons can therefore listen on a single node, which has no
//! tunnel, and while the tunnel is missing.

use std::path::Path;

use sys::netlink::NetlinkSocket;
use verwalter_model::remote::source_address;

use super::network::run_ip;
use crate::host::programs::{IP, NFT};
use crate::host::wireguard_key;
use crate::mesh::links::SavedEndpoints;
use crate::mesh::wireguard::{self, INTERFACE, TunnelPeer, TunnelPeers};
use crate::mesh::{LocalMesh, MeshMember, has_address};
use crate::network::interfaces;
use crate::network::interfaces::FALLBACK_METRIC;
use crate::network::ruleset::CLUSTER_PORTS;
use crate::network::topology::NetworkTopology;
use crate::render::builtin_steps::BuiltinRenderSteps;

const TABLE_NAME: &str = "verwalter-mesh";
const DROPPED_COUNTER: &str = "dropped";

/// Returns whether the address, the firewall rules and the route through the tunnel exist.
pub fn is_intact(mesh: &LocalMesh) -> bool {
    let has_route = |peer: &MeshMember| {
        source_address((peer.address, wireguard::PORT).into()) == Some(mesh.own.address.into())
    };
    has_table() && has_address(mesh.own.address.into()) && mesh.peers().next().is_none_or(has_route)
}

fn has_table() -> bool {
    NetlinkSocket::netfilter()
        .and_then(|mut socket| socket.counted_packets(TABLE_NAME, DROPPED_COUNTER))
        .is_ok()
}

/// The schedule's `topology` only adds the subnets of the applications to the peers.
pub(super) fn apply(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    mesh: &LocalMesh,
    topology: &NetworkTopology,
) -> Result<(), String> {
    let (ip, storage) = (IP.find()?, &steps.session.input.storage_dir);
    let (address, network) = (mesh.own.address, mesh.list.network);
    replace_table(steps, &table(mesh))?;
    // The scope keeps the kernel from selecting the address for other traffic.
    let commands = format!(
        "route replace unreachable {network} metric {FALLBACK_METRIC}\naddress replace {address}/32 dev lo scope host\n"
    );
    run_ip(steps, &ip, &commands)?;
    if mesh.peers().next().is_none() && !interfaces::exists(INTERFACE) {
        return Ok(());
    }
    interfaces::create_tunnel(steps, &ip)?;
    if !steps.is_dry_run() {
        let peers = tunnel_peers(mesh, topology, storage);
        wireguard::configure(
            &wireguard_key::private_key(storage)?,
            &mesh.own.wireguard_key,
            &peers,
        )?;
    }
    let commands = format!(
        "link set dev {INTERFACE} mtu {} up\nroute replace {network} dev {INTERFACE} src {address}\n",
        mesh.list.tunnel_mtu()
    );
    run_ip(steps, &ip, &commands)
}

/// Removes the mesh after a migration to the open transport. Returns whether it still existed.
pub(super) fn remove(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    mesh: &LocalMesh,
    topology: &NetworkTopology,
) -> Result<bool, String> {
    if !has_table() {
        return Ok(false);
    }
    // Deleting an object that does not exist would fail.
    let address = format!("{}/32 dev lo scope host", mesh.own.address);
    let route = format!("unreachable {} metric {FALLBACK_METRIC}", mesh.list.network);
    let mut commands = format!(
        "address replace {address}\naddress delete {address}\nroute replace {route}\nroute delete {route}\n"
    );
    if topology.peers().is_empty() && interfaces::exists(INTERFACE) {
        commands += &format!("link delete dev {INTERFACE}\n");
    } else if interfaces::exists(INTERFACE) {
        let route = format!("{} dev {INTERFACE}", mesh.list.network);
        commands += &format!("route replace {route}\nroute delete {route}\n");
    }
    run_ip(steps, &IP.find()?, &commands)?;
    replace_table(steps, "").map(|()| true)
}

fn tunnel_peers(mesh: &LocalMesh, topology: &NetworkTopology, storage: &Path) -> TunnelPeers {
    let (saved, scheduled) = (SavedEndpoints::load(storage), topology.peers());
    let entry = |member: &MeshMember| {
        let key = &member.wireguard_key;
        let node = scheduled
            .iter()
            .find(|node| node.wireguard_key.as_ref() == Some(key));
        let subnets = topology
            .networks()
            .filter_map(|(_, subnet, _)| Some(subnet.of_node(node?.number)));
        let peer = TunnelPeer {
            endpoint: saved.candidates(member).first().copied(),
            allowed_ips: subnets.chain([format!("{}/32", member.address)]).collect(),
        };
        (key.clone(), peer)
    };
    mesh.peers().map(entry).collect()
}

fn replace_table(steps: &mut BuiltinRenderSteps<'_, '_>, table: &str) -> Result<(), String> {
    let script = format!("add table inet {TABLE_NAME}\ndelete table inet {TABLE_NAME}\n{table}");
    let file = steps.write_input("mesh.nft", &script)?;
    steps.run(&NFT.find()?, &["-f", &file])
}

/// Linux accepts packets for any of its addresses on any interface, so the table restricts the mesh to the tunnel.
///
/// The clients of `--listen-also` are translated to the mesh address. Without the table, their ports are closed.
fn table(mesh: &LocalMesh) -> String {
    let (address, network) = (mesh.own.address, mesh.list.network);
    let drop = format!("counter name {DROPPED_COUNTER} drop");
    let mut script = format!(
        r#"table inet {TABLE_NAME} {{
    counter {DROPPED_COUNTER} {{ }}
    chain received {{
        type filter hook prerouting priority -310;
        iifname "lo" accept
        iifname "{INTERFACE}" ip saddr {network} ip daddr {address} accept
        ip daddr {network} {drop}
        ip saddr {network} {drop}
    }}
    chain sent {{
        type filter hook output priority 0;
        ip daddr {network} oifname != {{ "lo", "{INTERFACE}" }} {drop}
    }}
}}
"#
    );
    for clients in &mesh.list.listen_also {
        script += &format!(
            "add chain inet {TABLE_NAME} listen-also {{ type nat hook prerouting priority -100; }}\n\
             add rule inet {TABLE_NAME} listen-also iifname != \"app-*\" ip saddr {clients} fib daddr type local \
             tcp dport {CLUSTER_PORTS} dnat ip to {address}\n"
        );
    }
    script
}
