//! The key `compose`, which adds the services of a Compose file to the configuration at each run, and the
//! variables that a project is allowed to read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use common::config::keys::keys;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_compose::WarningKind;
use vagga_compose::variables::{ComposeHostInputs, IgnoredHooks, InterpolationContext};

use super::shell_variables::{VariableDecision, WithheldVariables, shell_value};
use super::{VaggaProject, VaggaSettings};

keys! {
    /// The Docker Compose files of a project.
    #[derive(Default)]
    pub struct ComposeSourceConfig {
        /// Paths relative to the project directory. Later files override earlier ones. Defaults to the files that
        /// Docker Compose reads.
        files: Vec<String>,
        /// Files that replace `.env` in development, relative to the project directory. Later files override earlier
        /// ones, and `--env-file` overrides the list.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        env_files: Vec<PathBuf>,
    }
}

/// The origin of a project's variables and Compose files, apart from its own configuration.
#[derive(Debug, Clone, Default)]
pub struct ProjectVariableSource {
    /// The values of `-e` and `-E`, or of a deploy file.
    pub values: BTreeMap<String, String>,
    /// A deployment does not read the shell.
    pub is_deployment: bool,
    /// See [`ComposeHostInputs::deployed_paths`].
    pub deployed_paths: Option<Vec<PathBuf>>,
    /// The absolute paths of `--env-file`.
    pub env_files: Vec<PathBuf>,
    /// The absolute paths of `-f`.
    pub compose_files: Vec<PathBuf>,
    /// The absolute path of `--project-directory`.
    pub project_dir: Option<PathBuf>,
    /// See [`ComposeHostInputs::default_dir`].
    pub default_dir: PathBuf,
    /// The current directory, relative to the project.
    pub work_dir: PathBuf,
    /// Without this function, the project gets only the shell variables that the settings allow.
    pub decide: Option<VariableDecision>,
    /// Returns whether a saved answer for the project in a directory accepts an entry of `ignore-unsupported`.
    pub has_accepted: Option<fn(&Path, &str) -> bool>,
    /// The value of `-p`.
    pub project_name: Option<String>,
    /// The values of `--profile`.
    pub profiles: Vec<String>,
}

impl ProjectVariableSource {
    /// Returns the path of `--project-directory` relative to `root`. Without `-f`, that option only finds `root`.
    pub(super) fn relative_project_dir(&self, root: &Path) -> Result<Option<String>, VaggaError> {
        match &self.project_dir {
            Some(dir) if !self.compose_files.is_empty() => match dir.strip_prefix(root) {
                Ok(path) => Ok(Some(path.display().to_string())),
                Err(_) => Err(VaggaError::new(format!(
                    "the directory {dir:?} is outside the project {root:?}"
                ))
                .with_hint("run vagga in a directory that contains both it and the Compose files")),
            },
            _ => Ok(None),
        }
    }

    /// Returns the files that replace `.env`.
    pub fn dotenv_files(&self, config: Option<&ComposeSourceConfig>) -> Vec<PathBuf> {
        let Some(config) = config.filter(|_| self.env_files.is_empty() && !self.is_deployment) else {
            return self.env_files.clone();
        };
        match shell_value("COMPOSE_ENV_FILES").filter(|list| !list.is_empty()) {
            Some(list) => list.split(',').map(|file| self.work_dir.join(file)).collect(),
            None => config.env_files.clone(),
        }
    }

    /// Returns the value of [`ComposeHostInputs::dotenv_dirs`].
    pub(super) fn dotenv_dirs(&self, config: Option<&ComposeSourceConfig>) -> Vec<String> {
        let finds_files = !self.is_deployment && config.is_some_and(|config| config.files.is_empty());
        let dirs = [&self.work_dir, &self.default_dir]
            .into_iter()
            .filter(|_| finds_files);
        dirs.map(|dir| dir.display().to_string()).collect()
    }

    /// Returns the hooks that the user has turned off for development.
    pub(super) fn ignored_hooks(&self, root: &Path, settings: &VaggaSettings) -> IgnoredHooks {
        let root = root.to_owned();
        let settings = settings.clone();
        let has_accepted = self.has_accepted;
        IgnoredHooks(Rc::new(move |entry, _| {
            settings.ignores_unsupported(entry) || has_accepted.is_some_and(|ask| ask(&root, entry))
        }))
    }

