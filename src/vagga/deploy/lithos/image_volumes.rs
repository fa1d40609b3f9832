//! Exports the volumes of commands and services that use `run: !Image` for `vagga to_lithos`.
//!
//! vagga initializes a new volume with the files and the owner of the image's directory. lithos creates an
//! empty directory instead. The export therefore takes the owner from the image and warns about files that a
//! volume would hide.

use std::io;
use std::path::Path;

use common::service::PersistentVolumeOptions;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::ContainerIdMaps;
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec, VaggaContainerConfig, VaggaVolumeConfig};
use vagga_project::storage::ContainerImage;
use vagga_run::planning::image_volumes;

use super::processes::LithosExportableCommand;
use super::volume_init;

/// Paths at which every process exported to lithos has a tmpfs.
const TEMPORARY_DIRS: [&str; 2] = ["/tmp", "/run"];

/// Adds the volumes that the image declares with `VOLUME` to `resolved`, and returns warnings. `resolved` is
/// the configuration of `process` after the image's default program and user have been filled in.
pub fn add_volumes(
    process: &LithosExportableCommand,
    resolved: &mut ServiceSpec,
    container: &VaggaContainerConfig,
    image: &ContainerImage,
    ids: &ContainerIdMaps,
) -> Result<Vec<String>, VaggaError> {
    if !matches!(process.info.run, CommandScriptOrArgv::Image(_)) {
        return Ok(Vec::new());
    }
    let root = ConfinedRootDir::open(image.root()).with_path("open", image.root())?;
    let owner = process.volume_owner();
    let mut warnings = Vec::new();
    let mut volumes = image_volumes::of_image(owner, process.info, image)?;
    let mount_points = container.volumes.keys().chain(process.info.volumes.keys());
    volumes.retain(|path, _| !mount_points.clone().any(|above| path.starts_with(above)));
    let configured = volume_init::persistent_volumes(container, process.info);
    let seeded = configured.filter(|(_, volume)| volume.init_command.is_none());
    volumes.extend(seeded.map(|(path, volume)| (path.clone(), volume.clone())));
    for (path, mut volume) in volumes {
        let mut warn = |text: &str| warnings.push(format!("volume {}: {text}", path.display()));
        let is_anonymous = owner.owns(&volume.name);
        let has_files = match root.read_dir(&path) {
            Ok(entries) => Some(!entries.is_empty()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Some(false),
            // The directory is unreadable, because it belongs to a non-root user of the container and is
            // private. Whether it has files is unknown.
            Err(_) => None,
        };
        if is_anonymous && TEMPORARY_DIRS.iter().any(|dir| path == Path::new(dir)) {
            warn("exported as a tmpfs, so its data is not kept; use a named !Persistent volume to keep it");
            resolved.volumes.remove(&path);
            continue;
        }
        // If the image has files at the path of an anonymous volume, they are typically dependencies such as
        // `node_modules`. Each deployment must update them, so no volume may hide them.
        if is_anonymous && has_files == Some(true) {
            warn(
                "not exported, because it would hide the image's files there, so the directory will be \
                read-only; if the program writes there, mount a named !Persistent volume at that path in \
                vagga.yaml",
            );
            resolved.volumes.remove(&path);
            continue;
        }
        if has_files != Some(false) {
            warn(
                "starts empty; lithos does not copy the image's files into it, so copy them yourself if the \
                program needs them",
            );
        }
        set_owner(&mut volume, &root, &path, resolved, ids);
        resolved
            .volumes
            .insert(path, VaggaVolumeConfig::Persistent(volume));
    }
    Ok(warnings)
}

/// Sets the owner of `volume` to the owner of the directory `path` in the image, unless an owner is
/// configured.
fn set_owner(
    volume: &mut PersistentVolumeOptions,
    image: &ConfinedRootDir,
    path: &Path,
    process: &ServiceSpec,
    ids: &ContainerIdMaps,
) {
    if (volume.owner_uid, volume.owner_gid) != (0, 0) {
        return;
    }
    let owner = image.stat(path).ok().and_then(|stat| {
        let owner = (ids.uid.to_inside(stat.uid)?, ids.gid.to_inside(stat.gid)?);
        // lithos creates the exported volumes with mode 755. If the image's directory belongs to root and is
        // world-writable, give the volume to the process's user, so that the process can still write to it.
        let is_shared = owner.0 == 0 && stat.mode & 0o002 != 0;
        (!is_shared).then_some(owner)
    });
    (volume.owner_uid, volume.owner_gid) = owner.unwrap_or((process.user_id, process.group_id));
}
