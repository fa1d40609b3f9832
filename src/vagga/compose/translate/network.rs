//! Gives a Compose service its address, host names and published ports.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::are_separated;
use vagga_base::hostname::{HOST_GATEWAY, is_hostname};
use vagga_base::yaml::GeneratedYamlValue as Value;

use super::{accept, non_empty, present_keys};
use crate::model::ComposeService;
use crate::model::ports::PortEntry;
use crate::{ComposeProject, ConfigImportWarning};

/// Maximum number of ports in a range that is expanded into individual mappings.
const MAX_RANGE_PORTS: u16 = 100;
/// The kernel's default of `net.ipv4.ip_unprivileged_port_start`.
const DEFAULT_FIRST_UNPRIVILEGED_PORT: u16 = 1024;
/// Offset added to privileged host ports, so that 80 becomes 8080.
const PRIVILEGED_PORT_OFFSET: u16 = 8000;

/// Returns the value of `network`, or `None` for the host's network. Each service gets its own network namespace, so
/// services can reach each other by name and listen on the same ports.
pub fn translate(
    project: &ComposeProject,
    service: &ComposeService,
    host_ports: &mut HostPorts,
    notes: &mut Vec<ConfigImportWarning>,
) -> Option<Value> {
    let mode_location = service.key_location("network_mode").unwrap_or_default();
    match service.network.mode.as_deref() {
        Some("host") => {
            if project.services.len() > 1 {
                let text = "network_mode: from the host network, reach the other services at 127.0.0.1 through their `ports`";
                notes.push(ConfigImportWarning::new(mode_location, text).harmless());
            }
            return None;
        }
        Some("bridge" | "default" | "none") | None => {}
        Some(other) => {
            let text = format!("network_mode: {other} is not supported; the service gets its own address");
            notes.push(ConfigImportWarning::new(mode_location, text).unsupported("network_mode", None));
        }
    }
    for name in &service.network.external_networks {
        let location = service.key_location("networks").unwrap_or(&service.location);
        let text = format!(
            "networks: {name} has only this project's services; to reach a service of another project, publish its \
             port and connect to host.docker.internal:PORT"
        );
        notes.push(ConfigImportWarning::new(location, text).unsupported("networks", Some(name)));
    }
    let ip = format!("172.23.0.{}", service.index + 2);
    let hosts = host_names(project, service, &ip, notes);
    let mut published = Vec::new();
    for entry in &service.ports {
        published.extend(publish(entry, host_ports, notes));
    }
    // A deployment reads the UDP ports from the model.
    published.retain(|port| !port.is_udp || !project.host.is_deployment);
    let (udp, tcp): (Vec<_>, Vec<_>) = published.into_iter().partition(|port| port.is_udp);
    let mappings = |ports: &[PublishedPort]| {
        let pairs = ports
            .iter()
            .map(|port| (port.host.to_string(), port.container.to_string()));
        non_empty(Value::pairs(pairs))
    };
    let public = |ports: &[PublishedPort]| {
        let public = ports.iter().filter(|port| port.is_public);
        non_empty(Value::texts(public.map(|port| port.host.to_string())))
    };
    let networks = has_separated_services(project).then(|| service.network.networks.clone());
    Some(Value::Map(present_keys([
        ("ip", Some(Value::text(ip))),
        ("hostname", service.network.hostname.as_ref().map(Value::text)),
        ("hosts", non_empty(Value::pairs(hosts))),
        ("dns", non_empty(Value::texts(service.network.dns.clone()))),
        (
            "dns-search",
            non_empty(Value::texts(service.network.dns_search.clone())),
        ),
        (
            "dns-opt",
            non_empty(Value::texts(service.network.dns_opt.clone())),
        ),
        ("networks", non_empty(Value::texts(networks.unwrap_or_default()))),
        (
            "internal",
            service.network.is_internal.then(|| Value::boolean(true)),
        ),
        ("ports", mappings(&tcp)),
        ("public-ports", public(&tcp)),
        ("udp-ports", mappings(&udp)),
        ("public-udp-ports", public(&udp)),
    ])))
}

fn has_separated_services(project: &ComposeProject) -> bool {
    let memberships = BTreeSet::from_iter(project.services.values().map(|service| &service.network.networks));
    memberships
        .iter()
        .any(|first| memberships.iter().any(|second| are_separated(first, second)))
}

/// Returns the addresses of the service's extra hosts, and its own address `ip` under each of its aliases.
fn host_names(
    project: &ComposeProject,
    service: &ComposeService,
    ip: &str,
    notes: &mut Vec<ConfigImportWarning>,
) -> BTreeMap<String, String> {
    let extra_hosts = service
        .network
        .extra_hosts
        .iter()
        .filter_map(|host| accept(host, notes));
    // Every service has this name already.
    let is_default =
        |(name, address): &&(String, String)| name == "host.docker.internal" && address == HOST_GATEWAY;
    let mut hosts = BTreeMap::from_iter(extra_hosts.filter(|host| !is_default(host)).cloned());
    let links = project
        .services
        .values()
        .flat_map(|other| &other.network.link_aliases);
    let link_aliases = links
        .filter(|(name, _)| *name == service.name)
        .map(|(_, alias)| alias);
    for alias in link_aliases.chain(&service.network.aliases) {
        if *alias != service.name && is_hostname(alias) {
            hosts.insert(alias.clone(), ip.into());
        }
    }
    hosts
}

