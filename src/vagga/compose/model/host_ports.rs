//! Assigns the host ports on which development publishes the services.

use std::collections::BTreeSet;

use common::service::ServiceNetworkConfig;

use super::ComposeService;
use super::ports::PortEntry;
use crate::ConfigImportWarning;

/// Maximum number of ports in a range that is expanded into individual mappings.
const MAX_RANGE_PORTS: u16 = 100;
/// The kernel's default of `net.ipv4.ip_unprivileged_port_start`.
const DEFAULT_FIRST_UNPRIVILEGED_PORT: u16 = 1024;
/// Offset added to privileged host ports, so that 80 becomes 8080.
const PRIVILEGED_PORT_OFFSET: u16 = 8000;

/// The host ports of all services.
pub(super) struct HostPorts {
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
    pub fn new(services: &[ComposeService], first_unprivileged: Option<u16>) -> HostPorts {
        let entries = services.iter().flat_map(|service| &service.ports);
        let ranges = entries.filter_map(|entry| entry.mapping.as_ref()?.published);
        HostPorts {
            requested: ranges
                .flat_map(|(first, last)| (first..=last).take(MAX_RANGE_PORTS.into()))
                .collect(),
            assigned_tcp: BTreeSet::new(),
            assigned_udp: BTreeSet::new(),
            movable: BTreeSet::new(),
            first_unprivileged: first_unprivileged.unwrap_or(DEFAULT_FIRST_UNPRIVILEGED_PORT),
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

    /// Adds the ports of one entry of `ports` to `network`.
    pub fn publish(
        &mut self,
        entry: &PortEntry,
        network: &mut ServiceNetworkConfig,
        notes: &mut Vec<ConfigImportWarning>,
    ) {
        let label = &entry.label;
        let warning = |text: String| ConfigImportWarning::new(&entry.location, format!("ports: {text}"));
        let Some(port) = &entry.mapping else {
            notes.push(
                warning(format!("cannot parse {label:?}; write it as HOST:CONTAINER")).for_dropped_value(),
            );
            return;
        };
        let mut unsupported =
            |text| notes.push(warning(text).unsupported("ports", Some(&port.describe_target())));
        let is_udp = port.protocol == "udp";
        if !is_udp && port.protocol != "tcp" {
            unsupported(format!(
                "{label:?} is not published, because it is neither TCP nor UDP"
            ));
            return;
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
            return;
        }
        let mut note = |text| notes.push(warning(text));
        let limit = self.first_unprivileged;
        let (ports, public_ports) = match is_udp {
            true => (&mut network.udp_ports, &mut network.public_udp_ports),
            false => (&mut network.ports, &mut network.public_ports),
        };
        for (requested, container) in (first_requested..=last_requested).zip(first..=last) {
            let host = self.assign(requested, port.published.is_some(), is_udp);
            if port.published.is_none() {
                self.movable.extend((!is_udp).then_some(host));
            } else if requested < limit {
                note(format!(
                    "host port {requested} was changed to {host}, because ports below {limit} require root"
                ));
            } else if host != requested {
                note(format!(
                    "host port {requested} was changed to {host}, because another service uses {requested}"
                ));
            }
            ports.insert(host, container);
            public_ports.extend(is_public.then_some(host));
        }
    }
}
