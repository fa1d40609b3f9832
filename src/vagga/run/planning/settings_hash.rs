//! Identifies the settings of a service, so that a later vagga can tell whether they have changed.

use common::image::digest::blake2b;
use serde_derive::{Deserialize, Serialize};
use vagga_base::fetch::digest::hex;
use vagga_project::config::{ContainerCommandConfig, ProjectConfig, VaggaContainerConfig};
use vagga_project::storage::migrate;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SettingsHash {
    pub text: String,
    /// What a record in the earlier format has for the same settings.
    #[serde(skip)]
    pub earlier_text: Option<String>,
}

impl SettingsHash {
    /// Identically defined services have the same hash, whichever group they belong to and whatever they wait for.
    pub fn of_definition(config: &ProjectConfig, info: &ContainerCommandConfig) -> SettingsHash {
        let info = ContainerCommandConfig {
            after: Vec::new(),
            after_start: Vec::new(),
            restart_with: Vec::new(),
            ..info.clone()
        };
        let container = config.containers.get(&info.container);
        SettingsHash::new(&info, container, migrate::definition_hash(&info, container))
    }

    /// Hashes the settings whose change recreates a service. The supervisor compares the images separately.
    pub fn of_runtime_settings(config: &ProjectConfig, info: &ContainerCommandConfig) -> SettingsHash {
        let mut container = config.containers.get(&info.container).cloned();
        container.iter_mut().for_each(|container| container.setup.clear());
        // A shared container is named after its first Compose service.
        let info = ContainerCommandConfig {
            container: String::new(),
            watch: Vec::new(),
            restart_with: Vec::new(),
            ..info.clone()
        };
        let earlier_text = migrate::runtime_settings_hash(&info, container.as_ref());
        SettingsHash::new(&info, container.as_ref(), earlier_text)
    }

    fn new(
        info: &ContainerCommandConfig,
        container: Option<&VaggaContainerConfig>,
        earlier_text: String,
    ) -> SettingsHash {
        // Configuration is read from text, so it has no path that JSON cannot represent.
        let settings = serde_json::to_vec(&(info, container)).unwrap_or_default();
        SettingsHash {
            text: hex(&blake2b(&settings)[..16]),
            earlier_text: Some(earlier_text),
        }
    }

    pub fn matches(&self, other: &SettingsHash) -> bool {
        let knows =
            |own: &SettingsHash, stored: &SettingsHash| own.earlier_text.as_ref() == Some(&stored.text);
        !self.text.is_empty() && self.text == other.text || knows(self, other) || knows(other, self)
    }
}

#[cfg(test)]
mod tests {
    use vagga_project::testing::{command, config};

    use super::*;

    fn hash(value: &str) -> SettingsHash {
        let info = ContainerCommandConfig {
            environ: [("A".into(), value.into())].into(),
            ..command()
        };
        SettingsHash::of_runtime_settings(&config([]), &info)
    }

    /// A failure means that `up` would recreate every existing service, and discard its files. A new key must not be
    /// serialized while it has its default.
    #[test]
    fn stored_hashes_match_only_the_same_settings() {
        for text in ["a9c6041b30bd857525d8bf54d8a52a9e", "f91aa4a266e7e845"] {
            let stored: SettingsHash = serde_json::from_value(text.into()).unwrap();
            assert!(stored.matches(&hash("b")));
            assert!(!stored.matches(&hash("")));
        }
    }
}
