//! Finds the ports that a firewall blocks between two nodes, and formats the rules that open them.
//!
//! Both nodes run a [`PortProbe`] towards each other. One of them is a command-line tool, which fetches the
//! other's report from `POST /v1/port_check` and compares the two.
//!
//! Ports 80 and 443 are checked only while a program listens on them. The printed rules assume that the receiving
//! node blocks the traffic, and that its nftables chain is `inet filter input`, as on Debian. A node that has
//! failed within the last 20 seconds looks like one that blocks everything.

mod probe;
mod rules;

pub use self::probe::{PortProbe, PortProbeReport};
pub use self::rules::{BlockedPorts, PortCheckHost, firewall_commands, firewall_rules};
pub use crate::host::ports::{NODE_PORTS, NodePort, TransportProtocol};
