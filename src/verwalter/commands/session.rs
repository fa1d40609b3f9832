//! Logs in to a node as the user `app`, for the commands that do not edit the cluster directory.

use std::path::PathBuf;

use common::application::cluster_settings::ClusterSettings;

use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::clusters;
use crate::inventory::known_clusters;
use crate::transport::destination::ssh_destination;
use crate::transport::{ClusterConnection, SshTransport};

/// Returns whether this host has a cluster to which [`connect`] can log in.
pub fn is_configured() -> bool {
    clusters::select(None).is_ok_and(|directory| clusters::has_nodes(&directory))
        || !known_clusters().is_empty()
        || clusters::settings().is_ok_and(|settings| has_ssh_destinations(&settings))
}

fn has_ssh_destinations(settings: &ClusterSettings) -> bool {
    settings
        .destinations
        .iter()
        .any(|text| text.starts_with("ssh://"))
}

/// The nodes of a cluster, and the files with which this user logs in.
pub struct ClusterLogin {
    pub destinations: Vec<String>,
    pub key: PathBuf,
    pub known_hosts: Option<PathBuf>,
}

pub fn connect(selected: Option<&str>) -> Result<ClusterConnection, String> {
    let login = select_login(selected)?;
    ClusterConnection::open(&login.destinations, &login.key, login.known_hosts.as_deref())
}

/// `selected` is the value of `--cluster`. A colleague without the cluster directory or the owner key uses vagga's settings.
pub fn select_login(selected: Option<&str>) -> Result<ClusterLogin, String> {
    // `OwnedCluster::select` reports invalid settings if it needs them.
    let settings = clusters::settings().unwrap_or_default();
    if let Some(key) = settings
        .key
        .as_ref()
        .filter(|_| selected.is_none() && clusters::select(None).is_err() && has_ssh_destinations(&settings))
    {
        return Ok(ClusterLogin {
            destinations: settings.destinations,
            key: key.clone(),
            known_hosts: settings.known_hosts,
        });
    }
    let cluster = OwnedCluster::select(selected)?;
    cluster.require_nodes()?;
    let owner_key = cluster.inventory.owner_key_path()?;
    let key = settings.key.filter(|_| !owner_key.exists()).unwrap_or(owner_key);
    // The API needs a login, which only SSH provides, even if the cluster deploys through its open port.
    let destinations = Vec::from_iter(
        cluster
            .inventory
            .nodes
            .iter()
            .map(|node| ssh_destination(&node.ssh)),
    );
    Ok(ClusterLogin {
        destinations,
        key,
        known_hosts: cluster.known_hosts(),
    })
}

pub fn transport(connection: &ClusterConnection) -> Result<&SshTransport, String> {
    connection
        .ssh()
        .ok_or_else(|| "this command needs SSH; write the nodes in deploy-to as ssh://HOST".into())
}
