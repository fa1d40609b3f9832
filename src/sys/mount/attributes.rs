//! Reads the IDs and flags of existing mounts, and adds flags to them. Falls back to `/proc` on older
//! kernels.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::{MountFlags, is_syscall_unavailable, syscalls};
use crate::at;
use crate::fs::statx::statx;
use crate::path::ConfinedRootDir;

/// The `stx_mask` bit for `stx_mnt_id` (Linux 5.8).
const STATX_MNT_ID: u32 = 0x1000;

/// Adds `flags` to the mount whose root is `fd`, and to all its submounts if `recursive` is true.
///
/// Existing flags are kept. This includes the flags that the kernel locks on mounts inherited from outside
/// the user namespace.
pub fn set_flags(fd: BorrowedFd<'_>, recursive: bool, flags: MountFlags) -> io::Result<()> {
    match syscalls::mount_setattr(fd, recursive, flags) {
        Err(e) if is_syscall_unavailable(&e) => {}
        result => return result,
    }
    remount(fd, flags)?;
    if recursive {
        for mount in open_submounts(mount_id(fd)?)? {
            remount(mount.as_fd(), flags)?;
        }
    }
    Ok(())
}

/// Returns whether the kernel has mount_setattr(2) (Linux 5.12), which can set flags such as read-only on a
/// mount tree before the tree is attached.
pub fn has_mount_setattr() -> bool {
    // Probe with an empty set of flags. Such a call changes nothing, so it needs no privileges.
    let probe = ConfinedRootDir::open("/")
        .and_then(|root| syscalls::mount_setattr(root.as_fd(), false, MountFlags::empty()));
    !matches!(probe, Err(e) if e.raw_os_error() == Some(libc::ENOSYS))
}

/// Returns whether both descriptors belong to the same mount.
pub fn same_mount(a: BorrowedFd<'_>, b: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(mount_id(a)? == mount_id(b)?)
}

/// Returns the ID of the mount that contains `fd`. The ID is unique among existing mounts.
pub fn mount_id(fd: BorrowedFd<'_>) -> io::Result<u64> {
    if let Ok(metadata) = statx(fd, STATX_MNT_ID)
        && metadata.stx_mask & STATX_MNT_ID != 0
    {
        return Ok(metadata.stx_mnt_id);
    }
    let path = format!("/proc/self/fdinfo/{}", fd.as_raw_fd());
    let text = std::fs::read_to_string(path)?;
    let line = text.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    let id = line.and_then(|id| id.trim().parse().ok());
    id.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::Unsupported,
            "the kernel does not report mount IDs; check that /proc is a real procfs, or use a newer kernel",
        )
    })
}

/// Adds `flags` to a mount with `mount(2)`. That call replaces all flags, so the current flags are read
/// first.
fn remount(top: BorrowedFd<'_>, flags: MountFlags) -> io::Result<()> {
    let all = libc::MS_REMOUNT | libc::MS_BIND | current_flags(top)? | flags.bits();
    syscalls::mount(None, &at::proc_fd_path(top), None, all, None)
}

/// Returns the `MS_*` flags of the mount that contains `fd`.
#[allow(clippy::unnecessary_cast)]
fn current_flags(fd: BorrowedFd<'_>) -> io::Result<u64> {
    // SAFETY: `statvfs` is a plain C struct for which all zeros is a valid value.
    let mut data: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: `data` is valid for writes. `fstatvfs` accepts `O_PATH` descriptors since Linux 3.6.
    if unsafe { libc::fstatvfs(fd.as_raw_fd(), &mut data) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let st_flags = data.f_flag as u64;
    let table = [
        (libc::ST_RDONLY, libc::MS_RDONLY),
        (libc::ST_NOSUID, libc::MS_NOSUID),
        (libc::ST_NODEV, libc::MS_NODEV),
        (libc::ST_NOEXEC, libc::MS_NOEXEC),
        (libc::ST_NOATIME, libc::MS_NOATIME),
        (libc::ST_NODIRATIME, libc::MS_NODIRATIME),
        (libc::ST_RELATIME, libc::MS_RELATIME),
    ];
    Ok(table
        .iter()
        .filter(|(st, _)| st_flags & (*st as u64) != 0)
        .fold(0, |flags, (_, ms)| flags | *ms))
}

/// Opens the root of every submount of the mount with ID `top_id`. Mounts that are hidden by a later mount
/// are unreachable and are skipped.
fn open_submounts(top_id: u64) -> io::Result<Vec<OwnedFd>> {
    // Use `thread-self`, because each thread can be in a different mount namespace.
    let text = std::fs::read("/proc/thread-self/mountinfo")?;
    let mut submounts = Vec::new();
    for (id, path) in descendants(&text, top_id) {
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
        let fd = match nix::fcntl::open(path.as_os_str(), flags, nix::sys::stat::Mode::empty()) {
            Err(Errno::ENOENT | Errno::ENOTDIR) => continue,
            fd => fd?,
        };
        if mount_id(fd.as_fd())? == id {
            submounts.push(fd);
        }
    }
    Ok(submounts)
}

/// Returns the ID and mount point of every submount of the mount `top_id`. Each line of `mountinfo` starts
/// with the ID, parent ID, device, root and mount point (see `proc_pid_mountinfo(5)`).
fn descendants(mountinfo: &[u8], top_id: u64) -> Vec<(u64, OsString)> {
    let lines: Vec<(u64, u64, &[u8])> = mountinfo.split(|b| *b == b'\n').filter_map(parse_line).collect();
    let mut below = HashSet::from([top_id]);
    let mut submounts = Vec::new();
    // `mountinfo` can list a mount before its parent if the parent was moved. Repeat the scan until it finds
    // no further submounts.
    loop {
        let before = submounts.len();
        for (id, parent, path) in &lines {
            if below.contains(parent) && below.insert(*id) {
                submounts.push((*id, unescape(path)));
            }
        }
        if submounts.len() == before {
            return submounts;
        }
    }
}

fn parse_line(line: &[u8]) -> Option<(u64, u64, &[u8])> {
    let mut fields = line.split(|b| *b == b' ');
    let mut number = || std::str::from_utf8(fields.next()?).ok()?.parse().ok();
    let (id, parent) = (number()?, number()?);
    Some((id, parent, fields.nth(2)?))
}

/// Decodes the octal escapes in a `mountinfo` field, such as `\040` for a space.
pub fn unescape(text: &[u8]) -> OsString {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, tail)) = rest.split_first() {
        let code = match (first, tail.get(..3)) {
            (b'\\', Some(digits)) => std::str::from_utf8(digits).ok(),
            _ => None,
        };
        match code.and_then(|code| u8::from_str_radix(code, 8).ok()) {
            Some(byte) => {
                out.push(byte);
                rest = tail.get(3..).unwrap_or_default();
            }
            None => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    OsString::from_vec(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_descendant_mounts() {
        let text = b"20 1 8:1 / / rw - ext4 /dev/sda rw\n\
            31 30 0:5 / /a/b\\040c rw - tmpfs t rw\n\
            30 20 0:4 / /a rw shared:1 - tmpfs t rw\n\
            40 20 0:6 / /z rw - tmpfs t rw\n";
        assert_eq!(descendants(text, 30), [(31, OsString::from("/a/b c"))]);
        assert_eq!(descendants(text, 20).len(), 3);
        assert!(descendants(text, 40).is_empty());
    }

    #[test]
    fn decodes_octal_escapes() {
        assert_eq!(unescape(b"/a\\011\\134\\x\\"), OsString::from("/a\t\\\\x\\"));
    }
}