/// The host ports of all services.
pub struct HostPorts {
    /// The ports that the Compose file names. vagga never chooses one of them as a replacement.
    requested: BTreeSet<u16>,
    assigned_tcp: BTreeSet<u16>,
    assigned_udp: BTreeSet<u16>,
    /// The assigned TCP ports whose entries name no host port.
    pub movable: BTreeSet<u16>,
    /// Binding a lower port requires root.
    first_unprivileged: u16,
}

impl HostPorts {
    pub fn new(project: &ComposeProject) -> HostPorts {
        let entries = project.services.values().flat_map(|service| &service.ports);
        let ranges = entries.filter_map(|entry| entry.mapping.as_ref()?.published);
        HostPorts {
            requested: ranges
                .flat_map(|(first, last)| (first..=last).take(MAX_RANGE_PORTS.into()))
                .collect(),
            assigned_tcp: BTreeSet::new(),
            assigned_udp: BTreeSet::new(),
            movable: BTreeSet::new(),
            first_unprivileged: project
                .host
                .first_unprivileged_port
                .unwrap_or(DEFAULT_FIRST_UNPRIVILEGED_PORT),
        }
    }

    /// Assigns `port` or a replacement. `is_requested` is `false` if the service accepts any host port.
    fn assign(&mut self, port: u16, is_requested: bool, is_udp: bool) -> u16 {
        let taken = if is_udp {
            &mut self.assigned_udp
        } else {
            &mut self.assigned_tcp
        };
        let first = if port < self.first_unprivileged {
            port.saturating_add(PRIVILEGED_PORT_OFFSET)
                .max(self.first_unprivileged)
        } else {
            port
        };
        let is_free = |candidate: &u16| {
            !taken.contains(candidate)
                && ((is_requested && *candidate == port) || !self.requested.contains(candidate))
        };
        let assigned = (first..u16::MAX).find(is_free).unwrap_or(u16::MAX);
        taken.insert(assigned);
        assigned
    }
}

struct PublishedPort {
    host: u16,
    container: u16,
    /// Whether the port is explicitly published on all addresses.
    is_public: bool,
    is_udp: bool,
}

/// Assigns the host ports of one entry of `ports`.
fn publish(
    entry: &PortEntry,
    host_ports: &mut HostPorts,
    notes: &mut Vec<ConfigImportWarning>,
) -> Vec<PublishedPort> {
    let label = &entry.label;
    let warning = |text: String| ConfigImportWarning::new(&entry.location, format!("ports: {text}"));
    let Some(port) = &entry.mapping else {
        notes
            .push(warning(format!("cannot parse {label:?}; write it as HOST:CONTAINER")).for_dropped_value());
        return Vec::new();
    };
    let mut unsupported =
        |text| notes.push(warning(text).unsupported("ports", Some(&port.describe_target())));
    let is_udp = port.protocol == "udp";
    if !is_udp && port.protocol != "tcp" {
        unsupported(format!(
            "{label:?} is not published, because it is neither TCP nor UDP"
        ));
        return Vec::new();
    }
    let host_ip = port.host_ip.as_deref().unwrap_or_default();
    let is_public = host_ip == "0.0.0.0";
    if !is_public && !host_ip.is_empty() && !port.is_local() {
        unsupported(format!(
            "{label:?} is published on 127.0.0.1 instead of {host_ip}; to reach it from other devices, use the address \
             0.0.0.0"
        ));
    }
    let (first, last) = port.target;
    let (first_requested, last_requested) = port.published.unwrap_or(port.target);
    // A single port gets the first one of a range of host ports.
    let has_host_ports = last_requested
        .checked_sub(first_requested)
        .is_some_and(|count| first == last || Some(count) == last.checked_sub(first));
    if !has_host_ports || last - first >= MAX_RANGE_PORTS {
        unsupported(format!(
            "{label:?} is not published, because the ranges are too large or differ in length; list the ports that you need"
        ));
        return Vec::new();
    }
    let mut note = |text| notes.push(warning(text));
    let limit = host_ports.first_unprivileged;
    let mut published = Vec::new();
    for (requested, container) in (first_requested..=last_requested).zip(first..=last) {
        let host = host_ports.assign(requested, port.published.is_some(), is_udp);
        if port.published.is_none() {
            host_ports.movable.extend((!is_udp).then_some(host));
        } else if requested < limit {
            note(format!(
                "host port {requested} was changed to {host}, because ports below {limit} require root"
            ));
        } else if host != requested {
            note(format!(
                "host port {requested} was changed to {host}, because another service uses {requested}"
            ));
        }
        published.push(PublishedPort {
            host,
            container,
            is_public,
            is_udp,
        });
    }
    published
}
