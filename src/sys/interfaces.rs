//! Lists the IP addresses of this host's network interfaces, using getifaddrs(3).

use std::io;
use std::net::IpAddr;

/// Returns the addresses of all interfaces that are up, in kernel order and without duplicates.
pub fn addresses() -> io::Result<Vec<IpAddr>> {
    let mut collected = Vec::new();
    for (_, ip) in named_addresses()? {
        if !collected.contains(&ip) {
            collected.push(ip);
        }
    }
    Ok(collected)
}

/// Returns the interface name and address for every address of an interface that is up.
pub fn named_addresses() -> io::Result<Vec<(String, IpAddr)>> {
    let mut collected = Vec::new();
    for interface in nix::ifaddrs::getifaddrs()? {
        if !interface.flags.contains(nix::net::if_::InterfaceFlags::IFF_UP) {
            continue;
        }
        let Some(address) = interface.address else {
            continue;
        };
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        let v6 = address.as_sockaddr_in6().map(|a| IpAddr::from(a.ip()));
        collected.extend(v4.or(v6).map(|ip| (interface.interface_name, ip)));
    }
    Ok(collected)
}

#[cfg(test)]
mod tests {
    #[test]
    fn includes_loopback_address() {
        let addresses = super::addresses().unwrap();
        assert!(addresses.contains(&[127, 0, 0, 1].into()), "{addresses:?}");
    }
}
