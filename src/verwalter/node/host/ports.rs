//! The ports on which a node accepts traffic.

use serde_derive::{Deserialize, Serialize};

use self::TransportProtocol::{Tcp, Udp};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransportProtocol {
    Tcp,
    Udp,
}

impl TransportProtocol {
    pub fn name(self) -> &'static str {
        match self {
            Tcp => "tcp",
            Udp => "udp",
        }
    }
}

/// A port on which nodes accept traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodePort {
    pub protocol: TransportProtocol,
    pub number: u16,
}

/// Every port that a node opens to the other nodes, with the prefix of the name of the program that uses it.
pub const NODE_PORTS: [(NodePort, &str); 8] = [
    (NodePort::new(Tcp, 80), "caddy"),
    (NodePort::new(Tcp, 443), "caddy"),
    (NodePort::new(Tcp, 8379), "verwalter"),
    (NodePort::new(Tcp, 8380), "verwalter"),
    (NodePort::new(Tcp, 22682), "cantal"),
    (NodePort::new(Udp, 8379), "verwalter"),
    (NodePort::new(Udp, 22682), "cantal"),
    (NodePort::new(Udp, 51820), "wireguard"),
];

impl NodePort {
    pub(crate) const fn new(protocol: TransportProtocol, number: u16) -> NodePort {
        NodePort { protocol, number }
    }

    pub fn all() -> impl Iterator<Item = NodePort> {
        NODE_PORTS.into_iter().map(|(port, _)| port)
    }

    /// Returns whether the port belongs to Caddy, which serves the whole internet.
    pub fn is_public(self) -> bool {
        NODE_PORTS.contains(&(self, "caddy"))
    }

    /// Returns whether a cluster without applications works even if this port is blocked.
    pub fn is_only_for_applications(self) -> bool {
        self.is_public() || NODE_PORTS.contains(&(self, "wireguard"))
    }
}
