//! Describes the network of a service group: addresses, names and generated files. This module performs no
//! I/O.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use common::dns::hosts;
use common::dns::resolv_conf::ResolverOverrides;
use common::service::ServiceNetworkConfig;
use vagga_base::failure::VaggaError;
use vagga_base::hostname::{HOST_GATEWAY, is_hostname};

/// Address of the bridge, which is the default gateway of the services.
pub const BRIDGE_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 23, 0, 254);
/// Prefix length of the services' subnet.
pub const SUBNET_PREFIX_LEN: u8 = 24;
/// Name of the bridge device.
pub const BRIDGE_DEVICE: &str = "children";
/// Name of each service's network device, inside the service's namespace.
pub const SERVICE_DEVICE: &str = "eth0";
/// Maximum length of a hostname that the kernel accepts.
const MAX_HOSTNAME_BYTES: usize = 64;

/// The veth pair between the gateway network namespace and the bridge of one service group. The number
/// selects one of the 2048 subnets of 172.23.192.0/19.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayUplink(pub u16);

impl GatewayUplink {
    /// Maximum number of veth pairs to the gateway network namespace. This is also the number of service
    /// groups that can use the gateway at the same time.
    pub const MAX_COUNT: u16 = 2048;
    /// Prefix length of the subnet on the veth pair between the gateway network namespace and a bridge.
    pub const PREFIX_LEN: u8 = 30;

    /// Returns the device name of the veth pair's end in the gateway namespace.
    pub fn device(self) -> String {
        format!("ch{}", self.0)
    }

    /// Returns the device name of the veth pair's end in the bridge namespace.
    pub fn peer(self) -> String {
        format!("ch{}c", self.0)
    }

    /// Returns the IP address of the veth pair's end in the gateway namespace.
    pub fn gateway_side(self) -> Ipv4Addr {
        self.address(1)
    }

    /// Returns the IP address of the veth pair's end in the bridge namespace.
    pub fn bridge_side(self) -> Ipv4Addr {
        self.address(2)
    }

    fn address(self, host: u32) -> Ipv4Addr {
        let first = u32::from(Ipv4Addr::new(172, 23, 192, 0));
        Ipv4Addr::from(first + u32::from(self.0 % GatewayUplink::MAX_COUNT) * 4 + host)
    }
}

/// A service that has its own network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkedService {
    pub name: String,
    pub ip: Ipv4Addr,
    pub hostname: String,
    /// Additional entries for `/etc/hosts`.
    pub hosts: Vec<(String, IpAddr)>,
    /// Additional names of the host.
    pub host_aliases: Vec<String>,
    pub resolver: ResolverOverrides,
    pub networks: Vec<String>,
    pub is_internal: bool,
    /// Published ports, as pairs of host port and service port.
    pub ports: Vec<(u16, u16)>,
    /// The host ports that listen on all addresses.
    pub public_ports: Vec<u16>,
    /// The host address and the service port of each published UDP port.
    pub udp_ports: Vec<(SocketAddr, u16)>,
}

impl NetworkedService {
    pub fn is_isolated(&self) -> bool {
        self.is_internal || !self.networks.is_empty()
    }
}

/// All services of a service group that have their own network namespace, ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceNetworkTopology {
    pub nodes: Vec<NetworkedService>,
    /// Whether the services need a route to the group's DNS server.
    pub has_dns_server: bool,
}

