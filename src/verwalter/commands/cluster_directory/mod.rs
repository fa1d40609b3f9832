//! The owner's `cluster/` directory. Its subdirectories are the configuration that is deployed. Its file
//! `nodes.yaml` records the nodes, and stays on the workstation.

pub mod apply;
pub mod clusters;
pub mod key_files;
mod plan;
pub mod revocation;
pub mod sandbox;
pub mod vagga_settings;
pub mod yaml_edit;

use std::path::Path;
use std::time::Duration;

use cluster::api_client::parse_json_response;
use cluster::http::HttpMethod;
use common::config::write::to_yaml;
use common::secrets::Ed25519PrivateKey;
use verwalter_model::distribution::auth;
use verwalter_model::distribution::manifest::CONFIGURATION;
use verwalter_model::distribution::messages::DeployPreflightResponse;
use verwalter_node::host::files::write_file;

use crate::inventory::{ClusterInventory, NODES_FILE};
use crate::transport::ClusterConnection;

pub const DEFAULT_DIRECTORY: &str = "cluster";
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(5);
/// A relayed request first starts a session on the node, and SSH itself detects a dead node.
const RELAYED_PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(30);

impl ClusterInventory {
    pub fn write(&self, directory: &Path) -> Result<(), String> {
        let header = "# Written by `verwalter setup`. This directory contains no secrets; keep it in git.\n";
        let text = header.to_owned() + &to_yaml(self)?;
        write_file(&directory.join(NODES_FILE), &text, 0o644)
    }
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
    let preflight: DeployPreflightResponse =
        fetch_json(connection, key, &format!("/v1/terms/{application}"))?;
    preflight.outdated.check_sender(&preflight.node)?;
    Ok(preflight)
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
        let call = auth::signed_request(key, HttpMethod::Get, address, path, &[]).idle_timeout(timeout);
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
