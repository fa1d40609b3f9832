//! Loads Compose files, interpolating variables from `.env` and resolving `include` and `extends`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::extends::{self, ServiceFile};
use super::item::{Filler, Item};
pub use super::paths::join;
use super::paths::rebase;
use crate::config::Document;
use crate::sys::path::Root;
use crate::vagga::expansion::Budget;
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::{dotenv, read, Note};

/// Maximum nesting depth of `include`. Deeper nesting is reported as a cycle.
const MAX_DEPTH: u32 = 20;

/// Cost charged to the expansion budget for each file read, in addition to the file's size. This limits the
/// number of reads.
const FILE_COST_BYTES: usize = 4096;

/// Name of the environment variable that holds the caller's working directory.
pub const DIRECTORY: &str = "PWD";

/// Variables loaded from `.env` files.
#[derive(Debug, Default)]
pub struct Environment {
    values: BTreeMap<String, String>,
    budget: Budget,
}

impl Variables for Environment {
    fn get(&self, name: &str) -> Option<&str> {
        match name {
            // `$PWD` expands to the project root, as a relative path.
            DIRECTORY => Some("."),
            _ => self.values.get(name).map(String::as_str),
        }
    }

    fn budget(&self) -> &Budget {
        &self.budget
    }
}

/// A variable source that records the name of each variable that is looked up successfully.
pub struct Taken<'a> {
    /// The wrapped variable source.
    pub from: &'a Environment,
    /// Names of the variables that were looked up and had a value.
    pub names: RefCell<Vec<String>>,
}

impl Variables for Taken<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        let value = self.from.get(name);
        let mut names = self.names.borrow_mut();
        if value.is_some() && names.iter().all(|known| known != name) {
            names.push(name.into());
        }
        value
    }

    fn budget(&self) -> &Budget {
        self.from.budget()
    }
}

/// The variables of an included Compose file. The including file's variables take precedence over the
/// `env_file` of the `include` entry.
struct Defaults<'a> {
    above: &'a dyn Variables,
    own: Environment,
}

impl Variables for Defaults<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.above.get(name).or_else(|| self.own.get(name))
    }

    fn budget(&self) -> &Budget {
        self.above.budget()
    }
}

impl Environment {
    /// Loads the `.env` file in `dir`, the directory of the first Compose file, or else the one in the
    /// project root. Warnings are appended to `notes`.
    pub fn open(project: &Root, dir: &str, notes: &mut Vec<Note>) -> Result<Environment, String> {
        let mut environment = Environment::default();
        let beside = join(dir, ".env").unwrap_or_default();
        let is_there = read(project, &beside)?.is_some();
        environment.add(project, if is_there { &beside } else { ".env" }, notes)?;
        Ok(environment)
    }

