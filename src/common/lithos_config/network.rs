//! Schema of the network settings in a sandbox file.

use std::fmt;
use std::net::IpAddr;

use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

use crate::config::ConfigValueSchema;
use crate::config::keys::{HasConfigSchema, keys};

keys! {
    /// Gives every container in the sandbox its own network namespace, attached to a bridge.
    pub struct BridgedNetworkConfig {
        /// Name of an existing bridge on the host.
        bridge: String,
        /// Subnet that contains the container addresses. Containers use its prefix length.
        network: IpNetwork,
        /// Default gateway. Without it, containers have no default route.
        default_gateway: Option<IpAddr>,
        /// Command that runs as host root in the container's network namespace before the container's process starts.
        after_setup_command: Vec<String>,
    }
}

/// An IP subnet in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpNetwork {
    /// Any address in the subnet.
    pub ip: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
}

impl HasConfigSchema for IpAddr {
    const KIND: ConfigValueSchema = ConfigValueSchema::IpAddress;
}

impl HasConfigSchema for IpNetwork {
    const KIND: ConfigValueSchema = ConfigValueSchema::IpNetwork;
}

impl IpNetwork {
    /// Parses `IP/PREFIX`, or a bare `IP` as a single-address network.
    pub fn parse(text: &str) -> Option<IpNetwork> {
        let (ip, prefix) = match text.split_once('/') {
            Some((ip, prefix)) => (ip.parse().ok()?, prefix.parse().ok()?),
            None => {
                let ip: IpAddr = text.parse().ok()?;
                (ip, address_bits(ip))
            }
        };
        (prefix <= address_bits(ip)).then_some(IpNetwork { ip, prefix })
    }

    /// Returns `true` if `ip` is in the subnet.
    pub fn contains(&self, ip: IpAddr) -> bool {
        address_bits(ip) == address_bits(self.ip)
            && leading_bits(ip, self.prefix) == leading_bits(self.ip, self.prefix)
    }

    /// Returns `true` if `ip` cannot be assigned because it is the network address or the IPv4 broadcast
    /// address. Subnets with one or two addresses reserve neither (RFC 3021, RFC 6164).
    pub fn is_reserved(&self, ip: IpAddr) -> bool {
        let host_bits = u32::from(address_bits(ip).saturating_sub(self.prefix));
        let host_mask = u128::MAX.checked_shr(128 - host_bits).unwrap_or(0);
        let host_part = leading_bits(ip, address_bits(ip)) & host_mask;
        host_bits > 1 && (host_part == 0 || ip.is_ipv4() && host_part == host_mask)
    }
}

/// Returns the length of `ip` in bits.
fn address_bits(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}

/// Returns the leading `prefix` bits of `ip`, shifted to the low end.
fn leading_bits(ip: IpAddr, prefix: u8) -> u128 {
    let number = match ip {
        IpAddr::V4(ip) => u128::from(u32::from(ip)),
        IpAddr::V6(ip) => u128::from(ip),
    };
    let rest = u32::from(address_bits(ip).saturating_sub(prefix));
    number.checked_shr(rest).unwrap_or(0)
}

impl<'de> Deserialize<'de> for IpNetwork {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<IpNetwork, D::Error> {
        let text = String::deserialize(d)?;
        IpNetwork::parse(&text)
            .ok_or_else(|| D::Error::custom("invalid network; expected ADDRESS/PREFIX, such as 10.0.0.0/24"))
    }
}

impl Serialize for IpNetwork {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl fmt::Display for IpNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}
