//! Recovers the valid commands and containers from an invalid configuration file. The result is used only to
//! find further problems and is never run.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::config::keys::{HasConfigSchema, defaults};
use common::config::{ConfigPathConstraint, ConfigValueSchema, YamlDocument};
use common::service::{CommandScriptOrArgv, CommonCommandOptions};
use serde::de::DeserializeOwned;

use super::command::{CapsuleCommandConfig, ProjectCommandConfig};
use super::compose::ComposeSourceConfig;
use super::{ProjectConfig, VaggaContainerConfig};

/// Returns the valid parts of `document`. Invalid commands and containers are replaced by empty placeholders
/// with the same names.
pub fn recover_config(document: &YamlDocument) -> ProjectConfig {
    let paths = ConfigValueSchema::List(&ConfigValueSchema::Path(ConfigPathConstraint::Any));
    let mixins: Option<Vec<PathBuf>> = document.top_level_value("mixins", &paths);
    ProjectConfig {
        minimum_vagga: None,
        compose: document.top_level_value("compose", &ComposeSourceConfig::KIND),
        mixins: mixins.unwrap_or_default(),
        commands: recover_section(
            document,
            "commands",
            &ProjectCommandConfig::KIND,
            placeholder_command,
        ),
        containers: match defaults::<VaggaContainerConfig>().ok() {
            Some(empty) => recover_section(document, "containers", &VaggaContainerConfig::KIND, || {
                empty.clone()
            }),
            None => BTreeMap::new(),
        },
    }
}

fn recover_section<T: DeserializeOwned>(
    document: &YamlDocument,
    name: &str,
    kind: &ConfigValueSchema,
    placeholder: impl Fn() -> T,
) -> BTreeMap<String, T> {
    let parts = document.top_level_entries::<T>(name, kind).into_iter();
    parts
        .map(|(name, value)| (name, value.unwrap_or_else(&placeholder)))
        .collect()
}

fn placeholder_command() -> ProjectCommandConfig {
    ProjectCommandConfig::CapsuleCommand(CapsuleCommandConfig {
        common: CommonCommandOptions::default(),
        run: CommandScriptOrArgv::Shell(String::new()),
        work_dir: None,
        accepts_arguments: None,
        environ: BTreeMap::new(),
        uids: Vec::new(),
        gids: Vec::new(),
    })
}
