//! The network settings of a Compose service, apart from its ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vagga_base::hostname::{HOST_GATEWAY, is_hostname};

use super::mounts::is_external;
use crate::Checked;
use crate::load::tree::{ComposeYamlNode, string_list};

#[derive(Debug)]
pub struct ServiceNetwork {
    /// The value of `network_mode`.
    pub mode: Option<String>,
    /// The networks that the service joins. With `network_mode: none`, it has one to itself. The list is empty for the
    /// network of the host or of another container.
    pub networks: Vec<String>,
    /// Whether none of `networks` has outbound access.
    pub is_internal: bool,
    /// The `external` ones among `networks`.
    pub external_networks: Vec<String>,
    pub hostname: Option<String>,
    /// The aliases in all networks, and the `container_name`.
    pub aliases: Vec<String>,
    /// The service and the alias of each entry of `links` that has an alias.
    pub link_aliases: Vec<(String, String)>,
    /// The host name and the address of each entry of `extra_hosts`.
    pub extra_hosts: Vec<Checked<(String, String)>>,
    pub dns: Vec<String>,
    pub dns_search: Vec<String>,
    pub dns_opt: Vec<String>,
}

impl ServiceNetwork {
    pub(super) fn read(document: &ComposeYamlNode, service: &str, item: &ComposeYamlNode) -> ServiceNetwork {
        let mode = item.get_text("network_mode");
        let networks = match mode {
            None | Some("bridge" | "default") => joined_networks(document, item),
            Some("none") => vec![format!("none:{service}")],
            Some(_) => Vec::new(),
        };
        let is_internal =
            |key: &String| definition(document, key).is_some_and(|network| network.has_flag("internal"));
        let external = networks
            .iter()
            .filter(|key| definition(document, key).is_some_and(is_external));
        let options = item.get_entries("networks").iter();
        let aliases = options.flat_map(|(_, network)| string_list(network.get("aliases")));
        let links = string_list(item.get("links"));
        let links = links.iter().filter_map(|link| link.split_once(':'));
        // An unset variable leaves an empty entry.
        let words = |key| {
            Vec::from_iter(
                string_list(item.get(key))
                    .join(" ")
                    .split_whitespace()
                    .map(String::from),
            )
        };
        ServiceNetwork {
            mode: mode.map(String::from),
            is_internal: mode == Some("none") || !networks.is_empty() && networks.iter().all(is_internal),
            external_networks: external.cloned().collect(),
            networks,
            hostname: item.get_string("hostname").filter(|name| !name.is_empty()),
            aliases: aliases.chain(string_list(item.get("container_name"))).collect(),
            link_aliases: links
                .map(|(service, alias)| (service.into(), alias.into()))
                .collect(),
            extra_hosts: read_extra_hosts(item),
            dns: words("dns"),
            dns_search: words("dns_search"),
            dns_opt: words("dns_opt"),
        }
    }

    pub fn uses_host_network(&self) -> bool {
        self.mode.as_deref() == Some("host")
    }
}

fn read_extra_hosts(item: &ComposeYamlNode) -> Vec<Checked<(String, String)>> {
    let entries = item.get_pairs("extra_hosts").into_iter();
    let hosts = entries.map(|(key, value, entry)| {
        let (name, address) = key
            .split_once(':')
            .unwrap_or((&key, value.as_deref().unwrap_or_default()));
        // The entries apply to all services, and the others need their own `localhost`.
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
    let definitions = document.get_entries("networks");
    let first_key = |key: String| {
        let name = definition(document, &key).and_then(|network| network.get_text("name"));
        let mut same = definitions
            .iter()
            .filter(|(_, other)| name.is_some() && other.get_text("name") == name);
        same.next().map_or(key, |(first, _)| first.clone())
    };
    let mut keys = BTreeSet::from_iter(item.get_pairs("networks").into_iter().map(|(key, ..)| key));
    if keys.is_empty() {
        keys.insert("default".into());
    }
    keys.into_iter().map(first_key).collect()
}

fn definition<'a>(document: &'a ComposeYamlNode, key: &str) -> Option<&'a ComposeYamlNode> {
    document.get("networks")?.get(key)
}
