//! Validates an application's network, bridge name and domains.
//!
//! These values end up in a Caddyfile, nftables rules and command lines. They are checked when a sandbox file
//! is read, and again when they arrive in a schedule.

use std::net::Ipv4Addr;

use common::application::process::is_process_name;

/// The prefix of an application's bridge name. It keeps a sandbox from naming one of the host's own interfaces.
const BRIDGE_PREFIX: &str = "app-";
/// The kernel's limit for the name of a network interface.
const MAX_BRIDGE_NAME_BYTES: usize = 15;
const MAX_DOMAIN_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

/// An application's /16 network, identified by its first two bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApplicationSubnet(u8, u8);

impl ApplicationSubnet {
    pub fn parse(text: &str) -> Result<ApplicationSubnet, String> {
        let address = text
            .strip_suffix("/16")
            .and_then(|address| address.parse::<Ipv4Addr>().ok());
        match address.map(|address| address.octets()) {
            Some([first, second, 0, 0]) => Ok(ApplicationSubnet(first, second)),
            _ => Err(format!(
                "invalid network {text:?}; an application needs an IPv4 /16 network such as 10.201.0.0/16"
            )),
        }
    }

    pub fn address(self, node_number: u8, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(self.0, self.1, node_number, host)
    }

    /// Returns the /24 network of one node.
    pub fn of_node(self, node_number: u8) -> String {
        format!("{}/24", self.address(node_number, 0))
    }

    pub fn contains(self, address: Ipv4Addr) -> bool {
        address.octets()[..2] == [self.0, self.1]
    }
}

impl std::fmt::Display for ApplicationSubnet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/16", self.address(0, 0))
    }
}

pub fn validate_bridge(bridge: &str) -> Result<(), String> {
    if is_process_name(bridge) && bridge.starts_with(BRIDGE_PREFIX) && bridge.len() <= MAX_BRIDGE_NAME_BYTES {
        return Ok(());
    }
    Err(format!(
        "invalid bridge name {bridge:?}; use at most {MAX_BRIDGE_NAME_BYTES} lowercase letters, digits, \
         \"-\" and \"_\", starting with {BRIDGE_PREFIX:?}"
    ))
}

/// Checks that `domain` is a lowercase host name.
pub fn validate_domain(domain: &str) -> Result<(), String> {
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.trim_matches('-') == label
            && label
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let is_address = domain.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.'));
    if domain.len() <= MAX_DOMAIN_BYTES && domain.split('.').all(is_label) && !is_address {
        return Ok(());
    }
    Err(format!(
        "invalid domain {domain:?}; use a lowercase host name such as shop.example.com, without a scheme or port"
    ))
}
