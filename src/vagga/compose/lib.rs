//! Locates and merges Compose files, and converts them to vagga containers and a service group (`!Supervise`
//! command).

pub mod declared;
mod generated;
mod load;
mod model;
pub mod traefik;
mod translate;
pub mod variables;
pub mod words;

use load::{document, extends};
use model::environment;
use std::collections::BTreeSet;
use std::rc::Rc;
use translate::{network, ports, service, volumes};

use common::config::YamlDocument;
use sys::path::ConfinedRootDir;

use crate::variables::interpolate::interpolate_variables;
use crate::variables::{ComposeHostInputs, InterpolationContext, InterpolationScope};
pub use generated::{auto_clean, read_project_file, ConfigImportWarning, GeneratedVaggaConfig};
use load::extends::ComposeServiceFile;
use load::tree::{ComposeInterpolator, ComposeYamlNode};
pub use model::environment::find_template;
pub use model::usage;
use translate::containers::ComposeContainerSet;
use translate::service::{ComposeServiceTranslator, TranslatedComposeService};
use vagga_base::yaml::{render_document, GeneratedYamlMappingEntry, GeneratedYamlValue};

/// File names that Compose looks for, in order of preference.
pub const COMPOSE_FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Name of the generated command that runs all services.
const UP_COMMAND: &str = "up";

/// Files that Compose merges automatically. Only the first one that exists is used.
const OVERRIDE_FILE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Returns the override file that a hint should name. A second one would displace an existing one.
pub fn override_file_name(project_dir: &std::path::Path) -> &'static str {
    let mut names = OVERRIDE_FILE_NAMES.into_iter();
    names
        .find(|name| project_dir.join(name).exists())
        .unwrap_or("compose.override.yaml")
}

/// Returns the files that Compose loads by default: those in `COMPOSE_FILE`, or else a file with a standard
/// name and its override file.
fn default_files(project: &ConfinedRootDir, context: &InterpolationContext) -> Result<Vec<String>, String> {
    let variables = project_variables(project, "", context, &mut Vec::new())?;
    let separator = variables.get("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
    let mut files = variables.list("COMPOSE_FILE", separator);
    let find = |names: [&str; 4]| {
        names
            .into_iter()
            .find(|name| project.exists(name))
            .map(String::from)
    };
    if let Some(main) = find(COMPOSE_FILE_NAMES).filter(|_| files.is_empty()) {
        files.push(main);
        files.extend(find(OVERRIDE_FILE_NAMES).filter(|file| !context.skips_private_file(file)));
    }
    Ok(files)
}

/// Returns the host's variables and those of the `.env` beside the Compose file `first`, or else in the project
/// root.
pub fn project_variables<'a>(
    project: &ConfinedRootDir,
    first: &str,
    context: &'a InterpolationContext,
    notes: &mut Vec<ConfigImportWarning>,
) -> Result<InterpolationScope<'a>, String> {
    let mut variables = context.scope();
    variables
        .overrides
        .insert("PWD".into(), project.path().to_string_lossy().into());
    if context.host.dotenv_files.is_empty() {
        variables.add_file(project, &dotenv_path(project, first, &context.host), notes)?;
    }
    for path in &context.host.dotenv_files {
        let relative = path
            .strip_prefix(project.path())
            .unwrap_or(path)
            .to_string_lossy();
        let file = volumes::project_relative(&relative)
            .filter(|file| project.exists(file) && project.open_dir(file).is_err());
        let file = file.ok_or_else(|| format!("the environment file {relative:?} is not a file in this project; create it, or correct its path"))?;
        variables.add_file(project, &file.to_string_lossy(), notes)?;
    }
    Ok(variables)
}

