//! Locates and merges Compose files, and converts them to vagga containers and a service group (`!Supervise`
//! command).

mod containers;
mod environment;
mod extends;
mod healthcheck;
mod keys;
mod load;
mod paths;
mod ports;
mod secrets;
mod service;
mod tree;
mod volumes;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::sys::path::ConfinedRootDir;
use crate::vagga::import::interpolate::InterpolationVariableLookup;
use crate::vagga::import::{ConfigImportWarning, GeneratedVaggaConfig};
use crate::vagga::yaml::{render_document, GeneratedYamlMappingEntry, GeneratedYamlValue};

use containers::ComposeContainerSet;
use extends::ComposeServiceFile;
use load::{DotenvVariables, RecordingVariableLookup};
use service::{ComposeServiceTranslator, TranslatedComposeService};
use tree::{ComposeInterpolator, ComposeYamlNode};

/// File names that Compose looks for, in order of preference.
pub const COMPOSE_FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Name of the generated command that runs all services.
const UP_COMMAND: &str = "up";

/// Returns `name`, followed by its `.override` file if one exists. Compose merges that file automatically.
pub fn with_override(dir: &Path, name: &str) -> Vec<String> {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let candidates = ["yml", "yaml"].map(|extension| format!("{stem}.override.{extension}"));
    let override_file = candidates.into_iter().find(|name| dir.join(name).is_file());
    std::iter::once(name.to_string()).chain(override_file).collect()
}