    pub fn host_inputs(&self, settings: &VaggaSettings) -> ComposeHostInputs {
        let mut host = ComposeHostInputs {
            external_volumes: settings.external_volumes.clone(),
            home: std::env::var_os("HOME").map(PathBuf::from),
            is_deployment: self.is_deployment,
            // A release must not depend on the workstation.
            first_unprivileged_port: std::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start")
                .ok()
                .filter(|_| !self.is_deployment)
                .and_then(|text| text.trim().parse().ok()),
            deployed_paths: self.deployed_paths.clone(),
            default_dir: self.default_dir.display().to_string(),
            ..ComposeHostInputs::default()
        };
        for (name, value) in std::env::vars_os().filter(|_| !self.is_deployment) {
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy().into());
            if let Some(name) = name.strip_prefix("VAGGAENV_") {
                host.variables.insert(name.into(), value);
            } else if settings.allows_reading(&name) {
                host.variables.entry(name.into()).or_insert(value);
            }
        }
        host.variables.extend(self.values.clone());
        if let Some(name) = &self.project_name {
            host.variables
                .insert(vagga_compose::PROJECT_NAME_VARIABLE.into(), name.clone());
        }
        if !self.profiles.is_empty() {
            host.variables
                .insert("COMPOSE_PROFILES".into(), self.profiles.join(","));
        }
        host
    }
}

impl VaggaProject {
    /// Looks up a build secret's variable in the allowed part of the shell's environment, and then in `.env`.
    /// A deployment gets here only for a variable that has no value in production or in `.env`.
    pub fn variable(&self, name: &str) -> Result<Option<String>, VaggaError> {
        let source = ProjectVariableSource {
            values: self.variable_source.values.clone(),
            ..ProjectVariableSource::default()
        };
        let context = InterpolationContext {
            host: ComposeHostInputs {
                dotenv_files: self.variable_source.dotenv_files(self.config.compose.as_ref()),
                dotenv_dirs: self.variable_source.dotenv_dirs(self.config.compose.as_ref()),
                project_dir: self.variable_source.relative_project_dir(&self.root)?,
                ..source.host_inputs(&self.settings)
            },
            ..InterpolationContext::default()
        };
        let withheld = shell_value(name).filter(|_| !context.host.variables.contains_key(name));
        if let Some((value, decide)) = withheld.zip(self.variable_source.decide) {
            let allowed = decide(&WithheldVariables {
                root: &self.root,
                names: [name.into()].into(),
                may_change_name: false,
                is_building: true,
            })?;
            if allowed.contains(name) {
                return Ok(Some(value));
            }
        }
        let root = ConfinedRootDir::open(&self.root).with_path("open", &self.root)?;
        let first = self.compose.files.first().map_or("", String::as_str);
        let variables = vagga_compose::project_variables(&root, first, &context, &mut Vec::new())
            .map_err(VaggaError::new)?;
        Ok(variables.get(name).map(String::from))
    }

    /// Returns whether the command `name` comes from the Compose files.
    pub fn is_compose_group(&self, name: &str) -> bool {
        let origin = self
            .origins
            .commands
            .get(name)
            .and_then(|path| path.strip_prefix(&self.root).ok());
        origin
            .zip(self.compose.files.first())
            .is_some_and(|(origin, first)| Path::new(".").join(origin) == Path::new(".").join(first))
    }

    /// Returns whether `service` is turned off with `replicas: 0`. One-off commands can still use it.
    pub fn has_no_replicas(&self, group: &str, service: &str) -> bool {
        let service = self.compose.services.get(service);
        service.is_some_and(|service| service.replicas == Some(0)) && self.is_compose_group(group)
    }

    /// Logs the unset variables, and the differences from Docker Compose that need no decision but concern the user.
    pub fn log_compose_warnings(&self) {
        for warning in &self.compose.warnings {
            log::warn!("{warning}");
        }
        let is_active = |name: &String| {
            self.compose
                .services
                .get(name)
                .is_some_and(|service| service.is_enabled)
        };
        let active = self.compose_notes.iter().filter(|(name, _)| is_active(name));
        let notes = self
            .compose
            .notes
            .iter()
            .chain(active.flat_map(|(_, notes)| notes));
        let notices = notes.filter(|note| note.kind == WarningKind::Notice);
        for line in BTreeSet::from_iter(notices.map(|note| note.to_line())) {
            common::report!("note: {line}");
        }
    }
}
