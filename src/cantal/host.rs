//! Queries the operating system for the agent's file descriptor limit and addresses.

use std::net::{IpAddr, SocketAddr};

use sys::interfaces;

/// Desired limit on open file descriptors. It allows the agent to keep three files open for each monitored
/// process on a large host.
const DESIRED_FD_LIMIT: u64 = 524_288;

/// Raises the file descriptor limit of this process as far as permitted, and returns the resulting limit.
pub fn raise_fd_limit() -> usize {
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    let (soft, hard) = getrlimit(RLIMIT_NOFILE).unwrap_or((1024, 1024));
    // Root can also raise the hard limit.
    let candidates = [hard.max(DESIRED_FD_LIMIT), hard];
    let limit = candidates
        .into_iter()
        .find(|limit| setrlimit(RLIMIT_NOFILE, *limit, *limit).is_ok());
    usize::try_from(limit.unwrap_or(soft)).unwrap_or(usize::MAX)
}

/// Returns the addresses at which peers can reach an agent bound to `listen_address`. A wildcard address
/// expands to the routable addresses of all interfaces.
pub fn advertised_addresses(listen_address: SocketAddr) -> Vec<SocketAddr> {
    let with_port = |ip| SocketAddr::new(ip, listen_address.port());
    if !listen_address.ip().is_unspecified() {
        return vec![listen_address];
    }
    let is_routable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => listen_address.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let mut all = interfaces::addresses().unwrap_or_default();
    // The bridges of verwalter's applications are closed to gossip, and their gateways are the same on all nodes.
    let named = interfaces::named_addresses().unwrap_or_default();
    all.retain(|ip| {
        !named
            .iter()
            .any(|(name, address)| address == ip && name.starts_with("app-"))
    });
    let routable: Vec<_> = all.into_iter().filter(is_routable).map(with_port).collect();
    if routable.is_empty() {
        vec![with_port([127, 0, 0, 1].into())]
    } else {
        routable
    }
}
