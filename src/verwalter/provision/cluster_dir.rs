//! The owner's `cluster/` directory. Its subdirectories are the configuration that is deployed. Its file
//! `nodes.yaml` records the nodes, and stays on the workstation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{write_file, yaml_list, yaml_string};
use crate::cluster::api_client::parse_json_response;
use crate::config::keys::{keys, HasConfigSchema};
use crate::http::{HttpMethod, OutgoingHttpRequest};
use crate::secrets::{file, Ed25519PrivateKey};
use crate::sys::time::UnixTime;
use crate::verwalter::distribution::auth;
use crate::verwalter::distribution::manifest::CONFIGURATION;
use crate::verwalter::distribution::messages::DeployPreflightResponse;
use crate::verwalter::transport::destination::ssh_destination;
use crate::verwalter::transport::ClusterConnection;

pub const DEFAULT_DIRECTORY: &str = "cluster";
const NODES_FILE: &str = "nodes.yaml";
const DEFAULT_OWNER_KEY: &str = "~/.config/verwalter/owner";
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(5);
/// A relayed request first starts a session on the node, and SSH itself detects a dead node.
const RELAYED_PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(30);

keys! {
    /// The content of `nodes.yaml`.
    pub struct ClusterInventory {
        /// The owner's private key file.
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
            return Ok(ClusterInventory {
                owner_key: DEFAULT_OWNER_KEY.into(),
                deploy_over_ssh: false,
                nodes: Vec::new(),
            });
        }
        crate::config::load(&path, &ClusterInventory::KIND).map_err(|problems| problems.first_line())
    }

    pub fn write(&self, directory: &Path) -> Result<(), String> {
        let mut text = format!(
            "# Written by `verwalter setup`. This directory contains no secrets; keep it in git.\n\
             owner-key: {}\n{}nodes:\n",
            yaml_string(&self.owner_key),
            // Earlier releases reject this key.
            if self.deploy_over_ssh {
                "deploy-over-ssh: true\n"
            } else {
                ""
            }
        );
        for node in &self.nodes {
            let [name, ssh, address] = [&node.name, &node.ssh, &node.address].map(|text| yaml_string(text));
            text += &format!(
                "- name: {name}\n  ssh: {ssh}\n  address: {address}\n  ips: {}\n  free-gib: {}\n",
                yaml_list(&node.ips),
                node.free_gib
            );
        }
        write_file(&directory.join(NODES_FILE), &text, 0o644)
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
        let address = |node: &InventoryNode| {
            if self.deploy_over_ssh {
                ssh_destination(&node.ssh)
            } else {
                node.address.clone()
            }
        };
        self.nodes.iter().map(address).collect()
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
                "cannot use the owner key {}: {e}; to use another private key, pass --key FILE",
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

/// Requests the active configuration from the first node that accepts the owner's `key`.
pub fn fetch_configuration(
    connection: &ClusterConnection,
    key: &Ed25519PrivateKey,
) -> Result<DeployPreflightResponse, String> {
    fetch_preflight(connection, key, CONFIGURATION)
}

pub fn fetch_preflight(
    connection: &ClusterConnection,
    key: &Ed25519PrivateKey,
    application: &str,
) -> Result<DeployPreflightResponse, String> {
    fetch_json(connection, key, &format!("/v1/terms/{application}"))
}

pub fn fetch_json<T: serde::de::DeserializeOwned>(
    connection: &ClusterConnection,
    key: &Ed25519PrivateKey,
    path: &str,
) -> Result<T, String> {
    let timeout = connection
        .ssh()
        .map_or(PREFLIGHT_TIMEOUT, |_| RELAYED_PREFLIGHT_TIMEOUT);
    let mut client = connection.client(timeout)?;
    let mut request = |address| {
        let authorization = auth::sign_request(key, "GET", path, &[], UnixTime::now());
        let call = OutgoingHttpRequest::new(HttpMethod::Get, address, path)
            .header("Authorization", &authorization.unwrap_or_default())
            .idle_timeout(timeout);
        let response = client.send_and_wait(call).map_err(|e| match connection.ssh() {
            Some(_) => e.to_string(),
            None => format!("{e}; check that the node is up and that its TCP port 8380 is open to this host"),
        })?;
        serde_json::from_value(parse_json_response(response)?).map_err(|e| format!("{address}: {e}"))
    };
    let mut error = "no node is known; run `verwalter setup USER@HOST`, or pass --to ADDRESS".to_string();
    for address in connection.addresses() {
        match request(address) {
            Ok(response) => return Ok(response),
            Err(e) => error = e,
        }
    }
    Err(error)
}
