//! `verwalter nodes exclude`, which restores the quorum without the nodes that are powered off.
//!
//! The nodes stay in the member list and keep their keys, so they rejoin when they boot.

use common::cli::output::print_line;
use common::cli::{CliProgramSpec, flag, options, positional};
use sys::time::UnixTime;
use verwalter_model::failure::{CommandFailure, run_command};

use super::server::SetupServer;
use super::wait::{wait_for_leader, wait_for_removal, wait_until};
use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::clusters;
use crate::prompt::confirm;

options! {
    struct Options {
        /// Confirm that the nodes are powered off
        yes: bool = flag(&["-y", "--yes"]),
        cluster: Option<String> = clusters::CLUSTER,
        /// The nodes that are powered off
        lost: Vec<String> = positional("NODE"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec::of::<Options>(
    "verwalter nodes exclude",
    "restores the quorum without the nodes that are powered off",
);

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let lost = &options.lost;
        if lost.is_empty() {
            return Err(CommandFailure::usage(
                "expected the names of the nodes that are powered off",
            ));
        }
        let survivors = find_survivors(&OwnedCluster::select(options.cluster.as_deref())?, lost)?;
        let names = lost.join(" and ");
        if !options.yes {
            print_line(&format!(
                "{names} must be powered off. A node that is only disconnected keeps running its services."
            ));
            confirm()?;
        }
        let leader = exclude(&survivors, lost)?;
        print_line(&format!(
            "{leader} is the leader; {names} will rejoin after booting"
        ));
        Ok(())
    })
}

/// Removes `node` from the quorum, and waits for a leader. Changes nothing if too many other nodes are down.
///
/// The owner must have confirmed that the node is powered off.
pub fn exclude_lost_node(cluster: &OwnedCluster, node: &str) -> Result<(), String> {
    let lost = [node.to_owned()];
    exclude(&find_survivors(cluster, &lost)?, &lost).map(drop)
}

/// Returns the running nodes that would have a quorum without `lost`.
fn find_survivors(cluster: &OwnedCluster, lost: &[String]) -> Result<Vec<SetupServer>, String> {
    cluster.require_nodes()?;
    let listed = &cluster.inventory.nodes;
    let mut running = Vec::new();
    for server in SetupServer::probe_members(listed.iter().filter(|node| !lost.contains(&node.name))) {
        if !server.is_verwalter_stopped() {
            running.push((server.mesh_state()?, server));
        }
    }
    let is_known = |name: &String| {
        listed.iter().any(|node| node.name == *name)
            || running.iter().any(|(state, _)| state.peer_names.contains(name))
    };
    if let Some(name) = lost.iter().find(|name| !is_known(name)) {
        return Err(format!(
            "unknown node {name:?}; `verwalter nodes` lists the nodes"
        ));
    }
    let running_names = Vec::from_iter(running.iter().map(|(_, server)| server.name.clone()));
    let mut problem = "no other node is running; start one".to_owned();
    let mut survivors = Vec::new();
    for (state, server) in running {
        let live = state.live_peer_names;
        let remaining = state.peer_names.into_iter().filter(|name| !lost.contains(name));
        let (up, down): (Vec<_>, Vec<_>) =
            remaining.partition(|name| live.contains(name) && running_names.contains(name));
        // The server itself breaks a tie.
        if up.len() >= down.len() {
            survivors.push(server);
        } else {
            problem = format!(
                "the cluster would still have no quorum without {0}; start {0}, or power off all lost nodes and run `verwalter nodes exclude {1}`",
                down.join(" and "),
                [lost, &down].concat().join(" ")
            );
        }
    }
    if survivors.is_empty() {
        return Err(format!("nothing was changed, because {problem}"));
    }
    Ok(survivors)
}

/// Returns the name of the new leader.
fn exclude(survivors: &[SetupServer], lost: &[String]) -> Result<String, String> {
    let pairs = || {
        survivors
            .iter()
            .flat_map(|server| lost.iter().map(move |name| (server, name)))
    };
    // cantal counts a node as alive for 20 seconds after its last packet.
    for (server, name) in pairs() {
        wait_until(
            &format!(
                "nothing was changed, because {} still reaches {name}; power {name} off",
                server.name
            ),
            || Ok(!server.mesh_state()?.live_peer_names.contains(name)),
        )?;
    }
    // The record comes first, because the first schedule of the new leader must already have it.
    let now = UnixTime::now().as_millis().to_string();
    for server in survivors {
        server
            .verwalter("mesh record-exclusion", &now)
            .map_err(|e| format!("{}: {e}", server.name))?;
    }
    for (server, name) in pairs() {
        wait_for_removal(server, name)?;
    }
    wait_for_leader(survivors)
}
