//! Converts a running cluster between the open and the encrypted transport.
//!
//! Each step finishes on all nodes before the next one starts, and the cluster works between any two steps. The
//! steps are derived from the state of the nodes, so either direction can follow an interruption.

use std::net::IpAddr;

use common::cli::output::print_line;
use common::secrets::Ed25519PrivateKey;
use verwalter_model::remote::DEFAULT_PORT;
use verwalter_node::mesh::daemon_options::CANTAL_PORT;
use verwalter_node::mesh::{MemberList, MeshStage};

use super::server::SetupServer;
use super::wait::{wait_for_leader, wait_until};
use super::{firewall, members};
use crate::on_node::mesh_command::NodeMeshState;

/// cantal would otherwise contact its peers at their previous addresses.
const CANTAL_PEERS_FILE: &str = "/var/lib/cantal/peers.json";

/// Returns whether the option files and the running daemons of `server` all have closed ports, or all have open ones.
pub fn has_listeners(server: &SetupServer, list: &MemberList, is_closed: bool) -> bool {
    let udp_sockets = server.values("socket").filter(|line| line.starts_with("udp"));
    let mut hosts = udp_sockets.filter_map(|line| {
        let (host, port) = line.split_whitespace().nth(4)?.rsplit_once(':')?;
        [DEFAULT_PORT, CANTAL_PORT]
            .contains(&port.parse().ok()?)
            .then_some(host)
    });
    server.values("mesh-option").count() == if is_closed { 2 } else { 0 }
        && hosts.all(|host| host.parse().is_ok_and(|ip| list.network.contains(ip)) == is_closed)
}

pub struct TransportMigration<'a> {
    pub list: &'a mut MemberList,
    /// All nodes of the cluster.
    pub servers: &'a mut [SetupServer],
    pub owner: &'a Ed25519PrivateKey,
}

impl TransportMigration<'_> {
    /// `check_client` verifies that the workstation will still reach the cluster.
    pub fn encrypt(&mut self, check_client: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        print_line("testing the tunnels");
        self.enter(if self.list.is_encrypted() {
            MeshStage::Encrypted
        } else {
            MeshStage::Prepared
        })?;
        let checked = members::check_tunnels(self.servers).and_then(|()| check_client());
        checked.map_err(|reason| {
            format!("{reason}\nNo port was closed. Repeat this command, or cancel it with --transport open")
        })?;
        print_line("moving the cluster's traffic into the tunnels");
        // The read token and the logins of the old key have crossed the network in clear text.
        self.list.needs_key_rotation = true;
        self.enter(MeshStage::Encrypted)?;
        self.wait_for_peers("verwalter", true, |state| &state.verwalter_peers)?;
        print_line("closing the ports");
        self.move_listeners(true)
    }

    pub fn open(&mut self) -> Result<(), String> {
        if self.list.is_encrypted() {
            print_line("opening the ports");
            if let Err(reason) = self.move_listeners(false).and_then(|()| self.check_open_ports()) {
                print_line("closing the ports again");
                self.move_listeners(true).map_err(|e| format!("{reason}\n{e}"))?;
                return Err(format!(
                    "{reason}\nThe cluster stays encrypted. The open transport needs TCP 8379, 8380 and 22682 and UDP \
                     8379 and 22682 between all nodes, without NAT"
                ));
            }
        }
        if self.list.stage != MeshStage::Open {
            print_line("moving the cluster's traffic out of the tunnels");
            self.enter(MeshStage::Prepared)?;
            self.wait_for_peers("verwalter", false, |state| &state.verwalter_peers)?;
            // Without the mesh, the schedule provides the endpoints of the applications' tunnels.
            for server in self.servers.iter() {
                let problem = format!(
                    "the schedule on {} still has mesh addresses; see `verwalter status`",
                    server.name
                );
                wait_until(&problem, || Ok(!server.mesh_state()?.schedule_uses_mesh))?;
            }
        }
        self.enter(MeshStage::Open)
    }

    fn enter(&mut self, stage: MeshStage) -> Result<(), String> {
        self.list.stage = stage;
        members::publish(self.list, self.servers.iter_mut(), self.owner)
    }

    fn check_open_ports(&mut self) -> Result<(), String> {
        // The address translation of `--listen-also` would disturb the check.
        let listen_also = std::mem::take(&mut self.list.listen_also);
        self.enter(MeshStage::Encrypted)?;
        firewall::check(self.servers, false).or_else(|reason| {
            self.list.listen_also = listen_also;
            self.enter(MeshStage::Encrypted).and(Err(reason))
        })
    }

    /// Restarts the daemons with new options. verwalter sends to mesh addresses throughout, which works with both.
    fn move_listeners(&mut self, is_closed: bool) -> Result<(), String> {
        if self
            .servers
            .iter()
            .all(|server| has_listeners(server, self.list, is_closed))
        {
            return Ok(());
        }
        let action = if is_closed { "close-ports" } else { "open-ports" };
        // An agent that kept running would teach the others its old address again. verwalter keeps its peers meanwhile.
        let stopped = self.on_all_nodes(|server| {
            format!(
                "{}/verwalter mesh {action}; systemctl stop cantal; rm -f {CANTAL_PEERS_FILE}",
                server.bin()
            )
        });
        let started = self.on_all_nodes(|_| "systemctl start cantal".into());
        self.servers.iter_mut().try_for_each(SetupServer::refresh)?;
        stopped.and(started)?;
        self.wait_for_peers("cantal", is_closed, |state| &state.cantal_peers)?;
        // The leader restarts last, so that there is only one election.
        let leader = wait_for_leader(self.servers)?;
        let mut pending = Vec::from_iter(
            self.servers
                .iter()
                .filter(|server| !has_listeners(server, self.list, is_closed)),
        );
        pending.sort_by_key(|server| server.name == leader);
        for server in pending {
            print_line(&format!("{}: restarting verwalter", server.name));
            server
                .ssh
                .run("systemctl restart verwalter")
                .map_err(|e| format!("{}: {e}", server.name))?;
            wait_for_leader(self.servers)?;
        }
        self.servers.iter_mut().try_for_each(SetupServer::refresh)?;
        match self
            .servers
            .iter()
            .find(|server| !has_listeners(server, self.list, is_closed))
        {
            Some(server) => Err(format!(
                "the daemons on {} ignore their files in /etc/default; check their units",
                server.name
            )),
            None => Ok(()),
        }
    }

    fn on_all_nodes(&self, script: impl Fn(&SetupServer) -> String) -> Result<(), String> {
        let results = std::thread::scope(|scope| {
            let threads = Vec::from_iter(self.servers.iter().map(|server| {
                let script = script(server);
                scope.spawn(move || {
                    server
                        .ssh
                        .run(&script)
                        .map(drop)
                        .map_err(|e| format!("{}: {e}", server.name))
                })
            }));
            Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join()))
        });
        results.into_iter().collect()
    }

    fn wait_for_peers(
        &self,
        daemon: &str,
        is_in_mesh: bool,
        peers: impl Fn(&NodeMeshState) -> &Vec<IpAddr>,
    ) -> Result<(), String> {
        let place = if is_in_mesh { "inside" } else { "outside" };
        self.servers.iter().try_for_each(|server| {
            let problem = format!("{daemon} on {} does not reach all nodes {place} the mesh; see `journalctl -u {daemon}` there", server.name);
            wait_until(&problem, || {
                let state = server.mesh_state()?;
                let moved = peers(&state).iter().filter(|ip| self.list.network.contains(**ip) == is_in_mesh);
                Ok(moved.count() + 1 >= self.servers.len())
            })
        })
    }
}
