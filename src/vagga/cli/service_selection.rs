//! Resolves the arguments of `down` and `rm` to configured services, whether or not they are running.

use std::collections::BTreeSet;

use vagga_base::anonymous_volume::{base_group_name, AnonymousVolumeOwner};
use vagga_base::failure::VaggaError;
use vagga_project::config::{ContainerCommandConfig, ProjectCommandConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::setup::service_record::{self, ServiceRecord};

#[derive(Clone, Copy)]
pub struct SelectedService<'a> {
    pub group: &'a str,
    pub name: &'a str,
    pub config: &'a ContainerCommandConfig,
}

impl SelectedService<'_> {
    /// The groups of Compose profiles share their services with `up`.
    fn is(&self, group: &str, name: &str) -> bool {
        self.name == name && base_group_name(self.group) == base_group_name(group)
    }
}

pub struct ServiceSelection<'a> {
    pub services: Vec<SelectedService<'a>>,
    /// The groups that were named as a whole.
    pub groups: Vec<&'a str>,
}

impl<'a> ServiceSelection<'a> {
    /// Each of `names` is `GROUP`, `SERVICE` or `GROUP/SERVICE`. An empty list selects all services.
    pub fn new(project: &'a VaggaProject, names: &[String]) -> Result<Self, VaggaError> {
        let mut all = Vec::new();
        for (group, command) in &project.config.commands {
            if let ProjectCommandConfig::Supervise(config) = command {
                all.extend(config.children.iter().map(|(name, service)| SelectedService {
                    group,
                    name,
                    config: service.info(),
                }));
            }
        }
        let mut services = if names.is_empty() { all.clone() } else { Vec::new() };
        let mut groups = Vec::new();
        for name in names {
            if let Some((group, ProjectCommandConfig::Supervise(_))) = project.config.command(name) {
                groups.push(group);
                services.extend(all.iter().filter(|service| service.group == group));
            } else {
                services.push(find_service(&all, name)?);
            }
        }
        Ok(ServiceSelection { services, groups })
    }

    pub fn exclude(&mut self, group: &str, name: &str) {
        self.services.retain(|service| !service.is(group, name));
    }

    /// Removes the Compose services that have no record.
    pub fn retain_existing(&mut self, project: &VaggaProject) -> Result<(), VaggaError> {
        let storage = ProjectStorage::open(project)?;
        self.services.retain(|service| {
            !project.is_compose_group(service.group)
                || ServiceRecord::find(project, &storage, service.name).is_some()
        });
        Ok(())
    }

    pub fn contains(&self, group: &str, name: &str) -> bool {
        self.services.iter().any(|service| service.is(group, name))
    }

    pub fn names(&self) -> BTreeSet<&str> {
        self.services.iter().map(|service| service.name).collect()
    }

    /// Returns the selected services that the running `group` has.
    pub fn members_of(&self, group: &RegisteredServiceGroup) -> Vec<String> {
        let is_selected = |name: &&String| self.contains(group.name(), name);
        group
            .record
            .children
            .keys()
            .filter(is_selected)
            .cloned()
            .collect()
    }

    /// Discards the logs of the selected Compose services, and their files outside volumes.
    pub fn discard_files(&self, project: &VaggaProject) -> Result<(), VaggaError> {
        service_record::discard(project, &|name| {
            self.services
                .iter()
                .any(|service| service.name == name && project.is_compose_group(service.group))
        })
    }

    pub fn volume_owners(&self) -> Vec<AnonymousVolumeOwner<'a>> {
        let services = self.services.iter();
        services
            .map(|service| AnonymousVolumeOwner::service(service.group, service.name))
            .collect()
    }
}

fn find_service<'a>(all: &[SelectedService<'a>], name: &str) -> Result<SelectedService<'a>, VaggaError> {
    let mut matches = all.iter().filter(|service| {
        service.name == name || name.split_once('/') == Some((service.group, service.name))
    });
    let first = matches.next().ok_or_else(|| {
        VaggaError::new(format!("{name:?} is not a service group or a service"))
            .with_hint(format!("to stop a command, run `vagga stop {name}`"))
    })?;
    match matches.find(|other| !other.is(first.group, first.name)) {
        None => Ok(*first),
        Some(other) => Err(VaggaError::new(format!(
            "{name:?} is ambiguous; write {}/{name} or {}/{name}",
            first.group, other.group
        ))),
    }
}
