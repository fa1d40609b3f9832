//! Reads the host settings that affect the containers' network.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::{Command, Stdio};

use super::topology::NetworkTopology;

/// lithos gives containers the second file if the first lists only the stub of systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// Returns the host's DNS servers that a container can reach.
pub fn resolvers() -> BTreeSet<Ipv4Addr> {
    let text = RESOLVER_FILES
        .map(|path| std::fs::read_to_string(path).unwrap_or_default())
        .join("\n");
    let servers = text.lines().filter_map(|line| line.strip_prefix("nameserver"));
    servers
        .filter_map(|rest| rest.split_whitespace().next()?.parse().ok())
        .filter(|address: &Ipv4Addr| !address.is_loopback())
        .collect()
}

/// Fails if a new application network contains an address of another interface, such as a bridge of Docker. The
/// application's firewall rules would drop all traffic of that interface.
pub fn require_unused_subnets(topology: &NetworkTopology) -> Result<(), String> {
    let addresses = sys::interfaces::named_addresses().unwrap_or_default();
    for (application, subnet, _) in topology.networks() {
        let users = addresses
            .iter()
            .filter(|(_, ip)| matches!(ip, IpAddr::V4(ip) if subnet.contains(*ip)));
        let (own, foreign): (Vec<_>, Vec<_>) =
            users.partition(|(interface, _)| interface.starts_with("app-"));
        if let Some((interface, ip)) = foreign.first().filter(|_| own.is_empty()) {
            return Err(format!(
                "the network {subnet} of {application} is in use by {interface} ({ip}); choose another one under \
                 `bridged-network` in sandboxes/{application}.yaml, and run `verwalter apply`"
            ));
        }
    }
    Ok(())
}

/// Returns a warning if iptables drops forwarded packets. An `accept` in our own table cannot override that.
pub fn forwarding_warning(nft: &Path) -> Option<String> {
    let output = Command::new(nft)
        .args(["list", "table", "ip", "filter"])
        .stdin(Stdio::null())
        .output()
        .ok()?;
    let rules = String::from_utf8_lossy(&output.stdout);
    let drops = rules
        .lines()
        .any(|line| line.contains("hook forward") && line.contains("policy drop"));
    (drops && !rules.contains("\"app-")).then(|| {
        "iptables drops forwarded packets, so applications cannot reach their \
         services or the internet; with ufw, run `verwalter setup`. Otherwise run \
         `iptables -I FORWARD -i app-+ -j ACCEPT` and `iptables -I FORWARD -o app-+ \
         -j ACCEPT`, and make both rules permanent"
            .into()
    })
}

pub const FORWARDING_SYSCTL: &str = "/proc/sys/net/ipv4/ip_forward";
