//! Virtual paths: what volumes refer to, and where that is on the host.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use super::{effective_ids, maps, outside, Ids, Violation};
use crate::lithos::config::container::Statedir;
use crate::lithos::config::{Container, Sandbox, Volume};

/// A place on the host: a directory the operator named, and an untrusted path below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPath {
    /// Trusted.
    pub base: PathBuf,
    /// To be resolved beneath it by descriptor; may be empty.
    pub rest: PathBuf,
}

/// Where a virtual path of the given maps leads: the longest key that is a prefix decides; of equal keys the
/// first map.
///
/// Errors: what is wrong with it.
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

/// The sandbox maps what the volumes refer to.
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

/// Where volumes may not be: what the kernel shows is not the developer's.
fn is_reserved(target: &Path) -> bool {
    let kernel = ["/proc", "/sys"].iter().any(|dir| target.starts_with(dir));
    kernel
        || ["/", "/dev", "/dev/pts"]
            .iter()
            .any(|dir| target == Path::new(dir))
}

/// Who may do what with a state directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateAccess {
    /// Its owner, as the container sees it.
    pub owner: Ids,
    /// Permission bits.
    pub mode: u32,
    /// Other users of the host who may write there, too; the bits are for all others then.
    pub writers: Vec<u32>,
}

/// Most users that are named one by one: the kernel goes through them at each access.
const MOST_WRITERS: u32 = 1000;

/// Owner and permissions of a state directory, whose path on the host is open to all: what is written there
/// is for the processes of the container alone, unless the container file says otherwise.
///
/// Only root has processes of other users beside it, which have always been able to write there: these are the
/// users of the map. Without one, or with a large one, all users of the machine can be among them.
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

/// Directories that are made belong to a user who exists inside.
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
