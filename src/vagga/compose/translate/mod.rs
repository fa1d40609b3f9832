//! Derives vagga's configuration from a Compose project: a container for each distinct image, and the service
//! group `up` with the services of all profiles.
//!
//! The result is a tree with the keys of `vagga.yaml`. vagga validates that tree directly, and only
//! `vagga import --stdout` prints it.

mod containers;
mod document;
mod image_references;
mod network;
mod service;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use vagga_base::yaml::render_document;
use vagga_base::yaml::{GeneratedYamlMappingEntry as Entry, GeneratedYamlValue as Value};

use self::service::{ServiceTranslator, TranslatedService};
use crate::{Checked, ComposeProject, ConfigImportWarning};

/// Name of the generated command that runs all services.
pub const UP_COMMAND: &str = "up";
/// `up-PROFILE` is short for `--profile PROFILE up`.
pub const PROFILE_ALIAS_PREFIX: &str = "up-";

pub struct ComposeTranslation {
    containers: Entry,
    stack: Entry,
    /// A `vagga.yaml` has no profiles, so its text has these groups instead of `stack`.
    exported_groups: Vec<Entry>,
    /// The differences from Docker Compose.
    pub notes: Vec<String>,
    /// The differences of each service, including the reason why one is left out.
    pub service_notes: BTreeMap<String, Vec<ConfigImportWarning>>,
    /// The host ports for which any free port will do.
    pub movable_ports: BTreeSet<u16>,
    /// The command line that runs the services.
    pub first_command: String,
}

impl ComposeTranslation {
    /// Fails if vagga can run none of the services.
    pub fn new(project: &ComposeProject) -> Result<ComposeTranslation, String> {
        let mut translator = ServiceTranslator::new(project);
        let mut services = Vec::new();
        let mut skipped = Vec::new();
        let mut service_notes = BTreeMap::new();
        // Services that share a source line get one warning.
        let mut seen = BTreeSet::new();
        for service in project.services_in_order() {
            match translator.translate(service) {
                Ok(mut translated) => {
                    service_notes.insert(service.name.clone(), translated.notes.clone());
                    translated.notes.retain(|note| seen.insert(note.to_line()));
                    services.push(translated);
                }
                Err(reason) => {
                    service_notes.insert(service.name.clone(), vec![reason.for_dropped_value()]);
                    skipped.push((&service.name, reason.to_line()));
                }
            }
        }
        if let (Some((_, reason)), true) = (skipped.first(), services.is_empty()) {
            return Err(format!("no service can be imported: {reason}"));
        }
        let files = project.files.join(" and ");
        let groups = exported_groups(&files, &services);
        let first_command = format!("vagga {}", groups.first().map_or(UP_COMMAND, |group| &group.key));
        let movable_ports = translator.host_ports.movable.clone();
        let mut containers = Entry::new("containers", Value::Map(translator.into_containers()));
        containers.comments = vec![
            format!(
                "A static translation of {files} by `vagga import --stdout`. You can edit this file freely."
            ),
            format!("`{first_command}` runs all services."),
        ];
        containers
            .comments
            .extend(project.notes.iter().map(ConfigImportWarning::to_line));
        let notes = project
            .notes
            .iter()
            .chain(services.iter().flat_map(|service| &service.notes));
        let mut notes = Vec::from_iter(notes.map(ConfigImportWarning::to_line));
        for (name, reason) in skipped {
            containers
                .comments
                .push(format!("The service {name} was not imported:\n  {reason}"));
            notes.push(format!("The service {name} was not imported: {reason}"));
        }
        Ok(ComposeTranslation {
            containers,
            stack: stack(&files, &services),
            exported_groups: groups,
            notes,
            service_notes,
            movable_ports,
            first_command,
        })
    }

    /// Returns the text of a `vagga.yaml`.
    pub fn to_yaml(&self) -> String {
        let commands = Entry::new("commands", Value::Map(self.exported_groups.clone()));
        render_document(&[self.containers.clone(), commands])
    }
}

/// Returns the container key that deletes old images and layers, so that rebuilds do not fill the disk.
pub fn auto_clean() -> Entry {
    Entry::new("auto-clean", Value::boolean(true))
}

/// Returns a valid value, or adds the warning about an invalid one to `notes`.
fn accept<'a, T>(value: &'a Checked<T>, notes: &mut Vec<ConfigImportWarning>) -> Option<&'a T> {
    value
        .as_ref()
        .map_err(|warning| notes.push(warning.for_dropped_value()))
        .ok()
}

/// Returns a mapping of the keys that have a value.
fn present_keys<const N: usize>(keys: [(&str, Option<Value>); N]) -> Vec<Entry> {
    let entries = keys.into_iter();
    entries
        .filter_map(|(key, value)| Some(Entry::new(key, value?)))
        .collect()
}

/// Returns `value`, unless it is an empty list or mapping.
fn non_empty(value: Value) -> Option<Value> {
    (!value.is_empty()).then_some(value)
}

/// Returns `true`, or nothing for the default value `false`.
fn flag(is_set: bool) -> Option<Value> {
    is_set.then(|| Value::boolean(true))
}

fn group(name: &str, description: String, other_keys: Vec<Entry>) -> Entry {
    let mut keys = vec![
        Entry::new("description", Value::text(description)),
        Entry::new("mode", Value::text("keep-running")),
    ];
    keys.extend(other_keys);
    Entry::new(name, Value::tagged("Supervise", Value::Map(keys)))
}

fn stack(files: &str, services: &[TranslatedService]) -> Entry {
    let profiles = BTreeSet::from_iter(services.iter().flat_map(|service| &service.profiles));
    let aliases = profiles
        .into_iter()
        .map(|profile| format!("{PROFILE_ALIAS_PREFIX}{profile}"));
    let children = services.iter().map(TranslatedService::to_entry).collect();
    let keys = present_keys([
        ("aliases", non_empty(Value::texts(aliases))),
        ("children", Some(Value::Map(children))),
    ]);
    group(UP_COMMAND, format!("Run the services of {files}"), keys)
}

/// Returns `up` with the active services, and for each other profile a group that adds the services of that profile.
fn exported_groups(files: &str, services: &[TranslatedService]) -> Vec<Entry> {
    let profiles: BTreeSet<String> = services.iter().flat_map(|s| s.profiles.clone()).collect();
    let default_services: Vec<Entry> = services
        .iter()
        .filter(|s| s.profiles.is_empty())
        .map(TranslatedService::to_entry)
        .collect();
    let mut all = Vec::new();
    let mut merged = None;
    if !default_services.is_empty() {
        let mut children = Entry::new("children", Value::Map(default_services));
        if !profiles.is_empty() {
            children.anchor = Some("services".into());
            merged = Some(Entry::new("<<", Value::Alias("services")));
        }
        all.push(group(
            UP_COMMAND,
            format!("Run the services of {files}"),
            vec![children],
        ));
    }
    for profile in profiles {
        let profile_services = services
            .iter()
            .filter(|s| s.profiles.contains(&profile))
            .map(TranslatedService::to_entry);
        let children = Value::Map(merged.iter().cloned().chain(profile_services).collect());
        let description = match merged {
            Some(_) => format!("Also run the services of the profile {profile}"),
            None => format!("Run the profile {profile} of {files}"),
        };
        let children = Entry::new("children", children);
        all.push(group(
            &format!("{PROFILE_ALIAS_PREFIX}{profile}"),
            description,
            vec![children],
        ));
    }
    all
}
