//! Mounts the kernel file systems that programs expect. Existing mounts are left unchanged.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sys::mount::{MountFlags, filesystem};
use sys::path::ConfinedRootDir;

/// A kernel file system that PID 1 mounts if it is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelMountSpec {
    /// The mount point.
    pub path: &'static str,
    /// The file system type, as listed in `/proc/filesystems`.
    pub fs_type: &'static str,
    /// Mount flags, such as `nosuid`.
    pub flags: MountFlags,
    /// Mount options specific to the file system type.
    pub options: &'static str,
}

const RESTRICTED_FLAGS: MountFlags = MountFlags::NOSUID
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);

/// Mounts that lithos needs both on a host and in a container.
pub const ESSENTIAL_MOUNTS: [KernelMountSpec; 3] = [
    kernel_mount("/proc", "proc", RESTRICTED_FLAGS, ""),
    kernel_mount("/sys", "sysfs", RESTRICTED_FLAGS, ""),
    kernel_mount("/dev", "devtmpfs", MountFlags::NOSUID, "mode=0755"),
];

/// Additional mounts for the case that `lithos_tree` is PID 1 of a host, where no other program creates them.
pub const HOST_MOUNTS: [KernelMountSpec; 4] = [
    kernel_mount(
        "/dev/pts",
        "devpts",
        MountFlags::NOSUID,
        "gid=5,mode=0620,ptmxmode=0666",
    ),
    kernel_mount("/dev/shm", "tmpfs", MountFlags::NOSUID, "mode=1777"),
    kernel_mount("/run", "tmpfs", MountFlags::NOSUID, "mode=0755"),
    kernel_mount("/sys/fs/cgroup", "cgroup2", RESTRICTED_FLAGS, ""),
];

const fn kernel_mount(
    path: &'static str,
    kind: &'static str,
    flags: MountFlags,
    options: &'static str,
) -> KernelMountSpec {
    KernelMountSpec {
        path,
        fs_type: kind,
        flags,
        options,
    }
}

/// Mounts, in order, each entry of `all` that is not mounted yet.
pub fn mount_missing(all: &[KernelMountSpec], log_lines: &mut Vec<String>) {
    for spec in all {
        match is_mounted(Path::new("/"), spec) {
            Ok(true) => {}
            Ok(false) => log_lines.push(match mount(spec) {
                Ok(()) => format!("mounted {} on {}", spec.fs_type, spec.path),
                Err(e) => format!(
                    "cannot mount {0} on {1}: {e}; check that the kernel supports {0} (see /proc/filesystems) \
                     and that lithos is allowed to mount file systems",
                    spec.fs_type, spec.path
                ),
            }),
            Err(e) => log_lines.push(format!("cannot check the mount point {}: {e}", spec.path)),
        }
    }
}

/// Returns `true` if the mount point is on a different device than its parent directory. This check works
/// without `/proc`.
fn is_mounted(root: &Path, spec: &KernelMountSpec) -> io::Result<bool> {
    let path = root.join(spec.path.trim_start_matches('/'));
    let parent = std::fs::metadata(path.parent().unwrap_or(root))?;
    match std::fs::symlink_metadata(&path) {
        // If the mount point is a symlink, assume that its target is already set up and treat it as mounted.
        Ok(metadata) => Ok(metadata.is_symlink() || metadata.dev() != parent.dev()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}

fn mount(spec: &KernelMountSpec) -> io::Result<()> {
    let root = ConfinedRootDir::open("/")?;
    match root.mkdir(spec.path, 0o755) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    filesystem(
        spec.fs_type,
        &root,
        spec.path,
        spec.flags,
        OsStr::new(spec.options),
    )
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn detects_existing_mounts() {
        let proc = &ESSENTIAL_MOUNTS[0];
        assert!(is_mounted(Path::new("/"), proc).unwrap());
        let temp = TestTempDir::new();
        assert!(!is_mounted(&temp.0, proc).unwrap(), "nothing there at all");
        std::fs::create_dir(temp.0.join("proc")).unwrap();
        assert!(!is_mounted(&temp.0, proc).unwrap(), "an ordinary directory");
        assert!(
            is_mounted(&temp.0, &HOST_MOUNTS[3]).is_err(),
            "no directory above"
        );
        std::os::unix::fs::symlink("elsewhere", temp.0.join("run")).unwrap();
        assert!(is_mounted(&temp.0, &HOST_MOUNTS[2]).unwrap());
    }

    #[test]
    fn parents_are_mounted_before_children() {
        let all: Vec<&str> = ESSENTIAL_MOUNTS
            .iter()
            .chain(&HOST_MOUNTS)
            .map(|spec| spec.path)
            .collect();
        for (n, path) in all.iter().enumerate() {
            let parent = Path::new(path).parent().unwrap();
            let later = all.iter().skip(n).any(|other| Path::new(other) == parent);
            assert!(!later, "{path}");
        }
    }
}
