//! vagga's configuration language: the typed contents of `vagga.yaml` and of the settings files.
//!
//! Each type declares its keys with `keys!`, which generates the manual's tables, the validation and the
//! defaults.

pub mod build_args;
pub mod build_graph;
pub mod children;
pub mod command;
pub mod compose;
pub mod compose_definitions;
pub mod container;
pub mod dockerfile_expansion;
pub mod load;
pub mod lookup;
pub mod owner;
mod profiles;
pub mod project;
mod propagate_environ;
pub mod references;
mod repository_root;
pub mod salvage;
pub mod schema;
pub mod settings;
pub mod settings_files;
pub mod shell_variables;
mod steps;
pub mod version;
pub mod volume_usage;

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::config::keys::{HasConfigSchema, keys};
use common::config::schema::{ConfigValueSchema, YamlMappingKeyConstraint};

pub use command::{ProjectCommandConfig, ServiceCommandConfig, ServiceGroupConfig};
pub use common::service::{CommandScriptOrArgv, ServiceSpec, VaggaVolumeConfig};
pub use container::VaggaContainerConfig;
pub use load::{DefinitionFilesByName, load_file, load_orphaned_project};
pub use project::VaggaProject;
pub use settings::VaggaSettings;
pub use steps::{SetupStep, SubConfigRepository};

/// Container names are used as file names in `.vagga`, so they must not collide with these entries.
const RESERVED_CONTAINER_NAMES: &[&str] = &[
    ".cache",
    ".gitignore",
    ".ignore",
    ".images",
    ".layers",
    ".lnk",
    ".mnt",
    ".roots",
    ".transient",
    ".volumes",
    "CACHEDIR.TAG",
    "local.yaml",
    "settings.yaml",
    "vagga.yaml",
];
const CONTAINERS: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::FileName(RESERVED_CONTAINER_NAMES),
    &VaggaContainerConfig::KIND,
);

keys! {
    /// A complete `vagga.yaml`, merged with its mixins and local overrides.
    #[derive(Default)]
    pub struct ProjectConfig {
        /// Containers by name.
        containers: BTreeMap<String, VaggaContainerConfig> as CONTAINERS,
        /// Commands by name: `!Command`, `!Supervise` or `!CapsuleCommand`.
        commands: BTreeMap<String, ProjectCommandConfig>,
        /// Files from which to include containers and commands. Later files override earlier ones, and this file
        /// overrides them all.
        mixins: Vec<PathBuf>,
        /// Adds the services of a Docker Compose file, which is read at each run. All other containers and commands
        /// take precedence.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        compose: Option<compose::ComposeSourceConfig>,
        /// Minimum vagga version. Older versions reject the file.
        minimum_vagga: Option<String>,
    }
}

impl ProjectConfig {
    /// Looks up a command by name, and then by alias. If several commands share an alias, the alphabetically
    /// first one wins.
    pub fn command(&self, name_or_alias: &str) -> Option<(&str, &ProjectCommandConfig)> {
        let by_alias = || {
            let has_alias = |c: &ProjectCommandConfig| c.common().aliases.iter().any(|a| a == name_or_alias);
            self.commands.iter().find(|(_, c)| has_alias(c))
        };
        let entry = self.commands.get_key_value(name_or_alias).or_else(by_alias);
        entry.map(|(name, command)| (name.as_str(), command))
    }

    /// Returns the container whose image declares and fills the volumes of `spec`, which is part of `command`. For a
    /// `pre_start` step, that is the container of its service.
    pub fn volume_container<'a>(&'a self, command: &str, spec: &'a ServiceSpec) -> &'a str {
        let prepared = spec
            .pre_start_of
            .as_ref()
            .and_then(|service| match self.command(command)? {
                (_, ProjectCommandConfig::Supervise(group)) => group.children.get(service),
                _ => None,
            });
        &prepared.map_or(spec, |service| service.info()).container
    }
}
