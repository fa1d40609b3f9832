//! Warns about anonymous volumes that hide the files of a rebuilt image, such as new packages in `node_modules`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::VaggaError;
use vagga_base::{ids, sandbox};
use vagga_project::config::{ServiceCommandConfig, ServiceSpec, VaggaProject, VaggaVolumeConfig};
use vagga_project::storage::volume_seed::{VolumeSeedRecord, recorded_volumes};
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::planning::image_volumes;
use super::setup::storage_path::ConfinedStoragePath;

/// Logs a warning for each outdated volume of `services`. A volume that cannot be checked is skipped.
/// Fails only if a signal interrupts the check.
pub fn warn(
    project: &VaggaProject,
    storage: &ProjectStorage,
    group: &str,
    services: &[(&str, &ServiceCommandConfig)],
) -> Result<(), VaggaError> {
    let path = storage.base.join(".volumes");
    let recorded = recorded_volumes(&path);
    let volumes = ConfinedStoragePath::new(&project.root, storage, &path);
    for (service, command) in services {
        let owner = AnonymousVolumeOwner::service(group, service);
        let is_own = |dir: &&String| storage.stack.volume_key(dir).is_some_and(|key| owner.owns(key));
        for volume in recorded.iter().filter(is_own) {
            let Some(image) = storage.current_image(&command.info().container) else {
                continue;
            };
            let Some(record) = current_record(&volumes, volume, &image)?.filter(|record| record.is_outdated)
            else {
                continue;
            };
            let mut others = anonymous_mounts(project, storage, owner, command.info(), &image);
            if others.remove(&record.mount_point) {
                log::warn!(
                    "the image of {service} has changed at {}, but its anonymous volume keeps the old files; {}",
                    record.mount_point.display(),
                    renewal_hint(&format!("vagga {group} -d -V {service}"), &others)
                );
            }
        }
    }
    Ok(())
}

/// `command` deletes all anonymous volumes of the service, and one of the `others` may hold a database.
fn renewal_hint(command: &str, others: &BTreeSet<PathBuf>) -> String {
    if others.is_empty() {
        return format!("to discard the volume's content and use the new files, run `{command}`");
    }
    let paths = Vec::from_iter(others.iter().map(|path| path.to_string_lossy())).join(", ");
    format!(
        "`{command}` replaces them but also deletes the data in {paths}, so first move any data that you need \
         to a named volume"
    )
}

/// Returns the record of `volume` with the result for `image`. The files of an image are read only once.
fn current_record(
    volumes: &ConfinedStoragePath,
    volume: &str,
    image: &ContainerImage,
) -> Result<Option<VolumeSeedRecord>, VaggaError> {
    let read = || VolumeSeedRecord::read(&volumes.open().ok()?, volume);
    let mut record = match read() {
        Some(record) if !record.was_compared_with(image) => record,
        current => return Ok(current),
    };
    let compare = || {
        let result = record
            .compare_with(image)
            .and_then(|()| record.write(&volumes.open()?, volume));
        result
            .inspect_err(|e| log::info!("cannot compare the volume {volume:?} with its image: {e}"))
            .is_err()
            .into()
    };
    match ids::maximal_maps().and_then(|maps| sandbox::run(&maps, compare)) {
        // The exit code of an interruption is 128 plus the signal number.
        Err(failure) if failure.exit > 128 => Err(failure),
        _ => Ok(read().filter(|record| record.was_compared_with(image))),
    }
}

/// Returns the mount points of the anonymous volumes of a service.
fn anonymous_mounts(
    project: &VaggaProject,
    storage: &ProjectStorage,
    owner: AnonymousVolumeOwner<'_>,
    info: &ServiceSpec,
    image: &ContainerImage,
) -> BTreeSet<PathBuf> {
    let Some(container) = project.config.containers.get(&info.container) else {
        return BTreeSet::new();
    };
    let mut mounts =
        image_volumes::find((project, storage), owner, container, info, image).unwrap_or_default();
    for (path, volume) in container.volumes.iter().chain(&info.volumes) {
        match volume {
            VaggaVolumeConfig::Persistent(volume) if owner.owns(&volume.name) => {
                mounts.insert(path.clone(), volume.clone())
            }
            _ => mounts.remove(path),
        };
    }
    mounts.into_keys().collect()
}
