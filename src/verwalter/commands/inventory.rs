//! The clusters and nodes that a workstation knows, from the `nodes.yaml` of each cluster directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use common::config::keys::{HasConfigSchema, keys};
use common::secrets::{Ed25519PrivateKey, file};

use crate::transport::ClusterConnection;
use crate::transport::destination::ssh_destination;

pub const NODES_FILE: &str = "nodes.yaml";
const DEFAULT_OWNER_KEY: &str = "~/.config/verwalter/owner";

keys! {
    /// The content of `nodes.yaml`.
    #[implement(Default)]
    pub struct ClusterInventory {
        /// The owner's private key file.
        #[key(always_written())]
        owner_key: String = DEFAULT_OWNER_KEY,
        /// Whether clients connect through SSH instead of the deployment port.
        deploy_over_ssh: bool = false,
        /// The nodes, in the order in which they were added.
        nodes: Vec<InventoryNode>,
    }
}

keys! {
    /// A node that `verwalter setup` has set up.
    pub struct InventoryNode {
        /// The node's host name.
        name: String,
        /// The destination for `ssh`.
        ssh: String,
        /// The name or address at which the workstation reaches the node.
        address: String,
        /// The node's own IP addresses.
        ips: Vec<String>,
        /// Free space in `/var/lib` when the node was added.
        free_gib: u32 = 0,
    }
}

impl ClusterInventory {
    /// Reads the inventory of `directory`. Without the file, it has no nodes.
    pub fn read(directory: &Path) -> Result<ClusterInventory, String> {
        let path = directory.join(NODES_FILE);
        if !path.exists() {
            return Ok(ClusterInventory::default());
        }
        common::config::load(&path, &ClusterInventory::KIND).map_err(|problems| problems.first_line())
    }

    /// Adds `node`, or updates the node of the same name.
    pub fn record(&mut self, node: InventoryNode) {
        match self.nodes.iter_mut().find(|known| known.name == node.name) {
            // Free space changes constantly, and must not cause a change in git on every run.
            Some(known) => {
                *known = InventoryNode {
                    free_gib: known.free_gib,
                    ..node
                }
            }
            None => self.nodes.push(node),
        }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.destination(node)).collect()
    }

    /// Returns whether one of `destinations` names a node, by SSH or by its plain address.
    pub fn has_any_of(&self, destinations: &[String]) -> bool {
        self.nodes.iter().any(|node| {
            destinations.contains(&ssh_destination(&node.ssh)) || destinations.contains(&node.address)
        })
    }

    /// Returns the destinations of the nodes at these plain addresses, or `None` if any address is unknown.
    pub fn destinations_of(&self, addresses: &[String]) -> Option<Vec<String>> {
        let node_at = |address: &String| self.nodes.iter().find(|node| node.address == *address);
        addresses
            .iter()
            .map(|address| Some(self.destination(node_at(address)?)))
            .collect()
    }

    fn destination(&self, node: &InventoryNode) -> String {
        if self.deploy_over_ssh {
            ssh_destination(&node.ssh)
        } else {
            node.address.clone()
        }
    }

    /// Uses the key file at `path`. It is recorded relative to the home directory, if possible.
    pub fn set_owner_key(&mut self, path: &str) -> Result<(), String> {
        let path = std::path::absolute(path).map_err(|e| format!("--key {path:?}: {e}"))?;
        self.owner_key = match home().ok().and_then(|home| path.strip_prefix(home).ok()) {
            Some(relative) => format!("~/{}", relative.display()),
            None => path.display().to_string(),
        };
        Ok(())
    }

    pub fn owner_key_path(&self) -> Result<PathBuf, String> {
        match self.owner_key.strip_prefix("~/") {
            Some(relative) => Ok(home()?.join(relative)),
            None => Ok(PathBuf::from(&self.owner_key)),
        }
    }

    pub fn load_owner_key(&self) -> Result<Ed25519PrivateKey, String> {
        file::load_user_key(&self.owner_key_path()?).map_err(|e| {
            format!(
                "cannot use the owner key {}: {e}; to use another private key, pass --key FILE. If it is lost, \
                 run `verwalter setup --replace-owner-key`",
                self.owner_key
            )
        })
    }
}

pub fn home() -> Result<PathBuf, String> {
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
    home.map(PathBuf::from)
        .ok_or_else(|| "the environment variable HOME is not set; set it to your home directory".into())
}

/// Returns the directory that has a symlink to each known cluster.
pub fn registry() -> Result<PathBuf, String> {
    Ok(home()?.join(".config/verwalter/clusters"))
}

/// Returns the directory of each known cluster, by name.
pub fn known_clusters() -> BTreeMap<String, PathBuf> {
    let links = registry().into_iter().flat_map(fs::read_dir).flatten().flatten();
    links
        .filter_map(|link| {
            Some((
                link.file_name().into_string().ok()?,
                fs::read_link(link.path()).ok()?,
            ))
        })
        .collect()
}

/// Returns the `known_hosts` file of a cluster directory, if it has one.
pub fn pinned_host_keys(directory: &Path) -> Option<PathBuf> {
    Some(directory.join("known_hosts")).filter(|path| path.exists())
}

/// Connects to the nodes that `--to` names. Plain addresses of a known cluster that uses SSH stand for their SSH
/// destinations, so that scripts from before the encrypted transport also work with a new cluster.
pub fn connect(
    destinations: &[String],
    key_file: &Path,
    known_hosts: Option<&Path>,
) -> Result<ClusterConnection, String> {
    let matches = Vec::from_iter(known_clusters().into_values().filter_map(|directory| {
        let inventory = ClusterInventory::read(&directory).ok()?;
        Some((
            inventory.destinations_of(destinations)?,
            pinned_host_keys(&directory),
        ))
    }));
    match matches.as_slice() {
        [(translated, pinned_keys)] if translated != destinations => {
            ClusterConnection::open(translated, key_file, known_hosts.or(pinned_keys.as_deref()))
        }
        _ => ClusterConnection::open(destinations, key_file, known_hosts),
    }
}
