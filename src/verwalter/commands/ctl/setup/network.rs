//! Checks the `--network` option against this node's IP addresses, and picks the address that other nodes
//! should use to join this node.

use std::net::IpAddr;

use cluster::subnet::{IpSubnet, is_public};
use sys::interfaces;

/// Name prefixes of the bridge interfaces that container and VM managers create. Other nodes cannot reach the
/// private addresses of these interfaces.
const HOST_ONLY_INTERFACES: [&str; 10] = [
    "docker", "br-", "podman", "cni", "lxcbr", "lxdbr", "incusbr", "virbr", "app-", "wg-apps",
];

/// Returns whether the addresses of `interface` are unusable for traffic between nodes.
pub fn is_host_only(interface: &str) -> bool {
    HOST_ONLY_INTERFACES
        .iter()
        .any(|prefix| interface.starts_with(prefix))
}

/// Returns the address at which other nodes should reach this node, if there is one. Fails if this node has
/// no address in `networks`.
pub fn advertised_address(networks: &[IpSubnet]) -> Result<Option<IpAddr>, String> {
    let all = interfaces::named_addresses().map_err(|e| {
        format!(
            "cannot list the addresses of this node: {e}; check that no seccomp filter or security \
             module blocks netlink sockets"
        )
    })?;
    match preferred_address(&all, networks) {
        None if !networks.is_empty() => Err(format!(
            "this node has no address in the cluster network {}; connect it to that network first",
            IpSubnet::list(networks)
        )),
        address => Ok(address),
    }
}

/// Picks this node's best address in `networks` from `all`, the list of interface names and addresses.
/// Prefers real interfaces to container bridges, then private to public addresses, then IPv4 to IPv6.
fn preferred_address(all: &[(String, IpAddr)], networks: &[IpSubnet]) -> Option<IpAddr> {
    let is_link_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    all.iter()
        .filter(|(_, ip)| !ip.is_loopback() && !is_link_local(ip) && IpSubnet::allow(networks, *ip))
        .min_by_key(|(name, ip)| (is_host_only(name), is_public(*ip), ip.is_ipv6()))
        .map(|(_, ip)| *ip)
}

/// Returns a warning if the cluster's traffic would use the public IP address `address`.
pub fn public_address_warning(address: IpAddr) -> Option<String> {
    is_public(address).then(|| {
        format!("Warning: {address} is a public address, and cluster traffic is not encrypted. Use a private network or a VPN, with --network CIDR")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_address_of_a_real_interface_is_preferred() {
        let all = [
            ("lo", "127.0.0.1"),
            ("eth0", "fe80::1"),
            ("eth0", "203.0.113.5"),
            ("docker0", "172.17.0.1"),
            ("wg0", "fd00::5"),
            ("eth1", "10.1.0.5"),
        ]
        .map(|(name, ip)| (name.to_string(), ip.parse().unwrap()));
        let preferred = |count: usize, networks: &[&str]| {
            let networks: Vec<IpSubnet> = networks.iter().map(|text| text.parse().unwrap()).collect();
            preferred_address(&all[..count], &networks).map(|ip| ip.to_string())
        };
        assert_eq!(preferred(6, &[]).unwrap(), "10.1.0.5");
        assert_eq!(preferred(4, &[]).unwrap(), "203.0.113.5");
        assert_eq!(preferred(6, &["fd00::/64"]).unwrap(), "fd00::5");
        assert_eq!(preferred(6, &["10.2.0.0/16"]), None);
        assert_eq!(preferred(2, &[]), None);
    }
}
