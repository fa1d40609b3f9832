//! `verwalter rotate-key` on a workstation. Like `setup`, it logs in to every node as root.

use common::cli::output::print_line;
use verwalter_model::failure::{CommandFailure, CommandResult};

use crate::cluster_directory::apply::OwnedCluster;
use crate::provision::rotate_key;
use crate::provision::server::SetupServer;
use crate::provision::setup::secrets_key;
use crate::provision::wait::poll;

pub fn run(selected: Option<&str>, lost: &[String]) -> CommandResult {
    if let Some(name) = lost.first() {
        return Err(CommandFailure::new(format!(
            "to exclude {name}, run `verwalter nodes remove {name}`, which also rotates the key"
        )));
    }
    let cluster = OwnedCluster::select(selected)?;
    cluster.require_nodes()?;
    let owner = cluster.inventory.load_owner_key()?;
    let mut servers = Vec::new();
    for node in &cluster.inventory.nodes {
        servers.push(SetupServer::probe(&node.ssh).map_err(|reason| {
            format!(
                "{0}: {reason}\nNothing was changed, because every node must receive the key. If {0} is lost, run \
                 `verwalter nodes remove {0}`",
                node.name
            )
        })?);
    }
    check_members(&servers).map_err(|reason| format!("nothing was changed: {reason}"))?;
    rotate_key::rotate(&Vec::from_iter(servers.iter().map(|server| &server.ssh)))?;
    check_members(&servers).map_err(|reason| format!("the key was replaced, but {reason}"))?;
    print_line(
        "the cluster key is replaced, and all logins have ended; Prometheus needs the new `verwalter read-token`",
    );
    Ok(secrets_key::retire(&cluster.directory, &servers, &owner)?)
}

/// Checks that `servers` are exactly the cluster's nodes. An outdated `nodes.yaml` would lock out a new node, or give
/// the key to a removed one.
fn check_members(servers: &[SetupServer]) -> Result<(), String> {
    let mut leaders = Vec::new();
    for server in servers {
        let status = server.status()?.unwrap_or_default();
        let Some(leader) = status.leader else {
            return Err(format!("{} has no leader; see `verwalter status`", server.name));
        };
        let mut count = status.peers + 1;
        if count < servers.len() {
            // Shortly after `setup`, a node may not have discovered all the others yet.
            print_line(&format!(
                "{}: waiting until it has discovered all nodes",
                server.name
            ));
            poll(|| {
                count = server.status()?.unwrap_or_default().peers + 1;
                Ok(count >= servers.len())
            })?;
        }
        if count != servers.len() {
            return Err(format!(
                "{} reports {count} nodes, whereas nodes.yaml lists {}; update it with `git pull` or `verwalter nodes add`",
                server.name,
                servers.len()
            ));
        }
        leaders.push(leader.hostname);
    }
    if leaders.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err("the nodes report different leaders; see `verwalter nodes`".into());
    }
    Ok(())
}
