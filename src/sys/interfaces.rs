//! Addresses of this machine (getifaddrs(3)).

use std::io;
use std::net::IpAddr;

/// The addresses of all interfaces that are up, in the order of the kernel, each once.
pub fn addresses() -> io::Result<Vec<IpAddr>> {
    let mut found = Vec::new();
    for (_, ip) in named_addresses()? {
        if !found.contains(&ip) {
            found.push(ip);
        }
    }
    Ok(found)
}

/// The addresses of all interfaces that are up, each with the name of its interface.
pub fn named_addresses() -> io::Result<Vec<(String, IpAddr)>> {
    let mut found = Vec::new();
    for interface in nix::ifaddrs::getifaddrs()? {
        if !interface.flags.contains(nix::net::if_::InterfaceFlags::IFF_UP) {
            continue;
        }
        let Some(address) = interface.address else {
            continue;
        };
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        let v6 = address.as_sockaddr_in6().map(|a| IpAddr::from(a.ip()));
        found.extend(v4.or(v6).map(|ip| (interface.interface_name, ip)));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    #[test]
    fn loopback_is_among_them() {
        let addresses = super::addresses().unwrap();
        assert!(addresses.contains(&[127, 0, 0, 1].into()), "{addresses:?}");
    }
}
