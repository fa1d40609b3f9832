//! Identifies the settings of a service, so that a later vagga can tell whether they have changed.
//!
//! The input is the settings as JSON, under their keys in `vagga.yaml`. A stopped service keeps its files if that form
//! changes; see `setup::service_root`.
//!
//! The settings that an earlier release has dropped or ignored have a second hash, after a `+`. A stored value without
//! that part matches any, so that an upgrade does not recreate an unchanged service.

use std::mem::take;

use common::image::digest::blake2b;
use serde_derive::{Deserialize, Serialize};
use vagga_base::fetch::digest::hex;
use vagga_project::config::{CommandScriptOrArgv, ProjectConfig, ServiceSpec, VaggaContainerConfig};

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
        SettingsHash::new(info, container)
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
        info.dependencies.start_despite.clear();
        SettingsHash::new(info, container.as_ref())
    }

    fn new(mut info: ServiceSpec, container: Option<&VaggaContainerConfig>) -> SettingsHash {
        let groups = match &mut info.run {
            CommandScriptOrArgv::Image(options) => take(&mut options.group_add),
            _ => Vec::new(),
        };
        let later_settings = (
            take(&mut info.image_source),
            groups,
            take(&mut info.privileges.file_permissions),
            Vec::from_iter(
                info.volumes
                    .extract_if(.., |_, volume| volume.is_host_time_zone()),
            ),
        );
        SettingsHash {
            text: format!("{}+{}", digest(&(info, container)), digest(&later_settings)),
        }
    }

    /// Returns whether this stored hash stands for the settings of `current`.
    pub fn matches(&self, current: &SettingsHash) -> bool {
        let first_part = current.text.split('+').next().unwrap_or_default();
        !self.text.is_empty() && (self.text == current.text || self.text == first_part)
    }
}

fn digest(settings: &impl serde::Serialize) -> String {
    // Configuration is read from text, so it has no path that JSON cannot represent.
    hex(&blake2b(&serde_json::to_vec(settings).unwrap_or_default())[..16])
}

#[cfg(test)]
mod tests {
    use vagga_project::testing::{command, config};

    use super::*;

    fn hash(value: &str, image: &str) -> SettingsHash {
        let info = ServiceSpec {
            image_source: vec![image.into()],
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
        assert!(stored.matches(&hash("b", "db:1")));
        assert!(!stored.matches(&hash("", "db:1")));
        assert!(hash("b", "db:1").matches(&hash("b", "db:1")));
        assert!(!hash("b", "db:1").matches(&hash("b", "db:2")));
    }
}