/// Returns the files that Compose loads by default: the `COMPOSE_FILE` list from `.env`, or else `name` and
/// its override file.
pub fn default_files(project: &ConfinedRootDir, dir: &Path, name: &str) -> Result<Vec<String>, String> {
    let environment = DotenvVariables::open(project, "", &mut Vec::new())?;
    let separator = environment.get("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
    let listed = environment.list("COMPOSE_FILE", separator);
    Ok(if listed.is_empty() {
        with_override(dir, name)
    } else {
        listed
    })
}

/// Generates a `vagga.yaml` from Compose `files`. Later files override earlier ones.
///
/// Errors are one line and include the source location.
pub fn translate(project: &ConfinedRootDir, files: &[String]) -> Result<GeneratedVaggaConfig, String> {
    let first = files
        .first()
        .map(String::as_str)
        .ok_or("no Compose file was specified; run `vagga _import FILE`")?;
    let dir = load::parent_dir(first);
    let mut notes = Vec::new();
    let variables = DotenvVariables::open(project, dir, &mut notes)?;
    let mut interpolator = ComposeInterpolator {
        variables: &variables,
        used: Vec::new(),
        notes,
    };
    let mut config = load::load(project, first, dir, &mut interpolator, 0)?;
    for file in files.iter().skip(1) {
        config.merge("", load::load(project, file, dir, &mut interpolator, 0)?);
    }
    let services = config.get("services").filter(|s| !s.entries().is_empty());
    let services = services.ok_or_else(|| {
        format!(
            "{first}: no `services` are defined; list the services under a top-level `services` key \
             (Compose file format version 1, which lacks that key, is not supported)"
        )
    })?;
    let tracked_variables = RecordingVariableLookup {
        source: &variables,
        used_names: RefCell::new(interpolator.used),
    };
    let mut scope = ComposeServiceTranslator {
        project,
        document: &config,
        variables: &tracked_variables,
        active_profiles: variables.list("COMPOSE_PROFILES", ","),
        jobs: service::job_names(services),
        used_ports: BTreeSet::new(),
        containers: ComposeContainerSet::new(project, &tracked_variables, services),
    };
    let merged = Rc::new(ComposeServiceFile {
        path: String::new(),
        dir: dir.into(),
        services: services.clone(),
    });
    let mut converted = Vec::new();
    for (index, (name, item)) in services.entries().iter().enumerate() {
        let item = extends::resolve(&merged, item, &mut |_| Ok(None), variables.budget())?;
        converted.push(scope.translate_service(name, &item, index));
    }
    let skipped: Vec<String> = converted
        .iter()
        .filter(|s| s.is_skipped)
        .map(|s| s.name.clone())
        .collect();
    if let (true, Some(note)) = (
        skipped.len() == converted.len(),
        converted.iter().find_map(|s| s.notes.last()),
    ) {
        return Err(format!("no service can be imported: {}", note.to_line()));
    }
    converted
        .iter_mut()
        .for_each(|service| service.remove_dependencies(&skipped));
    dedup_warnings(&mut converted);
    let mut notes = interpolator.notes;
    notes.extend(top_level_warnings(&config));
    let mut used = tracked_variables.used_names.take();
    used.retain(|name| name != load::WORKING_DIR_VARIABLE);
    let env_path = load::join(dir, ".env").unwrap_or_default();
    let example = environment::find_template(project, &env_path).filter(|_| variables.is_empty());
    let mut generated = render_config(files, &scope, converted, &used, &notes);
    generated.notes.extend(example.map(|example| {
        format!(
            "{env_path} does not exist, but {example} does. To use it, run `cp {example} {env_path}`, remove \
             vagga.yaml, and import again."
        )
    }));
    Ok(generated)
}

/// Removes duplicate warnings, which occur when several services share a source line.
fn dedup_warnings(services: &mut [TranslatedComposeService]) {
    let mut seen = BTreeSet::new();
    for service in services.iter_mut().filter(|service| !service.is_skipped) {
        service.notes.retain(|note| seen.insert(note.to_line()));
    }
}

fn render_config(
    files: &[String],
    scope: &ComposeServiceTranslator,
    services: Vec<TranslatedComposeService>,
    used: &[String],
    notes: &[ConfigImportWarning],
) -> GeneratedVaggaConfig {
    let names = files.join(" and ");
    let (left_out, services): (Vec<TranslatedComposeService>, Vec<TranslatedComposeService>) =
        services.into_iter().partition(|s| s.is_skipped);
    let count = notes.len() + services.iter().map(|s| s.notes.len()).sum::<usize>();
    let commands = commands(&names, services);
    let first = commands
        .first()
        .map_or(UP_COMMAND, |command| command.key.as_str());
    let first = format!("vagga {first}");
    let mut header = vec![
        format!("Generated from {names} by `vagga _import`. You can edit this file freely."),
        format!("`{first}` runs all services. Changes to the source files take effect immediately."),
    ];
    let mut messages = Vec::new();
    if !used.is_empty() {
        let text = format!("These values were copied from .env: {}.", used.join(", "));
        messages.push(format!("{text} Do not publish vagga.yaml if they are secrets."));
        header.push(text);
    }
    header.extend(notes.iter().map(ConfigImportWarning::to_line));
    for service in &left_out {
        header.push(format!("The service {} was not imported:", service.name));
        header.extend(service.notes.iter().map(|note| format!("  {}", note.to_line())));
    }
    if count > 0 {
        messages.push(format!(
            "Found {count} {} from {names}; see the comments in vagga.yaml.",
            if count == 1 { "difference" } else { "differences" }
        ));
    }
    for service in &left_out {
        let reason = service
            .notes
            .last()
            .map(ConfigImportWarning::to_line)
            .unwrap_or_default();
        messages.push(format!("The service {} was not imported: {reason}", service.name));
    }
    let mut containers =
        GeneratedYamlMappingEntry::new("containers", GeneratedYamlValue::Map(scope.containers.entries()));
    containers.comments = header;
    GeneratedVaggaConfig {
        text: render_document(&[
            containers,
            GeneratedYamlMappingEntry::new("commands", GeneratedYamlValue::Map(commands)),
        ]),
        notes: messages,
        first_command: first,
        unqualified_image: scope.containers.first_unqualified_image(),
    }
}

/// Returns a warning for each unknown top-level key.
fn top_level_warnings(config: &ComposeYamlNode) -> Vec<ConfigImportWarning> {
    let known = [
        "services", "volumes", "networks", "secrets", "configs", "version", "name", "include",
    ];
    let unknown = config
        .entries()
        .iter()
        .filter(|(key, _)| !known.contains(&key.as_str()) && !key.starts_with("x-"));
    unknown
        .map(|(key, item)| {
            ConfigImportWarning::new(&item.location, format!("{key}: unknown top-level key, ignored"))
        })
        .collect()
}

/// The largest value that `kill-unresponsive-after` accepts.
const MAX_STOP_GRACE_PERIOD: Duration = Duration::from_secs(86_400);

/// Generates the vagga command `up`, and one `up-PROFILE` command per Compose profile. Each profile command
/// also runs the services of `up`.
fn commands(files: &str, services: Vec<TranslatedComposeService>) -> Vec<GeneratedYamlMappingEntry> {
    let profiles: BTreeSet<String> = services.iter().flat_map(|s| s.profiles.clone()).collect();
    let grace_period = services.iter().filter_map(|s| s.stop_grace_period).max();
    let group = |name: &str, description: String, children: GeneratedYamlMappingEntry| {
        let mut keys = vec![
            GeneratedYamlMappingEntry::new("description", GeneratedYamlValue::text(description)),
            // As in Compose, the other services keep running when one exits successfully.
            GeneratedYamlMappingEntry::new("mode", GeneratedYamlValue::text("wait-all-successful")),
        ];
        if let Some(grace) = grace_period {
            keys.push(GeneratedYamlMappingEntry::new(
                "kill-unresponsive-after",
                GeneratedYamlValue::text(
                    grace
                        .as_secs()
                        .clamp(1, MAX_STOP_GRACE_PERIOD.as_secs())
                        .to_string(),
                ),
            ));
        }
        keys.push(children);
        GeneratedYamlMappingEntry::new(
            name,
            GeneratedYamlValue::tagged("Supervise", GeneratedYamlValue::Map(keys)),
        )
    };
    let default_services: Vec<GeneratedYamlMappingEntry> = services
        .iter()
        .filter(|s| s.profiles.is_empty())
        .map(TranslatedComposeService::to_entry)
        .collect();
    let mut all = Vec::new();
    let mut merged = None;
    if !default_services.is_empty() {
        let mut children =
            GeneratedYamlMappingEntry::new("children", GeneratedYamlValue::Map(default_services));
        if !profiles.is_empty() {
            children.anchor = Some("services".into());
            merged = Some(GeneratedYamlMappingEntry::new(
                "<<",
                GeneratedYamlValue::Alias("services"),
            ));
        }
        all.push(group(
            UP_COMMAND,
            format!("Run the services of {files}"),
            children,
        ));
    }
    for profile in profiles {
        let profile_services = services
            .iter()
            .filter(|s| s.profiles.contains(&profile))
            .map(TranslatedComposeService::to_entry);
        let children = GeneratedYamlValue::Map(merged.iter().cloned().chain(profile_services).collect());
        let description = match merged {
            Some(_) => format!("Also run the services of the profile {profile}"),
            None => format!("Run the profile {profile} of {files}"),
        };
        let children = GeneratedYamlMappingEntry::new("children", children);
        all.push(group(&format!("{UP_COMMAND}-{profile}"), description, children));
    }
    all
}
