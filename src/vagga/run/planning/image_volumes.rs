//! Turns the `VOLUME`s of an image into persistent volumes for commands that use `run: !Image`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::volume::PersistentVolumeOptions;
use vagga_project::config::{CommandScriptOrArgv, ContainerCommandConfig, VaggaContainerConfig};
use vagga_project::storage::{ContainerImage, ImageStartupConfig};

use super::volumes::PROJECT_MOUNT_POINT;

/// Standard mount points that an image's `VOLUME` must not hide. For example, images with systemd declare a
/// volume at `/sys/fs/cgroup`.
const RESERVED: [&str; 4] = ["/dev", "/proc", "/sys", PROJECT_MOUNT_POINT];

/// Returns the volumes that the image adds to a command, by mount point.
///
/// A volume from the vagga configuration takes precedence over an image volume at the same path. Unlike in
/// Docker, a configured volume at a parent path also takes precedence. Such a parent volume may already
/// contain data at the image volume's path, and a new volume would hide that data.
pub fn find(
    owner: AnonymousVolumeOwner<'_>,
    container: &VaggaContainerConfig,
    info: &ContainerCommandConfig,
    image: &ContainerImage,
) -> Result<BTreeMap<PathBuf, PersistentVolumeOptions>, VaggaError> {
    if !matches!(info.run, CommandScriptOrArgv::Image(_)) {
        return Ok(BTreeMap::new());
    }
    let startup =
        ImageStartupConfig::read(&image.dir).with_path("read the entrypoint metadata of", &image.dir)?;
    let root = ConfinedRootDir::open(image.root()).with_path("open", image.root())?;
    let mut volumes = declared(owner, &startup, |path| Some(root.stat(path).ok()?.kind()));
    let configured = container.volumes.keys().chain(info.volumes.keys());
    volumes.retain(|path, _| !configured.clone().any(|above| path.starts_with(above)));
    Ok(volumes)
}

/// Returns all volumes of an image, including those that a configured volume covers. `kind_of` looks up a path in the image.
pub fn declared(
    owner: AnonymousVolumeOwner<'_>,
    startup: &ImageStartupConfig,
    kind_of: impl Fn(&Path) -> Option<FileKind>,
) -> BTreeMap<PathBuf, PersistentVolumeOptions> {
    let is_free = |path: &PathBuf| !RESERVED.iter().any(|reserved| path.starts_with(reserved));
    // Some images declare a `VOLUME` at the path of a file, such as a socket that the user is expected to
    // mount.
    let is_file = |path: &PathBuf| kind_of(path).is_some_and(|kind| kind != FileKind::Dir);
    let volume = |path: PathBuf| {
        let volume = PersistentVolumeOptions {
            name: owner.volume_name(&path),
            init_command: None,
            owner_uid: 0,
            owner_gid: 0,
            read_only: false,
        };
        (path, volume)
    };
    let paths = startup.volumes.iter().cloned();
    paths
        .filter(|path| is_free(path) && !is_file(path))
        .map(volume)
        .collect()
}
