//! The address and the host names of a Compose service. Each service gets its own network namespace, so services can
//! reach each other by name and listen on the same ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use common::application::process::are_separated;
use common::service::ServiceNetworkConfig;
use vagga_base::hostname::{HOST_GATEWAY, container_host, is_hostname};

use super::ComposeService;
use super::mounts::is_external;
use super::spec::SpecReader;
use crate::load::tree::{ComposeYamlNode, string_list};
use crate::{Checked, ConfigImportWarning};

impl SpecReader<'_> {
    /// Returns `None` for the host's network.
    pub fn network(&mut self) -> Option<ServiceNetworkConfig> {
        let item = self.item;
        let service = self.service;
        let mode = item.get_text("network_mode");
        let mode_location = service.key_location("network_mode").unwrap_or_default();
        let ip = format!("172.23.0.{}", service.index + 2);
        let hosts = self.host_names(&ip);
        match mode {
            Some("host") => {
                if self.services.len() > 1 {
                    let text = "network_mode: from the host network, reach the other services at 127.0.0.1 through their `ports`";
                    self.note(ConfigImportWarning::new(mode_location, text).harmless());
                }
                return None;
            }
            Some("bridge" | "default" | "none") | None => {}
            Some(other) => {
                let text =
                    format!("network_mode: {other} is not supported; the service gets its own address");
                self.note(ConfigImportWarning::new(mode_location, text).unsupported("network_mode", None));
            }
        }
        let document = self.source.document;
        // Most networks with a `name` belong to one project.
        let is_shared = |key: &&String| {
            definition(document, key).is_some_and(is_external) || self.uses_unknown_host(&hosts)
        };
        for name in Vec::from_iter(service.external_networks.iter().filter(is_shared)) {
            let location = service.key_location("networks").unwrap_or(&service.location);
            let text = format!(
                "networks: {name} has only this project's services; to reach a service of another project, publish its \
                 port and connect to host.docker.internal:PORT"
            );
            self.note(ConfigImportWarning::new(location, text).unsupported("networks", Some(name)));
        }
        let is_internal =
            |key: &String| definition(document, key).is_some_and(|network| network.has_flag("internal"));
        let networks = &service.networks;
        let mut network = ServiceNetworkConfig {
            ip,
            hostname: item.get_string("hostname").filter(|name| !name.is_empty()),
            hosts,
            networks: if self.has_separated_services {
                networks.clone()
            } else {
                Vec::new()
            },
            internal: mode == Some("none") || !networks.is_empty() && networks.iter().all(is_internal),
            dns: self.name_servers(),
            dns_search: read_words(item, "dns_search"),
            dns_opt: read_words(item, "dns_opt"),
            ..ServiceNetworkConfig::default()
        };
        for entry in &service.ports {
            self.host_ports
                .publish(entry, &mut network, &mut self.differences.development);
        }
        Some(network)
    }

    /// Returns whether a variable names a container that the project lacks. `hosts` has the service's extra hosts.
    fn uses_unknown_host(&self, hosts: &BTreeMap<String, String>) -> bool {
        let has_name = |host: &str, other: &ComposeService| {
            other.name == host
                || other.definition.get_text("hostname") == Some(host)
                || self.aliases(other).any(|alias| alias == host)
        };
        let variables = self.service.environment.variables.iter();
        let mut servers = variables.filter_map(|variable| {
            container_host(&variable.name, variable.value.as_ref()?, |prefix| {
                !prefix.is_empty()
            })
        });
        servers.any(|host| {
            host != "localhost"
                && !hosts.contains_key(host)
                && !self.services.iter().any(|other| has_name(host, other))
        })
    }

    /// Returns the names that links, networks and `container_name` give to `service`.
    fn aliases<'s>(&'s self, service: &'s ComposeService) -> impl Iterator<Item = &'s str> {
        let links = self
            .services
            .iter()
            .flat_map(|other| other.definition.get_list("links"));
        let link_aliases =
            links.filter_map(|link| link.text()?.strip_prefix(&service.name)?.strip_prefix(':'));
        let networks = service.definition.get_entries("networks").iter();
        let own_aliases = networks.flat_map(|(_, network)| network.get_list("aliases"));
        let own_aliases = own_aliases.chain(service.definition.get("container_name"));
        link_aliases.chain(own_aliases.filter_map(ComposeYamlNode::text))
    }

    /// Returns the addresses of the service's extra hosts, and its own address `ip` under each of its aliases.
    fn host_names(&mut self, ip: &str) -> BTreeMap<String, String> {
        let name = &self.service.name;
        let extra_hosts = read_extra_hosts(self.item).into_iter();
        let mut hosts = BTreeMap::from_iter(extra_hosts.filter_map(|host| self.differences.input(host)));
        // Every service has this name already.
        hosts.retain(|name, address| name != "host.docker.internal" || address != HOST_GATEWAY);
        for alias in self.aliases(self.service) {
            if alias != name && is_hostname(alias) {
                hosts.insert(alias.into(), ip.into());
            }
        }
        hosts
    }

    fn name_servers(&mut self) -> Vec<IpAddr> {
        let location = self.service.key_location("dns").unwrap_or_default();
        let parse = |text: String| {
            let invalid = format!("dns: {text:?} is not an IP address, such as 10.0.0.1");
            text.parse()
                .map_err(|_| ConfigImportWarning::new(location, invalid))
        };
        let servers = read_words(self.item, "dns").into_iter().map(parse);
        servers
            .filter_map(|server| self.differences.require(server))
            .collect()
    }
}

