//! Turns the `VOLUME`s of an image into persistent volumes for commands that use `run: !Image`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use common::service::PersistentVolumeOptions;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{
    CommandScriptOrArgv, ServiceSpec, VaggaContainerConfig, VaggaProject, VaggaVolumeConfig,
};
use vagga_project::storage::{ContainerImage, ImageStartupConfig, ProjectStorage};

use super::service_mounts::DefaultMountConvention;
use super::volumes::PROJECT_MOUNT_POINT;

/// Standard mount points that an image's `VOLUME` must not hide. For example, images with systemd declare a
/// volume at `/sys/fs/cgroup`.
const RESERVED: [&str; 4] = ["/dev", "/proc", "/sys", PROJECT_MOUNT_POINT];

/// Returns the volumes that the image adds to a command, by mount point.
///
/// A configured volume takes precedence over an image volume at the same path. A Compose service gets an image volume
/// below a mount as in Docker, unless it would hide data there.
pub fn find(
    (project, storage): (&VaggaProject, &ProjectStorage),
    owner: AnonymousVolumeOwner<'_>,
    container: &VaggaContainerConfig,
    info: &ServiceSpec,
    image: &ContainerImage,
) -> Result<BTreeMap<PathBuf, PersistentVolumeOptions>, VaggaError> {
    let volume_dir = |name: &str| storage.base.join(".volumes").join(storage.stack.volume_dir(name));
    let configured = BTreeMap::from_iter(container.volumes.iter().chain(&info.volumes));
    let source = project.config.volume_container(owner.command(), info);
    let other_image = (source != info.container).then(|| storage.current_image(source));
    let image = other_image.as_ref().and_then(Option::as_ref).unwrap_or(image);
    let mut volumes = of_image(owner.or_prepared(info.pre_start_of.as_deref()), info, image)?;
    volumes.retain(|point, volume| {
        let Some((above, mount)) = configured.iter().rfind(|(above, _)| point.starts_with(above)) else {
            return true;
        };
        if point == *above || !DefaultMountConvention::of(info).hides_project() {
            return false;
        }
        let (source, is_read_only) = match mount {
            VaggaVolumeConfig::Persistent(outer) => (Some(volume_dir(&outer.name)), outer.read_only),
            VaggaVolumeConfig::BindRW(path) => (host_path(project, path), false),
            VaggaVolumeConfig::BindRO(path) => (host_path(project, path), true),
            VaggaVolumeConfig::Tmpfs(_) => return true,
            _ => (None, true),
        };
        let Some(mut dir) = source else {
            return false;
        };
        dir.extend(point.iter().skip(above.iter().count()));
        let image_dir = image.root().join(point.strip_prefix("/").unwrap_or(point));
        let has_image_packages = point.ends_with("node_modules")
            && image_dir
                .read_dir()
                .is_ok_and(|mut entries| entries.next().is_some());
        let has_mount_point = !is_read_only || dir.is_dir();
        has_mount_point
            && (has_image_packages || volume_dir(&volume.name).exists() || !may_hold_data(&dir, &image_dir))
    });
    Ok(volumes)
}

/// Returns whether `dir`, the directory of a `VOLUME` in the enclosing mount, may hold data. Copies of the files in
/// `image_dir` do not count, because a new volume starts with them. Neither do files such as `.gitkeep`.
fn may_hold_data(dir: &Path, image_dir: &Path) -> bool {
    // A database's directory is often closed to the user.
    has_own_files(dir, image_dir).unwrap_or_else(|e| e.kind() != io::ErrorKind::NotFound)
}

fn has_own_files(dir: &Path, image_dir: &Path) -> io::Result<bool> {
    for entry in dir.read_dir()? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let original = image_dir.join(entry.file_name());
        let is_own = match original.symlink_metadata() {
            _ if metadata.is_dir() => has_own_files(&entry.path(), &original)?,
            Ok(other) => other.len() != metadata.len() || other.modified()? != metadata.modified()?,
            Err(_) => ![".gitkeep", ".gitignore", ".keep"]
                .map(Into::into)
                .contains(&entry.file_name()),
        };
        if is_own {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the host's path for the source of a bind mount.
fn host_path(project: &VaggaProject, source: &Path) -> Option<PathBuf> {
    if let Ok(relative) = source.strip_prefix(PROJECT_MOUNT_POINT) {
        return Some(project.root.join(relative));
    }
    let name = source.strip_prefix("/volumes").ok()?;
    let mut external = project.settings.external_volumes.iter();
    external.find_map(|(volume, host)| Some(host.join(name.strip_prefix(volume).ok()?)))
}

/// Returns the volumes of the image that `info` runs, including those that a configured volume covers.
pub fn of_image(
    owner: AnonymousVolumeOwner<'_>,
    info: &ServiceSpec,
    image: &ContainerImage,
) -> Result<BTreeMap<PathBuf, PersistentVolumeOptions>, VaggaError> {
    if !matches!(info.run, CommandScriptOrArgv::Image(_)) {
        return Ok(BTreeMap::new());
    }
    let startup =
        ImageStartupConfig::read(&image.dir).with_path("read the entrypoint metadata of", &image.dir)?;
    let root = ConfinedRootDir::open(image.root()).with_path("open", image.root())?;
    Ok(declared(owner, &startup, |path| {
        Some(root.stat(path).ok()?.kind())
    }))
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
            ..PersistentVolumeOptions::default()
        };
        (path, volume)
    };
    let paths = startup.volumes.iter().cloned();
    paths
        .filter(|path| is_free(path) && !is_file(path))
        .map(volume)
        .collect()
}