impl ServiceNetworkTopology {
    /// Builds the topology from the `network` settings of the services that will run.
    ///
    /// Fails (exit code 121) if an address is outside 172.23.0.1–172.23.0.253, if two services share an
    /// address or a host port, or if a hostname is invalid.
    pub fn new<'a>(
        services: impl Iterator<Item = (&'a str, &'a ServiceNetworkConfig)>,
    ) -> Result<ServiceNetworkTopology, VaggaError> {
        let mut nodes: Vec<NetworkedService> = Vec::new();
        for (name, network) in services {
            let node = validate_service(name, network)?;
            if let Some(other) = nodes.iter().find(|n| n.ip == node.ip) {
                return Err(service_failure(
                    name,
                    format!(
                        "ip {} is already used by service {:?}; give each service its own `ip`",
                        node.ip, other.name
                    ),
                ));
            }
            let taken = |port: &u16| nodes.iter().any(|n| n.ports.iter().any(|(p, _)| p == port));
            if let Some((port, _)) = node.ports.iter().find(|(port, _)| taken(port)) {
                return Err(service_failure(
                    name,
                    format!(
                        "host port {port} is already forwarded to another service; choose another host port \
                         in `ports`"
                    ),
                ));
            }
            nodes.push(node);
        }
        Ok(ServiceNetworkTopology {
            nodes,
            has_dns_server: false,
        })
    }

    /// Returns the name of the bridge port for the service at `index`. The port is the bridge's end of the
    /// service's veth pair. It is named by index, because service names are not necessarily valid device
    /// names.
    pub fn bridge_port(index: usize) -> String {
        format!("child{index}")
    }

    /// Returns `host_file` without the names that the services define, followed by the entries of the services.
    pub fn hosts_with_precedence(&self, host_file: &str) -> String {
        let own = self.hosts();
        let mut taken = hosts::names(&own);
        taken.remove("localhost");
        let mut kept = String::new();
        for (address, names) in hosts::entries(host_file) {
            let names = Vec::from_iter(names.filter(|name| !taken.contains(name)));
            if !names.is_empty() {
                let _ = writeln!(kept, "{address}\t{}", names.join(" "));
            }
        }
        kept + &own
    }

    /// Returns the `/etc/hosts` entries of the services.
    pub fn hosts(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            let mut names = vec![&node.hostname, &node.name];
            names.dedup();
            names.retain(|name| is_hostname(name));
            for name in names {
                let _ = writeln!(text, "{}\t{name}", node.ip);
            }
        }
        for (name, ip) in self.nodes.iter().flat_map(|node| &node.hosts) {
            let _ = writeln!(text, "{ip}\t{name}");
        }
        text
    }

    /// Returns the `/etc/hosts` entries for the host, if the services can reach it at `address`. All services share
    /// these entries, so an alias never replaces the name of a service.
    pub fn host_entries(&self, address: Option<Ipv4Addr>) -> String {
        let service_entries = self.hosts();
        let taken = hosts::names(&service_entries);
        let aliases = self
            .nodes
            .iter()
            .flat_map(|node| &node.host_aliases)
            .map(String::as_str);
        std::iter::once("host.docker.internal")
            .chain(aliases.filter(|alias| !taken.contains(alias)))
            .filter_map(|name| Some(format!("{}\t{name}\n", address?)))
            .collect()
    }

    /// Returns the table that `vagga network` reads, with one `IP DEVICE NAME` line per service.
    pub fn table(&self) -> String {
        let line = |(index, node): (usize, &NetworkedService)| {
            format!(
                "{} {} {}\n",
                node.ip,
                ServiceNetworkTopology::bridge_port(index),
                node.name
            )
        };
        self.nodes.iter().enumerate().map(line).collect()
    }
}

/// Returns `/etc/hosts` for services that share one network namespace. It consists of `host_file`, plus
/// entries that map the service names to the loopback address. Names that `host_file` already lists are not
/// overridden. Returns `None` if there is nothing to add.
pub fn shared_hosts<'a>(host_file: &str, services: impl Iterator<Item = &'a str>) -> Option<String> {
    let existing = hosts::names(host_file);
    let names: Vec<&str> = services
        .filter(|name| is_hostname(name) && !existing.contains(name))
        .collect();
    (!names.is_empty()).then(|| hosts::with_entry(host_file, Ipv4Addr::LOCALHOST, &names))
}

pub fn validate_service(name: &str, network: &ServiceNetworkConfig) -> Result<NetworkedService, VaggaError> {
    let ip = network.ip.parse::<Ipv4Addr>().ok().filter(|ip| {
        let [a, b, c, d] = ip.octets();
        (a, b, c) == (172, 23, 0) && (1..=253).contains(&d)
    });
    let invalid_ip = || {
        let text = format!(
            "ip {:?} must be an address from 172.23.0.1 to 172.23.0.253",
            network.ip
        );
        service_failure(name, text)
    };
    let hostname = network.hostname.clone().unwrap_or_else(|| name.to_string());
    let is_invalid = hostname.is_empty() || hostname.len() > MAX_HOSTNAME_BYTES || hostname.contains('\0');
    if is_invalid {
        let text =
            format!("hostname {hostname:?} must be 1 to {MAX_HOSTNAME_BYTES} bytes long and contain no NUL");
        return Err(service_failure(name, text));
    }
    if let Some(port) = network
        .public_ports
        .iter()
        .find(|port| !network.ports.contains_key(port))
    {
        return Err(service_failure(
            name,
            format!("public port {port} is not published; add it to `ports`"),
        ));
    }
    let (host_aliases, hosts): (Vec<_>, Vec<_>) = network
        .hosts
        .iter()
        .partition(|(host, ip)| *ip == HOST_GATEWAY && is_hostname(host));
    let hosts = hosts.into_iter().map(|(host, ip)| match ip.parse() {
        Ok(ip) if is_hostname(host) => Ok((host.clone(), ip)),
        _ => Err(service_failure(
            name,
            format!("`hosts` must map host names to IP addresses, not {host:?} to {ip:?}"),
        )),
    });
    Ok(NetworkedService {
        host_aliases: host_aliases.into_iter().map(|(host, _)| host.clone()).collect(),
        hosts: hosts.collect::<Result<_, _>>()?,
        resolver: network.resolver_overrides(),
        name: name.to_string(),
        ip: ip.ok_or_else(invalid_ip)?,
        hostname,
        networks: network.networks.clone(),
        is_internal: network.internal,
        ports: network.ports.iter().map(|(a, b)| (*a, *b)).collect(),
        public_ports: network.public_ports.clone(),
        udp_ports: udp_addresses(network),
    })
}

