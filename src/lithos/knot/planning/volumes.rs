//! Plans a container's volumes, shared memory and disk I/O limits.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, DetachedMountSource, MountOperation};
use sys::mount::MountFlags;

use crate::config::LithosVolumeConfig;
use crate::config::container::{PersistentVolumeConfig, StateDirVolumeConfig, TmpfsVolumeConfig};
use crate::knot::planning::inputs::ContainerSpecInputs;
use crate::knot::planning::private_volume::{FileContent, PopulatedTmpfs, PrivateVolume};
use crate::knot::planning::spec::{ContainerUidGidSettings, DiskIoLimit, VolumeDirectorySpec};
use crate::policy;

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
        owner: owner_override(ids.root_or_process()),
    })
}

/// Returns `true` if the container's `/dev/shm` is a private tmpfs.
pub fn has_private_shm(s: &ContainerSpecInputs<'_>) -> bool {
    match s.container.volumes.get(Path::new(SHM)) {
        Some(volume) => matches!(volume, LithosVolumeConfig::Tmpfs(_)),
        None => s.facts.has_shm,
    }
}

/// The mounts of a container's volumes, and the sources that must be created for them.
#[derive(Default)]
pub struct VolumePlan {
    pub ops: Vec<MountOperation>,
    pub directories: Vec<VolumeDirectorySpec>,
    pub private_volumes: BTreeMap<PathBuf, PrivateVolume>,
}

impl VolumePlan {
    pub fn new(s: &ContainerSpecInputs<'_>, ids: &ContainerUidGidSettings) -> Result<VolumePlan, String> {
        let mut plan = VolumePlan::default();
        let points = s.facts.mount_order.iter();
        for (point, volume) in points.filter_map(|point| s.values.volumes.get_key_value(point)) {
            plan.add(s, ids, point, volume)
                .map_err(|reason| format!("volume {}: {reason}", point.display()))?;
        }
        // A volume would no longer be empty, and not be seeded, once another volume had been created inside it.
        plan.directories
            .sort_by_key(|directory| directory.path.components().count());
        Ok(plan)
    }

    fn add(
        &mut self,
        s: &ContainerSpecInputs<'_>,
        ids: &ContainerUidGidSettings,
        point: &Path,
        volume: &LithosVolumeConfig,
    ) -> Result<(), String> {
        let mut private = |volume: PrivateVolume| {
            let source = BindMountSource::Detached(DetachedMountSource::Pending(volume.to_string()));
            self.private_volumes.insert(point.into(), volume);
            source
        };
        let source = match volume {
            LithosVolumeConfig::Readonly(path) => {
                resolve_volume_path(path, &[&s.sandbox.readonly_paths, &s.sandbox.writable_paths])?
                    .into_source()
            }
            LithosVolumeConfig::Persistent(v) => persistent(s, ids, v, &mut self.directories)?.into_source(),
            LithosVolumeConfig::Statedir(v) => {
                state_directory(s, ids, v, &mut self.directories)?.into_source()
            }
            LithosVolumeConfig::Image(v) => private(PrivateVolume::Image {
                path: v.path.clone(),
                writable: v.writable,
            }),
            LithosVolumeConfig::Scratch(v) => {
                let (uid, gid) = ids.root_or_process();
                private(PrivateVolume::Scratch {
                    mode: v.mode,
                    owner: host_owner(ids, uid, gid)?,
                })
            }
            LithosVolumeConfig::File(v) => private(PrivateVolume::File {
                content: FileContent(v.content.clone().into()),
                mode: v.mode,
                owner: host_owner(ids, v.user.unwrap_or(ids.uid), v.group.unwrap_or(ids.gid))?,
            }),
            LithosVolumeConfig::Tmpfs(v) => return self.add_tmpfs(ids, point, v),
        };
        self.ops.push(MountOperation::Volume {
            source,
            target: point.into(),
            flags: mount_flags(volume, s.sandbox.allow_exec_volumes),
        });
        Ok(())
    }

    fn add_tmpfs(
        &mut self,
        ids: &ContainerUidGidSettings,
        point: &Path,
        volume: &TmpfsVolumeConfig,
    ) -> Result<(), String> {
        // Do not set the sticky bit on directories such as `/tmp` if the container runs as root. Such a
        // container may run processes as several users. These users must
        // be able to delete each other's files.
        let is_sticky = ids.uid != 0 && STICKY_DIRS.iter().any(|dir| point == Path::new(dir));
        let mode = volume.mode.unwrap_or(if is_sticky { 0o1777 } else { 0o777 });
        let (uid, gid) = ids.root_or_process();
        let (uid, gid) = (volume.user.unwrap_or(uid), volume.group.unwrap_or(gid));
        self.ops.push(MountOperation::Tmpfs {
            target: point.into(),
            size: Some(volume.size),
            mode,
            owner: owner_override((uid, gid)),
        });
        if !volume.subdirs.is_empty() || !volume.files.is_empty() {
            let files = volume.files.iter();
            let tmpfs = PopulatedTmpfs {
                size: volume.size,
                mode,
                owner: host_owner(ids, uid, gid)?,
                content_owner: host_owner(ids, ids.uid, ids.gid)?,
                subdirs: tmpfs_subdirs(volume)?,
                files: files
                    .map(|(path, text)| (path.clone(), FileContent(text.clone().into())))
                    .collect(),
            };
            self.private_volumes
                .insert(point.into(), PrivateVolume::Tmpfs(tmpfs));
        }
        Ok(())
    }
}

