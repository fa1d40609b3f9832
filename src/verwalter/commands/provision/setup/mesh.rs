//! The steps of `verwalter setup` that concern the transport: its options, its plan, and changes to the member list.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use cluster::subnet::IpSubnet;
use common::cli::output::{print_line, print_stderr};
use verwalter_node::mesh::{DEFAULT_STORAGE_DIR, MemberList, MeshStage, SignedMemberList, wireguard};

use super::{ClusterSetup, SetupOptions};
use crate::provision::members::{self, ConfiguredEndpoints};
use crate::provision::migration::{TransportMigration, has_listeners};
use crate::provision::rotate_key;
use crate::provision::server::SetupServer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterTransport {
    Encrypted,
    Open,
}

const DEFAULT_TRANSPORT: ClusterTransport = ClusterTransport::Encrypted;
/// From the size that every IPv4 host accepts up to jumbo frames.
const MTU_RANGE: RangeInclusive<u16> = 576..=9000;

pub struct TransportOptions {
    pub transport: Option<ClusterTransport>,
    endpoints: ConfiguredEndpoints,
    listen_also: Option<Vec<IpSubnet>>,
    mtu: Option<u16>,
}

impl TransportOptions {
    pub(super) fn parse(options: &SetupOptions) -> Result<TransportOptions, String> {
        let transport = match options.transport.as_deref() {
            Some("encrypted") => Some(ClusterTransport::Encrypted),
            Some("open") => Some(ClusterTransport::Open),
            Some(other) => return Err(format!("--transport {other}: expected encrypted or open")),
            None => None,
        };
        let parse_clients = |text: &String| {
            let subnet = text.parse().ok().filter(|subnet: &IpSubnet| !subnet.is_ipv6());
            subnet.ok_or_else(|| {
                format!("--listen-also {text}: expected an IPv4 subnet such as 10.1.0.0/16, or none")
            })
        };
        let listen_also = match &options.listen_also[..] {
            [] => None,
            [only] if only == "none" => Some(Vec::new()),
            values => Some(values.iter().map(parse_clients).collect::<Result<_, _>>()?),
        };
        let endpoints = options.endpoints.iter().map(|text| {
            parse_endpoint(text)
                .ok_or_else(|| format!("--endpoint {text}: expected NODE=IP, NODE=IP:PORT or NODE=auto"))
        });
        let parse_mtu = |text: &str| {
            let (min, max) = (MTU_RANGE.start(), MTU_RANGE.end());
            let mtu = text.parse().ok().filter(|mtu| MTU_RANGE.contains(mtu));
            mtu.ok_or_else(|| format!("--mtu {text}: expected a number from {min} to {max}"))
        };
        Ok(TransportOptions {
            transport,
            mtu: options.mtu.as_deref().map(parse_mtu).transpose()?,
            endpoints: endpoints.collect::<Result<_, _>>()?,
            listen_also,
        })
    }
}

fn parse_endpoint(text: &str) -> Option<(String, Option<SocketAddr>)> {
    let (name, value) = text.split_once('=')?;
    if value == "auto" {
        return Some((name.into(), None));
    }
    let with_default_port = |_| {
        value
            .parse()
            .map(|ip: IpAddr| SocketAddr::new(ip, wireguard::PORT))
    };
    let endpoint: SocketAddr = value.parse().or_else(with_default_port).ok()?;
    let is_usable = endpoint.port() != 0 && !endpoint.ip().is_unspecified() && !endpoint.ip().is_loopback();
    is_usable.then(|| (name.into(), Some(endpoint)))
}

impl ClusterSetup {
    pub(super) fn is_encrypted(&self) -> bool {
        self.members.as_ref().is_some_and(MemberList::is_encrypted)
    }

    /// Returns `None` in the middle of a migration.
    fn current_transport(&self) -> Option<ClusterTransport> {
        let Some(list) = &self.members else {
            return Some(ClusterTransport::Open);
        };
        let mut nodes = self.servers.iter().filter(|server| server.is_member());
        match list.stage {
            MeshStage::Open => nodes
                .all(|node| node.member_list().is_none_or(|own| own.stage == MeshStage::Open))
                .then_some(ClusterTransport::Open),
            MeshStage::Prepared => None,
            MeshStage::Encrypted => nodes
                .all(|node| has_listeners(node, list, true))
                .then_some(ClusterTransport::Encrypted),
        }
    }

