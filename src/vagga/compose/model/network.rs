//! The network settings of a Compose service, apart from its ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vagga_base::hostname::{is_hostname, HOST_GATEWAY};

use crate::load::tree::{string_list, ComposeYamlNode};
use crate::{Checked, ConfigImportWarning};

#[derive(Debug)]
pub struct ServiceNetwork {
    /// The value of `network_mode`.
    pub mode: Option<String>,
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
    pub(super) fn read(item: &ComposeYamlNode) -> ServiceNetwork {
        let networks = item.get_entries("networks").iter();
        let aliases = networks.flat_map(|(_, network)| string_list(network.get("aliases")));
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
            mode: item.get_string("network_mode"),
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
            Err(entry.warning(format!(
                "extra_hosts: {name} was ignored; give it an IP address, or use host.docker.internal"
            )))
        }
    });
    hosts.collect()
}

/// Returns a warning if the Compose file `config` uses several networks, or an internal or external one.
pub(super) fn isolation_warning(config: &ComposeYamlNode) -> Option<ConfigImportWarning> {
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
