//! Validation rules for volumes. Also translates the volume paths in a container's configuration file to host
//! paths, using the mappings in the sandbox file.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use super::{ContainerUidAndGid, SandboxPolicyViolation, effective_ids, id_maps, to_host_id};
use crate::config::container::{FileVolumeConfig, StateDirVolumeConfig, TmpfsVolumeConfig};
use crate::config::{LithosContainerConfig, LithosVolumeConfig, SandboxConfig};

/// Limits for the `subdirs` and `files` of `!Tmpfs` volumes. Planning copies every ancestor of each path on the host, so
/// an image could otherwise exhaust the host's memory. The count applies to all volumes of a container.
const MAX_SUBDIRS: usize = 256;
const MAX_SUBDIR_PATH_BYTES: usize = 4096;
const MAX_SUBDIR_COMPONENTS: usize = 16;

/// A path on the host, split into a trusted base directory and an untrusted relative path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeHostPath {
    /// The directory from the sandbox file. It is trusted, because the operator configured it.
    pub base: PathBuf,
    /// The untrusted path relative to `base`. It may be empty. It must be resolved beneath a file descriptor
    /// of `base`, so that symlinks cannot escape that directory.
    pub relative: PathBuf,
}

/// Resolves `virtual_path` to a host path, using the longest matching prefix in `maps`. If several maps
/// contain that prefix, the first map wins. A writable volume passes only `writable-paths`, and a read-only
/// volume passes `readonly-paths` too.
///
/// Fails if the path is relative, contains `..` or matches no prefix.
pub fn host_path(
    virtual_path: &Path,
    maps: &[&BTreeMap<PathBuf, PathBuf>],
) -> Result<VolumeHostPath, String> {
    let plain = |c: Component<'_>| matches!(c, Component::Normal(_) | Component::RootDir);
    if !virtual_path.is_absolute() || !virtual_path.components().all(plain) {
        return Err(format!("{virtual_path:?} must be an absolute path without `..`"));
    }
    let candidates = maps.iter().flat_map(|map| map.iter());
    let matching = candidates.filter_map(|(key, base)| {
        let rest = virtual_path.strip_prefix(key).ok()?;
        Some((key.components().count(), base, rest))
    });
    let best = matching.reduce(|best, other| if other.0 > best.0 { other } else { best });
    let found = best.map(|(_, base, rest)| VolumeHostPath {
        base: base.clone(),
        relative: rest.to_path_buf(),
    });
    let keys = match maps {
        [_] => "`writable-paths`",
        _ => "`readonly-paths` or `writable-paths`",
    };
    found.ok_or_else(|| {
        format!(
            "{virtual_path:?} is not mapped by the sandbox; add it to {keys} in the sandbox file, with the \
             host directory as its value, for example {{{virtual_path:?}: /srv/data}}"
        )
    })
}

/// Checks the mount point and owner of each volume. Also checks that the sandbox file maps the volume's
/// source path to a host directory.
pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let mut subdir_count = 0;
    for (target, volume) in &container.volumes {
        let (readonly, writable) = (&sandbox.readonly_paths, &sandbox.writable_paths);
        let path_error = match volume {
            LithosVolumeConfig::Readonly(path) => host_path(path, &[readonly, writable]).err(),
            LithosVolumeConfig::Persistent(volume) => host_path(&volume.path, &[writable]).err(),
            LithosVolumeConfig::Statedir(volume) => has_parent_dir_component(&volume.path)
                .then(|| format!("{:?} must not contain `..`", volume.path)),
            LithosVolumeConfig::Tmpfs(volume) => {
                subdir_count += volume.subdirs.len() + volume.files.len();
                let subdirs = volume.subdirs.keys().map(|path| ("subdirs", path));
                let mut entries = subdirs.chain(volume.files.keys().map(|path| ("files", path)));
                entries.find_map(|(key, path)| check_tmpfs_entry(key, target, path, subdir_count))
            }
            LithosVolumeConfig::Image(_) | LithosVolumeConfig::Scratch(_) | LithosVolumeConfig::File(_) => {
                None
            }
        };
        let object = format!("volumes.{}", target.display());
        if has_parent_dir_component(target) {
            violations.push(SandboxPolicyViolation::new(
                &object,
                "a mount point must not contain `..`",
            ));
        } else if is_reserved(target) {
            violations.push(SandboxPolicyViolation::new(
                &object,
                "this mount point is reserved for the kernel file systems that lithos mounts; choose another one",
            ));
        }
        violations.extend(
            check_owner(sandbox, container, volume)
                .map(|reason| SandboxPolicyViolation::new(&object, reason)),
        );
        violations.extend(path_error.map(|reason| SandboxPolicyViolation::new(&object, reason)));
    }
    violations
}

