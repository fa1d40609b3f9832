//! Separates the stacks of a checkout. A stack has the services and volumes of one Compose project name.
//!
//! One stack is the *main* stack. Its files have no project name.
//!
//! | | Main stack | Other stacks |
//! |---|---|---|
//! | Volume | `.volumes/KEY` | `.volumes/PROJECT@KEY` |
//! | Link to the current image | `CONTAINER` | `PROJECT@CONTAINER` |
//!
//! All stacks share a volume that has its own `name` or is `external`. Its directory is `.volumes/@NAME`, unless
//! the main stack defined it from the start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use common::config::document::read_inside;
use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_compose::ComposeProject;

use super::migrate::{self, InheritedVolumes};
use super::record::volume_names;
use super::{ensure_internal_dir, is_real_dir};
use crate::config::VaggaProject;

const RECORD_FILE: &str = ".project.json";

/// A Compose project name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackName {
    pub text: String,
    /// Whether the name is that of the checkout. Such a stack keeps its data when the checkout is renamed.
    pub follows_directory: bool,
}

impl StackName {
    fn of(compose: &ComposeProject) -> StackName {
        StackName {
            text: compose.name.clone(),
            follows_directory: compose.has_directory_name,
        }
    }

    pub fn matches(&self, other: &StackName) -> bool {
        self.text == other.text || (self.follows_directory && other.follows_directory)
    }
}

/// Identifies the main stack. It is stored before the first volume, so that a later name cannot take over the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MainStackRecord {
    name: StackName,
    /// The keys of the main stack's shared volumes, by their `name`.
    shared_volumes: BTreeMap<String, String>,
    /// The names that the stack had before its checkout was renamed. A volume's `name` may still start with one.
    #[serde(default)]
    former_names: BTreeSet<String>,
    /// The prefix for the files of another stack that is named after the checkout. It stays after a rename.
    #[serde(default)]
    directory_prefix: Option<String>,
    /// The first Compose file with which each project name was last started.
    #[serde(default)]
    files: BTreeMap<String, String>,
    #[serde(flatten)]
    pub inherited: InheritedVolumes,
}

impl MainStackRecord {
    fn read(volumes: &Path) -> Result<Option<MainStackRecord>, VaggaError> {
        let path = volumes.join(RECORD_FILE);
        match read_inside(volumes, &path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(record) => Ok(Some(record)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(VaggaError::io("read", path, &e).with_hint(
                "if you delete this file, the default Compose file gets the volumes without a project name",
            )),
        }
    }

    /// Chooses the main stack of a checkout without a record. Returns `None` if it is unknown, but not `project`.
    fn choose(project: &VaggaProject, volumes: &Path) -> Option<MainStackRecord> {
        let inherited = InheritedVolumes::find(volumes);
        let record = |compose: &ComposeProject, inherited| {
            let names = compose.volume_names.iter();
            MainStackRecord {
                name: StackName::of(compose),
                shared_volumes: names.map(|(key, name)| (name.clone(), key.clone())).collect(),
                former_names: BTreeSet::new(),
                directory_prefix: None,
                files: BTreeMap::new(),
                inherited,
            }
        };
        let compose = &project.compose;
        match project.default_compose() {
            Ok(Some(default)) => Some(record(&default, inherited)),
            _ if compose.has_directory_name => Some(record(compose, inherited)),
            Ok(None) if !compose.has_requested_name => Some(record(compose, inherited.adopt(project)?)),
            _ => None,
        }
    }
}

/// The stack that a command acts on. The default value stands for a project without Compose files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stack {
    pub name: Option<StackName>,
    /// See [`ComposeProject::volume_names`].
    pub volume_names: BTreeMap<String, String>,
    first_file: Option<String>,
    pub(super) volumes: PathBuf,
    pub(super) main: Option<MainStackRecord>,
}

impl Stack {
    /// Finds the stack of `project`, whose volumes are in the directory `volumes`. Writes nothing.
    pub(super) fn open(project: &VaggaProject, volumes: PathBuf) -> Result<Stack, VaggaError> {
        if project.compose.name.is_empty() || project.variable_source.is_deployment {
            return Ok(Stack::default());
        }
        let stored = MainStackRecord::read(&volumes)?;
        let mut name = StackName::of(&project.compose);
        // After a rename, a Compose user pins the former name to get the data back.
        name.follows_directory |= stored
            .as_ref()
            .is_some_and(|main| main.former_names.contains(&name.text));
        Ok(Stack {
            name: Some(name),
            first_file: project.compose.files.first().cloned(),
            volume_names: project.compose.volume_names.clone(),
            main: stored.or_else(|| MainStackRecord::choose(project, &volumes)),
            volumes,
        })
    }

