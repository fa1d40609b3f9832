//! Reads the member list from the nodes, changes it, and installs it over SSH.
//!
//! The list never comes from the cluster directory, so an old checkout cannot readmit a node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use cluster::subnet::IpSubnet;
use common::cli::output::print_line;
use common::escape::shell_quote;
use common::secrets::{Ed25519PrivateKey, openssh};
use rustc_serialize::hex::ToHex;
use sys::{hostnames, random};
use verwalter_node::host::files::{read_optional, write_file};
use verwalter_node::mesh::links::MeshLink;
use verwalter_node::mesh::{MemberList, MeshMember, MeshStage, SignedMemberList, wireguard};

use super::server::SetupServer;
use crate::on_node::mesh_command::NodeMeshState;
use crate::transport::openssh::known_hosts_text;

/// The candidates for the mesh. Applications get their networks from 10.201.0.0 upwards.
const MESH_NETWORKS: [[u8; 4]; 4] = [
    [10, 200, 0, 0],
    [10, 200, 200, 0],
    [172, 30, 200, 0],
    [192, 168, 200, 0],
];

/// The values of `--endpoint` by node name. `None` removes an earlier value.
pub type ConfiguredEndpoints = BTreeMap<String, Option<SocketAddr>>;

impl SetupServer {
    fn signed_member_list(&self) -> Option<SignedMemberList> {
        serde_json::from_str(self.value("members")?).ok()
    }

    pub fn member_list(&self) -> Option<MemberList> {
        self.signed_member_list()?.verify().ok()
    }

    /// Returns the server's entry in its own member list, if it runs in a mesh.
    pub fn own_entry(&self) -> Option<MeshMember> {
        let list = self
            .member_list()
            .filter(|list| list.stage != MeshStage::Open && self.is_member())?;
        list.member_by_key(self.value("wireguard-key")?).cloned()
    }

    pub fn install_member_list(&mut self, signed: &SignedMemberList) -> Result<(), String> {
        let text = serde_json::json!(signed).to_string();
        let installed = self.verwalter("mesh install", &text);
        installed.map_err(|e| format!("cannot install the member list on {}: {e}", self.name))?;
        self.set_value("members", &text);
        Ok(())
    }

    /// Returns whether this installation of the server is a member of `list`.
    pub fn is_in(&self, list: &MemberList) -> bool {
        list.member(&self.name)
            .is_some_and(|member| Some(&*member.wireguard_key) == self.value("wireguard-key"))
    }

    /// Also creates the WireGuard key if it is missing.
    pub fn mesh_state(&self) -> Result<NodeMeshState, String> {
        let output = self.ssh.run(&format!("{}/verwalter mesh state", self.bin()));
        let state = output.and_then(|text| serde_json::from_str(&text).map_err(|e| e.to_string()));
        state.map_err(|e| format!("cannot read the mesh state of {}: {e}", self.name))
    }

    /// Returns whether the server uses a part of `network` for something other than a mesh.
    pub fn routes(&self, network: IpSubnet) -> bool {
        let mut routes = self
            .values("route")
            .filter(|line| !line.contains(wireguard::INTERFACE));
        routes.any(|line| {
            let target = line.split(' ').next().unwrap_or_default();
            let subnet = target.parse().or_else(|_| format!("{target}/32").parse());
            // A VPN replaces the default route with two halves.
            !target.ends_with("/1") && subnet.is_ok_and(|subnet| network.overlaps(&subnet))
        })
    }

    /// Returns the server's own addresses and those of its SSH host name, which differ behind NAT.
    fn endpoints(&self, networks: &[IpSubnet]) -> Vec<SocketAddr> {
        let mut ips = self.join_addresses();
        let resolved = hostnames::resolve(&self.ssh.host(), 0).into_iter().flatten();
        let is_new = |ip: &IpAddr| !ip.is_loopback() && !ips.contains(ip);
        ips.extend(BTreeSet::from_iter(
            resolved.map(|address| address.ip()).filter(is_new),
        ));
        ips.retain(|ip| IpSubnet::allow(networks, *ip));
        ips.into_iter()
            .map(|ip| SocketAddr::new(ip, wireguard::PORT))
            .collect()
    }

    /// Returns the problems of this server's tunnels to `others`.
    pub fn broken_tunnels(&self, others: &[SetupServer]) -> Result<Vec<String>, String> {
        if others.is_empty() {
            return Ok(Vec::new());
        }
        let names = Vec::from_iter(others.iter().map(|other| shell_quote(&other.name))).join(" ");
        let script = format!(
            "{}/verwalter mesh --json links {names} || [ $? = 10 ]",
            self.bin()
        );
        let links: Vec<MeshLink> = serde_json::from_str(&self.ssh.run(&script)?)
            .map_err(|e| format!("invalid output of `verwalter mesh links` on {}: {e}", self.name))?;
        Ok(links.iter().filter_map(|link| link.problem(&self.name)).collect())
    }
}