fn service_failure(service: &str, text: String) -> VaggaError {
    VaggaError::new(format!("network of service {service:?}: {text}"))
}

/// Returns the value of [`NetworkedService::udp_ports`].
pub fn udp_addresses(network: &ServiceNetworkConfig) -> Vec<(SocketAddr, u16)> {
    let ports = network.udp_ports.iter();
    ports
        .map(|(host_port, port)| (listen_address(&network.public_udp_ports, *host_port), *port))
        .collect()
}

/// Returns the host address on which `host_port` is published.
pub fn listen_address(public_ports: &[u16], host_port: u16) -> SocketAddr {
    let ip = if public_ports.contains(&host_port) {
        Ipv4Addr::UNSPECIFIED
    } else {
        Ipv4Addr::LOCALHOST
    };
    (ip, host_port).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use vagga_base::failure::exit;

    use super::*;

    fn network(ip: &str, ports: &[(u16, u16)]) -> ServiceNetworkConfig {
        ServiceNetworkConfig {
            ip: ip.into(),
            hostname: None,
            hosts: BTreeMap::new(),
            networks: Vec::new(),
            internal: false,
            public_ports: Vec::new(),
            udp_ports: BTreeMap::new(),
            public_udp_ports: Vec::new(),
            dns: Vec::new(),
            dns_search: Vec::new(),
            dns_opt: Vec::new(),
            ports: BTreeMap::from_iter(ports.iter().copied()),
        }
    }

    fn build(services: &[(&str, ServiceNetworkConfig)]) -> Result<ServiceNetworkTopology, VaggaError> {
        ServiceNetworkTopology::new(services.iter().map(|(name, n)| (*name, n)))
    }

    #[test]
    fn generates_hosts_file_and_network_table() {
        let mut web = network("172.23.0.1", &[(8000, 80)]);
        web.hostname = Some("www".into());
        web.hosts.insert("api".into(), "::1".into());
        let t = build(&[("web", web), ("two words", network("172.23.0.2", &[]))]).unwrap();
        assert_eq!(t.hosts(), "172.23.0.1\twww\n172.23.0.1\tweb\n::1\tapi\n");
        assert_eq!(
            t.hosts_with_precedence("127.0.0.1 localhost web # mine\n10.9.8.7 api\n"),
            format!("127.0.0.1\tlocalhost\n{}", t.hosts())
        );
        assert_eq!(t.table(), "172.23.0.1 child0 web\n172.23.0.2 child1 two words\n");
    }

    #[test]
    fn shared_hosts_does_not_override_host_names() {
        let host_file = "127.0.0.1 localhost\n10.0.0.1 db.lan db # web";
        let hosts = |names: &[&str]| shared_hosts(host_file, names.iter().copied());
        assert_eq!(
            hosts(&["db", "two words", "web", "queue"]).unwrap(),
            format!("{host_file}\n127.0.0.1\tweb queue\n")
        );
        assert_eq!(hosts(&["db", "localhost"]), None);
    }

    #[test]
    fn uplinks_have_distinct_subnets() {
        assert_eq!(GatewayUplink(0).gateway_side().to_string(), "172.23.192.1");
        assert_eq!(GatewayUplink(65).gateway_side().to_string(), "172.23.193.5");
        assert_eq!(GatewayUplink(2047).bridge_side().to_string(), "172.23.223.254");
        assert_eq!(GatewayUplink(2047).peer(), "ch2047c");
    }

    #[test]
    fn rejects_invalid_network_settings() {
        for bad in [
            "172.23.0.254",
            "172.23.0.0",
            "172.23.1.1",
            "10.0.0.1",
            "x",
            "::1",
            "",
        ] {
            let e = build(&[("a", network(bad, &[]))]).unwrap_err();
            assert_eq!(e.exit, exit::LAUNCHER);
            assert!(
                e.message.contains("service \"a\"") && e.message.contains(bad),
                "{e}"
            );
        }
        let same = build(&[
            ("a", network("172.23.0.1", &[])),
            ("b", network("172.23.0.1", &[])),
        ]);
        assert!(
            same.unwrap_err()
                .message
                .contains("is already used by service \"a\"")
        );
        let one = network("172.23.0.1", &[(80, 1)]);
        let two = network("172.23.0.2", &[(80, 2)]);
        assert!(
            build(&[("a", one), ("b", two)])
                .unwrap_err()
                .message
                .contains("port 80")
        );
        assert!(build(&[(&"x".repeat(65), network("172.23.0.1", &[]))]).is_err());
    }
}
