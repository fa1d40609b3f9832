//! DNS configuration for services in their own network namespace, which need a route to the host's resolver.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use super::steps::HOST;
use crate::sys::listeners::{self, Holder};
use crate::sys::proc::Proc;

/// The stub listener of systemd-resolved. It serves local programs and drops queries from other sources.
const STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// The proxy listener of systemd-resolved, which accepts queries redirected by a packet filter. Older
/// versions do not listen here.
const PROXY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 54);
/// File that lists the upstream servers of systemd-resolved, in `/etc/resolv.conf` format.
const ASKED: &str = "/run/systemd/resolve/resolv.conf";

/// The way in which services resolve host names.
#[derive(Debug, PartialEq, Eq)]
enum Way {
    /// Use the host's `/etc/resolv.conf` unchanged.
    Host,
    /// The gateway redirects queries to a resolver that only listens on this loopback address of the host.
    Through(Ipv4Addr),
    /// Query these name servers directly.
    Servers(Vec<IpAddr>),
}

/// Returns the address of the host's resolver if the gateway has to redirect DNS queries to it.
pub fn local_resolver() -> Option<Ipv4Addr> {
    match way_of(&read("/etc/resolv.conf")) {
        Way::Through(resolver) => Some(resolver),
        _ => None,
    }
}

/// Returns `/etc/resolv.conf` for services behind a gateway, or `None` if the host's file works unchanged.
pub fn resolv_conf() -> Option<Vec<u8>> {
    let text = read("/etc/resolv.conf");
    match way_of(&text) {
        Way::Host => None,
        Way::Through(_) => Some(with_servers(&text, &[HOST.into()])),
        Way::Servers(servers) => Some(with_servers(&text, &servers)),
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn way_of(text: &str) -> Way {
    way(text, &has_proxy, &|| read(ASKED))
}

/// Returns `true` if a process listens on port 53 of `RESOLVED_PROXY`.
fn has_proxy() -> bool {
    let look = |mut proc| listeners::holder(&mut proc, &(PROXY, 53).into(), &[]);
    let holder = Proc::open(Path::new("/proc")).and_then(look);
    holder.is_ok_and(|holder| holder != Holder::Nobody)
}

/// Chooses the DNS strategy from `text`, the contents of the host's `resolv.conf`.
fn way(text: &str, has_proxy: &dyn Fn() -> bool, asked: &dyn Fn() -> String) -> Way {
    let (local, reached): (Vec<IpAddr>, Vec<IpAddr>) = servers(text).partition(IpAddr::is_loopback);
    match (local[..].first(), reached.is_empty()) {
        (None, _) => Way::Host,
        (Some(_), false) => Way::Servers(reached),
        (Some(IpAddr::V4(STUB)), true) if !has_proxy() => {
            let beyond: Vec<IpAddr> = servers(&asked()).filter(|ip| !ip.is_loopback()).collect();
            match beyond.is_empty() {
                true => Way::Through(PROXY),
                false => Way::Servers(beyond),
            }
        }
        (Some(IpAddr::V4(STUB)), true) => Way::Through(PROXY),
        (Some(IpAddr::V4(ip)), true) => Way::Through(*ip),
        (Some(IpAddr::V6(_)), true) => Way::Host,
    }
}

/// Returns the addresses of the `nameserver` lines in a `resolv.conf`.
fn servers(text: &str) -> impl Iterator<Item = IpAddr> + '_ {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next()? == "nameserver").then(|| words.next()?.parse().ok())?
    })
}

/// Replaces the name servers in a `resolv.conf`. Search domains and options stay as on the host.
fn with_servers(text: &str, servers: &[IpAddr]) -> Vec<u8> {
    let others = text
        .lines()
        .filter(|line| line.split_whitespace().next() != Some("nameserver"));
    let servers = servers.iter().map(|ip| format!("nameserver {ip}"));
    let lines: Vec<String> = servers.chain(others.map(String::from)).collect();
    (lines.join("\n") + "\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decided(text: &str, proxy: bool, asked: &str) -> Way {
        way(text, &|| proxy, &|| asked.to_string())
    }

    #[test]
    fn questions_go_where_they_are_answered() {
        let ips = |list: &[&str]| list.iter().map(|ip| ip.parse().unwrap()).collect();
        let local = Ipv4Addr::LOCALHOST;
        for (text, expected) in [
            ("", Way::Host),
            ("nameserver", Way::Host),
            ("nameserver 10.0.0.1\n", Way::Host),
            ("nameserver ::1", Way::Host),
            ("# dnsmasq\nnameserver 127.0.0.1\n", Way::Through(local)),
            (
                "nameserver 127.0.0.1\nnameserver 10.0.0.1",
                Way::Servers(ips(&["10.0.0.1"])),
            ),
        ] {
            assert_eq!(decided(text, false, ""), expected, "{text}");
        }
    }

    #[test]
    fn the_stub_of_systemd_is_only_for_the_host() {
        let text = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch corp.example\n";
        assert_eq!(decided(text, true, "nameserver 10.0.0.1"), Way::Through(PROXY));
        assert_eq!(decided(text, false, ""), Way::Through(PROXY));
        let Way::Servers(servers) = decided(text, false, "nameserver 10.0.0.1\nnameserver 10.0.0.2\n") else {
            panic!("older ones have no second address");
        };
        assert_eq!(
            String::from_utf8(with_servers(text, &servers)).unwrap(),
            "nameserver 10.0.0.1\nnameserver 10.0.0.2\noptions edns0 trust-ad\nsearch corp.example\n"
        );
    }
}
