//! DNS configuration for services in their own network namespace, which need a route to the host's resolver.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use common::dns::resolv_conf::{
    RESOLVED_PROXY, RESOLVED_STUB, RESOLVED_UPSTREAM_CONF, ResolverOverrides, servers,
};
use sys::listeners;

use super::steps::HOST_ADDRESS;

/// The way in which services resolve host names.
#[derive(Debug, PartialEq, Eq)]
enum ServiceDnsStrategy {
    /// Use the host's `/etc/resolv.conf` unchanged.
    Host,
    /// The host's resolver listens only on this loopback address. Packet filter rules redirect the DNS
    /// queries that arrive through vagga's gateway network namespace to this address.
    Redirect(Ipv4Addr),
    /// Query these name servers directly.
    Servers(Vec<IpAddr>),
}

/// Returns the loopback address of the host's resolver, if DNS queries from services must be redirected to
/// that address.
pub fn local_resolver() -> Option<Ipv4Addr> {
    match detect_strategy(&read("/etc/resolv.conf")) {
        ServiceDnsStrategy::Redirect(resolver) => Some(resolver),
        _ => None,
    }
}

/// Returns the contents of `/etc/resolv.conf` for services that reach the host through the gateway network
/// namespace. Returns `None` if the host's file works unchanged.
pub fn resolv_conf() -> Option<Vec<u8>> {
    let text = read("/etc/resolv.conf");
    match detect_strategy(&text) {
        ServiceDnsStrategy::Host => None,
        ServiceDnsStrategy::Redirect(_) => Some(with_servers(&text, &[HOST_ADDRESS.into()])),
        ServiceDnsStrategy::Servers(servers) => Some(with_servers(&text, &servers)),
    }
}

/// Returns the host's `/etc/resolv.conf` with `forwarder` as the only name server.
pub fn resolv_conf_with_forwarder(forwarder: Ipv4Addr) -> Vec<u8> {
    with_servers(&read("/etc/resolv.conf"), &[forwarder.into()])
}

/// Returns the name servers in `resolv_conf`, or else in the host's file.
pub fn name_servers(resolv_conf: Option<&[u8]>) -> Vec<IpAddr> {
    let text = resolv_conf.map_or_else(|| read("/etc/resolv.conf").into(), String::from_utf8_lossy);
    servers(&text).collect()
}

/// Applies the settings of one service to `resolv_conf`, or else to the host's file.
pub fn with_overrides(resolv_conf: Option<&[u8]>, overrides: &ResolverOverrides) -> Vec<u8> {
    let text = resolv_conf.map_or_else(|| read("/etc/resolv.conf").into(), String::from_utf8_lossy);
    overrides.apply(&text).into_bytes()
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn detect_strategy(text: &str) -> ServiceDnsStrategy {
    choose_strategy(text, &has_proxy, &|| read(RESOLVED_UPSTREAM_CONF))
}

/// Returns `true` if a process listens on port 53 of `RESOLVED_PROXY`.
fn has_proxy() -> bool {
    listeners::list().is_ok_and(|all| !listeners::receivers(&all, (RESOLVED_PROXY, 53).into()).is_empty())
}

/// Chooses the DNS strategy from `text`, the contents of the host's `resolv.conf`.
fn choose_strategy(
    text: &str,
    has_proxy: &dyn Fn() -> bool,
    upstream_conf: &dyn Fn() -> String,
) -> ServiceDnsStrategy {
    let (local, routable): (Vec<IpAddr>, Vec<IpAddr>) = servers(text).partition(IpAddr::is_loopback);
    match (local[..].first(), routable.is_empty()) {
        (None, _) => ServiceDnsStrategy::Host,
        (Some(_), false) => ServiceDnsStrategy::Servers(routable),
        (Some(IpAddr::V4(RESOLVED_STUB)), true) if !has_proxy() => {
            let upstream: Vec<IpAddr> = servers(&upstream_conf()).filter(|ip| !ip.is_loopback()).collect();
            if upstream.is_empty() {
                ServiceDnsStrategy::Redirect(RESOLVED_PROXY)
            } else {
                ServiceDnsStrategy::Servers(upstream)
            }
        }
        (Some(IpAddr::V4(RESOLVED_STUB)), true) => ServiceDnsStrategy::Redirect(RESOLVED_PROXY),
        (Some(IpAddr::V4(ip)), true) => ServiceDnsStrategy::Redirect(*ip),
        (Some(IpAddr::V6(_)), true) => ServiceDnsStrategy::Host,
    }
}

/// Replaces the name servers in a `resolv.conf`. Search domains and options stay as on the host.
fn with_servers(text: &str, servers: &[IpAddr]) -> Vec<u8> {
    ResolverOverrides::of_servers(servers).apply(text).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strategy_for(text: &str, proxy: bool, upstream_conf: &str) -> ServiceDnsStrategy {
        choose_strategy(text, &|| proxy, &|| upstream_conf.to_string())
    }

    #[test]
    fn chooses_strategy_from_name_servers() {
        let ips = |list: &[&str]| list.iter().map(|ip| ip.parse().unwrap()).collect();
        let local = Ipv4Addr::LOCALHOST;
        for (text, expected) in [
            ("", ServiceDnsStrategy::Host),
            ("nameserver", ServiceDnsStrategy::Host),
            ("nameserver 10.0.0.1\n", ServiceDnsStrategy::Host),
            ("nameserver ::1", ServiceDnsStrategy::Host),
            (
                "# dnsmasq\nnameserver 127.0.0.1\n",
                ServiceDnsStrategy::Redirect(local),
            ),
            (
                "nameserver 127.0.0.1\nnameserver 10.0.0.1",
                ServiceDnsStrategy::Servers(ips(&["10.0.0.1"])),
            ),
        ] {
            assert_eq!(strategy_for(text, false, ""), expected, "{text}");
        }
    }

    #[test]
    fn systemd_resolved_stub_is_replaced_by_proxy_or_upstream() {
        let text = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch corp.example\n";
        assert_eq!(
            strategy_for(text, true, "nameserver 10.0.0.1"),
            ServiceDnsStrategy::Redirect(RESOLVED_PROXY)
        );
        assert_eq!(
            strategy_for(text, false, ""),
            ServiceDnsStrategy::Redirect(RESOLVED_PROXY)
        );
        let ServiceDnsStrategy::Servers(servers) =
            strategy_for(text, false, "nameserver 10.0.0.1\nnameserver 10.0.0.2\n")
        else {
            panic!("older ones have no second address");
        };
        assert_eq!(
            String::from_utf8(with_servers(text, &servers)).unwrap(),
            "nameserver 10.0.0.1\nnameserver 10.0.0.2\noptions edns0 trust-ad\nsearch corp.example\n"
        );
    }
}