    fn pending_migration(&self) -> Option<ClusterTransport> {
        self.options
            .transport
            .filter(|wanted| Some(*wanted) != self.current_transport())
    }

    /// Reads the member list, and leaves out the nodes that were removed. `typed` has the destinations from the
    /// command line.
    pub(super) fn read_members(&mut self, typed: &[String]) -> Result<(), String> {
        if self.servers.iter().any(SetupServer::is_member) {
            self.members = members::read(&self.servers, &self.inventory.load_owner_key()?)?;
        }
        let Some(list) = self.members.clone().filter(|list| list.stage != MeshStage::Open) else {
            return Ok(());
        };
        // An outdated directory would remove the newer nodes from deploy-to and known_hosts.
        let recorded = self.inventory.nodes.iter().map(|node| &node.name);
        let known = Vec::from_iter(recorded.chain(self.servers.iter().map(|server| &server.name)));
        let mut names = list.members.iter().map(|member| &member.name);
        if let Some(name) = names.find(|name| !self.inventory.nodes.is_empty() && !known.contains(name)) {
            return Err(format!(
                "the cluster has the node {name}, but {} does not list it, so nothing was changed; update that \
                 directory from git, or name the server, as in `verwalter nodes add root@{name}`",
                self.directory.display()
            ));
        }
        for node in self.inventory.nodes.clone() {
            let is_removed =
                list.member(&node.name).is_none() && list.removed.iter().any(|old| old.name == node.name);
            if is_removed && !typed.contains(&node.ssh) {
                print_line(&format!(
                    "skipping {}, which was removed from the cluster",
                    node.name
                ));
                self.inventory.nodes.retain(|other| other.name != node.name);
                self.servers.retain(|server| server.ssh.destination != node.ssh);
                self.failed.retain(|destination| *destination != node.ssh);
            }
        }
        self.for_each_server(|setup, server| {
            let (name, key) = (&server.name, server.value("wireguard-key").unwrap_or_default());
            let replaces_other = list.member(name).is_some_and(|old| old.wireguard_key != key);
            if list.is_revoked(key) {
                Err("it was removed from the cluster; reinstall the server to add it again".into())
            } else if !server.is_member() && replaces_other && !setup.was_reinstalled(server) {
                Err(format!("the cluster has another node named {name}; run `verwalter nodes remove {name}` first, or rename this server"))
            } else if !server.is_member() && server.routes(list.network) {
                Err(format!("it has a route to {}, which the cluster's mesh uses; move it to another network", list.network))
            } else {
                Ok(())
            }
        })
    }

    /// Returns whether an interrupted key rotation explains why `server` has another cluster key.
    pub(super) fn is_rotating_key(&self, server: &SetupServer) -> bool {
        self.members
            .as_ref()
            .is_some_and(|list| list.needs_key_rotation && server.is_in(list))
    }

