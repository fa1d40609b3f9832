//! Finds the Compose files of a project, and reads them into one merged and interpolated tree.

mod document;
mod extends;
pub mod paths;
pub mod tree;
mod yaml;

use std::path::Path;
use std::rc::Rc;

use sys::path::ConfinedRootDir;

use self::extends::ComposeServiceFile;
use self::paths::{join, project_relative};
use self::tree::{ComposeInterpolator, ComposeYamlNode};
use crate::ConfigImportWarning;
use crate::files::read_project_file;
use crate::variables::interpolate::interpolate_variables;
use crate::variables::{ComposeHostInputs, InterpolationContext, InterpolationScope, dotenv};

pub const PROJECT_NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// The top-level keys whose entries describe containers. An entry can extend only one of its own section.
const WORKLOAD_SECTIONS: [&str; 2] = ["services", "jobs"];

/// File names that Compose looks for, in order of preference.
pub const COMPOSE_FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Files that Compose merges automatically. Only the first one that exists is used.
const OVERRIDE_FILE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Returns the override file that a hint should name. A second one would displace an existing one.
pub fn override_file_name(project_dir: &Path) -> &'static str {
    let mut names = OVERRIDE_FILE_NAMES.into_iter();
    names
        .find(|name| project_dir.join(name).exists())
        .unwrap_or("compose.override.yaml")
}

/// Returns the files that Compose loads by default: those in `COMPOSE_FILE`, or else a file with a standard
/// name and its override file.
pub fn default_files(
    project: &ConfinedRootDir,
    context: &InterpolationContext,
) -> Result<Vec<String>, String> {
    let dir = &context.host.default_dir;
    let in_dir = |name: &str| Path::new(dir).join(name).display().to_string();
    let variables = project_variables(project, &in_dir(COMPOSE_FILE_NAMES[0]), context, &mut Vec::new())?;
    let separator = variables.get("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
    let names_files = |dir: &&String| {
        let text = join(dir, ".env").and_then(|file| read_project_file(project, &file).ok()?);
        let assignments = dotenv::parse(&text.unwrap_or_default(), &variables).unwrap_or_default();
        assignments
            .iter()
            .any(|assignment| assignment.name == "COMPOSE_FILE")
    };
    let mut files = variables.list("COMPOSE_FILE", separator);
    for file in &mut files {
        let base = context.host.dotenv_dirs.iter().find(names_files).unwrap_or(dir);
        *file = Path::new(base).join(&*file).display().to_string();
    }
    let find = |names: [&str; 4]| names.into_iter().map(in_dir).find(|path| project.exists(path));
    if let (Some(main), true) = (find(COMPOSE_FILE_NAMES), files.is_empty()) {
        files.push(main);
        files.extend(find(OVERRIDE_FILE_NAMES).filter(|file| !context.skips_private_file(file)));
    }
    Ok(files)
}

/// Returns the host's variables, those of the `.env` files in `dotenv_dirs`, and those of the `.env` beside the Compose
/// file `first`, or else in the project root.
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
        let preferred = context
            .host
            .dotenv_dirs
            .iter()
            .filter_map(|dir| join(dir, ".env"));
        let mut files = Vec::from_iter(preferred.filter(|file| project.exists(file)));
        files.push(dotenv_path(project, first, &context.host));
        files.dedup();
        for file in files {
            let earlier = variables.defaults.clone();
            variables.add_file(project, &file, notes)?;
            variables.defaults.extend(earlier);
        }
    }
    for path in &context.host.dotenv_files {
        let relative = path
            .strip_prefix(project.path())
            .unwrap_or(path)
            .to_string_lossy();
        let file = project_relative(&relative)
            .filter(|file| project.exists(file) && project.open_dir(file).is_err());
        let file = file.ok_or_else(|| format!("the environment file {relative:?} is not a file in this project; create it, or correct its path"))?;
        variables.add_file(project, &file.to_string_lossy(), notes)?;
    }
    Ok(variables)
}

/// Returns the directory of `.env` and of relative paths, if `first` is the first Compose file.
pub fn base_dir<'a>(host: &'a ComposeHostInputs, first: &'a str) -> &'a str {
    host.project_dir.as_deref().unwrap_or(paths::parent_dir(first))
}

