//! IP subnets in CIDR notation, and the distinction between private and public addresses.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

/// An IPv4 or IPv6 subnet, such as `10.1.0.0/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpSubnet {
    /// The network address. Its host bits are zero.
    address: IpAddr,
    prefix_len: u32,
}

impl IpSubnet {
    /// Parses the values of `--network`.
    pub fn parse_options(values: &[String]) -> Result<Vec<IpSubnet>, String> {
        values.iter().map(|text| IpSubnet::parse_option(text)).collect()
    }

    /// Parses a value of `--network`.
    pub fn parse_option(text: &str) -> Result<IpSubnet, String> {
        text.parse().map_err(|reason| format!("--network {reason}"))
    }

    /// Formats `subnets` as a comma-separated list for messages.
    pub fn list(subnets: &[IpSubnet]) -> String {
        let texts: Vec<String> = subnets.iter().map(IpSubnet::to_string).collect();
        texts.join(", ")
    }

    /// Returns true if `ip` is in one of `subnets`, or if `subnets` is empty.
    pub fn allow(subnets: &[IpSubnet], ip: IpAddr) -> bool {
        subnets.is_empty() || subnets.iter().any(|subnet| subnet.contains(ip))
    }

    /// Returns true for an IPv6 subnet.
    pub fn is_ipv6(&self) -> bool {
        self.address.is_ipv6()
    }

    /// Returns the /24 network of the mesh to which `address` belongs.
    pub fn of_mesh(address: Ipv4Addr) -> IpSubnet {
        IpSubnet {
            address: Ipv4Addr::from(address.to_bits() & !0xff).into(),
            prefix_len: 24,
        }
    }

    /// Returns the addresses that the nodes of a mesh in this network can have.
    pub fn mesh_addresses(self) -> impl Iterator<Item = Ipv4Addr> {
        (1..=254).filter_map(move |host| match self.address {
            IpAddr::V4(network) => Some((network.to_bits() | host).into()),
            IpAddr::V6(_) => None,
        })
    }

    pub fn overlaps(&self, other: &IpSubnet) -> bool {
        self.contains(other.address) || other.contains(self.address)
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        network_address(ip.to_canonical(), self.prefix_len) == Some(self.address)
    }
}

/// Clears the host bits of `ip`. Returns `None` if the prefix is longer than the address.
fn network_address(ip: IpAddr, prefix_len: u32) -> Option<IpAddr> {
    Some(match ip {
        IpAddr::V4(ip) => {
            let mask = u32::MAX.checked_shl(32_u32.checked_sub(prefix_len)?);
            IpAddr::V4((ip.to_bits() & mask.unwrap_or(0)).into())
        }
        IpAddr::V6(ip) => {
            let mask = u128::MAX.checked_shl(128_u32.checked_sub(prefix_len)?);
            IpAddr::V6((ip.to_bits() & mask.unwrap_or(0)).into())
        }
    })
}

impl FromStr for IpSubnet {
    type Err = String;

    /// Parses a subnet in CIDR notation. Host bits are ignored, so an address can be copied from the output
    /// of `ip address`.
    fn from_str(text: &str) -> Result<IpSubnet, String> {
        let subnet = text.split_once('/').and_then(|(ip, prefix_len)| {
            let prefix_len = prefix_len.parse().ok()?;
            let address = network_address(ip.parse().ok()?, prefix_len)?;
            Some(IpSubnet { address, prefix_len })
        });
        subnet.ok_or_else(|| format!("{text:?}: expected CIDR notation, such as 10.1.0.0/16 or fd00:1::/64"))
    }
}

impl fmt::Display for IpSubnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_len)
    }
}

impl serde::Serialize for IpSubnet {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for IpSubnet {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<IpSubnet, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// Parses the value of a daemon's `--mesh`.
pub fn parse_mesh_option(text: &str) -> Result<Ipv4Addr, String> {
    let address = text.parse().ok().filter(Ipv4Addr::is_private);
    address.ok_or_else(|| format!("--mesh {text}: expected a private IPv4 address, such as 10.200.0.1"))
}

/// Returns true if `ip` is routable on the internet. The non-routable ranges are RFC 1918, RFC 6598 (used by
/// VPNs such as Tailscale), and the unique local, link-local and loopback addresses.
pub fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_shared = matches!(ip.octets(), [100, 64..=127, ..]);
            !(ip.is_private() || is_shared || ip.is_link_local() || ip.is_loopback())
        }
        IpAddr::V6(ip) => !(ip.is_unique_local() || ip.is_unicast_link_local() || ip.is_loopback()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_contains_the_addresses_with_its_prefix() {
        for (subnet, ip, expected) in [
            ("10.1.0.0/16", "10.1.255.255", true),
            ("10.1.0.0/16", "10.2.0.0", false),
            ("10.1.2.3/16", "10.1.0.1", true),
            ("10.1.0.0/16", "::ffff:10.1.0.1", true),
            ("10.1.0.1/32", "10.1.0.1", true),
            ("10.1.0.1/32", "10.1.0.0", false),
            ("0.0.0.0/0", "203.0.113.1", true),
            ("0.0.0.0/0", "fd00::1", false),
            ("::/0", "10.1.0.1", false),
            ("fd00:1::/64", "fd00:1::ffff:1", true),
            ("fd00:1::/64", "fd00:1:0:1::1", false),
            ("fd00:1::/64", "10.1.0.1", false),
        ] {
            let subnets = [subnet.parse().unwrap()];
            assert_eq!(
                IpSubnet::allow(&subnets, ip.parse().unwrap()),
                expected,
                "{subnet} {ip}"
            );
        }
        assert_eq!(
            "10.1.2.3/16".parse::<IpSubnet>().unwrap().to_string(),
            "10.1.0.0/16"
        );
        for invalid in ["", "10.1.0.0", "10.1.0.0/33", "::/129", "eth0/24", "10.1.0.0/-1"] {
            assert!(invalid.parse::<IpSubnet>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn only_routable_addresses_are_public() {
        for ip in
            "10.0.0.1 172.31.0.1 192.168.0.1 100.64.0.1 127.1.2.3 ::1 fd00::1 ::ffff:10.0.0.1".split(' ')
        {
            assert!(!is_public(ip.parse().unwrap()), "{ip}");
        }
        for ip in "203.0.113.1 172.32.0.1 100.128.0.1 2001:db8::1".split(' ') {
            assert!(is_public(ip.parse().unwrap()), "{ip}");
        }
    }
}
