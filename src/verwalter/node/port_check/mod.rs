//! Finds the ports that a firewall blocks between two nodes, and formats the rules that open them.
//!
//! Both nodes run a [`PortProbe`] towards each other. One of them is a command-line tool, which fetches the
//! other's report from `POST /v1/port_check` and compares the two.

mod probe;
mod rules;

pub use self::probe::{PortProbe, PortProbeReport};
pub use self::rules::{firewall_commands, firewall_rules, BlockedPorts, PortCheckHost};
pub use crate::host::ports::{NodePort, TransportProtocol, NODE_PORTS};
