//! Translates the `ports` of a Compose service into mappings from host ports to container ports.

use std::collections::BTreeSet;

use crate::load::tree::ComposeYamlNode;
use crate::variables::UNSET_MARKER;
use crate::ConfigImportWarning;

/// Maximum number of ports in a range that is expanded into individual mappings.
const MAX_RANGE_PORTS: u16 = 100;
/// The kernel's default of `net.ipv4.ip_unprivileged_port_start`.
const DEFAULT_FIRST_UNPRIVILEGED_PORT: u16 = 1024;
/// Offset added to privileged host ports, so that 80 becomes 8080.
const PRIVILEGED_PORT_OFFSET: u16 = 8000;

const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "::1"];

/// A parsed entry of a Compose service's `ports` list. Port ranges are inclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ComposePortMapping {
    host_ip: Option<String>,
    published: Option<(u16, u16)>,
    target: (u16, u16),
    protocol: String,
}

/// Returns whether a service's `ports` has entries, and only the host itself can reach them.
pub fn are_local(ports: &ComposeYamlNode) -> bool {
    let is_local = |item| {
        parse(item)
            .and_then(|port| port.host_ip)
            .is_some_and(|host| LOOPBACK_HOSTS.contains(&host.as_str()))
    };
    !ports.list().is_empty() && ports.list().into_iter().all(is_local)
}

/// Returns the container port or range of an entry of `ports` or `expose`, such as `53/udp`.
pub fn describe_target(item: &ComposeYamlNode) -> Option<String> {
    let ComposePortMapping {
        target: (first, last),
        protocol,
        ..
    } = parse(item)?;
    Some(if first == last {
        format!("{first}/{protocol}")
    } else {
        format!("{first}-{last}/{protocol}")
    })
}

/// The host ports of all services.
pub struct ComposeHostPorts {
    /// The ports that the Compose file names. vagga never chooses one of them as a replacement.
    requested: BTreeSet<u16>,
    assigned: BTreeSet<u16>,
    /// Binding a lower port requires root.
    first_unprivileged: u16,
}

impl ComposeHostPorts {
    pub fn new(services: &ComposeYamlNode, first_unprivileged: Option<u16>) -> ComposeHostPorts {
        let lists = services
            .entries()
            .iter()
            .filter_map(|(_, item)| item.get("ports"));
        let ranges = lists
            .flat_map(ComposeYamlNode::list)
            .filter_map(|item| parse(item)?.published);
        ComposeHostPorts {
            requested: ranges
                .flat_map(|(first, last)| (first..=last).take(MAX_RANGE_PORTS.into()))
                .collect(),
            assigned: BTreeSet::new(),
            first_unprivileged: first_unprivileged.unwrap_or(DEFAULT_FIRST_UNPRIVILEGED_PORT),
        }
    }

    /// Assigns `port` or a replacement. `is_requested` is `false` if the service accepts any host port.
    fn assign(&mut self, port: u16, is_requested: bool) -> u16 {
        let first = if port < self.first_unprivileged {
            port.saturating_add(PRIVILEGED_PORT_OFFSET)
                .max(self.first_unprivileged)
        } else {
            port
        };
        let is_free = |candidate: &u16| {
            !self.assigned.contains(candidate)
                && ((is_requested && *candidate == port) || !self.requested.contains(candidate))
        };
        let assigned = (first..u16::MAX).find(is_free).unwrap_or(u16::MAX);
        self.assigned.insert(assigned);
        assigned
    }
}