fn mount_flags(volume: &LithosVolumeConfig, allow_exec_volumes: bool) -> MountFlags {
    let exec = if allow_exec_volumes {
        MountFlags::empty()
    } else {
        MountFlags::NOEXEC
    };
    let access = match volume {
        LithosVolumeConfig::Readonly(_) => MountFlags::READ_ONLY,
        LithosVolumeConfig::Image(image) if !image.writable => MountFlags::READ_ONLY,
        LithosVolumeConfig::Persistent(persistent) if persistent.read_only => MountFlags::READ_ONLY | exec,
        LithosVolumeConfig::File(file) if !file.writable => MountFlags::READ_ONLY | exec,
        _ => exec,
    };
    access | MountFlags::NOSUID | MountFlags::NODEV
}

/// Returns the `subdirs` of a volume and the parents of its `subdirs` and `files`, with their modes.
fn tmpfs_subdirs(volume: &TmpfsVolumeConfig) -> Result<BTreeMap<PathBuf, u32>, String> {
    let mut modes = BTreeMap::new();
    for path in volume.subdirs.keys().chain(volume.files.keys()) {
        let path = to_relative(path)?;
        let parents = path
            .ancestors()
            .skip(1)
            .filter(|parent| parent.file_name().is_some());
        modes.extend(parents.map(|parent| (parent.to_path_buf(), 0o755)));
    }
    for (path, options) in &volume.subdirs {
        modes.insert(to_relative(path)?, options.mode);
    }
    match volume.files.keys().find(|path| modes.contains_key(*path)) {
        Some(path) => Err(format!("files: {path:?} is also a directory; rename the file")),
        None => Ok(modes),
    }
}

fn persistent(
    s: &ContainerSpecInputs<'_>,
    ids: &ContainerUidGidSettings,
    volume: &PersistentVolumeConfig,
    directories: &mut Vec<VolumeDirectorySpec>,
) -> Result<HostVolumeLocation, String> {
    let location = resolve_volume_path(&volume.path, &[&s.sandbox.writable_paths])?;
    let (user, group) = volume.owner();
    if let Some(checkout) = &volume.checkout {
        let (uid, gid) = host_owner(ids, user, group)?;
        let top = resolve_volume_path(&checkout.path, &[&s.sandbox.writable_paths])?;
        directories.push(VolumeDirectorySpec {
            checkout: Some(checkout.clone()),
            owns_parents: volume.own_parents,
            ..top.directory(volume.mode, uid, gid, false)
        });
        if checkout.path == volume.path {
            return Ok(location);
        }
    }
    if volume.mkdir || volume.seed.is_some() || volume.checkout.is_some() {
        let (uid, gid) = host_owner(ids, user, group)?;
        directories.push(VolumeDirectorySpec {
            seed: volume.seed.clone(),
            owns_parents: volume.own_parents,
            ..location.directory(volume.mode, uid, gid, false)
        });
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

fn owner_override((uid, gid): (u32, u32)) -> FileOwnerOverride {
    FileOwnerOverride {
        uid: Some(uid),
        gid: Some(gid),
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
            seed: None,
            checkout: None,
            owns_parents: false,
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
    let image = HostVolumeLocation {
        beneath: s.sandbox.image_dir.clone(),
        path: s.image.into(),
    };
    match s.container.volumes.get(point) {
        Some(LithosVolumeConfig::Readonly(path)) => resolve_volume_path(path, &[readonly, writable]),
        Some(LithosVolumeConfig::Persistent(v)) => resolve_volume_path(&v.path, &[writable]),
        Some(LithosVolumeConfig::Statedir(_)) => Ok(HostVolumeLocation {
            beneath: s.master.state_dir(),
            path: s.name.into(),
        }),
        Some(LithosVolumeConfig::Tmpfs(_) | LithosVolumeConfig::File(_)) => {
            Err("is in memory; I/O limits apply only to disks, so remove this limit".into())
        }
        Some(LithosVolumeConfig::Image(v)) if !v.writable => Ok(image),
        Some(LithosVolumeConfig::Image(_) | LithosVolumeConfig::Scratch(_)) => Ok(HostVolumeLocation {
            beneath: s.master.scratch_dir.clone(),
            path: PathBuf::new(),
        }),
        None if point == Path::new("/") => Ok(image),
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
        let container: crate::config::LithosContainerConfig =
            crate::config::parse("c", text.as_bytes()).unwrap();
        let LithosVolumeConfig::Tmpfs(volume) = &container.volumes[Path::new("/run")] else {
            panic!("not a tmpfs")
        };
        let expected = [("a", 0o777), ("a/b", 0o755), ("a/b/c", 0o700)];
        assert_eq!(
            Vec::from_iter(tmpfs_subdirs(volume).unwrap()),
            expected.map(|(path, mode)| (PathBuf::from(path), mode))
        );
    }
}