    /// Checks the transport options, and describes the changes to the cluster as a whole.
    pub(super) fn plan_transport(&mut self) -> Result<Vec<String>, String> {
        let is_new = !self.servers[0].is_member();
        if is_new && self.options.transport.unwrap_or(DEFAULT_TRANSPORT) == ClusterTransport::Encrypted {
            self.members = Some(members::create(
                &self.servers,
                MeshStage::Encrypted,
                self.networks.clone(),
            )?);
        }
        self.check_transport_options()?;
        let mut changes = Vec::from_iter(match self.pending_migration() {
            Some(ClusterTransport::Encrypted) => &[
                "move all traffic between the nodes into WireGuard; containers keep running",
                "close the ports 8379, 8380 and 22682; other workstations and CI then need ssh:// in deploy-to, and Prometheus needs --listen-also",
                "replace the cluster key, which ends all logins and changes the read token",
            ][..],
            Some(ClusterTransport::Open) => &["open the ports 8379, 8380 and 22682, and stop encrypting their traffic; a firewall must protect them"],
            None if self.members.as_ref().is_some_and(|list| list.needs_key_rotation) => &["replace the cluster key"],
            None => &[],
        }.iter().map(ToString::to_string));
        let current = self.members.as_ref().map_or(&[][..], |list| &list.listen_also);
        changes.extend(
            self.options
                .listen_also
                .as_ref()
                .filter(|wanted| *wanted != current)
                .map(|wanted| match &wanted[..] {
                    [] => format!("close the HTTP ports to {}", IpSubnet::list(current)),
                    _ => format!("accept unencrypted HTTP from {}", IpSubnet::list(wanted)),
                }),
        );
        let current_mtu = self.members.as_ref().and_then(|list| list.mtu);
        let new_mtu = self.options.mtu.filter(|mtu| Some(*mtu) != current_mtu);
        changes.extend(new_mtu.map(|mtu| format!("set the MTU of the tunnel to {mtu}")));
        if let Some(list) = self.members.as_ref().filter(|list| list.is_encrypted()) {
            for server in self.servers.iter().filter(|server| server.is_member()) {
                let mut updated = list.clone();
                let has_key = server.value("wireguard-key").is_some();
                if has_key {
                    members::record(&mut updated, server, &self.options.endpoints)?;
                }
                if !has_key || updated != *list {
                    changes.push(format!("update the addresses and keys of {}", server.name));
                } else if server.member_list().as_ref() != Some(list) {
                    changes.push(format!("send the member list to {}", server.name));
                }
            }
        }
        Ok(changes)
    }

    fn check_transport_options(&self) -> Result<(), String> {
        let options = &self.options;
        if let Some(name) = options
            .endpoints
            .keys()
            .find(|name| self.servers.iter().all(|server| server.name != **name))
        {
            return Err(format!(
                "--endpoint {name}: no reachable server has this name; `verwalter nodes` lists the nodes"
            ));
        }
        let target = options.transport.or(self.current_transport());
        if target != Some(ClusterTransport::Encrypted)
            && (options.listen_also.is_some() || options.mtu.is_some() || !options.endpoints.is_empty())
        {
            return Err(
                "--endpoint, --listen-also and --mtu need an encrypted cluster; add --transport encrypted"
                    .into(),
            );
        }
        if target.is_none() {
            print_stderr(
                "Warning: a change of the transport is unfinished; pass --transport encrypted or --transport open\n",
            );
        } else if self.pending_migration().is_none() {
            return Ok(());
        }
        match self.servers.iter().find(|server| !server.is_member()) {
            Some(server) => Err(format!(
                "cannot add {} while the transport changes; use separate commands",
                server.name
            )),
            None if target.is_some() && !self.failed.is_empty() => self.check_all_nodes_present(),
            None => Ok(()),
        }
    }

    pub(super) fn check_all_nodes_present(&self) -> Result<(), String> {
        let mut absent = self.failed.clone();
        if absent.is_empty() {
            absent = members::absent_nodes(self.members.as_ref(), &self.servers)?;
        }
        if absent.is_empty() {
            return Ok(());
        }
        Err(format!(
            "this change needs every node, but {} cannot take part; pass each missing node as USER@HOST, or remove \
             it with `verwalter nodes remove NODE`",
            absent.join(" and ")
        ))
    }

    /// The daemons of a node that has booted without a valid list cannot start.
    pub(super) fn replace_lost_member_list(&self, server: &mut SetupServer) -> Result<(), String> {
        match &self.members {
            Some(list) if server.is_in(list) && server.member_list().is_none() => {
                server.install_member_list(&SignedMemberList::sign(list, &self.inventory.load_owner_key()?)?)
            }
            _ => Ok(()),
        }
    }

