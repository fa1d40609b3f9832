//! Adapts a container's `/proc`.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::fcntl::OFlag;
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;

const PROC: &str = "/proc";
/// Entries of `/proc` through which the host's root user could modify the host, even without capabilities.
const READ_ONLY_ENTRIES: [&str; 5] = ["sys", "sysrq-trigger", "irq", "bus", "fs"];

/// Makes the dangerous entries of the procfs `proc` read-only.
pub(super) fn guard(proc: &ConfinedRootDir) -> io::Result<()> {
    for name in READ_ONLY_ENTRIES {
        match mount::restrict_subtree(proc, name, MountFlags::READ_ONLY) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Covers `/proc` with a guarded procfs of this process's PID namespace. The mounts that hide `masked_paths` in
/// the old procfs are copied to the new one.
pub fn replace_procfs(masked_paths: &[&str]) -> io::Result<()> {
    let root = ConfinedRootDir::open("/")?;
    let old = root.subroot(PROC)?;
    mount::proc(&root, PROC)?;
    let new = root.subroot(PROC)?;
    guard(&new)?;
    for name in masked_paths
        .iter()
        .filter_map(|path| Path::new(path).strip_prefix(PROC).ok())
    {
        match old.open_with(name, OFlag::O_PATH, 0) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            mask => mount::bind(mask?.as_fd(), &new, name, false, MountFlags::empty())?,
        }
    }
    Ok(())
}

/// Covers `/proc/1/fd` with links to the standard streams of this process, which is about to execute the service.
///
/// Under Docker, the service is PID 1, so cron jobs and scripts write their logs to `/proc/1/fd/1`. Here, PID 1 is
/// our init process, whose descriptors must stay inaccessible. It cannot use `/proc/self/fd` afterwards.
pub fn show_descriptors_as_pid1() -> io::Result<()> {
    let descriptors = std::fs::canonicalize("/proc/self/fd")?;
    // A bind mount of that directory would keep the owner that it has before exec, and refuse all other processes.
    let init = ConfinedRootDir::open("/proc/1")?;
    mount::tmpfs(&init, "fd", None, 0o755, None, None)?;
    for number in ["0", "1", "2"] {
        std::os::unix::fs::symlink(descriptors.join(number), format!("/proc/1/fd/{number}"))?;
    }
    mount::remount_read_only(&init, "fd")
}
