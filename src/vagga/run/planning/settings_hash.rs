//! Identifies the settings of a service, so that a later vagga can tell whether they have changed.
//!
//! The input is the settings as JSON, under their keys in `vagga.yaml`. A stopped service keeps its files if that form
//! changes; see `setup::service_root`.

use common::image::digest::blake2b;
use serde_derive::{Deserialize, Serialize};
use vagga_base::fetch::digest::hex;
use vagga_project::config::{ProjectConfig, ServiceSpec, VaggaContainerConfig};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SettingsHash {
    pub text: String,
}

impl SettingsHash {
    /// Identically defined services have the same hash, whichever group they belong to and whatever they wait for.
    pub fn of_definition(config: &ProjectConfig, info: &ServiceSpec) -> SettingsHash {
        let info = ServiceSpec {
            dependencies: Default::default(),
            ..info.clone()
        };
        let container = config.containers.get(&info.container);
        SettingsHash::new(&info, container)
    }

    /// Hashes the settings whose change recreates a service. The supervisor compares the images separately.
    pub fn of_runtime_settings(config: &ProjectConfig, info: &ServiceSpec) -> SettingsHash {
        let mut container = config.containers.get(&info.container).cloned();
        container.iter_mut().for_each(|container| container.setup.clear());
        // A shared container is named after its first Compose service.
        let mut info = ServiceSpec {
            container: String::new(),
            watch: Vec::new(),
            ..info.clone()
        };
        info.dependencies.restart_with.clear();
        SettingsHash::new(&info, container.as_ref())
    }

    fn new(info: &ServiceSpec, container: Option<&VaggaContainerConfig>) -> SettingsHash {
        // Configuration is read from text, so it has no path that JSON cannot represent.
        let settings = serde_json::to_vec(&(info, container)).unwrap_or_default();
        SettingsHash {
            text: hex(&blake2b(&settings)[..16]),
        }
    }

    pub fn matches(&self, other: &SettingsHash) -> bool {
        !self.text.is_empty() && self.text == other.text
    }
}

#[cfg(test)]
mod tests {
    use vagga_project::testing::{command, config};

    use super::*;

    fn hash(value: &str) -> SettingsHash {
        let info = ServiceSpec {
            environ: [("A".into(), value.into())].into(),
            ..command()
        };
        SettingsHash::of_runtime_settings(&config([]), &info)
    }

    /// A failure means that `up` would recreate the services that the previous release still runs, and discard their
    /// files. A new key must not be serialized while it has its default.
    #[test]
    fn stored_hashes_match_only_the_same_settings() {
        let stored: SettingsHash = serde_json::from_value("a9c6041b30bd857525d8bf54d8a52a9e".into()).unwrap();
        assert!(stored.matches(&hash("b")));
        assert!(!stored.matches(&hash("")));
    }
}
