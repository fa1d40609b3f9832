//! Finds the persistent volumes that a configuration uses.

use std::collections::{BTreeMap, BTreeSet};

use vagga_base::anonymous_volume::AnonymousVolumeOwner;

use super::{CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, ServiceSpec, VaggaVolumeConfig};

/// Returns whether the configuration mounts the volume `key`, or an image of it may declare that volume.
pub fn is_volume_used(config: &ProjectConfig, key: &str) -> bool {
    referenced_volumes(config).contains(key)
        || image_volume_owners(config).iter().any(|owner| owner.owns(key))
}

/// Returns the names of the persistent volumes that any container or command refers to.
pub fn referenced_volumes(config: &ProjectConfig) -> BTreeSet<String> {
    let container_volumes = config.containers.values().map(|c| &c.volumes);
    let command_volumes = config.commands.values().flat_map(|command| match command {
        ProjectCommandConfig::Command(c) => vec![&c.volumes],
        ProjectCommandConfig::Supervise(s) => s.children.values().map(|c| &c.info().volumes).collect(),
        ProjectCommandConfig::CapsuleCommand(_) => Vec::new(),
    });
    container_volumes
        .chain(command_volumes)
        .flat_map(BTreeMap::values)
        .filter_map(|volume| match volume {
            VaggaVolumeConfig::Persistent(p) => Some(p.name.clone()),
            _ => None,
        })
        .collect()
}

/// Returns the commands and services that get persistent volumes for the `VOLUME` paths that their images
/// declare. Reads only the configuration, because the images may have been removed.
fn image_volume_owners(config: &ProjectConfig) -> Vec<AnonymousVolumeOwner<'_>> {
    let runs_image = |info: &ServiceSpec| matches!(info.run, CommandScriptOrArgv::Image(_));
    let mut owners = Vec::new();
    for (name, command) in &config.commands {
        match command {
            ProjectCommandConfig::Command(info) if runs_image(info) => {
                owners.push(AnonymousVolumeOwner::command(name))
            }
            ProjectCommandConfig::Supervise(group) => {
                let services = group
                    .children
                    .iter()
                    .filter(|(_, child)| runs_image(child.info()));
                owners.extend(services.map(|(service, _)| AnonymousVolumeOwner::service(name, service)));
            }
            _ => {}
        }
    }
    owners
}
