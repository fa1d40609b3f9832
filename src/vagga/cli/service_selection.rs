//! Resolves the arguments of commands such as `stop` and `down` to services, as Compose does.

use std::collections::BTreeSet;

use vagga_base::anonymous_volume::{AnonymousVolumeOwner, base_group_name};
use vagga_base::failure::VaggaError;
use vagga_project::config::{ProjectCommandConfig, ServiceSpec, VaggaProject};
use vagga_project::storage::ProjectStorage;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::setup::service_record::{self, ServiceRecord};

#[derive(Clone, Copy)]
pub struct SelectedService<'a> {
    pub group: &'a str,
    pub name: &'a str,
    pub config: &'a ServiceSpec,
}

impl SelectedService<'_> {
    /// A group `up-PROFILE` shares its services with `up`.
    fn is(&self, group: &str, name: &str) -> bool {
        self.name == name && base_group_name(self.group) == base_group_name(group)
    }

    /// Returns whether this is the service `name` or one of its `pre_start` steps.
    fn belongs_to(&self, group: &str, name: &str) -> bool {
        self.is(group, name) || self.is(group, self.name) && self.config.pre_start_of.as_deref() == Some(name)
    }
}

pub struct ServiceSelection<'a> {
    pub services: Vec<SelectedService<'a>>,
    /// The groups that were named as a whole.
    pub groups: Vec<&'a str>,
}

impl<'a> ServiceSelection<'a> {
    /// Each of `names` is `GROUP`, `SERVICE` or `GROUP/SERVICE`. An empty list selects all active services.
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
        let mut services = all.clone();
        services.retain(|service| {
            names.is_empty() && is_selected_by_default(project, service.group, service.name)
        });
        let mut groups = Vec::new();
        for name in names {
            if let Some((group, ProjectCommandConfig::Supervise(_))) = project.config.command(name) {
                groups.push(group);
                services.extend(all.iter().filter(|service| service.group == group));
            } else {
                let found = find_service(&all, name)?;
                services.extend(
                    all.iter()
                        .filter(|other| other.belongs_to(found.group, found.name)),
                );
            }
        }
        Ok(ServiceSelection { services, groups })
    }

    pub fn exclude(&mut self, group: &str, name: &str) {
        self.services.retain(|service| !service.belongs_to(group, name));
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

/// Returns whether a command without names acts on `service`. That excludes inactive profiles and orphans, unless only
/// `-p` selects the project, in which case Compose reads no file.
pub fn is_selected_by_default(project: &VaggaProject, group: &str, service: &str) -> bool {
    let source = &project.variable_source;
    !project.is_compose_group(group)
        || source.project_name.is_some() && source.compose_files.is_empty()
        || project
            .compose
            .services
            .get(service)
            .is_some_and(|service| service.is_active)
}

/// A running group or command, and its selected services.
pub struct RunningSelection<'a> {
    pub group: &'a RegisteredServiceGroup,
    pub services: Vec<String>,
    /// Whether the command line names the services.
    pub is_named: bool,
}

/// Resolves `names` to running groups, services and commands. As in Compose, it is no error that a Compose service is
/// not running.
pub fn select_running<'a>(
    project: &VaggaProject,
    groups: &'a RunningServiceGroups,
    names: &[String],
) -> Result<Vec<RunningSelection<'a>>, VaggaError> {
    let members = |group: &RegisteredServiceGroup| Vec::from_iter(group.record.children.keys().cloned());
    let mut selections: Vec<RunningSelection<'a>> = Vec::new();
    for group in groups
        .iter()
        .filter(|group| names.is_empty() && !group.record.single)
    {
        let mut services = members(group);
        services.retain(|service| is_selected_by_default(project, group.name(), service));
        selections.push(RunningSelection {
            group,
            services,
            is_named: false,
        });
    }
    for name in names {
        let name = match project.config.command(name) {
            _ if groups.has_name(name) => name.as_str(),
            _ if project.compose.services.contains_key(name) => continue,
            Some((primary_name, _)) => primary_name,
            None => name,
        };
        let name = [name.to_string()];
        for target in groups.targets(&name)? {
            let services = target
                .child
                .map_or_else(|| members(target.group), |child| vec![child.into()]);
            let is_same = |group: &RegisteredServiceGroup| std::ptr::eq(group, target.group);
            match selections.iter_mut().find(|other| is_same(other.group)) {
                Some(other) => other.services.extend(services),
                None => selections.extend(groups.iter().find(|group| is_same(group)).map(|group| {
                    RunningSelection {
                        group,
                        services,
                        is_named: target.child.is_some(),
                    }
                })),
            }
        }
    }
    Ok(selections)
}

/// Names the services of `group` that a command without names has left running.
pub fn report_remaining(project: &VaggaProject, group: &RegisteredServiceGroup) -> Result<(), VaggaError> {
    for status in group.service_statuses()?.iter().filter(|status| status.is_active) {
        let hint = match project.compose.services.get(&status.name) {
            Some(_) => {
                "its profile is not active; to include all profiles, put `--profile '*'` before the command"
            }
            None => "it has left the configuration; to remove it, run `vagga down --remove-orphans`",
        };
        common::report!("vagga: {} keeps running, because {hint}", status.name);
    }
    Ok(())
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
