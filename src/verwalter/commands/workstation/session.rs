//! Logs in to a node as the user `app`, for the commands that do not edit the cluster directory.

use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::{clusters, vagga_settings};
use crate::inventory::known_clusters;
use crate::transport::destination::ssh_destination;
use crate::transport::{ClusterConnection, SshTransport};

/// Returns whether this host has a cluster to which [`connect`] can log in.
pub fn is_configured() -> bool {
    clusters::select(None).is_ok_and(|directory| clusters::has_nodes(&directory))
        || !known_clusters().is_empty()
        || has_ssh_destinations()
}

fn has_ssh_destinations() -> bool {
    vagga_settings::current_destinations()
        .iter()
        .any(|text| text.starts_with("ssh://"))
}

/// `selected` is the value of `--cluster`. A colleague without the cluster directory or the owner key uses vagga's settings.
pub fn connect(selected: Option<&str>) -> Result<ClusterConnection, String> {
    let own_key = vagga_settings::path_setting("deploy_key");
    if let Some(key) = own_key
        .as_ref()
        .filter(|_| selected.is_none() && clusters::select(None).is_err() && has_ssh_destinations())
    {
        let known_hosts = vagga_settings::path_setting("deploy_known_hosts");
        return ClusterConnection::open(
            &vagga_settings::current_destinations(),
            key,
            known_hosts.as_deref(),
        );
    }
    let cluster = OwnedCluster::select(selected)?;
    cluster.require_nodes()?;
    let owner_key = cluster.inventory.owner_key_path()?;
    let key = own_key.filter(|_| !owner_key.exists()).unwrap_or(owner_key);
    // The API needs a login, which only SSH provides, even if the cluster deploys through its open port.
    let destinations = Vec::from_iter(
        cluster
            .inventory
            .nodes
            .iter()
            .map(|node| ssh_destination(&node.ssh)),
    );
    ClusterConnection::open(&destinations, &key, cluster.known_hosts().as_deref())
}

pub fn transport(connection: &ClusterConnection) -> Result<&SshTransport, String> {
    connection
        .ssh()
        .ok_or_else(|| "this command needs SSH; write the nodes in deploy-to as ssh://HOST".into())
}
