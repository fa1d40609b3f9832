//! The requests that a workstation sends to the relay as an ssh command, and the relay's greeting.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};

pub const REQUEST_PREFIX: &str = "verwalter-relay-v1 ";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RelayRequest<'a> {
    /// Sends a [`RelayGreeting`] as one line of JSON. Any further output means that the node has stopped
    /// serving as an entry node. The session ends when the client closes its input.
    Hello,
    /// Records a login to the web UI, or fails if the key has no access to it.
    Login,
    /// Connects the session to a service. `node` is the name or the cluster address of a member.
    Connect { node: &'a str, service: RelayService },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RelayService {
    Deploy,
    Ssh,
    /// The daemon's API and web UI.
    Console,
}

impl RelayService {
    pub fn name(self) -> &'static str {
        match self {
            RelayService::Deploy => "deploy",
            RelayService::Ssh => "ssh",
            RelayService::Console => "console",
        }
    }
}

impl RelayRequest<'_> {
    pub fn parse(text: &str) -> Option<RelayRequest<'_>> {
        match Vec::from_iter(text.strip_prefix(REQUEST_PREFIX)?.split(' '))[..] {
            ["hello"] => Some(RelayRequest::Hello),
            ["login"] => Some(RelayRequest::Login),
            ["connect", node, name] if is_node_name(node) => {
                let services = [RelayService::Deploy, RelayService::Ssh, RelayService::Console];
                let service = services.into_iter().find(|service| service.name() == name)?;
                Some(RelayRequest::Connect { node, service })
            }
            _ => None,
        }
    }
}

impl fmt::Display for RelayRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REQUEST_PREFIX)?;
        match self {
            RelayRequest::Hello => f.write_str("hello"),
            RelayRequest::Login => f.write_str("login"),
            RelayRequest::Connect { node, service } => write!(f, "connect {node} {}", service.name()),
        }
    }
}

/// Returns whether `text` is a host name or an IP address, and therefore safe in a shell command or a file name.
pub fn is_node_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-:".contains(c))
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RelayGreeting {
    /// The name of the entry node.
    pub node: String,
    /// The name of the client's key.
    pub user: String,
    /// A token that identifies the key to the daemons. They check the key's rights on each request.
    pub login: String,
    /// The other nodes, by name.
    pub peers: BTreeMap<String, RelayPeer>,
    pub console_domain: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RelayPeer {
    pub address: IpAddr,
    pub ssh_port: Option<u16>,
    /// The node's public SSH keys. Empty if the cluster has no member list.
    pub host_keys: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_services_and_plain_node_names_are_accepted() {
        for words in [
            "hello",
            "login",
            "connect beta ssh",
            "connect fd00::2 deploy",
            "connect a.b console",
        ] {
            let text = format!("verwalter-relay-v1 {words}");
            assert_eq!(RelayRequest::parse(&text).unwrap().to_string(), text);
        }
        for words in [
            "",
            "hello again",
            "connect beta 5432",
            "connect  ssh",
            "connect a;b ssh",
        ] {
            assert_eq!(RelayRequest::parse(&format!("{REQUEST_PREFIX}{words}")), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_request_is_refused_or_parsed_exactly(
            words in ".*|(hello|login|connect) ([a-z0-9.:-]{0,8}|.{0,4}) (ssh|deploy|console|.{0,4})",
        ) {
            for text in [format!("{REQUEST_PREFIX}{words}"), words] {
                if let Some(request) = RelayRequest::parse(&text) {
                    assert_eq!(request.to_string(), text);
                }
            }
        }
    }
}
