//! Describes blocked ports, and formats the commands that open them in ufw, firewalld and nftables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};

use super::{NodePort, TransportProtocol};

/// One end of a checked connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortCheckHost {
    pub name: String,
    pub address: IpAddr,
}

/// The ports of the host `to` that the host `from` cannot reach.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BlockedPorts {
    pub from: PortCheckHost,
    pub to: PortCheckHost,
    pub ports: BTreeSet<NodePort>,
}

impl BlockedPorts {
    /// Returns a line such as `alpha cannot reach beta (10.1.0.2) on TCP 8380, UDP 8379`.
    fn description(&self) -> String {
        let describe = |port: &NodePort| format!("{} {}", port.protocol.name().to_uppercase(), port.number);
        let ports = Vec::from_iter(self.ports.iter().map(describe)).join(", ");
        format!(
            "{} cannot reach {} ({}) on {ports}\n",
            self.from.name, self.to.name, self.to.address
        )
    }
}

/// A rule that accepts traffic to `ports`, from one address or from all.
struct FirewallRule {
    source: Option<IpAddr>,
    protocol: &'static str,
    ports: Vec<String>,
}

impl FirewallRule {
    fn ufw(&self) -> String {
        let source = self.source.map_or("any".into(), |source| source.to_string());
        format!(
            "ufw allow from {source} to any port {} proto {}",
            self.ports.join(","),
            self.protocol
        )
    }

    fn firewalld(&self) -> String {
        let protocol = self.protocol;
        // An option takes one port, so the shell's brace expansion repeats the option.
        let ports = match &self.ports[..] {
            [port] => port.clone(),
            ports => format!("{{{}}}", ports.join(",")),
        };
        let option = match self.source {
            None => format!("--add-port={ports}/{protocol}"),
            Some(source) => format!(
                "--add-rich-rule='rule family={} source address={source} port port='{ports}' protocol={protocol} accept'",
                if source.is_ipv4() { "ipv4" } else { "ipv6" }
            ),
        };
        format!("firewall-cmd --permanent {option} && firewall-cmd --reload")
    }

    fn nftables(&self) -> String {
        let source = match self.source {
            None => String::new(),
            Some(IpAddr::V4(source)) => format!("ip saddr {source} "),
            Some(IpAddr::V6(source)) => format!("ip6 saddr {source} "),
        };
        let ports = self.ports.join(", ");
        format!(
            "nft insert rule inet filter input {source}{} dport '{{ {ports} }}' accept",
            self.protocol
        )
    }
}

/// Lists the `blocked` ports, followed by the commands that open them.
pub fn firewall_rules(blocked: &BTreeSet<BlockedPorts>) -> String {
    blocked.iter().map(BlockedPorts::description).collect::<String>() + &firewall_commands(blocked)
}

/// Returns the firewall commands for each host that must accept `blocked` ports.
pub fn firewall_commands(blocked: &BTreeSet<BlockedPorts>) -> String {
    type PortsBySource = BTreeMap<(Option<IpAddr>, TransportProtocol), BTreeSet<u16>>;
    let mut hosts: BTreeMap<&str, PortsBySource> = BTreeMap::new();
    for BlockedPorts { from, to, ports } in blocked {
        for port in ports {
            let source = (!port.is_public()).then_some(from.address);
            let by_source = hosts.entry(&to.name).or_default();
            by_source
                .entry((source, port.protocol))
                .or_default()
                .insert(port.number);
        }
    }
    let mut text = String::new();
    for (host, by_source) in hosts {
        let rules = Vec::from_iter(
            by_source
                .into_iter()
                .map(|((source, protocol), ports)| FirewallRule {
                    source,
                    protocol: protocol.name(),
                    ports: ports.iter().map(u16::to_string).collect(),
                }),
        );
        let commands =
            |format: fn(&FirewallRule) -> String| Vec::from_iter(rules.iter().map(format)).join("\n    ");
        text += &format!(
            "Open the ports in your provider's firewall, or run one group of commands on {host}:\n  \
             ufw:\n    {}\n  firewalld:\n    {}\n  nftables (also add the rules to /etc/nftables.conf):\n    {}\n",
            commands(FirewallRule::ufw),
            commands(FirewallRule::firewalld),
            commands(FirewallRule::nftables)
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_ports_open_to_everyone_and_others_to_one_node() {
        let host = |name: &str, address: &str| PortCheckHost {
            name: name.into(),
            address: address.parse().unwrap(),
        };
        let blocked = BlockedPorts {
            from: host("alpha", "fd00::1"),
            to: host("beta", "fd00::2"),
            ports: NodePort::all()
                .filter(|port| [80, 443, 51820].contains(&port.number))
                .collect(),
        };
        let expected = "\
alpha cannot reach beta (fd00::2) on TCP 80, TCP 443, UDP 51820
Open the ports in your provider's firewall, or run one group of commands on beta:
  ufw:
    ufw allow from any to any port 80,443 proto tcp
    ufw allow from fd00::1 to any port 51820 proto udp
  firewalld:
    firewall-cmd --permanent --add-port={80,443}/tcp && firewall-cmd --reload
    firewall-cmd --permanent --add-rich-rule='rule family=ipv6 source address=fd00::1 port port='51820' protocol=udp accept' && firewall-cmd --reload
  nftables (also add the rules to /etc/nftables.conf):
    nft insert rule inet filter input tcp dport '{ 80, 443 }' accept
    nft insert rule inet filter input ip6 saddr fd00::1 udp dport '{ 51820 }' accept
";
        assert_eq!(firewall_rules(&[blocked].into()), expected);
    }
}