fn dotenv_path(project: &ConfinedRootDir, first: &str, host: &ComposeHostInputs) -> String {
    let is_available = |file: &String| {
        // An untracked file must not hide production values, or a checkout without it would deploy other values.
        let is_superseded = host.is_private(file)
            && host
                .env_files
                .get(".env")
                .is_some_and(|values| !values.is_empty());
        host.env_files.contains_key(file) || (project.exists(file) && !is_superseded)
    };
    document::join(document::parent_dir(first), ".env")
        .filter(is_available)
        .unwrap_or(".env".into())
}

/// Returns the default of `COMPOSE_PROJECT_NAME`: the `name` in the Compose file `first`, or its directory.
fn project_name(
    project: &ConfinedRootDir,
    first: &str,
    variables: &InterpolationScope<'_>,
) -> Option<String> {
    let text = read_project_file(project, first).ok()??;
    let name = match YamlDocument::parse(first, &text).scalar("name") {
        Some((name, _)) => interpolate_variables(&name, variables).ok()?.text,
        None => project
            .path()
            .join(first)
            .parent()?
            .file_name()?
            .to_string_lossy()
            .to_lowercase(),
    };
    Some(name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c), ""))
}

/// Returns a `vagga.yaml` that reads the Compose `files` at each run.
pub fn referring_config(files: &[String]) -> String {
    let files = (!files.is_empty()).then(|| ("files", GeneratedYamlValue::texts(files)));
    let mut entry = GeneratedYamlMappingEntry::new("compose", GeneratedYamlValue::map(files));
    entry.comments = vec![
        "vagga reads the Compose file and .env at each run. `vagga _check` lists the differences from".into(),
        "Docker Compose. You can add your own `containers` and `commands` to this file.".into(),
    ];
    render_document(&[entry])
}

/// Translates Compose `files`, or the default files if the list is empty. Later files override earlier ones.
///
/// Errors include the source location.
pub fn translate(
    project: &ConfinedRootDir,
    files: &[String],
    host: ComposeHostInputs,
) -> Result<GeneratedVaggaConfig, String> {
    let context = InterpolationContext {
        host,
        ..InterpolationContext::default()
    };
    let result = match files {
        [] => default_files(project, &context).and_then(|files| translate_files(project, &files, &context)),
        _ => translate_files(project, files, &context),
    };
    let withheld = context
        .host
        .withheld_warning(context.referenced.borrow().iter().map(String::as_str));
    let mut generated = result.map_err(|reason| match &withheld {
        Some(warning) => format!("{reason}\n{warning}"),
        None => reason,
    })?;
    generated
        .warnings
        .extend(context.warnings.take().into_iter().chain(withheld));
    Ok(generated)
}

/// Returns the merged Compose `files`, the variables of the project, and the warnings.
fn load_merged<'a>(
    project: &ConfinedRootDir,
    files: &[String],
    context: &'a InterpolationContext,
) -> Result<(ComposeYamlNode, InterpolationScope<'a>, Vec<ConfigImportWarning>), String> {
    let first = files.first().ok_or(
        "no Compose file found; create compose.yaml, or set `compose: {files: [FILE]}` in vagga.yaml",
    )?;
    let dir = document::parent_dir(first);
    let mut notes = Vec::new();
    let mut variables = project_variables(project, first, context, &mut notes)?;
    if let Some(name) = project_name(project, first, &variables) {
        variables
            .defaults
            .entry("COMPOSE_PROJECT_NAME".into())
            .or_insert(name);
    }
    let mut interpolator = ComposeInterpolator {
        variables: &variables,
        notes,
    };
    let mut config = document::load(project, first, dir, &mut interpolator, 0)?;
    for file in files.iter().skip(1) {
        config.merge("", document::load(project, file, dir, &mut interpolator, 0)?);
    }
    let services = config.get("services").filter(|s| !s.entries().is_empty());
    let services = services.ok_or_else(|| {
        format!(
            "{first}: no `services` are defined; list the services under a top-level `services` key \
             (Compose file format version 1, which lacks that key, is not supported)"
        )
    })?;
    let merged = Rc::new(ComposeServiceFile {
        path: String::new(),
        dir: dir.into(),
        services: services.clone(),
    });
    for item in config
        .get_mut("services")
        .into_iter()
        .flat_map(ComposeYamlNode::values_mut)
    {
        *item = extends::resolve(&merged, item, &mut |_| Ok(None), variables.budget())?;
    }
    let notes = interpolator.notes;
    Ok((config, variables, notes))
}

