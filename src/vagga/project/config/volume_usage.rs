//! Finds the persistent volumes that a configuration uses.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use vagga_base::anonymous_volume::AnonymousVolumeOwner;

use super::{CommandScriptOrArgv, ProjectConfig, ServiceSpec, VaggaVolumeConfig, references};

/// Returns whether the configuration mounts the volume `key`, or an image of it may declare that volume.
pub fn is_volume_used(config: &ProjectConfig, key: &str) -> bool {
    referenced_volumes(config).contains(key)
        || image_volume_owners(config).iter().any(|owner| owner.owns(key))
}

/// Returns the volumes of a command or service by mount point. Its own volumes override those of its container.
pub fn effective_volumes<'a>(
    config: &'a ProjectConfig,
    spec: &'a ServiceSpec,
) -> BTreeMap<&'a PathBuf, &'a VaggaVolumeConfig> {
    let container = config.containers.get(&spec.container);
    let inherited = container.into_iter().flat_map(|container| &container.volumes);
    inherited.chain(&spec.volumes).collect()
}

/// Returns the names of the persistent volumes that any container or command refers to.
pub fn referenced_volumes(config: &ProjectConfig) -> BTreeSet<String> {
    references::volumes(config)
        .filter_map(|volume| match volume {
            VaggaVolumeConfig::Persistent(p) => Some(p.name.clone()),
            _ => None,
        })
        .collect()
}

/// Returns the commands and services that get persistent volumes for the `VOLUME` paths that their images
/// declare. Reads only the configuration, because the images may have been removed.
fn image_volume_owners(config: &ProjectConfig) -> Vec<AnonymousVolumeOwner<'_>> {
    specs_with_volume_owners(config)
        .filter(|(_, _, spec)| matches!(spec.run, CommandScriptOrArgv::Image(_)))
        .map(|(_, owner, _)| owner)
        .collect()
}

/// Returns each command and service with its name and the owner of its anonymous volumes.
pub fn specs_with_volume_owners(
    config: &ProjectConfig,
) -> impl Iterator<Item = (&str, AnonymousVolumeOwner<'_>, &ServiceSpec)> {
    config.commands.iter().flat_map(|(name, command)| {
        let specs = command.specs().into_iter();
        specs.map(move |(service, spec)| {
            (
                service.unwrap_or(name),
                AnonymousVolumeOwner::new(name, service),
                spec,
            )
        })
    })
}