    /// Connects a new `server` to the mesh, and returns the mesh address of a node that it can join.
    pub(super) fn admit(&mut self, server: &mut SetupServer) -> Result<Option<IpAddr>, String> {
        let Some(list) = self.members.as_mut().filter(|list| list.is_encrypted()) else {
            return Ok(None);
        };
        let owner = self.inventory.load_owner_key()?;
        members::check_majority(list, self.servers.iter().chain([&*server]))?;
        if server
            .member_list()
            .is_some_and(|old| old.cluster_id != list.cluster_id)
        {
            // The server has never joined the cluster of that list.
            server.ssh.run(&format!(
                "rm {}",
                SignedMemberList::path(DEFAULT_STORAGE_DIR.as_ref()).display()
            ))?;
        }
        // The server may have lacked the programs that report its addresses.
        server.refresh()?;
        // A rejected list must not become the basis of the next change.
        let mut updated = list.clone();
        // The test of the new tunnels needs the final MTU.
        updated.mtu = self.options.mtu.or(list.mtu);
        for node in self.servers.iter().chain([&*server]) {
            members::record(&mut updated, node, &self.options.endpoints)?;
        }
        let published = members::publish(
            &mut updated,
            self.servers.iter_mut().chain([&mut *server]),
            &owner,
        );
        if published.is_err()
            && !self
                .servers
                .iter()
                .any(|node| node.member_list().as_ref() == Some(&updated))
        {
            return published.map(|()| None);
        }
        *list = updated;
        let problems = published
            .and_then(|()| server.broken_tunnels(&self.servers))
            .unwrap_or_else(|reason| vec![reason]);
        if !problems.is_empty() {
            // The server would otherwise count against the majority of the next change.
            list.members.retain(|member| member.name != server.name);
            members::publish(list, &mut self.servers, &owner)?;
            return Err(problems.join("\n  "));
        }
        Ok(self
            .servers
            .first()
            .and_then(|node| Some(list.member(&node.name)?.address.into())))
    }

    /// Brings the member list up to date, and runs the requested migration.
    pub(super) fn apply_transport(&mut self) -> Result<(), String> {
        let migration = self.pending_migration();
        if migration.is_some() {
            self.check_all_nodes_present()?;
        }
        if migration == Some(ClusterTransport::Encrypted) && !self.is_encrypted() {
            self.prepare_member_list()?;
        }
        let Some(mut list) = self
            .members
            .clone()
            .filter(|list| migration.is_some() || list.stage != MeshStage::Open)
        else {
            return Ok(());
        };
        let owner = self.inventory.load_owner_key()?;
        for server in &self.servers {
            members::record(&mut list, server, &self.options.endpoints)?;
        }
        list.listen_also = self.options.listen_also.clone().unwrap_or(list.listen_also);
        list.mtu = self.options.mtu.or(list.mtu);
        if self.members.as_ref() != Some(&list) {
            members::check_majority(&list, &self.servers)?;
        }
        members::write_known_hosts(&list, &self.directory)?;
        let client = self.client_inventory(true);
        let mut steps = TransportMigration {
            list: &mut list,
            servers: &mut self.servers,
            owner: &owner,
        };
        match migration {
            Some(ClusterTransport::Encrypted) => {
                steps.encrypt(|| super::check_client(&client, &self.directory))?
            }
            Some(ClusterTransport::Open) => steps.open()?,
            None => {
                members::publish(&mut list, &mut self.servers, &owner)?;
                members::check_tunnels(&self.servers)?;
            }
        }
        self.members = Some(list);
        Ok(())
    }

    /// Checks that an open cluster can migrate, and creates its list.
    fn prepare_member_list(&mut self) -> Result<(), String> {
        let mut networks = Vec::new();
        for server in &self.servers {
            let state = server.mesh_state()?;
            if let Some(obstacle) = state.migration_obstacle {
                return Err(format!("{}: {obstacle}", server.name));
            }
            networks.extend(state.cantal_networks);
        }
        networks.sort();
        networks.dedup();
        match &mut self.members {
            // `cantal remove-host` does not update the list of an open cluster.
            Some(list) => members::absent(list, &self.servers)
                .iter()
                .for_each(|name| list.revoke(name)),
            None => {
                self.members = Some(members::create(
                    &self.servers,
                    MeshStage::Open,
                    IpSubnet::parse_options(&networks)?,
                )?)
            }
        }
        Ok(())
    }

    pub(super) fn rotate_key_if_needed(&mut self) -> Result<(), String> {
        let Some(mut list) = self.members.clone().filter(|list| list.needs_key_rotation) else {
            return Ok(());
        };
        self.check_all_nodes_present()
            .map_err(|reason| format!("cannot replace the cluster key: {reason}"))?;
        rotate_key::rotate(&Vec::from_iter(self.servers.iter().map(|server| &server.ssh)))?;
        list.needs_key_rotation = false;
        members::publish(&mut list, &mut self.servers, &self.inventory.load_owner_key()?)
    }
}