fn translate_files(
    project: &ConfinedRootDir,
    files: &[String],
    context: &InterpolationContext,
) -> Result<GeneratedVaggaConfig, String> {
    let (config, variables, mut notes) = load_merged(project, files, context)?;
    let dir = files.first().map_or("", |first| document::parent_dir(first));
    let no_services = ComposeYamlNode::empty_map(&config.location);
    let services = config.get("services").unwrap_or(&no_services);
    let mut scope = ComposeServiceTranslator {
        project,
        document: &config,
        variables: &variables,
        active_profiles: variables.list("COMPOSE_PROFILES", ","),
        jobs: service::job_names(services),
        host_ports: ports::ComposeHostPorts::new(services, context.host.first_unprivileged_port),
        containers: ComposeContainerSet::new(project, &variables, services, config.get("secrets")),
    };
    let mut converted = Vec::new();
    for (index, (name, item)) in services.entries().iter().enumerate() {
        converted.push(scope.translate_service(name, item, index)?);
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
    notes.extend(top_level_warnings(&config));
    notes.extend(network::isolation_warning(&config));
    let env_path = document::join(dir, ".env").unwrap_or_default();
    if context.host.dotenv_files.is_empty()
        && !project.exists(&env_path)
        && !context.host.env_files.contains_key(&env_path)
    {
        notes.extend(environment::find_template(project, &env_path).map(|example| {
            ConfigImportWarning::new(
                &env_path,
                format!("the file does not exist; to use the template, run `cp {example} {env_path}`"),
            )
        }));
    }
    Ok(render_config(files, &scope, converted, &notes))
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
    notes: &[ConfigImportWarning],
) -> GeneratedVaggaConfig {
    let names = files.join(" and ");
    let declared = declared::services(scope.document, &services);
    let (left_out, services): (Vec<TranslatedComposeService>, Vec<TranslatedComposeService>) =
        services.into_iter().partition(|s| s.is_skipped);
    let all_notes = notes.iter().chain(services.iter().flat_map(|s| &s.notes));
    let mut messages: Vec<String> = all_notes.map(ConfigImportWarning::to_line).collect();
    let commands = commands(&names, services);
    let first = commands
        .first()
        .map_or(UP_COMMAND, |command| command.key.as_str());
    let first = format!("vagga {first}");
    let mut header = vec![
        format!(
            "A static translation of {names} by `vagga _import --stdout`. You can edit this file freely."
        ),
        format!("`{first}` runs all services."),
    ];
    header.extend(notes.iter().map(ConfigImportWarning::to_line));
    for service in &left_out {
        header.push(format!("The service {} was not imported:", service.name));
        header.extend(service.notes.iter().map(|note| format!("  {}", note.to_line())));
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
        warnings: Vec::new(),
        compose_files: files.to_vec(),
        copied_values: scope.variables.context.copied.take().into_iter().collect(),
        services: declared,
        external_volume_names: volumes::external_names(scope.document.get("volumes")),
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

/// Generates the vagga command `up`, and one `up-PROFILE` command per Compose profile. Each profile command
/// also runs the services of `up`.
fn commands(files: &str, services: Vec<TranslatedComposeService>) -> Vec<GeneratedYamlMappingEntry> {
    let profiles: BTreeSet<String> = services.iter().flat_map(|s| s.profiles.clone()).collect();
    let group = |name: &str, description: String, children: GeneratedYamlMappingEntry| {
        let keys = vec![
            GeneratedYamlMappingEntry::new("description", GeneratedYamlValue::text(description)),
            GeneratedYamlMappingEntry::new("mode", GeneratedYamlValue::text("keep-running")),
            children,
        ];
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
