//! Refuses clients and nodes whose programs are too old.
//!
//! A node that is too old stays in the cluster and keeps its services. The other nodes report it as an error, and refuse
//! new deployments until it is upgraded. Rollbacks, restarts and key revocations remain possible.

use std::collections::BTreeSet;

use cluster::http::ReceivedHttpResponse;
use serde_derive::{Deserialize, Serialize};

use crate::distribution::auth::AUTH_SCHEME;

/// The oldest version whose clients and nodes work with this one.
const OLDEST_SUPPORTED: &str = "0.16";

/// The oldest version whose nodes decrypt a secret without its plain hash.
const KEYED_FINGERPRINTS: &str = "0.17";

/// The oldest version whose nodes run a DNS server in each container, and read the aliases of a release.
const CONTAINER_DNS: &str = "0.17";

/// Programs that report no version are too old as well.
pub fn is_supported(version: &str) -> bool {
    is_at_least(version, OLDEST_SUPPORTED)
}

pub fn reads_keyed_fingerprints(version: &str) -> bool {
    is_at_least(version, KEYED_FINGERPRINTS)
}

pub fn supports_dns(version: &str) -> bool {
    is_at_least(version, CONTAINER_DNS)
}

fn is_at_least(version: &str, minimum: &str) -> bool {
    let numbers = |text: &str| Vec::from_iter(text.split('.').map_while(|part| part.parse::<u32>().ok()));
    numbers(version) >= numbers(minimum)
}

pub fn check_client(version: &str) -> Result<(), String> {
    if is_supported(version) {
        return Ok(());
    }
    Err(format!(
        "the cluster needs vagga and verwalter {OLDEST_SUPPORTED} or later; upgrade them to {} on this computer, and \
         on all other workstations and CI runners",
        env!("CARGO_PKG_VERSION")
    ))
}

/// Fails with the upgrade step unless `outdated`, the names of the nodes that are too old, is empty.
pub fn check_nodes(outdated: impl IntoIterator<Item = impl ToString>) -> Result<(), String> {
    let names = Vec::from_iter(outdated.into_iter().map(|name| name.to_string()));
    if names.is_empty() {
        return Ok(());
    }
    Err(outdated_error(&names.join(", ")))
}

pub fn outdated_error(nodes: &str) -> String {
    format!(
        "verwalter on {nodes} is older than {OLDEST_SUPPORTED}; first upgrade to {OLDEST_SUPPORTED} through consecutive \
         versions, with `verwalter setup` of each version"
    )
}

/// Fails if `node` lacks a route of the deployment API. It then expects a peer, and asks for the cluster key.
pub fn check_route(node: impl ToString, response: &ReceivedHttpResponse) -> Result<(), String> {
    let scheme = response.headers.get("www-authenticate");
    check_nodes((response.status == 401 && scheme != Some(AUTH_SCHEME.trim_end())).then_some(node))
}

/// The nodes that are too old, as a part of the preflight response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutdatedNodes {
    /// `None` if the responding node is one of them.
    nodes_before_0_16: Option<BTreeSet<String>>,
    // Only clients of 0.16 read the other fields. They take a node without these fields for an old one.
    nodes_before_0_14: BTreeSet<String>,
    nodes_before_0_13: BTreeSet<String>,
    nodes_before_0_12: BTreeSet<String>,
    outdated_nodes: BTreeSet<String>,
    accepts_zstd: bool,
}

impl OutdatedNodes {
    pub fn new(names: BTreeSet<String>) -> OutdatedNodes {
        OutdatedNodes {
            nodes_before_0_16: Some(names),
            accepts_zstd: true,
            ..OutdatedNodes::default()
        }
    }

    /// Fails if `node`, which has sent the response, is too old.
    pub fn check_sender(&self, node: &str) -> Result<(), String> {
        check_nodes(self.nodes_before_0_16.is_none().then_some(node))
    }

    /// Fails if a peer of the responding node is too old.
    pub fn check_peers(&self) -> Result<(), String> {
        check_nodes(self.nodes_before_0_16.iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::distribution::messages::DeployPreflightResponse;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for version in ["0.16.0", "0.100.0", "1.0.0", env!("CARGO_PKG_VERSION")] {
            assert_eq!(check_client(version), Ok(()));
        }
        for version in ["", "unknown", "0.9.0", "0.15.7"] {
            assert!(check_client(version).unwrap_err().contains("CI runners"));
        }
        assert!(reads_keyed_fingerprints(env!("CARGO_PKG_VERSION")) && !reads_keyed_fingerprints("0.16.9"));
    }

    #[test]
    fn the_preflight_response_reveals_old_nodes() {
        let parse = |json| {
            serde_json::from_value::<DeployPreflightResponse>(json)
                .unwrap()
                .outdated
        };
        let error = parse(json!({"nodes_before_0_14": []})).check_sender("alpha");
        assert!(
            error
                .unwrap_err()
                .contains("on alpha is older than 0.16; first upgrade")
        );
        let mixed = parse(json!({"nodes_before_0_16": ["beta", "gamma"]}));
        assert_eq!(mixed.check_sender("alpha"), Ok(()));
        assert!(
            mixed
                .check_peers()
                .unwrap_err()
                .contains("on beta, gamma is older")
        );
    }

    #[test]
    fn the_preflight_response_has_the_fields_that_the_oldest_client_requires() {
        let sent = json!(DeployPreflightResponse {
            outdated: OutdatedNodes::new(BTreeSet::new()),
            ..DeployPreflightResponse::default()
        });
        for minor in [12, 13, 14, 16] {
            assert_eq!(sent[format!("nodes_before_0_{minor}")], json!([]));
        }
        assert_eq!(sent["outdated_nodes"], json!([]));
        assert_eq!(sent["accepts_zstd"], true);
    }
}
