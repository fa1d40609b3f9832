//! Loads a project's configuration by merging the main file, local files and mixins in order of precedence.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::lookup::{self, Found};
use super::schema::CONFIG;
use super::{cross, salvage, settings_files, version, Config};
use crate::config::document::{outside, plain_relative, read_inside, read_limited};
use crate::config::problem::{Problem, Problems, Stage};
use crate::config::source::START;
use crate::config::Document;
use crate::sys::path::leads_out;
use crate::vagga::build::dockerfile;
use crate::vagga::config::Project;
use crate::vagga::failure::{exit, Failure};

/// Maximum number of configuration files that can be loaded through mixins.
const MAX_MIXINS: usize = 200;

/// The file in which each command and each container is defined.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origins {
    /// Defining file by command name.
    pub commands: BTreeMap<String, PathBuf>,
    /// Defining file by container name.
    pub containers: BTreeMap<String, PathBuf>,
}

/// Finds the project that contains the absolute path `cwd` and loads its configuration and settings. `env`
/// looks up environment variables. Warnings are logged.
///
/// If a file is invalid, the error has exit code 126 and lists all problems of the first such file.
pub fn load_project(cwd: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<Project, Failure> {
    let found = lookup::find(cwd)?;
    let (mut config, origins) = read_all(&found)?;
    cross::check(&config)?;
    dockerfile::expand_all(&mut config, &found.root);
    let settings = settings_files::read(&found.root, env)?;
    let work_dir = cwd
        .strip_prefix(&found.root)
        .unwrap_or(Path::new(""))
        .to_path_buf();
    Ok(Project {
        root: found.root,
        work_dir,
        config,
        origins,
        settings,
    })
}

/// Loads the nearest project if its images still exist but its configuration has been deleted. The result
/// contains only the root directory and the settings.
pub fn load_abandoned(cwd: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<Option<Project>, Failure> {
    let Some(root) = lookup::abandoned(cwd) else {
        return Ok(None);
    };
    Ok(Some(Project {
        settings: settings_files::read(&root, env)?,
        root,
        ..Project::default()
    }))
}

/// Decodes a single configuration file and checks `minimum-vagga`. Does not load the file's mixins.
pub fn load_file(mut document: Document) -> Result<Config, Problems> {
    let demanded = document
        .scalar("minimum_vagga")
        .map(|(v, place)| (v.to_string(), place));
    if let Some((wanted, place)) = demanded {
        if version::compare(&wanted, version::OWN).is_gt() {
            let text = format!("this file requires vagga {wanted:?} or later; upgrade vagga");
            let mut problem = Problem::new(Stage::Version, place, text);
            problem.excerpt = false;
            document.add_problem(problem);
        }
    }
    document.decode(&CONFIG)
}

/// Converts the problems of a file into an error that lists them and ends with an empty line.
pub fn failure(problems: &Problems) -> Failure {
    Failure::new(format!("{problems}\n")).with_exit(exit::CONFIG)
}

fn read_all(found: &Found) -> Result<(Config, Origins), Failure> {
    let reading = read_files(found, false);
    for Unread { path, problems } in reading.unread {
        if found.main.as_ref() == Some(&path) {
            return Err(failure(&problems));
        }
        log::warn!("skipping mixin: {problems}");
    }
    for refused in &reading.refused {
        log::warn!("skipping mixin: {}", refused.problems);
    }
    Ok((reading.config, reading.origins))
}

/// A configuration file that could not be loaded.
#[derive(Debug)]
pub struct Unread {
    pub path: PathBuf,
    /// All problems in the file. If a mixin requires a newer vagga, only that problem is listed.
    pub problems: Problems,
}

/// The result of loading and merging all configuration files of a project.
#[derive(Debug, Default)]
pub struct Reading {
    /// The merged configuration.
    pub config: Config,
    /// The file that defines each command and container.
    pub origins: Origins,
    /// Files that failed to load.
    pub unread: Vec<Unread>,
    /// Mixin references that were rejected without reading the mixin. Each entry has the path of the
    /// referring file.
    pub refused: Vec<Unread>,
}

/// Loads all configuration files in order of precedence, continuing past invalid files.
///
/// If `salvage` is set, the valid commands and containers of invalid files are included too. Invalid
/// definitions become empty placeholders, so that references to their names still resolve.
pub fn read_files(found: &Found, salvage: bool) -> Reading {
    let mut merge = Merge {
        salvage,
        found,
        reading: Reading::default(),
        visited: BTreeSet::new(),
    };
    for path in &found.local {
        if merge.visited.insert(path.clone()) {
            merge.mixin(path, document(found, path));
        }
    }
    if let Some(path) = &found.main {
        merge.visited.insert(path.clone());
        match load_file(document(found, path)) {
            Ok(config) => {
                merge.announce_overrides(&config, &found.local);
                let all = &mut merge.reading.config;
                all.minimum_vagga.clone_from(&config.minimum_vagga);
                all.mixins.clone_from(&config.mixins);
                merge.add(path, config);
            }
            Err(problems) => merge.unread(path, problems),
        }
    }
    merge.reading
}

/// Reads the configuration file at `path`.
///
/// Mixins must stay inside the project. The main and local files may be symlinks to any location, because
/// their paths do not come from the project's contents.
pub fn document(found: &Found, path: &Path) -> Document {
    let own = found.main.iter().chain(&found.local).any(|own| own == path);
    let bytes = if own {
        read_limited(path)
    } else {
        read_inside(&found.top, path)
    };
    Document::read_within(&found.top, path, bytes)
}

/// Accumulates configuration files into one configuration. The first definition of a name wins.
struct Merge<'a> {
    found: &'a Found,
    reading: Reading,
    visited: BTreeSet<PathBuf>,
    salvage: bool,
}

impl Merge<'_> {
    /// Merges `config`, then recursively merges its mixins in reverse order.
    fn add(&mut self, path: &Path, config: Config) {
        let Reading {
            config: all, origins, ..
        } = &mut self.reading;
        for (name, command) in config.commands {
            if let Entry::Vacant(free) = all.commands.entry(name) {
                origins.commands.insert(free.key().clone(), path.to_path_buf());
                free.insert(command);
            }
        }
        for (name, container) in config.containers {
            if let Entry::Vacant(free) = all.containers.entry(name) {
                origins.containers.insert(free.key().clone(), path.to_path_buf());
                free.insert(container);
            }
        }
        let base = path.parent().unwrap_or(Path::new("/"));
        for (number, mixin) in config.mixins.iter().enumerate().rev() {
            let Some(relative) = plain_relative(mixin) else {
                let why = "the path must be relative and must not contain `..`";
                self.refuse(path, number, format!("{mixin:?}: {why}"));
                continue;
            };
            let file = base.join(relative);
            // A file that was already read has higher precedence and cannot add anything here. Skipping it
            // also breaks mixin cycles.
            if !self.visited.insert(file.clone()) {
                continue;
            }
            if self.visited.len() > MAX_MIXINS {
                self.refuse(
                    path,
                    number,
                    format!("{mixin:?}: too many mixins; the limit is {MAX_MIXINS} files"),
                );
                continue;
            }
            let top = &self.found.top;
            match read_inside(top, &file) {
                Err(e) if leads_out(&e) => self.refuse(path, number, outside(mixin, top)),
                bytes => self.mixin(&file, Document::read_within(top, &file, bytes)),
            }
        }
    }

    /// Records that the mixin at `index` in the file `path` was rejected.
    fn refuse(&mut self, path: &Path, number: usize, text: String) {
        let document = document(self.found, path);
        let keys = ["mixins".to_string(), number.to_string()];
        let place = document.place_of(&keys).unwrap_or(START);
        self.reading.refused.push(Unread {
            path: path.to_path_buf(),
            problems: Problems {
                sources: document.sources().clone(),
                list: vec![Problem::new(Stage::Finding { error: true }, place, text)],
            },
        });
    }

    fn mixin(&mut self, path: &Path, document: Document) {
        match load_file(document) {
            Ok(config) => self.add(path, config),
            Err(mut problems) => {
                if problems.list.iter().any(|p| p.stage == Stage::Version) {
                    problems.list.retain(|p| p.stage == Stage::Version);
                }
                self.unread(path, problems);
            }
        }
    }

    fn unread(&mut self, path: &Path, problems: Problems) {
        let path = path.to_path_buf();
        if self.salvage {
            let config = salvage::config(&document(self.found, &path));
            self.add(&path, config);
        }
        self.reading.unread.push(Unread { path, problems });
    }

    fn announce_overrides(&self, main: &Config, local: &[PathBuf]) {
        let commands = main
            .commands
            .keys()
            .filter_map(|name| Some((name, self.reading.origins.commands.get(name)?)));
        let containers = main.containers.keys();
        let containers =
            containers.filter_map(|name| Some((name, self.reading.origins.containers.get(name)?)));
        for (name, file) in commands.chain(containers) {
            if !local.is_empty() {
                log::info!("{} overrides {name:?}", file.display());
            }
        }
    }
}