/// Returns the newest list of the cluster of `servers`, with the removals of all their lists.
///
/// A single node must not be able to add members. A list therefore counts only if `owner` has signed it, or if most
/// nodes hold it or accept its signer as an owner.
pub fn read(servers: &[SetupServer], owner: &Ed25519PrivateKey) -> Result<Option<MemberList>, String> {
    let nodes = Vec::from_iter(servers.iter().filter(|server| server.is_member()));
    let is_trusted = |signed: &SignedMemberList| {
        let supporters = nodes.iter().filter(|node| {
            node.signed_member_list().as_ref() == Some(signed)
                || node.values("accept").any(|rule| rule.contains(&signed.signer))
        });
        signed.signer == openssh::public_key_line(owner.public()) || 2 * supporters.count() > nodes.len()
    };
    let trusted = nodes
        .iter()
        .filter_map(|node| node.signed_member_list())
        .filter(is_trusted);
    let lists = Vec::from_iter(trusted.filter_map(|signed| signed.verify().ok()));
    let same_cluster = || lists.iter().filter(|list| list.cluster_id == lists[0].cluster_id);
    let Some(mut newest) = same_cluster().max_by_key(|list| list.serial).cloned() else {
        return match nodes.iter().find(|node| node.has("mesh-option")) {
            Some(node) => Err(format!(
                "{} is in an encrypted cluster, but no reachable node has a valid member list; restore \
                 /var/lib/verwalter/members.json from another node or from a backup",
                node.name
            )),
            None => Ok(None),
        };
    };
    for removed in same_cluster().flat_map(|list| &list.removed) {
        newest
            .members
            .retain(|member| member.wireguard_key != removed.wireguard_key);
        newest.removed.insert(removed.clone());
    }
    Ok(Some(newest))
}

/// Returns a list without members, in a network that none of `servers` uses.
pub fn create(
    servers: &[SetupServer],
    stage: MeshStage,
    endpoint_networks: Vec<IpSubnet>,
) -> Result<MemberList, String> {
    let candidates = MESH_NETWORKS.map(|address| IpSubnet::of_mesh(address.into()));
    let is_free = |network: &&IpSubnet| !servers.iter().any(|server| server.routes(**network));
    let network = *candidates.iter().find(is_free).ok_or_else(|| {
        format!(
            "the servers have routes to all networks that the mesh can use ({}); free one, or pass --transport open",
            IpSubnet::list(&candidates)
        )
    })?;
    Ok(MemberList {
        cluster_id: random::bytes::<16>()
            .map_err(|e| format!("cannot generate a cluster ID: {e}"))?
            .to_hex(),
        serial: 0,
        stage,
        network,
        endpoint_networks,
        listen_also: Vec::new(),
        mtu: None,
        needs_key_rotation: false,
        members: Vec::new(),
        removed: BTreeSet::new(),
    })
}

/// Adds `server` to the list, or updates its entry. An earlier installation with the same name is revoked.
pub fn record(
    list: &mut MemberList,
    server: &SetupServer,
    configured: &ConfiguredEndpoints,
) -> Result<(), String> {
    let (name, old) = (&server.name, list.member(&server.name).cloned());
    let wireguard_key = match server.value("wireguard-key") {
        Some(key) => key.into(),
        None => server.mesh_state()?.wireguard_key,
    };
    // A node that was renamed while it had no mesh keeps its address.
    let old = old.or_else(|| {
        list.member_by_key(&wireguard_key)
            .filter(|_| server.is_member())
            .cloned()
    });
    let configured_endpoint = configured
        .get(name)
        .copied()
        .unwrap_or_else(|| old.as_ref()?.configured_endpoint);
    let mut endpoints = Vec::from_iter(configured_endpoint);
    endpoints.extend(
        server
            .endpoints(&list.endpoint_networks)
            .into_iter()
            .filter(|endpoint| Some(*endpoint) != configured_endpoint),
    );
    if endpoints.is_empty() && !list.endpoint_networks.is_empty() {
        let networks = IpSubnet::list(&list.endpoint_networks);
        return Err(format!(
            "{name} has no address in the cluster network {networks}; connect it to that network first"
        ));
    }
    let machine_id = server.value("machine-id").unwrap_or_default().parse();
    let member = MeshMember {
        name: name.clone(),
        machine_id: machine_id.map_err(|e| format!("/etc/machine-id on {name}: {e}"))?,
        address: old
            .as_ref()
            .map_or_else(|| list.unused_address(), |old| Ok(old.address))?,
        wireguard_key,
        endpoints,
        configured_endpoint,
        ssh_port: server.ssh_port(),
        ssh_host_keys: server.host_keys()?.into_iter().map(String::from).collect(),
    };
    if old.is_some_and(|old| old.wireguard_key != member.wireguard_key) {
        list.revoke(name);
    }
    list.members.retain(|other| other.address != member.address);
    list.members.push(member);
    list.members.sort_by_key(|member| member.address);
    Ok(())
}

