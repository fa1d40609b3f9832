//! Plans a container's volumes, shared memory and disk I/O limits.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::container::plan::FileOwnerOverride;
use crate::container::{BindMountSource, MountOperation};
use crate::lithos::config::container::{PersistentVolumeConfig, StateDirVolumeConfig};
use crate::lithos::config::{LithosContainerConfig, LithosVolumeConfig};
use crate::lithos::knot::planning::inputs::ContainerSpecInputs;
use crate::lithos::knot::planning::spec::{ContainerUidGidSettings, DiskIoLimit, VolumeDirectorySpec};
use crate::lithos::policy;
use crate::sys::mount::MountFlags;

/// The mount point for POSIX shared memory. See shm_overview(7).
const SHM: &str = "/dev/shm";
/// Directories that conventionally have the sticky bit. Some programs depend on it: Ruby rejects a `/tmp`
/// without it.
const STICKY_DIRS: [&str; 3] = ["/tmp", "/var/tmp", SHM];

/// Returns the default `/dev/shm` mount for shm_open(3) and sem_open(3), unless a volume replaces it.
///
/// Its size is half of the container's memory limit, like the default on a host. See tmpfs(5).
pub fn shared_memory(s: &ContainerSpecInputs<'_>, ids: &ContainerUidGidSettings) -> Option<MountOperation> {
    let needs_default = s.facts.has_shm && !s.container.volumes.contains_key(Path::new(SHM));
    let memory = policy::effective_limits(s.sandbox, s.container).memory;
    if !needs_default {
        return None;
    }
    Some(MountOperation::Tmpfs {
        target: SHM.into(),
        // A size of 0 would mean unlimited.
        size: memory.map(|bytes| (bytes / 2).max(4096)),
        mode: 0o1777,
        owner: tmpfs_owner(ids),
    })
}

/// Returns `true` if the container's `/dev/shm` is a private tmpfs.
pub fn has_private_shm(s: &ContainerSpecInputs<'_>) -> bool {
    match s.container.volumes.get(Path::new(SHM)) {
        Some(volume) => matches!(volume, LithosVolumeConfig::Tmpfs(_)),
        None => s.facts.has_shm,
    }
}

/// Returns the operation that mounts `volume` on `point`. Host directories that must be created first are
/// appended to `directories`.
pub fn plan_volume(
    s: &ContainerSpecInputs<'_>,
    ids: &ContainerUidGidSettings,
    point: &Path,
    volume: &LithosVolumeConfig,
    directories: &mut Vec<VolumeDirectorySpec>,
) -> Result<MountOperation, String> {
    let exec = if s.sandbox.allow_exec_volumes {
        MountFlags::empty()
    } else {
        MountFlags::NOEXEC
    };
    let writable = MountFlags::NOSUID | MountFlags::NODEV | exec;
    let (location, flags) = match volume {
        LithosVolumeConfig::Readonly(path) => {
            let maps = [&s.sandbox.readonly_paths, &s.sandbox.writable_paths];
            let flags = MountFlags::READ_ONLY | MountFlags::NOSUID | MountFlags::NODEV;
            (resolve_volume_path(path, &maps), flags)
        }
        LithosVolumeConfig::Persistent(v) => (persistent(s, ids, v, directories), writable),
        LithosVolumeConfig::Statedir(v) => (state_directory(s, ids, v, directories), writable),
        LithosVolumeConfig::Tmpfs(v) => {
            // Do not set the sticky bit on directories such as `/tmp` if the container runs as root. Such a
            // container may run processes as several users. For backward compatibility, these users must
            // still be able to delete each other's files.
            let is_sticky = ids.uid != 0 && STICKY_DIRS.iter().any(|dir| point == Path::new(dir));
            let default_owner = tmpfs_owner(ids);
            return Ok(MountOperation::Tmpfs {
                target: point.into(),
                size: Some(v.size),
                mode: v.mode.unwrap_or(if is_sticky { 0o1777 } else { 0o777 }),
                owner: FileOwnerOverride {
                    uid: v.user.or(default_owner.uid),
                    gid: v.group.or(default_owner.gid),
                },
            });
        }
    };
    let location = location.map_err(|reason| format!("volume {}: {reason}", point.display()))?;
    Ok(MountOperation::Volume {
        source: location.into_source(),
        target: point.into(),
        flags,
    })
}