/// Translates a `ports` list into pairs of host port and container port. Also returns the host ports that are
/// explicitly published on all addresses.
pub fn translate(
    list: &ComposeYamlNode,
    host_ports: &mut ComposeHostPorts,
    notes: &mut Vec<ConfigImportWarning>,
) -> (Vec<(u16, u16)>, Vec<u16>) {
    let (mut mappings, mut public) = (Vec::new(), Vec::new());
    for item in list.list() {
        let label = item.text().unwrap_or("port").to_string();
        let mut note =
            |text: String| notes.push(ConfigImportWarning::new(&item.location, format!("ports: {text}")));
        let Some(port) = parse(item) else {
            note(format!(
                "cannot parse {label:?}; the port was skipped, so write it as HOST:CONTAINER"
            ));
            continue;
        };
        if port.protocol != "tcp" {
            note(format!("{label:?} was skipped: only TCP ports can be forwarded"));
            continue;
        }
        let is_public = port.host_ip.as_deref() == Some("0.0.0.0");
        if let Some(host) = port
            .host_ip
            .filter(|host| !is_public && !host.is_empty() && !LOOPBACK_HOSTS.contains(&host.as_str()))
        {
            note(format!(
                "{label:?} is published on 127.0.0.1 instead of {host}; to reach it from other \
                 devices, use the address 0.0.0.0"
            ));
        }
        let (first, last) = port.target;
        let published = port.published.unwrap_or((first, last));
        if last < first
            || last - first >= MAX_RANGE_PORTS
            || published.1.wrapping_sub(published.0) != last - first
        {
            note(format!(
                "{label:?} was skipped: the port ranges are too large or differ in length; list the ports \
                 that you need"
            ));
            continue;
        }
        if port.published.is_none() {
            note(format!(
                "{label:?} has no host port; vagga uses the same port number instead of a random one"
            ));
        }
        for offset in 0..=last - first {
            let (requested, target) = (published.0 + offset, first + offset);
            let assigned = host_ports.assign(requested, port.published.is_some());
            let limit = host_ports.first_unprivileged;
            if requested < limit {
                note(format!(
                    "host port {requested} was changed to {assigned}, because ports below {limit} require root"
                ));
            } else if assigned != requested {
                note(format!(
                    "host port {requested} was changed to {assigned}, because another service uses {requested}"
                ));
            }
            mappings.push((assigned, target));
            public.extend(is_public.then_some(assigned));
        }
    }
    (mappings, public)
}

fn parse(item: &ComposeYamlNode) -> Option<ComposePortMapping> {
    item.text()
        .map_or_else(|| parse_long_syntax(item), parse_short_syntax)
}

/// Returns whether `text` selects a host port. A deployment publishes no ports, so it needs no value.
fn is_host_port(text: &&str) -> bool {
    !["", "0"].contains(text) && !text.contains(UNSET_MARKER)
}

/// Parses the short port syntax, `[[HOST_IP:]PUBLISHED:]TARGET[/PROTOCOL]`.
fn parse_short_syntax(text: &str) -> Option<ComposePortMapping> {
    let (rest, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (rest, target) = rest
        .rsplit_once(':')
        .map_or((None, rest), |(rest, target)| (Some(rest), target));
    let (host, published) = match rest {
        None => (None, None),
        Some(rest) => match rest.rsplit_once(':') {
            Some((host, published)) => (Some(host.trim_matches(['[', ']'])), Some(published)),
            None if rest.contains('.') => (Some(rest), None),
            None => (None, Some(rest)),
        },
    };
    let published = match published.filter(is_host_port) {
        Some(published) => Some(parse_range(published)?),
        None => None,
    };
    Some(ComposePortMapping {
        host_ip: host.map(str::to_string),
        published,
        target: parse_range(target)?,
        protocol: protocol.to_ascii_lowercase(),
    })
}

fn parse_long_syntax(item: &ComposeYamlNode) -> Option<ComposePortMapping> {
    let published = match item.get_text("published").filter(is_host_port) {
        Some(text) => Some(parse_range(text)?),
        None => None,
    };
    Some(ComposePortMapping {
        host_ip: item.get_text("host_ip").map(str::to_string),
        published,
        target: parse_range(item.get_text("target")?)?,
        protocol: item.get_text("protocol").unwrap_or("tcp").to_ascii_lowercase(),
    })
}

fn parse_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    Some((port(first)?, port(last)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_short_syntax() {
        let show = |text| {
            let port = parse_short_syntax(text)?;
            Some((
                port.host_ip.unwrap_or_default(),
                port.published.map(|o| o.0).unwrap_or(0),
                port.target,
                port.protocol,
            ))
        };
        let cases = [
            ("80", ("", 0, (80, 80), "tcp")),
            ("8080:80", ("", 8080, (80, 80), "tcp")),
            ("127.0.0.1:8080:80/udp", ("127.0.0.1", 8080, (80, 80), "udp")),
            ("127.0.0.1::80", ("127.0.0.1", 0, (80, 80), "tcp")),
            ("[::1]:1:2", ("::1", 1, (2, 2), "tcp")),
            ("3000-3005:4000-4005", ("", 3000, (4000, 4005), "tcp")),
        ];
        for (text, (host, published, target, protocol)) in cases {
            assert_eq!(
                show(text),
                Some((host.into(), published, target, protocol.into())),
                "{text}"
            );
        }
        for bad in ["", "x", "80:", "0", "70000"] {
            assert_eq!(show(bad), None, "{bad}");
        }
    }
}
