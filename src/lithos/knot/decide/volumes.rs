//! Plans a container's volumes, shared memory and disk I/O limits.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::container::plan::Owner;
use crate::container::{Op, Source};
use crate::lithos::config::container::{Persistent, Statedir};
use crate::lithos::config::Volume;
use crate::lithos::knot::decide::design::{Directory, DiskCeiling, Ids};
use crate::lithos::knot::decide::sources::Sources;
use crate::lithos::policy;
use crate::sys::mount::Flags;

/// The mount point for POSIX shared memory. See shm_overview(7).
const SHM: &str = "/dev/shm";
/// Directories that conventionally have the sticky bit. Some programs depend on it: Ruby rejects a `/tmp`
/// without it.
const STICKY: [&str; 3] = ["/tmp", "/var/tmp", SHM];

/// Returns the default `/dev/shm` mount for shm_open(3) and sem_open(3), unless a volume replaces it.
///
/// Its size is half of the container's memory limit, like the default on a host. See tmpfs(5).
pub fn shared_memory(s: &Sources<'_>, ids: &Ids) -> Option<Op> {
    let wanted = s.facts.has_shm && !s.container.volumes.contains_key(Path::new(SHM));
    let memory = policy::ceilings(s.sandbox, s.container).memory;
    if !wanted {
        return None;
    }
    Some(Op::Tmpfs {
        target: SHM.into(),
        // A size of 0 would mean unlimited.
        size: memory.map(|bytes| (bytes / 2).max(4096)),
        mode: 0o1777,
        owner: tmpfs_owner(ids),
    })
}

/// Returns `true` if the container's `/dev/shm` is a private tmpfs.
pub fn has_own_memory(s: &Sources<'_>) -> bool {
    match s.container.volumes.get(Path::new(SHM)) {
        Some(volume) => matches!(volume, Volume::Tmpfs(_)),
        None => s.facts.has_shm,
    }
}

/// Returns the operation that mounts `volume` on `point`. Host directories that must be created first are
/// appended to `directories`.
pub fn mount(
    s: &Sources<'_>,
    ids: &Ids,
    point: &Path,
    volume: &Volume,
    directories: &mut Vec<Directory>,
) -> Result<Op, String> {
    let exec = match s.sandbox.allow_exec_volumes {
        true => Flags::empty(),
        false => Flags::NOEXEC,
    };
    let writable = Flags::NOSUID | Flags::NODEV | exec;
    let (place, flags) = match volume {
        Volume::Readonly(path) => {
            let maps = [&s.sandbox.readonly_paths, &s.sandbox.writable_paths];
            let flags = Flags::READ_ONLY | Flags::NOSUID | Flags::NODEV;
            (beneath(path, &maps), flags)
        }
        Volume::Persistent(v) => (persistent(s, ids, v, directories), writable),
        Volume::Statedir(v) => (state_directory(s, ids, v, directories), writable),
        Volume::Tmpfs(v) => {
            // A root container may run processes as several users. For compatibility, they can still delete
            // each other's files.
            let is_sticky = ids.uid != 0 && STICKY.iter().any(|dir| point == Path::new(dir));
            let usual = tmpfs_owner(ids);
            return Ok(Op::Tmpfs {
                target: point.into(),
                size: Some(v.size),
                mode: v.mode.unwrap_or(if is_sticky { 0o1777 } else { 0o777 }),
                owner: Owner {
                    uid: v.user.or(usual.uid),
                    gid: v.group.or(usual.gid),
                },
            });
        }
    };
    let place = place.map_err(|why| format!("volume {}: {why}", point.display()))?;
    Ok(Op::Volume {
        source: place.into_source(),
        target: point.into(),
        flags,
    })
}

fn persistent(
    s: &Sources<'_>,
    ids: &Ids,
    volume: &Persistent,
    directories: &mut Vec<Directory>,
) -> Result<Place, String> {
    let place = beneath(&volume.path, &[&s.sandbox.writable_paths])?;
    if volume.mkdir {
        let (uid, gid) = outside(ids, volume.user, volume.group)?;
        directories.push(place.directory(volume.mode, uid, gid, false));
    }
    Ok(place)
}

