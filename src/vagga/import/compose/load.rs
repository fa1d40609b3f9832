//! Loads Compose files, interpolating variables from `.env` and resolving `include` and `extends`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::extends::{self, ComposeServiceFile};
pub use super::paths::join;
use super::paths::rebase;
use super::tree::{ComposeInterpolator, ComposeYamlNode};
use crate::config::YamlDocument;
use crate::sys::path::ConfinedRootDir;
use crate::vagga::expansion::InputExpansionByteBudget;
use crate::vagga::import::interpolate::InterpolationVariableLookup;
use crate::vagga::import::{dotenv, read_project_file, ConfigImportWarning};

/// Maximum nesting depth of `include`. Deeper nesting is reported as a cycle.
const MAX_INCLUDE_DEPTH: u32 = 20;

/// Number of bytes that each file read counts towards the limit on expanded input size, in addition to the
/// file's size. This limits the number of files that can be read.
const FILE_COST_BYTES: usize = 4096;

/// Name of the environment variable that holds the caller's working directory.
pub const WORKING_DIR_VARIABLE: &str = "PWD";

/// Variables loaded from `.env` files.
#[derive(Debug, Default)]
pub struct DotenvVariables {
    values: BTreeMap<String, String>,
    budget: InputExpansionByteBudget,
}

impl InterpolationVariableLookup for DotenvVariables {
    fn get(&self, name: &str) -> Option<&str> {
        match name {
            // `$PWD` expands to the project root, as a relative path.
            WORKING_DIR_VARIABLE => Some("."),
            _ => self.values.get(name).map(String::as_str),
        }
    }

    fn budget(&self) -> &InputExpansionByteBudget {
        &self.budget
    }
}

/// A variable source that records the name of each variable that is looked up successfully.
pub struct RecordingVariableLookup<'a> {
    /// The wrapped variable source.
    pub source: &'a DotenvVariables,
    /// Names of the variables that were looked up and had a value.
    pub used_names: RefCell<Vec<String>>,
}

impl InterpolationVariableLookup for RecordingVariableLookup<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        let value = self.source.get(name);
        let mut names = self.used_names.borrow_mut();
        if value.is_some() && names.iter().all(|used| used != name) {
            names.push(name.into());
        }
        value
    }

    fn budget(&self) -> &InputExpansionByteBudget {
        self.source.budget()
    }
}

/// The interpolation variables of a Compose file that another file includes. The including file's variables
/// take precedence over those from the `env_file` of the `include` entry.
struct ComposeIncludeVariables<'a> {
    parent: &'a dyn InterpolationVariableLookup,
    fallback: DotenvVariables,
}

impl InterpolationVariableLookup for ComposeIncludeVariables<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.parent.get(name).or_else(|| self.fallback.get(name))
    }

    fn budget(&self) -> &InputExpansionByteBudget {
        self.parent.budget()
    }
}

