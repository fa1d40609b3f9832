//! Rules for volumes, and the mapping from the virtual paths in a container file to host paths.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use super::{effective_ids, maps, outside, Ids, Violation};
use crate::lithos::config::container::Statedir;
use crate::lithos::config::{Container, Sandbox, Volume};

/// A path on the host, split into a trusted base directory and an untrusted relative path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPath {
    /// The directory from the sandbox file. It is trusted, because the operator configured it.
    pub base: PathBuf,
    /// The untrusted path relative to `base`, which may be empty. It must be resolved beneath a file
    /// descriptor of `base`.
    pub rest: PathBuf,
}

/// Resolves `virtual_path` to a host path, using the longest matching prefix in `maps`. If several maps
/// contain that prefix, the first map wins.
///
/// Fails if the path is relative, contains `..` or matches no prefix.
pub fn host_path(virtual_path: &Path, maps: &[&BTreeMap<PathBuf, PathBuf>]) -> Result<HostPath, String> {
    let plain = |c: Component<'_>| matches!(c, Component::Normal(_) | Component::RootDir);
    if !virtual_path.is_absolute() || !virtual_path.components().all(plain) {
        return Err(format!("{virtual_path:?} must be an absolute path without `..`"));
    }
    let candidates = maps.iter().flat_map(|map| map.iter());
    let fitting = candidates.filter_map(|(key, base)| {
        let rest = virtual_path.strip_prefix(key).ok()?;
        Some((key.components().count(), base, rest))
    });
    let best = fitting.reduce(|best, other| if other.0 > best.0 { other } else { best });
    let found = best.map(|(_, base, rest)| HostPath {
        base: base.clone(),
        rest: rest.to_path_buf(),
    });
    found.ok_or_else(|| {
        format!(
            "{virtual_path:?} is not mapped by the sandbox; add it to `readonly-paths` or `writable-paths`"
        )
    })
}

/// Checks the mount point and owner of each volume, and that the sandbox maps the volume's source path.
pub(super) fn check(sandbox: &Sandbox, container: &Container) -> Vec<Violation> {
    let mut found = Vec::new();
    for (target, volume) in &container.volumes {
        let (readonly, writable) = (&sandbox.readonly_paths, &sandbox.writable_paths);
        let fault = match volume {
            Volume::Readonly(path) => host_path(path, &[readonly, writable]).err(),
            Volume::Persistent(volume) => host_path(&volume.path, &[writable]).err(),
            Volume::Statedir(volume) => {
                climbs(&volume.path).then(|| format!("{:?} must not contain `..`", volume.path))
            }
            Volume::Tmpfs(_) => None,
        };
        let object = format!("volumes.{}", target.display());
        if climbs(target) {
            found.push(Violation::new(&object, "a mount point must not contain `..`"));
        } else if is_reserved(target) {
            found.push(Violation::new(
                &object,
                "this mount point is reserved for the kernel file systems that lithos mounts; choose another one",
            ));
        }
        found.extend(check_owner(sandbox, container, volume).map(|why| Violation::new(&object, why)));
        found.extend(fault.map(|why| Violation::new(&object, why)));
    }
    found
}

/// Returns whether `target` is reserved for the root or a kernel file system, so that no volume may be
/// mounted there.
fn is_reserved(target: &Path) -> bool {
    let kernel = ["/proc", "/sys"].iter().any(|dir| target.starts_with(dir));
    kernel
        || ["/", "/dev", "/dev/pts"]
            .iter()
            .any(|dir| target == Path::new(dir))
}

/// The owner and permissions of a container's state directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateAccess {
    /// The directory's owner, as seen inside the container.
    pub owner: Ids,
    /// The permission bits.
    pub mode: u32,
    /// The host UIDs that get write access in addition to the owner. `mode` applies to all other users.
    pub writers: Vec<u32>,
}

/// The maximum number of users in a state directory's access control list. The kernel scans the list on each
/// access.
const MOST_WRITERS: u32 = 1000;

/// Computes the owner and permissions of a state directory.
///
/// Any user on the host can reach the directory. Unless the container file sets a mode, write access is
/// therefore limited to the container's processes.
///
/// A container that runs as root can start processes as other users, which need write access for
/// compatibility with earlier releases. All users in the UID map get write access. If the map is empty or too
/// large, the directory is world-writable.
pub fn state_access(
    sandbox: &Sandbox,
    container: &Container,
    volume: &Statedir,
    process: Ids,
) -> StateAccess {
    let owner = Ids {
        uid: volume.user.unwrap_or(process.uid),
        gid: volume.group.unwrap_or(process.gid),
    };
    let (map, _) = maps(sandbox, container);
    let count = map.iter().fold(0u32, |all, run| all.saturating_add(run.count));
    let all = || {
        map.iter()
            .flat_map(|run| (0..run.count).map(move |n| run.outside.saturating_add(n)))
    };
    let writers = match (volume.mode, process.uid) {
        (Some(_), _) => Vec::new(),
        (None, 0) if count <= MOST_WRITERS => all().collect(),
        (None, 0) => Vec::new(),
        (None, uid) if uid == owner.uid => Vec::new(),
        (None, uid) => outside(map, uid).into_iter().collect(),
    };
    let is_alone = process.uid != 0 && owner.uid == process.uid;
    let closed = is_alone || !writers.is_empty();
    let mode = volume.mode.unwrap_or(if closed { 0o755 } else { 0o777 });
    StateAccess { owner, mode, writers }
}

/// Checks that the owner of a directory that lithos creates for `volume` is mapped in the user namespace.
fn check_owner(sandbox: &Sandbox, container: &Container, volume: &Volume) -> Option<String> {
    let (user, group) = match volume {
        Volume::Persistent(v) if v.mkdir => (v.user, v.group),
        Volume::Statedir(v) => {
            let owner = state_access(sandbox, container, v, effective_ids(sandbox, container)?).owner;
            (owner.uid, owner.gid)
        }
        Volume::Tmpfs(v) if v.user.or(v.group).is_some() => {
            let process = effective_ids(sandbox, container)?;
            (v.user.unwrap_or(process.uid), v.group.unwrap_or(process.gid))
        }
        _ => return None,
    };
    let (uids, gids) = maps(sandbox, container);
    let known = outside(uids, user).is_some() && outside(gids, group).is_some();
    (!known).then(|| format!("user {user} or group {group} is not in uid-map or gid-map"))
}

fn climbs(path: &Path) -> bool {
    path.components().any(|c| c == Component::ParentDir)
}
