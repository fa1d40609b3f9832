//! Translates the network settings of a Compose service: its address, host names and published ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vagga_base::hostname::{is_hostname, HOST_GATEWAY};
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

use super::ports;
use super::service::{string_list, ComposeServiceTranslator};
use crate::load::tree::ComposeYamlNode;
use crate::ConfigImportWarning;

impl ComposeServiceTranslator<'_> {
    /// Builds the `network` key. Each service gets its own network namespace, so services can reach each
    /// other by name and listen on the same ports.
    pub fn network(
        &mut self,
        name: &str,
        item: &ComposeYamlNode,
        number: usize,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Option<GeneratedYamlMappingEntry> {
        let mode = item.get("network_mode");
        match mode.and_then(ComposeYamlNode::text) {
            Some("host") => {
                let has_other_services =
                    self.document.get("services").map_or(0, |all| all.entries().len()) > 1;
                if let Some(mode) = mode.filter(|_| has_other_services) {
                    let text = "network_mode: from the host network, reach the other services at 127.0.0.1 \
                         through their `ports`";
                    notes.push(ConfigImportWarning::new(&mode.location, text));
                }
                return None;
            }
            Some("bridge" | "default") | None => {}
            Some(other) => {
                let at = mode.map_or(&item.location, |mode| &mode.location);
                notes.push(ConfigImportWarning::new(
                    at,
                    format!(
                        "network_mode: {other} is not supported; the key was ignored, so check that \
                         the service can reach its peers"
                    ),
                ));
            }
        }
        let ip = format!("172.23.0.{}", number + 2);
        let mut keys = vec![GeneratedYamlMappingEntry::new(
            "ip",
            GeneratedYamlValue::text(&ip),
        )];
        let hostname = item.get_text("hostname").filter(|text| !text.is_empty());
        keys.extend(
            hostname.map(|text| GeneratedYamlMappingEntry::new("hostname", GeneratedYamlValue::text(text))),
        );
        let mut names = self.link_aliases(name);
        let networks = item
            .get("networks")
            .map(ComposeYamlNode::entries)
            .unwrap_or_default();
        names.extend(
            networks
                .iter()
                .flat_map(|(_, network)| string_list(network.get("aliases"))),
        );
        names.extend(string_list(item.get("container_name")));
        names.retain(|other| other != name && is_hostname(other));
        let mut hosts = extra_hosts(item, notes);
        hosts.extend(names.into_iter().map(|alias| (alias, ip.clone())));
        if !hosts.is_empty() {
            keys.push(GeneratedYamlMappingEntry::new(
                "hosts",
                GeneratedYamlValue::pairs(hosts),
            ));
        }
        if let Some(list) = item.get("ports") {
            let (ports, public) = ports::translate(list, &mut self.host_ports, notes);
            if !ports.is_empty() {
                let pairs = ports
                    .into_iter()
                    .map(|(outside, own)| (outside.to_string(), own.to_string()));
                keys.push(GeneratedYamlMappingEntry::new(
                    "ports",
                    GeneratedYamlValue::pairs(pairs),
                ));
            }
            if !public.is_empty() {
                keys.push(GeneratedYamlMappingEntry::new(
                    "public-ports",
                    GeneratedYamlValue::texts(public.iter().map(u16::to_string)),
                ));
            }
        }
        Some(GeneratedYamlMappingEntry::new(
            "network",
            GeneratedYamlValue::Map(keys),
        ))
    }

    /// Returns the aliases that the `links` of other services assign to the service `name`.
    fn link_aliases(&self, name: &str) -> Vec<String> {
        let services = self
            .document
            .get("services")
            .map(ComposeYamlNode::entries)
            .unwrap_or_default();
        let links = services
            .iter()
            .flat_map(|(_, item)| string_list(item.get("links")));
        let alias = links.filter_map(|link| {
            let (service, alias) = link.split_once(':')?;
            (service == name).then(|| alias.to_string())
        });
        alias.collect()
    }
}

/// Returns the addresses in the `extra_hosts` of the service `item` by host name.
fn extra_hosts(item: &ComposeYamlNode, notes: &mut Vec<ConfigImportWarning>) -> BTreeMap<String, String> {
    let mut hosts = BTreeMap::new();
    for (name, address, entry) in item.get("extra_hosts").iter().flat_map(|all| all.pairs()) {
        match name
            .split_once(':')
            .unwrap_or((&name, address.as_deref().unwrap_or_default()))
        {
            ("host.docker.internal", HOST_GATEWAY) => {}
            // The entries apply to all services, and the others need their own `localhost`.
            (name, HOST_GATEWAY) if is_hostname(name) && name != "localhost" => {
                hosts.insert(name.into(), HOST_GATEWAY.into());
            }
            (name, ip) if is_hostname(name) && ip.parse::<IpAddr>().is_ok() => {
                hosts.insert(name.into(), ip.into());
            }
            (name, _) => notes.push(ConfigImportWarning::new(
                &entry.location,
                format!(
                    "extra_hosts: {name} was ignored; give it an IP address, or use host.docker.internal"
                ),
            )),
        }
    }
    hosts
}

/// Returns a warning if the Compose file `config` uses several networks, or an internal or external one.
pub fn isolation_warning(config: &ComposeYamlNode) -> Option<ConfigImportWarning> {
    let networks = config.get("networks")?;
    let memberships: BTreeSet<BTreeSet<String>> = config
        .get("services")?
        .entries()
        .iter()
        .map(|(_, service)| match service.get("networks") {
            Some(list) => list.pairs().into_iter().map(|(name, ..)| name).collect(),
            None => BTreeSet::from(["default".into()]),
        })
        .collect();
    let has_option = |key| {
        networks
            .entries()
            .iter()
            .any(|(_, network)| network.get(key).is_some_and(ComposeYamlNode::is_true))
    };
    let text = "networks: all services share one network, which has outbound access and is private to this \
         project";
    let hint = if has_option("external") {
        "; to reach a service of another project, publish its port and connect to host.docker.internal:PORT"
    } else {
        ""
    };
    (memberships.len() > 1 || has_option("internal") || has_option("external"))
        .then(|| ConfigImportWarning::new(&networks.location, format!("{text}{hint}")))
}