impl ComposeService {
    /// Returns the names that `extra_hosts` maps to `host-gateway`.
    pub fn gateway_names(&self) -> impl Iterator<Item = String> {
        let hosts = read_extra_hosts(&self.definition).into_iter().flatten();
        hosts
            .filter(|(_, address)| address == HOST_GATEWAY)
            .map(|(name, _)| name)
    }
}

/// Returns the value of [`ComposeService::networks`].
pub(super) fn read_networks(
    document: &ComposeYamlNode,
    service: &str,
    item: &ComposeYamlNode,
) -> Vec<String> {
    match item.get_text("network_mode") {
        None | Some("bridge" | "default") => joined_networks(document, item),
        Some("none") => vec![format!("none:{service}")],
        Some(_) => Vec::new(),
    }
}

pub(super) fn external_networks(document: &ComposeYamlNode, networks: &[String]) -> Vec<String> {
    let can_be_shared =
        |network: &ComposeYamlNode| is_external(network) || network.get_text("name").is_some();
    let external = networks
        .iter()
        .filter(|key| definition(document, key).is_some_and(can_be_shared));
    external.cloned().collect()
}

pub(super) fn has_separated_services(services: &[ComposeService]) -> bool {
    let memberships = BTreeSet::from_iter(services.iter().map(|service| &service.networks));
    memberships
        .iter()
        .any(|first| memberships.iter().any(|second| are_separated(first, second)))
}

/// An unset variable leaves an empty entry, which is no word.
fn read_words(item: &ComposeYamlNode, key: &str) -> Vec<String> {
    let text = string_list(item.get(key)).join(" ");
    text.split_whitespace().map(String::from).collect()
}

fn read_extra_hosts(item: &ComposeYamlNode) -> Vec<Checked<(String, String)>> {
    let entries = item.get_pairs("extra_hosts").into_iter();
    let hosts = entries.map(|(key, value, entry)| {
        let (name, address) = key
            .split_once(':')
            .unwrap_or((&key, value.as_deref().unwrap_or_default()));
        // A service needs its own `localhost`.
        let is_gateway = address == HOST_GATEWAY && name != "localhost";
        if is_hostname(name) && (is_gateway || address.parse::<IpAddr>().is_ok()) {
            Ok((name.into(), address.into()))
        } else {
            let text = format!(
                "extra_hosts: {name} was ignored; give it an IP address, or use host.docker.internal"
            );
            Err(entry.warning(text).unsupported("extra_hosts", Some(name)))
        }
    });
    hosts.collect()
}

/// Returns the keys of the networks that the service `item` joins. Keys with the same `name` are one network.
fn joined_networks(document: &ComposeYamlNode, item: &ComposeYamlNode) -> Vec<String> {
    let mut keys = BTreeSet::from_iter(item.get_pairs("networks").into_iter().map(|(key, ..)| key));
    if keys.is_empty() {
        keys.insert("default".into());
    }
    keys.iter().map(|key| network_key(document, key)).collect()
}

/// Returns the first key that stands for the same network as `key`.
pub(super) fn network_key(document: &ComposeYamlNode, key: &str) -> String {
    let name = definition(document, key).and_then(|network| network.get_text("name"));
    let mut definitions = document.get_entries("networks").iter();
    let same = definitions.find(|(_, other)| name.is_some() && other.get_text("name") == name);
    same.map_or(key, |(first, _)| first).into()
}

fn definition<'a>(document: &'a ComposeYamlNode, key: &str) -> Option<&'a ComposeYamlNode> {
    document.get("networks")?.get(key)
}
