//! The sandbox key `application.ports`, which publishes TCP and UDP ports of services on every node.

use std::collections::BTreeMap;
use std::fmt;

use common::application::process::{PROXY_PORTS, ReleaseProcess, is_process_name};
use serde_derive::{Deserialize, Serialize};

/// The ports of SSH and Caddy.
const SERVER_PORTS: [u16; 3] = [22, 80, 443];
/// The ports of verwalter, cantal and WireGuard.
const CLUSTER_PORTS: [u16; 4] = [8379, 8380, 22682, 51820];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortProtocol {
    Tcp,
    Udp,
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PortProtocol::Tcp => "tcp",
            PortProtocol::Udp => "udp",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PublishedPort {
    pub protocol: PortProtocol,
    pub port: u16,
    pub service: String,
    pub service_port: u16,
}

impl PublishedPort {
    /// Returns the public side, such as `1883/tcp`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.port, self.protocol)
    }

    /// Returns the ports with which the service `name` replaces Caddy. A release cannot publish any other port.
    pub fn of_proxy(name: &str, service: &ReleaseProcess) -> Vec<PublishedPort> {
        let ports = service
            .proxy_ports()
            .filter(|(public, _)| PROXY_PORTS.contains(&public.as_str()));
        ports
            .filter_map(|(public, port)| PublishedPort::parse(public, &format!("{name}:{port}")))
            .collect()
    }

    pub fn conflicts_with(&self, others: &[PublishedPort]) -> bool {
        others
            .iter()
            .any(|other| (other.protocol, other.port) == (self.protocol, self.port))
    }

    fn parse(public: &str, target: &str) -> Option<PublishedPort> {
        let (port, protocol) = match public.split_once('/') {
            None => (public, PortProtocol::Tcp),
            Some((port, "tcp")) => (port, PortProtocol::Tcp),
            Some((port, "udp")) => (port, PortProtocol::Udp),
            Some(_) => return None,
        };
        let (service, service_port) = target.split_once(':').unwrap_or((target, port));
        let number = |text: &str| text.parse().ok().filter(|port| *port != 0);
        is_process_name(service).then_some(PublishedPort {
            protocol,
            port: number(port)?,
            service: service.into(),
            service_port: number(service_port)?,
        })
    }
}

pub fn parse(entries: &BTreeMap<String, String>) -> Result<Vec<PublishedPort>, String> {
    let mut ports = Vec::new();
    for (public, target) in entries {
        let port = PublishedPort::parse(public, target).ok_or_else(|| {
            format!(
                "ports: invalid entry {public:?}: {target:?}; write `1883: broker` or `5353/udp: \"dns:53\"`"
            )
        })?;
        if PROXY_PORTS.contains(&port.name().as_str()) {
            return Err(format!(
                "ports: the nodes need port {} themselves; publish another port, or set `own-proxy: true`",
                port.port
            ));
        }
        if SERVER_PORTS.contains(&port.port) || CLUSTER_PORTS.contains(&port.port) {
            return Err(format!(
                "ports: the nodes need port {} themselves; publish another port",
                port.port
            ));
        }
        if port.conflicts_with(&ports) {
            return Err(format!(
                "ports: {} is listed twice; remove one entry",
                port.name()
            ));
        }
        ports.push(port);
    }
    Ok(ports)
}

/// Checks the sandbox key `application.host-ports`.
pub fn validate_host_ports(ports: &[u16]) -> Result<(), String> {
    match ports
        .iter()
        .find(|port| **port == 0 || CLUSTER_PORTS.contains(port))
    {
        Some(port) => Err(format!(
            "host-ports: containers cannot have access to port {port}; remove it"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_parsed_or_refused() {
        let parse = |public: &str, target: &str| {
            parse(&[("1883".into(), "broker".into()), (public.into(), target.into())].into())
        };
        let ports = parse("1883/udp", "dns:53").unwrap();
        let texts = ports
            .iter()
            .map(|port| format!("{} {}:{}", port.name(), port.service, port.service_port));
        assert_eq!(Vec::from_iter(texts), ["1883/tcp broker:1883", "1883/udp dns:53"]);
        for (public, target, expected) in [
            ("1883/tcp", "web", "twice"),
            ("22", "git", "need port 22"),
            ("0", "web", "invalid entry"),
            ("70000", "web", "invalid entry"),
            ("53/sctp", "dns", "invalid entry"),
            ("53", "dns:", "invalid entry"),
            ("53", "a b", "invalid entry"),
        ] {
            assert!(
                parse(public, target).unwrap_err().contains(expected),
                "{public}: {target}"
            );
        }
    }
}