    /// Stores the choice of the main stack. Call this before a volume is created.
    pub fn record(&self) -> Result<(), VaggaError> {
        let Some(chosen) = &self.main else {
            return Ok(());
        };
        ensure_internal_dir(&self.volumes)?;
        let path = self.volumes.join(RECORD_FILE);
        let lock = path.with_extension("lock");
        let _lock = sys::fs::lock(&lock, true, true).with_path("lock", &lock)?;
        let stored = MainStackRecord::read(&self.volumes)?;
        let mut record = stored.as_ref().unwrap_or(chosen).clone();
        if !record.name.matches(&chosen.name) {
            return Err(VaggaError::new(format!(
                "the project {} has just taken the volumes without a project name; run the command again",
                record.name.text
            )));
        }
        record.inherited.forget_deleted(self);
        match &self.name {
            Some(name) if name.text == record.name.text => {}
            Some(name) if name.matches(&record.name) => {
                let former = std::mem::replace(&mut record.name.text, name.text.clone());
                record.former_names.insert(former);
            }
            Some(name) if name.follows_directory => {
                record.directory_prefix.get_or_insert(name.text.clone());
            }
            _ => {}
        }
        let name = self.name.as_ref().map(|name| name.text.clone());
        record.files.extend(name.zip(self.first_file.clone()));
        if stored.as_ref() == Some(&record) {
            return Ok(());
        }
        let write = || sys::fs::replace(&path, &serde_json::to_vec(&record)?, 0o644);
        write().with_path("write", &path)
    }

    /// Returns the first Compose file with which this project name was last started.
    pub(super) fn recorded_file(&self) -> Option<&String> {
        self.main.as_ref()?.files.get(&self.name.as_ref()?.text)
    }

    pub(super) fn has_volumes(&self) -> bool {
        let dirs = volume_names(&self.volumes);
        dirs.iter().any(|dir| self.volume_key(dir).is_some())
    }

    fn is_main(&self) -> bool {
        let is_recorded = |name| self.main.as_ref().is_some_and(|main| main.name.matches(name));
        self.name.as_ref().is_none_or(is_recorded)
    }

    /// Returns whether a command that was started under the project name `other` belongs to this stack.
    pub fn includes(&self, other: Option<&StackName>) -> bool {
        match (&self.name, other) {
            (Some(name), Some(other)) => name.matches(other),
            _ => self.is_main(),
        }
    }

    fn prefix<'a>(&'a self, name: &'a StackName) -> &'a str {
        let recorded = self
            .main
            .as_ref()
            .and_then(|main| main.directory_prefix.as_deref());
        recorded.filter(|_| name.follows_directory).unwrap_or(&name.text)
    }

    /// Returns this stack's file name for a container or service.
    pub fn link_name(&self, container: &str) -> String {
        match &self.name {
            Some(name) if !self.is_main() => format!("{}@{container}", self.prefix(name)),
            _ => container.into(),
        }
    }

    /// Returns the directory in `.volumes` for the volume that the configuration calls `key`.
    pub fn volume_dir(&self, key: &str) -> String {
        let Some(name) = &self.name else {
            return key.into();
        };
        let mut main_keys = self.main.iter().flat_map(|main| &main.shared_volumes);
        let (prefixed, unprefixed) = match self.volume_names.get(key) {
            Some(shared) => {
                let main_key = main_keys
                    .find(|(name, _)| *name == shared)
                    .map(|(_, key)| key.as_str());
                // Docker's name for an ordinary volume is PROJECT_KEY.
                let ordinary_key = || {
                    let main = self.main.as_ref()?;
                    let renamed = self.is_main().then_some(&name.text);
                    let mut projects = [&main.name.text]
                        .into_iter()
                        .chain(&main.former_names)
                        .chain(renamed);
                    projects.find_map(|project| shared.strip_prefix(project)?.strip_prefix('_'))
                };
                (format!("@{shared}"), main_key.or_else(ordinary_key))
            }
            None => {
                let is_own = self.is_main() && main_keys.all(|(_, taken)| taken != key);
                (format!("{}@{key}", self.prefix(name)), is_own.then_some(key))
            }
        };
        match unprefixed {
            // A stack can have had volumes before it became the main stack.
            Some(dir) if !self.exists(&prefixed) => dir.into(),
            _ => prefixed,
        }
    }

    /// The inverse of [`Self::volume_dir`]. Returns `None` for a volume of another stack.
    pub fn volume_key<'a>(&'a self, dir: &'a str) -> Option<&'a str> {
        let own = match dir.split_once('@') {
            Some((_, key)) if self.name.is_some() => key,
            _ => dir,
        };
        let mut keys = self.volume_names.keys().map(String::as_str).chain([own]);
        keys.find(|key| self.volume_dir(key) == dir)
    }

    /// Returns the key under which the configuration mounts the volume that Docker calls `name`. A name that Docker
    /// would not know is its own key.
    pub fn key_of_docker_name<'a>(&'a self, name: &'a str, is_declared: &dyn Fn(&str) -> bool) -> &'a str {
        if is_declared(name) || migrate::has_separate_volume(self, name) {
            return name;
        }
        let shared = self.volume_names.iter().find(|(_, shared)| *shared == name);
        let ordinary = || name.strip_prefix(&self.name.as_ref()?.text)?.strip_prefix('_');
        shared
            .map(|(key, _)| key.as_str())
            .or_else(|| ordinary().filter(|key| is_declared(key) && !self.volume_names.contains_key(*key)))
            .unwrap_or(name)
    }

    pub(super) fn exists(&self, dir: &str) -> bool {
        is_real_dir(&self.volumes.join(dir))
    }
}
