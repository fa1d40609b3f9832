//! Fits a changed configuration into the network of a running `keep-running` group.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};
use vagga_base::ids::configured_range::ConfiguredIdRange;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig, ServiceCommandConfig, VaggaProject};

use super::conflicts::ServiceGroupRecord;

/// The settings with which the network namespace of a service was created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkAttachment {
    ip: Option<String>,
    hostname: Option<String>,
    is_bridge: bool,
    id_ranges: Vec<ConfiguredIdRange>,
    /// The entries that the service adds to `/etc/hosts`.
    hosts: BTreeMap<String, String>,
}

impl NetworkAttachment {
    pub fn new(config: &ProjectConfig, name: &str, service: &ServiceCommandConfig) -> NetworkAttachment {
        let Some(network) = &service.info().network else {
            return NetworkAttachment {
                is_bridge: matches!(service, ServiceCommandConfig::BridgeCommand(_)),
                ..NetworkAttachment::default()
            };
        };
        let container = config.containers.get(&service.info().container);
        let own_names = network.hostname.iter().cloned().chain([name.into()]);
        NetworkAttachment {
            ip: Some(network.ip.clone()),
            hostname: network.hostname.clone(),
            is_bridge: false,
            id_ranges: container
                .iter()
                .flat_map(|c| c.uids.iter().chain(&c.gids))
                .copied()
                .collect(),
            hosts: own_names
                .map(|name| (name, network.ip.clone()))
                .chain(network.hosts.clone())
                .collect(),
        }
    }

    /// Returns whether the service `name` can get these settings while the other services of `group` keep running.
    pub fn fits(&self, name: &str, group: &ServiceGroupRecord) -> bool {
        let all = || group.attachments.values();
        // The hosts files of running services are not updated, and take precedence over DNS.
        let moves_a_name = self.hosts.iter().any(|(host, ip)| {
            let known = Vec::from_iter(all().filter_map(|other| other.hosts.get(host)));
            !known.is_empty() && !known.contains(&ip)
        });
        match group.attachments.get(name) {
            _ if moves_a_name => false,
            Some(old) => {
                *self
                    == NetworkAttachment {
                        hosts: self.hosts.clone(),
                        ..old.clone()
                    }
            }
            None if self.ip.is_none() => !self.is_bridge,
            None => {
                all().any(|other| other.ip.is_some())
                    && all().all(|other| other.ip != self.ip && !other.is_bridge)
            }
        }
    }
}

/// Gives the Compose services of the group `name` the addresses that they have in `running`, and new services free
/// ones. The Compose reader numbers services by their position, so one new service would move the later ones.
pub fn keep_assigned(
    project: &VaggaProject,
    name: &str,
    running: Option<&ServiceGroupRecord>,
) -> VaggaProject {
    let running = running.filter(|_| project.is_compose_group(name));
    let mut project = project.clone();
    let (Some(running), Some(ProjectCommandConfig::Supervise(group))) =
        (running, project.config.commands.get_mut(name))
    else {
        return project;
    };
    let is_free = |ip: &String| {
        running
            .attachments
            .values()
            .all(|other| other.ip.as_ref() != Some(ip))
    };
    let mut free = (2..=253).map(|host| format!("172.23.0.{host}")).filter(is_free);
    for (service, ServiceCommandConfig::Command(info) | ServiceCommandConfig::BridgeCommand(info)) in
        &mut group.children
    {
        let Some(network) = &mut info.network else {
            continue;
        };
        let assigned = running.attachments.get(service).and_then(|old| old.ip.clone());
        if let Some(ip) = assigned.or_else(|| free.next()) {
            network.set_address(ip);
        }
    }
    project
}