fn state_directory(
    s: &Sources<'_>,
    ids: &Ids,
    volume: &Statedir,
    directories: &mut Vec<Directory>,
) -> Result<Place, String> {
    let place = Place {
        beneath: s.master.state_dir().join(s.name),
        path: plain(&volume.path)?,
    };
    let process = policy::Ids {
        uid: ids.uid,
        gid: ids.gid,
    };
    let access = policy::state_access(s.sandbox, s.container, volume, process);
    let (uid, gid) = outside(ids, access.owner.uid, access.owner.gid)?;
    directories.push(Directory {
        writers: access.writers,
        ..place.directory(access.mode, uid, gid, true)
    });
    Ok(place)
}

/// Maps a volume owner's container IDs to host IDs.
fn outside(ids: &Ids, uid: u32, gid: u32) -> Result<(u32, u32), String> {
    let found = ids.outside_uid(uid).zip(ids.outside_gid(gid));
    found.ok_or_else(|| {
        format!(
            "user {uid} or group {gid} is not in uid-map or gid-map; choose a mapped owner for the volume, \
         or extend the maps"
        )
    })
}

/// Returns the default owner of a tmpfs: the container's root, or the process's user if root is not mapped.
fn tmpfs_owner(ids: &Ids) -> Owner {
    let root = |outside: Option<u32>, own: u32| if outside.is_some() { 0 } else { own };
    Owner {
        uid: Some(root(ids.outside_uid(0), ids.uid)),
        gid: Some(root(ids.outside_gid(0), ids.gid)),
    }
}

/// Makes `path` relative. Fails if it contains `..`.
fn plain(path: &Path) -> Result<PathBuf, String> {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => out.push(name),
            Component::RootDir | Component::CurDir => {}
            _ => return Err(format!("{} must not contain `..`", path.display())),
        }
    }
    Ok(out)
}

/// A volume's location on the host, as a base directory and a path beneath it.
struct Place {
    beneath: PathBuf,
    path: PathBuf,
}

impl Place {
    fn into_source(self) -> Source {
        Source::Beneath {
            dir: self.beneath,
            path: self.path,
        }
    }

    fn directory(&self, mode: u32, uid: u32, gid: u32, always: bool) -> Directory {
        Directory {
            beneath: self.beneath.clone(),
            path: self.path.clone(),
            mode,
            uid,
            gid,
            always,
            writers: Vec::new(),
        }
    }
}

/// Resolves a volume path from the container file to a host location, using the sandbox's path `maps`.
fn beneath(path: &Path, maps: &[&BTreeMap<PathBuf, PathBuf>]) -> Result<Place, String> {
    let found = policy::host_path(path, maps)?;
    Ok(Place {
        beneath: found.base,
        path: found.rest,
    })
}

/// Returns the disk I/O limits. The sandbox specifies them by host path, and the container file by mount
/// point.
pub fn disks(s: &Sources<'_>) -> Result<Vec<DiskCeiling>, String> {
    let of_sandbox = s.sandbox.max_io.iter().map(|(path, rates)| {
        Ok(DiskCeiling {
            beneath: path.clone(),
            path: None,
            rates: rates.clone(),
        })
    });
    let of_image = s.container.io_limit.iter().map(|(point, rates)| {
        let place = disk_place(s, point).map_err(|why| format!("io-limit {}: {why}", point.display()))?;
        Ok(DiskCeiling {
            beneath: place.beneath,
            path: Some(place.path),
            rates: rates.clone(),
        })
    });
    of_sandbox.chain(of_image).collect()
}

fn disk_place(s: &Sources<'_>, point: &Path) -> Result<Place, String> {
    let (readonly, writable) = (&s.sandbox.readonly_paths, &s.sandbox.writable_paths);
    match s.container.volumes.get(point) {
        Some(Volume::Readonly(path)) => beneath(path, &[readonly, writable]),
        Some(Volume::Persistent(v)) => beneath(&v.path, &[writable]),
        Some(Volume::Statedir(_)) => Ok(Place {
            beneath: s.master.state_dir(),
            path: s.name.into(),
        }),
        Some(Volume::Tmpfs(_)) => Err("is a !Tmpfs volume; I/O limits apply only to disks".into()),
        None if point == Path::new("/") => Ok(Place {
            beneath: s.sandbox.image_dir.clone(),
            path: s.image.into(),
        }),
        None => Err("is neither / nor the mount point of a volume".into()),
    }
}