/// Checks one `subdirs` or `files` entry of the volume at `target`. `count` is the number of entries in this volume and
/// the preceding ones.
fn check_tmpfs_entry(key: &str, target: &Path, path: &Path, count: usize) -> Option<String> {
    let reason = if count > MAX_SUBDIRS {
        format!("the container has more than {MAX_SUBDIRS} entries; remove some")
    } else if target.as_os_str().len() + 1 + path.as_os_str().len() > MAX_SUBDIR_PATH_BYTES {
        format!("a path exceeds {MAX_SUBDIR_PATH_BYTES} bytes, including the mount point; shorten it")
    } else if path.components().count() > MAX_SUBDIR_COMPONENTS {
        format!("{path:?} has more than {MAX_SUBDIR_COMPONENTS} components; shorten it")
    } else if path.is_absolute() || path.file_name().is_none() || has_parent_dir_component(path) {
        format!("{path:?} must be a relative path below the mount point, without `..`")
    } else {
        return None;
    };
    Some(format!("{key}: {reason}"))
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
pub struct StateDirPermissions {
    /// The directory's owner, as seen inside the container.
    pub owner: ContainerUidAndGid,
    /// The permission bits.
    pub mode: u32,
    /// The host UIDs that get write access in addition to the owner. `mode` applies to all other users.
    pub writers: Vec<u32>,
}

/// The maximum number of users in a state directory's access control list. The kernel scans the list on each
/// access.
const MAX_ACL_WRITERS: u32 = 1000;

/// Computes the owner and permissions of a container's state directory, the per-container host directory that
/// backs `!Statedir` volumes.
///
/// The host's `state-groups` can reach the directory. Unless the container file sets a mode, write access is
/// therefore limited to the container's processes.
///
/// A container that runs as root can start processes as other users. Those users need
/// the directory too, so every user in the UID map gets write access. If the map is empty or too large, the
/// directory is world-writable instead.
pub fn state_dir_permissions(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    volume: &StateDirVolumeConfig,
    process: ContainerUidAndGid,
) -> StateDirPermissions {
    let owner = ContainerUidAndGid {
        uid: volume.user.unwrap_or(process.uid),
        gid: volume.group.unwrap_or(process.gid),
    };
    let (map, _) = id_maps(sandbox, container);
    let count = map
        .iter()
        .fold(0u32, |total, range| total.saturating_add(range.count));
    let mapped_host_uids = || {
        map.iter()
            .flat_map(|range| (0..range.count).map(move |n| range.outside.saturating_add(n)))
    };
    let writers = match (volume.mode, process.uid) {
        (Some(_), _) => Vec::new(),
        (None, 0) if count <= MAX_ACL_WRITERS => mapped_host_uids().collect(),
        (None, 0) => Vec::new(),
        (None, uid) if uid == owner.uid => Vec::new(),
        (None, uid) => to_host_id(map, uid).into_iter().collect(),
    };
    let is_sole_writer = process.uid != 0 && owner.uid == process.uid;
    let is_restricted = is_sole_writer || !writers.is_empty();
    let mode = volume.mode.unwrap_or(if is_restricted { 0o755 } else { 0o777 });
    StateDirPermissions { owner, mode, writers }
}

/// Checks that the owner of a directory that lithos creates for `volume` is mapped in the user namespace.
fn check_owner(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    volume: &LithosVolumeConfig,
) -> Option<String> {
    let (user, group) = match volume {
        LithosVolumeConfig::Persistent(v) if v.mkdir || v.seed.is_some() || v.checkout.is_some() => v.owner(),
        LithosVolumeConfig::Statedir(v) => {
            let owner =
                state_dir_permissions(sandbox, container, v, effective_ids(sandbox, container)?).owner;
            (owner.uid, owner.gid)
        }
        LithosVolumeConfig::Tmpfs(TmpfsVolumeConfig { user, group, .. })
        | LithosVolumeConfig::File(FileVolumeConfig { user, group, .. })
            if user.or(*group).is_some() =>
        {
            let process = effective_ids(sandbox, container)?;
            (user.unwrap_or(process.uid), group.unwrap_or(process.gid))
        }
        _ => return None,
    };
    let (uids, gids) = id_maps(sandbox, container);
    let is_mapped = to_host_id(uids, user).is_some() && to_host_id(gids, group).is_some();
    (!is_mapped).then(|| {
        format!(
            "user {user} or group {group} is not in uid-map or gid-map; set the volume's `user` and \
             `group` to mapped IDs"
        )
    })
}

fn has_parent_dir_component(path: &Path) -> bool {
    path.components().any(|c| c == Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subdirs_are_limited_in_count_length_and_depth() {
        let accepts = |path: &str, count| {
            check_tmpfs_entry("subdirs", Path::new("/run"), Path::new(path), count).is_none()
        };
        assert!(accepts("a", 256) && !accepts("a", 257));
        assert!(accepts(&"a".repeat(4091), 1) && !accepts(&"a".repeat(4092), 1));
        assert!(accepts(&"a/".repeat(16), 1) && !accepts(&"a/".repeat(17), 1));
        assert!(!accepts("/a", 1) && !accepts("../a", 1) && !accepts(".", 1));
    }
}