pub fn dotenv_path(project: &ConfinedRootDir, first: &str, host: &ComposeHostInputs) -> String {
    let is_available = |file: &String| {
        // An untracked file must not hide production values, or a checkout without it would deploy other values.
        let is_superseded = host.is_private(file)
            && host
                .env_files
                .get(".env")
                .is_some_and(|values| !values.is_empty());
        host.env_files.contains_key(file) || (project.exists(file) && !is_superseded)
    };
    join(base_dir(host, first), ".env")
        .filter(is_available)
        .unwrap_or(".env".into())
}

/// Converts `name` to lower case, and drops the characters that a project name cannot have.
pub fn normalize_project_name(name: &str) -> String {
    name.to_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c), "")
}

fn usable_name(name: &str) -> Option<String> {
    Some(normalize_project_name(name)).filter(|name| !name.is_empty())
}

/// Reads the `name` of `file` ahead of the other keys, which can refer to it as `COMPOSE_PROJECT_NAME`.
fn peek_name(project: &ConfinedRootDir, file: &str, variables: &InterpolationScope<'_>) -> Option<String> {
    let text = read_project_file(project, file)
        .ok()?
        .filter(|text| text.contains("name"))?;
    let documents = yaml::parse_documents(file, &text).ok()?;
    let name = documents
        .iter()
        .rev()
        .find_map(|document| document.get("name"))?
        .text()?;
    usable_name(&interpolate_variables(name, variables).ok()?.text)
}

fn directory_name(dir: &Path) -> String {
    usable_name(&dir.file_name().unwrap_or_default().to_string_lossy()).unwrap_or("default".into())
}

pub struct MergedFiles<'a> {
    pub document: ComposeYamlNode,
    pub variables: InterpolationScope<'a>,
    pub notes: Vec<ConfigImportWarning>,
    pub name: String,
    pub has_directory_name: bool,
}

pub fn load_merged<'a>(
    project: &ConfinedRootDir,
    files: &[String],
    context: &'a InterpolationContext,
) -> Result<MergedFiles<'a>, String> {
    let first = files.first().ok_or(
        "no Compose file found; create compose.yaml, or set `compose: {files: [FILE]}` in vagga.yaml",
    )?;
    let dir = base_dir(&context.host, first);
    let mut notes = Vec::new();
    let mut variables = project_variables(project, first, context, &mut notes)?;
    let variable_name = [&context.host.variables, &variables.defaults]
        .iter()
        .find_map(|values| values.get(PROJECT_NAME_VARIABLE))
        .and_then(|name| usable_name(name));
    let default_name = directory_name(&project.path().join(dir));
    let peeked_name = files
        .iter()
        .rev()
        .find_map(|file| peek_name(project, file, &variables));
    variables
        .defaults
        .entry(PROJECT_NAME_VARIABLE.into())
        .or_insert(peeked_name.unwrap_or(default_name.clone()));
    let mut interpolator = ComposeInterpolator {
        variables: &variables,
        notes,
    };
    let mut config = document::load(project, first, dir, &mut interpolator, 0)?;
    for file in files.iter().skip(1) {
        config.merge("", document::load(project, file, dir, &mut interpolator, 0)?);
    }
    let services = config.get("services").filter(|s| !s.entries().is_empty());
    services.ok_or_else(|| {
        format!(
            "{first}: no `services` are defined; list the services under a top-level `services` key \
             (Compose file format version 1, which lacks that key, is not supported)"
        )
    })?;
    for section in WORKLOAD_SECTIONS {
        let Some(services) = config.get_mut(section) else {
            continue;
        };
        let merged = Rc::new(ComposeServiceFile {
            path: String::new(),
            dir: dir.into(),
            services: services.clone(),
        });
        for item in services.values_mut() {
            *item = extends::resolve(&merged, item, &mut |_| Ok(None), variables.budget())?;
            item.remove_repeated_items();
        }
    }
    let notes = interpolator.notes;
    let name = variable_name.or_else(|| usable_name(config.get_text("name")?));
    Ok(MergedFiles {
        document: config,
        variables,
        notes,
        has_directory_name: name.is_none() && dir.trim_matches(['.', '/']).is_empty(),
        name: name.unwrap_or(default_name),
    })
}
