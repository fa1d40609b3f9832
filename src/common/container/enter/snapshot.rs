//! Snapshot volumes, which are private, writable, in-memory views of a directory.
//!
//! A snapshot is an overlay with its upper layer on a tmpfs, which avoids copying. The fallback is a full
//! copy in the tmpfs. This module must never write to the source directory.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use nix::fcntl::OFlag;
use sys::fs::{DirTreeCopyOptions, FileStatMetadata, copy_tree, xattr};
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;

use super::MountSourceHandle;
use crate::container::plan::FileOwnerOverride;

/// Name of the overlay's upper directory in the tmpfs.
const UPPER_DIR: &str = "upper";
const WORK_DIR: &str = "work";
/// An extended attribute that is set on a tmpfs to test whether it supports `user.overlay.*` attributes
/// (Linux 6.6 and later). overlayfs needs such attributes to record deleted files, and hides them from the
/// programs that use the overlay.
const PROBE_XATTR: &str = "user.overlay.vagga";

/// Mounts a snapshot volume (a private, writable, in-memory copy of a directory) of at most `size` bytes at
/// `target`. If `input` is an opened root directory, the copied directory is the path `target` below that
/// root. Otherwise, the volume is a copy of the current contents of `target`.
pub(super) fn mount(
    root: &ConfinedRootDir,
    target: &Path,
    input: &MountSourceHandle,
    size: u64,
    owner: FileOwnerOverride,
) -> io::Result<()> {
    let source = match input {
        MountSourceHandle::Path(fd) => {
            ConfinedRootDir::from_fd(fd.try_clone()?, "/".into()).subroot(target)?
        }
        _ => root.subroot(target)?,
    };
    let stat = source.stat("/")?;
    let (uid, gid) = (owner.uid.unwrap_or(stat.uid), owner.gid.unwrap_or(stat.gid));
    mount::tmpfs(root, target, Some(size), stat.mode & 0o7777, Some(uid), Some(gid))?;
    let tmpfs_root = root.subroot(target)?;
    // Use an overlay only if the volume does not override the owner of its files. Changing the owner modifies
    // every file, so an overlay would have to copy all of them anyway.
    if owner == FileOwnerOverride::default()
        && mount_overlay(root, target, &source, &tmpfs_root, &stat).is_ok()
    {
        return Ok(());
    }
    for dir in [UPPER_DIR, WORK_DIR] {
        if tmpfs_root.lstat(dir).is_ok() {
            tmpfs_root.remove_all(dir)?;
        }
    }
    let options = DirTreeCopyOptions {
        uid: owner.uid,
        gid: owner.gid,
        ignore_chown_errors: true,
        ..DirTreeCopyOptions::default()
    };
    copy_tree(&source, Path::new("/"), &tmpfs_root, Path::new("/"), &options).map(drop)
}

/// Makes the directory `target` writable by mounting an in-memory overlay on it. The contents of `target` and
/// the mounts at `submounts` stay visible.
///
/// Fails before Linux 6.6, where a tmpfs cannot be the upper layer of such an overlay. There is no fallback
/// to copying the directory.
pub fn overlay_in_memory(root: &ConfinedRootDir, target: &Path, submounts: &[&Path]) -> io::Result<()> {
    let mut mounted = Vec::new();
    for path in submounts {
        mounted.push((path, root.open_with(path, OFlag::O_PATH, 0)?));
    }
    let source = root.subroot(target)?;
    let stat = source.stat("/")?;
    mount::tmpfs(
        root,
        target,
        None,
        stat.mode & 0o7777,
        Some(stat.uid),
        Some(stat.gid),
    )?;
    let result = root
        .subroot(target)
        .and_then(|tmpfs_root| mount_overlay(root, target, &source, &tmpfs_root, &stat));
    if result.is_err() {
        mount::umount(root, target)?;
        return result;
    }
    mounted
        .iter()
        .try_for_each(|(path, fd)| mount::bind(fd.as_fd(), root, path, true, MountFlags::empty()))
}

/// Mounts an overlay on top of the tmpfs at `target`. overlayfs takes the mode and owner of its root
/// directory from the upper directory, so the upper directory is given the mode and owner of `source`.
fn mount_overlay(
    root: &ConfinedRootDir,
    target: &Path,
    source: &ConfinedRootDir,
    tmpfs_root: &ConfinedRootDir,
    stat: &FileStatMetadata,
) -> io::Result<()> {
    for dir in [UPPER_DIR, WORK_DIR] {
        tmpfs_root.mkdir(dir, 0o700)?;
    }
    tmpfs_root.chown(UPPER_DIR, stat.uid, stat.gid)?;
    tmpfs_root.chmod(UPPER_DIR, stat.mode & 0o7777)?;
    let (upper, work) = (tmpfs_root.open_dir(UPPER_DIR)?, tmpfs_root.open_dir(WORK_DIR)?);
    probe_xattr_support(upper.as_fd())?;
    let lower = source.open_dir("/")?;
    mount::overlay(root, target, &[lower.as_fd()], upper.as_fd(), work.as_fd(), true)
}

fn probe_xattr_support(dir: BorrowedFd<'_>) -> io::Result<()> {
    xattr::set(dir, OsStr::new(PROBE_XATTR), b"")
}
