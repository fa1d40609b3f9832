//! Prints a Compose project as a `vagga.yaml`.

use std::collections::BTreeSet;

use common::config::keys::HasConfigSchema;
use common::service::ServiceSpec;
use vagga_base::yaml::{GeneratedYamlMappingEntry as Entry, GeneratedYamlValue as Value, render_document};
use vagga_compose::{ComposeProject, ConfigImportWarning, PROFILE_ALIAS_PREFIX, UP_COMMAND};

use super::GeneratedVaggaConfig;
use crate::config::compose_definitions::{ComposeDefinitions, describe_differences, service_group};
use crate::config::{ProjectCommandConfig, ServiceCommandConfig, ServiceGroupConfig};

/// A service as an entry of `children`, with its profiles unless one of them is active.
type PrintedService<'a> = (Entry, &'a [String]);

pub fn translate(compose: ComposeProject) -> Result<GeneratedVaggaConfig, String> {
    let definitions = ComposeDefinitions::new(&compose)?;
    let files = compose.files.join(" and ");
    let mut services = Vec::new();
    let mut comments = Vec::from_iter(compose.notes.iter().map(ConfigImportWarning::to_line));
    // Services that share a source line get one warning.
    let mut seen = BTreeSet::new();
    for service in compose.services_in_order() {
        let name = &service.name;
        let notes = definitions.notes[name].iter().map(ConfigImportWarning::to_line);
        match definitions.services.get(name) {
            Some(_) if service.triggers.is_some() => {
                comments.push(format!("The job {name} was not imported; add it as a !Command."))
            }
            Some(spec) => {
                let mut entry = service_entry(name, spec.clone())?;
                entry.comments = notes.filter(|line| seen.insert(line.clone())).collect();
                services.push((entry, service.inactive_profiles()));
            }
            None => comments
                .extend(notes.map(|reason| format!("The service {name} was not imported:\n  {reason}"))),
        }
    }
    let groups = groups(&files, &services)?;
    let first_command = format!("vagga {}", groups.first().map_or(UP_COMMAND, |group| &group.key));
    let containers = definitions
        .containers
        .iter()
        .map(|(name, container)| entry(name, container));
    let mut containers = Entry::new("containers", Value::Map(containers.collect::<Result<_, _>>()?));
    containers.comments = vec![
        format!("A static translation of {files} by `vagga import --stdout`. You can edit this file freely."),
        format!("`{first_command}` runs all services."),
    ];
    containers.comments.extend(comments);
    Ok(GeneratedVaggaConfig {
        text: render_document(&[containers, Entry::new("commands", Value::Map(groups))]),
        notes: describe_differences(&compose, &definitions.notes),
        first_command,
        compose,
    })
}

/// A `vagga.yaml` has no profiles. It gets `up` with the active services, and for each other profile a group that adds
/// the services of that profile.
fn groups(files: &str, services: &[PrintedService]) -> Result<Vec<Entry>, String> {
    let select = |is_selected: &dyn Fn(&[String]) -> bool| {
        let selected = services.iter().filter(|(_, profiles)| is_selected(profiles));
        Vec::from_iter(selected.map(|(entry, _)| entry.clone()))
    };
    let profiles = BTreeSet::from_iter(services.iter().flat_map(|(_, profiles)| *profiles));
    let active = select(&<[String]>::is_empty);
    let has_active = !active.is_empty();
    let mut groups = Vec::new();
    if has_active {
        let mut children = Entry::new("children", Value::Map(active));
        if !profiles.is_empty() {
            children.anchor = Some("services".into());
        }
        let group = service_group(format!("Run the services of {files}"));
        groups.push(group_entry(UP_COMMAND, group, children)?);
    }
    for profile in profiles {
        let mut children = select(&|own| own.contains(profile));
        let mut description = format!("Run the profile {profile} of {files}");
        if has_active {
            children.insert(0, Entry::new("<<", Value::Alias("services")));
            description = format!("Also run the services of the profile {profile}");
        }
        let name = format!("{PROFILE_ALIAS_PREFIX}{profile}");
        groups.push(group_entry(
            &name,
            service_group(description),
            Entry::new("children", Value::Map(children)),
        )?);
    }
    Ok(groups)
}

pub(super) fn entry(name: &str, config: &(impl HasConfigSchema + serde::Serialize)) -> Result<Entry, String> {
    Ok(Entry::new(name, Value::from_config(config)?))
}

pub(super) fn service_entry(name: &str, spec: ServiceSpec) -> Result<Entry, String> {
    entry(name, &ServiceCommandConfig::Command(spec))
}

/// Prints an empty `group`, followed by `children` with their own order and comments.
pub(super) fn group_entry(name: &str, group: ServiceGroupConfig, children: Entry) -> Result<Entry, String> {
    let mut entry = entry(name, &ProjectCommandConfig::Supervise(group))?;
    if let Value::Tagged(_, group) = &mut entry.value
        && let Value::Map(keys) = group.as_mut()
    {
        keys.push(children);
    }
    Ok(entry)
}