/// Returns the `subdirs` of all `!Tmpfs` volumes and their missing parents, as absolute paths with modes.
pub fn tmpfs_subdirs(container: &LithosContainerConfig) -> BTreeMap<PathBuf, u32> {
    let mut modes = BTreeMap::new();
    for (point, volume) in &container.volumes {
        let LithosVolumeConfig::Tmpfs(tmpfs) = volume else {
            continue;
        };
        for (subdir, options) in &tmpfs.subdirs {
            let path: PathBuf = point.join(subdir).components().collect();
            for parent in path.ancestors().take_while(|parent| parent != point) {
                modes.entry(parent.to_path_buf()).or_insert(0o755);
            }
            modes.insert(path, options.mode);
        }
    }
    modes
}

fn persistent(
    s: &ContainerSpecInputs<'_>,
    ids: &ContainerUidGidSettings,
    volume: &PersistentVolumeConfig,
    directories: &mut Vec<VolumeDirectorySpec>,
) -> Result<HostVolumeLocation, String> {
    let location = resolve_volume_path(&volume.path, &[&s.sandbox.writable_paths])?;
    if volume.mkdir {
        let (uid, gid) = host_owner(ids, volume.user, volume.group)?;
        directories.push(location.directory(volume.mode, uid, gid, false));
    }
    Ok(location)
}

fn state_directory(
    s: &ContainerSpecInputs<'_>,
    ids: &ContainerUidGidSettings,
    volume: &StateDirVolumeConfig,
    directories: &mut Vec<VolumeDirectorySpec>,
) -> Result<HostVolumeLocation, String> {
    let location = HostVolumeLocation {
        beneath: s.master.state_dir().join(s.name),
        path: to_relative(&volume.path)?,
    };
    let process = policy::ContainerUidAndGid {
        uid: ids.uid,
        gid: ids.gid,
    };
    let access = policy::state_dir_permissions(s.sandbox, s.container, volume, process);
    let (uid, gid) = host_owner(ids, access.owner.uid, access.owner.gid)?;
    directories.push(VolumeDirectorySpec {
        writers: access.writers,
        ..location.directory(access.mode, uid, gid, true)
    });
    Ok(location)
}

/// Maps a volume owner's container IDs to host IDs.
fn host_owner(ids: &ContainerUidGidSettings, uid: u32, gid: u32) -> Result<(u32, u32), String> {
    let mapped = ids.outside_uid(uid).zip(ids.outside_gid(gid));
    mapped.ok_or_else(|| {
        format!(
            "user {uid} or group {gid} is not in uid-map or gid-map; set the volume's `user` and `group` to \
             IDs that these maps include (the maps are in the sandbox or container file)"
        )
    })
}

/// Returns the default owner of a tmpfs volume. This is the container's root user. If the user namespace does
/// not map root, it is the user that the container's process runs as.
fn tmpfs_owner(ids: &ContainerUidGidSettings) -> FileOwnerOverride {
    let root = |outside: Option<u32>, fallback: u32| if outside.is_some() { 0 } else { fallback };
    FileOwnerOverride {
        uid: Some(root(ids.outside_uid(0), ids.uid)),
        gid: Some(root(ids.outside_gid(0), ids.gid)),
    }
}

/// Makes `path` relative. Fails if it contains `..`.
fn to_relative(path: &Path) -> Result<PathBuf, String> {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => out.push(name),
            Component::RootDir | Component::CurDir => {}
            _ => return Err(format!("`path` {} must not contain `..`", path.display())),
        }
    }
    Ok(out)
}

