//! Refuses clients and nodes whose programs are too old.
//!
//! A node that is too old stays in the cluster and keeps its services. The other nodes report it as an error, and refuse
//! new deployments until it is upgraded. Rollbacks, restarts and key revocations remain possible.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};

/// The oldest version whose nodes form a cluster with this one.
const OLDEST_SUPPORTED: &str = "0.17";

/// The oldest version whose clients use today's protocol. Raise it with every change that such a client would
/// misread, and then delete [`DNS_FLAG`] and the field `nodes_before_0_16`.
const OLDEST_CLIENT: &str = "0.17";

/// A field in the description of a running release. Without it, a client of 0.17 plans for nodes that lack DNS.
pub const DNS_FLAG: &str = "supports_dns";

/// The value of the variable `rules` in a new release. A release without it is one of 0.11.
pub const RELEASE_MARKER: &str = "0.18";

/// Nodes that report no version are too old as well.
pub fn is_supported(version: &str) -> bool {
    is_at_least(version, OLDEST_SUPPORTED)
}

/// Returns whether a node with `version` keeps the current secrets in a restore, and can retire the secrets key. A release
/// with such `rules` lists the secrets of its images.
pub fn protects_replaced_secrets(version: &str) -> bool {
    is_at_least(version, "0.18")
}

fn is_at_least(version: &str, minimum: &str) -> bool {
    let numbers = |text: &str| Vec::from_iter(text.split('.').map_while(|part| part.parse::<u32>().ok()));
    numbers(version) >= numbers(minimum)
}

/// The commands leave the owner key to the user, because a signature proves nothing if the node also supplies the key.
pub fn check_client(version: &str) -> Result<(), String> {
    if is_at_least(version, OLDEST_CLIENT) {
        return Ok(());
    }
    Err(format!(
        "the cluster needs vagga and verwalter {OLDEST_CLIENT} or later, also on CI runners. To install the cluster's \
         signed tools, run these commands in an empty directory:\n  \
         ssh -i KEY -o UserKnownHostsFile=KNOWN_HOSTS -o HostKeyAlias=verwalter-node app@NODE tools | tar -x\n  \
         ssh-keygen -Y verify -f <(echo owner OWNER_KEY) -I owner -n verwalter-tools -s SHA256SUMS.sig < SHA256SUMS &&\n    \
         sha256sum --check SHA256SUMS && sudo ./install.sh\n\
         KEY, KNOWN_HOSTS and NODE are your settings deploy-key, deploy-known-hosts and deploy-to. OWNER_KEY is the \
         public key of the cluster's owner."
    ))
}

/// Fails with the upgrade step unless `outdated`, the names of the nodes that are too old, is empty.
pub fn check_nodes(outdated: impl IntoIterator<Item = impl ToString>) -> Result<(), String> {
    let names = Vec::from_iter(outdated.into_iter().map(|name| name.to_string()));
    if names.is_empty() {
        return Ok(());
    }
    let nodes = names.join(", ");
    Err(format!(
        "verwalter on {nodes} is older than {OLDEST_SUPPORTED}; first upgrade to {OLDEST_SUPPORTED} through consecutive \
         versions, with `verwalter setup` of each version"
    ))
}

/// The nodes that are too old, as a part of the preflight response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutdatedNodes {
    /// `None` if the responding node is one of them. Nodes before 0.17 decrypt only secrets with a plain hash.
    #[serde(rename = "plain_hash_nodes")]
    names: Option<BTreeSet<String>>,
    /// A client of 0.17 checks this list instead.
    nodes_before_0_16: BTreeSet<String>,
}

impl OutdatedNodes {
    pub fn new(names: BTreeSet<String>) -> OutdatedNodes {
        OutdatedNodes {
            names: Some(names.clone()),
            nodes_before_0_16: names,
        }
    }

    /// Fails if `node`, which has sent the response, is too old.
    pub fn check_sender(&self, node: &str) -> Result<(), String> {
        check_nodes(self.names.is_none().then_some(node))
    }

    /// Fails if a peer of the responding node is too old.
    pub fn check_peers(&self) -> Result<(), String> {
        check_nodes(self.names.iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::distribution::messages::DeployPreflightResponse;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for version in ["0.17.0", "0.100.0", "1.0.0", env!("CARGO_PKG_VERSION")] {
            assert!(
                is_supported(version) && check_client(version).is_ok(),
                "{version}"
            );
        }
        for version in ["", "unknown", "0.9.0", "0.16.7"] {
            assert!(
                !is_supported(version) && check_client(version).is_err(),
                "{version}"
            );
        }
    }

    #[test]
    fn a_refused_client_gets_the_commands_of_the_manual() {
        let manual = sys::testing::repository_root().join("docs/access.md");
        let manual = std::fs::read_to_string(manual)
            .unwrap()
            .replace("~/.ssh/ci", "KEY")
            .replace("~/shop-known-hosts", "KNOWN_HOSTS")
            .replace("app@alpha", "app@NODE");
        let error = check_client("0.16.0").unwrap_err();
        let commands = Vec::from_iter(error.lines().filter_map(|line| line.strip_prefix("  ")));
        assert_eq!(commands.len(), 3, "{error}");
        for command in commands {
            assert!(manual.contains(command), "{command}");
        }
    }

    #[test]
    fn the_preflight_response_reveals_old_nodes() {
        let parse = |json| {
            serde_json::from_value::<DeployPreflightResponse>(json)
                .unwrap()
                .outdated
        };
        let error = parse(json!({"nodes_before_0_16": []})).check_sender("alpha");
        assert!(
            error
                .unwrap_err()
                .contains("on alpha is older than 0.17; first upgrade")
        );
        let mixed = parse(json!({"plain_hash_nodes": ["beta", "gamma"]}));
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
        for field in ["nodes_before_0_16", "plain_hash_nodes"] {
            assert_eq!(sent[field], json!([]));
        }
    }
}
