//! Keeps `verwalter setup` from creating a second directory for a cluster that the workstation knows.
//!
//! That directory would have no sandboxes, so applying it would remove every application.

use std::path::Path;

use crate::inventory::{ClusterInventory, known_clusters};
use crate::provision::server::SetupServer;

/// Fails if one of `destinations` is a node of a known cluster. `directory` has no nodes yet.
pub(super) fn refuse_second_directory(
    directory: &Path,
    destinations: &[String],
    is_rebuild: bool,
) -> Result<(), String> {
    let clusters = known_clusters();
    if clusters.is_empty() {
        return Ok(());
    }
    // A later step reports the unreachable servers.
    let servers = destinations
        .iter()
        .flat_map(|destination| SetupServer::probe(destination));
    for server in servers.filter(SetupServer::is_member) {
        for (name, known) in &clusters {
            if ClusterInventory::read(known).is_ok_and(|inventory| may_belong_to(&server, &inventory)) {
                if is_rebuild {
                    return Err(format!(
                        "{} already belongs to the cluster in {}, so nothing was changed; a rebuild needs empty servers",
                        server.name,
                        known.display()
                    ));
                }
                return Err(format!(
                    "{} is the node {}, whose cluster already has the directory {}, so nothing was changed\n\
                     To continue there, run: verwalter setup --cluster {name} {}\n\
                     To use \"{}\" instead, first run: verwalter clusters remove {name}",
                    server.ssh.destination,
                    server.name,
                    known.display(),
                    destinations.join(" "),
                    directory.display()
                ));
            }
        }
    }
    Ok(())
}

/// Only a node's name survives a move to another provider. Two clusters can use the same names, so a recorded node
/// that still responds decides. Without one, the match is too weak to select the directory automatically.
fn may_belong_to(server: &SetupServer, inventory: &ClusterInventory) -> bool {
    let list = server.member_list();
    let shares_name = inventory.nodes.iter().any(|node| {
        node.name == server.name
            || node.ssh == server.ssh.destination
            || list
                .as_ref()
                .is_some_and(|list| list.member(&node.name).is_some())
    });
    if !shares_name {
        return false;
    }
    let mut reachable = inventory
        .nodes
        .iter()
        .flat_map(|node| SetupServer::probe(&node.ssh));
    reachable
        .find(SetupServer::is_member)
        .is_none_or(|node| match (list, node.member_list()) {
            (Some(own), Some(other)) => own.cluster_id == other.cluster_id,
            _ => node.value("cluster-key") == server.value("cluster-key"),
        })
}