/// A volume's location on the host, as a base directory and a path beneath it.
struct HostVolumeLocation {
    beneath: PathBuf,
    path: PathBuf,
}

impl HostVolumeLocation {
    fn into_source(self) -> BindMountSource {
        BindMountSource::Beneath {
            dir: self.beneath,
            path: self.path,
        }
    }

    fn directory(&self, mode: u32, uid: u32, gid: u32, reset_if_exists: bool) -> VolumeDirectorySpec {
        VolumeDirectorySpec {
            beneath: self.beneath.clone(),
            path: self.path.clone(),
            mode,
            uid,
            gid,
            reset_if_exists,
            writers: Vec::new(),
        }
    }
}

/// Translates a volume path from the container's configuration file to a location on the host. `maps` are the
/// sandbox file's mappings from such paths to host directories.
fn resolve_volume_path(
    path: &Path,
    maps: &[&BTreeMap<PathBuf, PathBuf>],
) -> Result<HostVolumeLocation, String> {
    let resolved = policy::host_path(path, maps)?;
    Ok(HostVolumeLocation {
        beneath: resolved.base,
        path: resolved.relative,
    })
}

/// Returns the container's disk I/O limits. They come from two sources: the sandbox file, which specifies
/// them by host path, and the container's configuration file, which specifies them by mount point.
pub fn disk_io_limits(s: &ContainerSpecInputs<'_>) -> Result<Vec<DiskIoLimit>, String> {
    let sandbox_limits = s.sandbox.max_io.iter().map(|(path, rates)| {
        Ok(DiskIoLimit {
            beneath: path.clone(),
            path: None,
            rates: rates.clone(),
        })
    });
    let container_limits = s.container.io_limit.iter().map(|(point, rates)| {
        let location = mount_point_location(s, point)
            .map_err(|reason| format!("io-limit {}: {reason}", point.display()))?;
        Ok(DiskIoLimit {
            beneath: location.beneath,
            path: Some(location.path),
            rates: rates.clone(),
        })
    });
    sandbox_limits.chain(container_limits).collect()
}

fn mount_point_location(s: &ContainerSpecInputs<'_>, point: &Path) -> Result<HostVolumeLocation, String> {
    let (readonly, writable) = (&s.sandbox.readonly_paths, &s.sandbox.writable_paths);
    match s.container.volumes.get(point) {
        Some(LithosVolumeConfig::Readonly(path)) => resolve_volume_path(path, &[readonly, writable]),
        Some(LithosVolumeConfig::Persistent(v)) => resolve_volume_path(&v.path, &[writable]),
        Some(LithosVolumeConfig::Statedir(_)) => Ok(HostVolumeLocation {
            beneath: s.master.state_dir(),
            path: s.name.into(),
        }),
        Some(LithosVolumeConfig::Tmpfs(_)) => {
            Err("is a !Tmpfs volume; I/O limits apply only to disks, so remove this limit".into())
        }
        None if point == Path::new("/") => Ok(HostVolumeLocation {
            beneath: s.sandbox.image_dir.clone(),
            path: s.image.into(),
        }),
        None => {
            Err("is neither / nor the mount point of a volume; use / or a path listed in `volumes`".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subdirs_include_their_parents() {
        let text =
            "executable: /x\nvolumes: {/run: !Tmpfs {subdirs: {a/b/c: {mode: 0o700}, a: {mode: 0o777}}}}";
        let container = crate::lithos::config::parse("c", text.as_bytes()).unwrap();
        let expected = [("/run/a", 0o777), ("/run/a/b", 0o755), ("/run/a/b/c", 0o700)];
        assert_eq!(
            Vec::from_iter(tmpfs_subdirs(&container)),
            expected.map(|(path, mode)| (PathBuf::from(path), mode))
        );
    }
}