impl DotenvVariables {
    /// Loads the `.env` file in `dir`, which is the directory of the first Compose file. If there is none,
    /// loads the `.env` file in the project root. Warnings are appended to `notes`.
    pub fn open(
        project: &ConfinedRootDir,
        dir: &str,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Result<DotenvVariables, String> {
        let mut environment = DotenvVariables::default();
        let local_file = join(dir, ".env").unwrap_or_default();
        let local_exists = read_project_file(project, &local_file)?.is_some();
        environment.add_file(project, if local_exists { &local_file } else { ".env" }, notes)?;
        Ok(environment)
    }

    /// Adds the variables defined in `file`. A missing file is ignored.
    fn add_file(
        &mut self,
        project: &ConfinedRootDir,
        file: &str,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Result<(), String> {
        let Some(text) = read_project_file(project, file)? else {
            return Ok(());
        };
        let assignments =
            dotenv::parse(&text, self).map_err(|(line, reason)| format!("{file}:{line}: {reason}"))?;
        for assignment in assignments {
            if assignment.has_stray_dollar {
                let text = format!(
                    "a single `$` in {} was kept as a literal character; Compose expects `$$` or single \
                     quotes",
                    assignment.name
                );
                notes.push(ConfigImportWarning::new(
                    &format!("{file}:{}", assignment.line),
                    text,
                ));
            }
            self.values
                .extend(assignment.value.map(|value| (assignment.name, value)));
        }
        Ok(())
    }

    /// Returns `true` if no variables were loaded.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Splits the value of the variable `name` at `separator`. Used for Compose settings such as
    /// `COMPOSE_PROFILES`.
    pub fn list(&self, name: &str, separator: &str) -> Vec<String> {
        let text = self.get(name).unwrap_or_default();
        let parts = text.split(separator).map(str::trim);
        parts
            .filter(|part| !part.is_empty())
            .map(str::to_string)
            .collect()
    }
}

/// Loads a Compose file and the files that it includes or extends. Relative paths in the file are resolved
/// against `dir`.
///
/// Errors have the form `FILE:LINE: REASON`.
pub fn load(
    project: &ConfinedRootDir,
    file: &str,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
    depth: u32,
) -> Result<ComposeYamlNode, String> {
    let mut document = parse(project, file, dir, filler)?;
    extend_from_files(project, &mut document, dir, filler)?;
    let included = document.get("include").cloned();
    for item in included.iter().flat_map(ComposeYamlNode::list) {
        if depth >= MAX_INCLUDE_DEPTH {
            return Err(format!(
                "{}: include: the files include each other in a cycle; remove one `include` to break it",
                item.location
            ));
        }
        let mut merged = include(project, item, dir, filler, depth + 1)?;
        merged.merge("", document);
        document = merged;
    }
    Ok(document)
}

/// Reads one file without resolving its `include` and `extends` keys.
fn parse(
    project: &ConfinedRootDir,
    file: &str,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
) -> Result<ComposeYamlNode, String> {
    let text = read_project_file(project, file)?.ok_or_else(|| format!("{file}: no such file"))?;
    let spent = filler.variables.budget().spend(FILE_COST_BYTES + text.len());
    spent.map_err(|reason| format!("{file}: {reason}"))?;
    let parsed = YamlDocument::parse(file, &text).into_node();
    let (node, sources) = parsed.map_err(|problems| problems.to_string().trim_end().to_string())?;
    let mut document = filler.interpolate(&node, &sources)?;
    rebase(&mut document, dir);
    Ok(document)
}

/// Loads one entry of a Compose file's `include` list. An entry merges one or more files, and can set its own
/// variables and project directory.
fn include(
    project: &ConfinedRootDir,
    item: &ComposeYamlNode,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
    depth: u32,
) -> Result<ComposeYamlNode, String> {
    let mut merged = ComposeYamlNode::empty_map(&item.location);
    let paths = match item.text() {
        Some(path) => vec![path],
        None => string_list(item.get("path")),
    };
    let mut files = Vec::new();
    for path in paths {
        match join(dir, path).filter(|file| file_exists(project, file)) {
            Some(file) => files.push(file),
            None => {
                let text = format!(
                    "include: {path} does not exist in this project; correct the path, or copy the file \
                     into the project"
                );
                filler.notes.push(ConfigImportWarning::new(&item.location, text));
                return Ok(merged);
            }
        }
    }
    let first_file_dir = || files.first().map(|file| parent_dir(file).to_string());
    let project_dir = item
        .get_text("project_directory")
        .and_then(|path| join(dir, path))
        .or_else(first_file_dir)
        .unwrap_or_default();
    let mut defaults = ComposeIncludeVariables {
        parent: filler.variables,
        fallback: DotenvVariables::default(),
    };
    for path in string_list(item.get("env_file")) {
        let file = join(dir, path).unwrap_or_default();
        defaults.fallback.add_file(project, &file, &mut filler.notes)?;
    }
    let mut inner = ComposeInterpolator {
        variables: &defaults,
        used: Vec::new(),
        notes: Vec::new(),
    };
    for file in &files {
        merged.merge("", load(project, file, &project_dir, &mut inner, depth)?);
    }
    let ComposeInterpolator { used, notes, .. } = inner;
    let new = used.into_iter().filter(|name| !filler.used.contains(name));
    let new: Vec<String> = new.collect();
    filler.used.extend(new);
    filler.notes.extend(notes);
    Ok(merged)
}

fn string_list(item: Option<&ComposeYamlNode>) -> Vec<&str> {
    let all = item.map(ComposeYamlNode::list).unwrap_or_default();
    all.into_iter().filter_map(ComposeYamlNode::text).collect()
}

fn file_exists(project: &ConfinedRootDir, file: &str) -> bool {
    read_project_file(project, file).is_ok_and(|text| text.is_some())
}

/// Resolves the `extends` keys that refer to another file. Each file is read once. `extends` keys without a
/// file are resolved later, after all Compose files have been merged.
fn extend_from_files(
    project: &ConfinedRootDir,
    document: &mut ComposeYamlNode,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
) -> Result<(), String> {
    let budget = filler.variables.budget();
    let origin = Rc::new(ComposeServiceFile {
        path: String::new(),
        dir: dir.into(),
        services: ComposeYamlNode::empty_map(&document.location),
    });
    let mut cache: BTreeMap<String, Rc<ComposeServiceFile>> = BTreeMap::new();
    let mut open = |path: &str| {
        if !cache.contains_key(path) && file_exists(project, path) {
            let other = parse(project, path, parent_dir(path), filler)?;
            let file = ComposeServiceFile {
                path: path.into(),
                dir: parent_dir(path).into(),
                services: other
                    .get("services")
                    .cloned()
                    .unwrap_or_else(|| ComposeYamlNode::empty_map(&other.location)),
            };
            cache.insert(path.into(), Rc::new(file));
        }
        Ok(cache.get(path).cloned())
    };
    for service in document
        .get_mut("services")
        .into_iter()
        .flat_map(ComposeYamlNode::values_mut)
    {
        *service = extends::resolve(&origin, service, &mut open, budget)?;
    }
    Ok(())
}

/// Returns the parent directory of a project-relative file path.
pub fn parent_dir(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(dir, _)| dir)
}