    /// Adds the variables defined in `file`. A missing file is ignored.
    fn add(&mut self, project: &Root, file: &str, notes: &mut Vec<Note>) -> Result<(), String> {
        let Some(text) = read(project, file)? else {
            return Ok(());
        };
        let all = dotenv::parse(&text, self).map_err(|(line, why)| format!("{file}:{line}: {why}"))?;
        for one in all {
            if one.odd {
                let text = format!(
                    "a single `$` in {} was kept as a literal character; Compose expects `$$` or single \
                     quotes",
                    one.name
                );
                notes.push(Note::new(&format!("{file}:{}", one.line), text));
            }
            self.values.extend(one.value.map(|value| (one.name, value)));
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
    project: &Root,
    file: &str,
    dir: &str,
    filler: &mut Filler<'_>,
    depth: u32,
) -> Result<Item, String> {
    let mut own = parse(project, file, dir, filler)?;
    extend_from_files(project, &mut own, dir, filler)?;
    let included = own.get("include").cloned();
    for item in included.iter().flat_map(Item::list) {
        if depth >= MAX_DEPTH {
            return Err(format!(
                "{}: include: the files include each other in a cycle; remove one `include` to break it",
                item.at
            ));
        }
        let mut below = include(project, item, dir, filler, depth + 1)?;
        below.lay("", own);
        own = below;
    }
    Ok(own)
}

/// Reads one file without resolving its `include` and `extends` keys.
fn parse(project: &Root, file: &str, dir: &str, filler: &mut Filler<'_>) -> Result<Item, String> {
    let text = read(project, file)?.ok_or_else(|| format!("{file}: no such file"))?;
    let spent = filler.variables.budget().spend(FILE_COST_BYTES + text.len());
    spent.map_err(|why| format!("{file}: {why}"))?;
    let parsed = Document::parse(file, &text).into_node();
    let (node, sources) = parsed.map_err(|problems| problems.to_string().trim_end().to_string())?;
    let mut own = filler.item(&node, &sources)?;
    rebase(&mut own, dir);
    Ok(own)
}

/// Loads one entry of `include`. An entry merges one or more files and can set its own variables and project
/// directory.
fn include(
    project: &Root,
    item: &Item,
    dir: &str,
    filler: &mut Filler<'_>,
    depth: u32,
) -> Result<Item, String> {
    let mut whole = Item::of_map(&item.at);
    let paths = match item.text() {
        Some(path) => vec![path],
        None => texts(item.get("path")),
    };
    let mut files = Vec::new();
    for path in paths {
        match join(dir, path).filter(|file| is_there(project, file)) {
            Some(file) => files.push(file),
            None => {
                let text = format!("include: {path} does not exist in this project");
                filler.notes.push(Note::new(&item.at, text));
                return Ok(whole);
            }
        }
    }
    let beside = || files.first().map(|file| dir_of(file).to_string());
    let own_dir = item
        .text_of("project_directory")
        .and_then(|path| join(dir, path))
        .or_else(beside)
        .unwrap_or_default();
    let mut defaults = Defaults {
        above: filler.variables,
        own: Environment::default(),
    };
    for path in texts(item.get("env_file")) {
        let file = join(dir, path).unwrap_or_default();
        defaults.own.add(project, &file, &mut filler.notes)?;
    }
    let mut inner = Filler {
        variables: &defaults,
        used: Vec::new(),
        notes: Vec::new(),
    };
    for file in &files {
        whole.lay("", load(project, file, &own_dir, &mut inner, depth)?);
    }
    let Filler { used, notes, .. } = inner;
    let new = used.into_iter().filter(|name| !filler.used.contains(name));
    let new: Vec<String> = new.collect();
    filler.used.extend(new);
    filler.notes.extend(notes);
    Ok(whole)
}

fn texts(item: Option<&Item>) -> Vec<&str> {
    let all = item.map(Item::list).unwrap_or_default();
    all.into_iter().filter_map(Item::text).collect()
}

fn is_there(project: &Root, file: &str) -> bool {
    read(project, file).is_ok_and(|text| text.is_some())
}

/// Resolves `extends` keys that name a file. Each file is read once. The other `extends` keys are resolved after all
/// files have been merged.
fn extend_from_files(
    project: &Root,
    whole: &mut Item,
    dir: &str,
    filler: &mut Filler<'_>,
) -> Result<(), String> {
    let budget = filler.variables.budget();
    let origin = Rc::new(ServiceFile {
        path: String::new(),
        dir: dir.into(),
        services: Item::of_map(&whole.at),
    });
    let mut cache: BTreeMap<String, Rc<ServiceFile>> = BTreeMap::new();
    let mut open = |path: &str| {
        if !cache.contains_key(path) && is_there(project, path) {
            let other = parse(project, path, dir_of(path), filler)?;
            let file = ServiceFile {
                path: path.into(),
                dir: dir_of(path).into(),
                services: other
                    .get("services")
                    .cloned()
                    .unwrap_or_else(|| Item::of_map(&other.at)),
            };
            cache.insert(path.into(), Rc::new(file));
        }
        Ok(cache.get(path).cloned())
    };
    for service in whole.get_mut("services").into_iter().flat_map(Item::values_mut) {
        *service = extends::resolve(&origin, service, &mut open, budget)?;
    }
    Ok(())
}

/// Returns the parent directory of a project-relative file path.
pub fn dir_of(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(dir, _)| dir)
}
