//! Snapshot volumes, which are private, writable, in-memory views of a directory.
//!
//! A snapshot is an overlay with its upper layer on a tmpfs, which avoids copying. The fallback is a full
//! copy in the tmpfs. This module must never write to the source directory.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use nix::fcntl::OFlag;

use super::Input;
use crate::container::plan::Owner;
use crate::sys::fs::{copy_tree, xattr, CopyOptions, Stat};
use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;

/// Names of the overlay's upper and work directories in the tmpfs.
const UPPER: &str = "upper";
const WORK: &str = "work";
/// Extended attribute that tests whether the tmpfs supports the `user.overlay.*` attributes needed for
/// whiteouts (Linux 6.6 and later). The overlay hides this attribute.
const PROBE: &str = "user.overlay.vagga";

/// Mounts a snapshot of at most `size` bytes at `target`. The contents come from `target` itself, or from the
/// same path below `input` if that is a directory.
pub(super) fn mount(root: &Root, target: &Path, input: &Input, size: u64, owner: Owner) -> io::Result<()> {
    let source = match input {
        Input::Path(fd) => Root::from_fd(fd.try_clone()?, "/".into()).sub(target)?,
        _ => root.sub(target)?,
    };
    let stat = source.stat("/")?;
    let (uid, gid) = (owner.uid.unwrap_or(stat.uid), owner.gid.unwrap_or(stat.gid));
    mount::tmpfs(root, target, Some(size), stat.mode & 0o7777, Some(uid), Some(gid))?;
    let memory = root.sub(target)?;
    // An explicit owner changes every file, so an overlay would share nothing with the source.
    if owner == Owner::default() && layered(root, target, &source, &memory, &stat).is_ok() {
        return Ok(());
    }
    for dir in [UPPER, WORK] {
        if memory.lstat(dir).is_ok() {
            memory.remove_all(dir)?;
        }
    }
    let options = CopyOptions {
        uid: owner.uid,
        gid: owner.gid,
        tolerate_owner: true,
        ..CopyOptions::default()
    };
    copy_tree(&source, Path::new("/"), &memory, Path::new("/"), &options).map(drop)
}

/// Makes the directory `target` writable by mounting an in-memory overlay on it. The contents of `target` and
/// the mounts at `submounts` stay visible.
///
/// Fails before Linux 6.6, where this would require a copy.
pub fn in_memory(root: &Root, target: &Path, below: &[&Path]) -> io::Result<()> {
    let mut mounted = Vec::new();
    for path in below {
        mounted.push((path, root.open_with(path, OFlag::O_PATH, 0)?));
    }
    let source = root.sub(target)?;
    let stat = source.stat("/")?;
    mount::tmpfs(
        root,
        target,
        None,
        stat.mode & 0o7777,
        Some(stat.uid),
        Some(stat.gid),
    )?;
    let done = root
        .sub(target)
        .and_then(|memory| layered(root, target, &source, &memory, &stat));
    if done.is_err() {
        mount::umount(root, target)?;
        return done;
    }
    mounted
        .iter()
        .try_for_each(|(path, fd)| mount::bind(fd.as_fd(), root, path, true, Flags::empty()))
}

/// Mounts an overlay on top of the tmpfs at `target`. The overlay's root shows the mode and owner of the
/// upper directory, so these are copied from the source.
fn layered(root: &Root, target: &Path, source: &Root, memory: &Root, stat: &Stat) -> io::Result<()> {
    for dir in [UPPER, WORK] {
        memory.mkdir(dir, 0o700)?;
    }
    memory.chown(UPPER, stat.uid, stat.gid)?;
    memory.chmod(UPPER, stat.mode & 0o7777)?;
    let (upper, work) = (memory.open_dir(UPPER)?, memory.open_dir(WORK)?);
    takes_attributes(upper.as_fd())?;
    let lower = source.open_dir("/")?;
    mount::overlay(root, target, &[lower.as_fd()], upper.as_fd(), work.as_fd(), true)
}

fn takes_attributes(dir: BorrowedFd<'_>) -> io::Result<()> {
    xattr::set(dir, OsStr::new(PROBE), b"")
}