/// Returns the names of the members that are not among `servers`.
pub fn absent<'a>(list: &MemberList, servers: impl IntoIterator<Item = &'a SetupServer>) -> Vec<String> {
    let present = Vec::from_iter(servers.into_iter().map(|server| &server.name));
    let names = list.members.iter().map(|member| member.name.clone());
    names.filter(|name| !present.contains(&name)).collect()
}

/// Like `absent`, but also works for an open cluster, whose daemons are asked for their peers.
pub fn absent_nodes(list: Option<&MemberList>, servers: &[SetupServer]) -> Result<Vec<String>, String> {
    if let Some(list) = list.filter(|list| list.stage != MeshStage::Open) {
        return Ok(absent(list, servers));
    }
    let mut names = BTreeSet::new();
    for server in servers {
        names.extend(server.mesh_state()?.peer_names);
    }
    Ok(names
        .into_iter()
        .filter(|name| servers.iter().all(|server| server.name != *name))
        .collect())
}

/// Writes the file with which clients verify the nodes' SSH host keys.
pub fn write_known_hosts(list: &MemberList, directory: &Path) -> Result<(), String> {
    let keys = list
        .members
        .iter()
        .flat_map(|member| member.ssh_host_keys.iter().map(|key| (&*member.name, &**key)));
    let (path, text) = (directory.join("known_hosts"), known_hosts_text(keys));
    let previous = read_optional(&path)?;
    if previous.as_ref() == Some(&text) {
        return Ok(());
    }
    write_file(&path, &text, 0o644)?;
    if previous.is_some() {
        print_line(&format!(
            "updated {}; if CI has a copy of this file, replace it, or create its secret again with `verwalter ci`",
            path.display()
        ));
    }
    Ok(())
}

/// Fails unless `servers` include most members. A newer list could otherwise exist on the others.
pub fn check_majority<'a>(
    list: &MemberList,
    servers: impl IntoIterator<Item = &'a SetupServer>,
) -> Result<(), String> {
    let absent = absent(list, servers);
    if absent.is_empty() || 2 * absent.len() < list.members.len() {
        return Ok(());
    }
    Err(format!(
        "cannot change the member list without {}, because that needs more than half of the nodes; bring them back, \
         or use `verwalter nodes remove --force NODE` for each node that is gone for good",
        absent.join(" and ")
    ))
}

/// Installs `list` on `servers`. A changed list gets a new serial number.
pub fn publish<'a>(
    list: &mut MemberList,
    servers: impl IntoIterator<Item = &'a mut SetupServer>,
    owner: &Ed25519PrivateKey,
) -> Result<(), String> {
    let mut servers = Vec::from_iter(servers);
    let has_list = |server: &&mut SetupServer| server.member_list().as_ref() == Some(list);
    if servers.iter().all(has_list) {
        return Ok(());
    }
    // Passing on an unchanged list needs no majority, so it must not outrank a change on the unreachable nodes.
    let mut newest = servers
        .iter()
        .filter_map(|server| server.member_list())
        .filter(|own| own.serial == list.serial);
    if !servers.iter().any(has_list) || newest.any(|own| own != *list) {
        list.serial += 1;
    }
    let signed = SignedMemberList::sign(list, owner)?;
    // Concurrent commands start with the same node, which accepts only one of their lists.
    servers.sort_by_key(|server| (!server.is_member(), server.name.clone()));
    servers
        .into_iter()
        .try_for_each(|server| server.install_member_list(&signed))
}

/// Fails unless there is a working tunnel between each pair of `servers`.
pub fn check_tunnels(servers: &[SetupServer]) -> Result<(), String> {
    let mut problems = Vec::new();
    for server in servers.iter().filter(|_| servers.len() > 1) {
        problems.extend(server.broken_tunnels(servers)?);
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(problems.join("\n"))
}
