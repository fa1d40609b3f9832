//! Removes directory trees using directory descriptors. Removal is iterative, and never follows symlinks or
//! crosses mount points.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Instant;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::FileKind;
use super::dir_stack::DirTraversalStack;
use crate::at;
use crate::mount::{mount_id, same_mount};

/// Removes a file, symlink or directory tree. Succeeds if `path` does not exist.
///
/// Mount points in the tree are skipped together with their contents. In that case everything else is removed
/// and `EBUSY` is returned.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (dir, name) = match super::open_parent(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        split => split?,
    };
    remove_at(dir.as_fd(), name)
}

/// Removes the entry `name` of `dir`, like [`remove_tree`].
pub fn remove_at(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    remove(dir, name, &DirTreeRemovalOptions::default())
}

/// Removes a tree that other processes may still have open. Each directory is chowned to the current user and
/// made private before it is emptied. Otherwise a process that keeps creating files could prevent the removal
/// forever.
///
/// Fails with `TimedOut` if `deadline` passes, or if a directory is too large to empty by then.
pub fn force_remove_at(dir: BorrowedFd<'_>, name: &OsStr, deadline: Option<Instant>) -> io::Result<()> {
    remove(
        dir,
        name,
        &DirTreeRemovalOptions {
            take_ownership: true,
            deadline,
        },
    )
}

/// When a removal has a deadline, a directory whose own size (`st_size`) exceeds this limit is not listed,
/// because listing it could take too long. The limit corresponds to a few thousand entries.
const MAX_DIR_BYTES_WITH_DEADLINE: u64 = 64 << 10;

/// Options for removing a directory tree.
#[derive(Default)]
struct DirTreeRemovalOptions {
    /// Whether to take ownership of each directory before emptying it.
    take_ownership: bool,
    /// Time after which the removal fails with `TimedOut`.
    deadline: Option<Instant>,
}

impl DirTreeRemovalOptions {
    fn take_ownership_if_enabled(&self, dir: &OwnedFd) -> io::Result<()> {
        if self.take_ownership {
            chown_and_make_private(dir)
        } else {
            Ok(())
        }
    }

    /// Fails with `TimedOut` if a deadline is set and `dir` is too large to list quickly.
    fn check_dir_size(&self, dir: BorrowedFd<'_>) -> io::Result<()> {
        if self.deadline.is_some() && at::fstat(dir)?.size > MAX_DIR_BYTES_WITH_DEADLINE {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }

    fn check_deadline(&self) -> io::Result<()> {
        if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }
}

fn remove(dir: BorrowedFd<'_>, name: &OsStr, options: &DirTreeRemovalOptions) -> io::Result<()> {
    let error = match at::unlink(dir, name) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => e,
        Ok(()) => return Ok(()),
    };
    // Unlinking a directory fails with `EISDIR` on Linux, and POSIX also allows `EPERM`.
    if !matches!(error.raw_os_error(), Some(libc::EISDIR | libc::EPERM)) {
        return Err(error);
    }
    match at::stat(dir, name) {
        Ok(stat) if stat.kind() == FileKind::Dir => {}
        // Another process has removed the directory.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        _ => return Err(error),
    }
    let fd = open_for_removal(dir, name)?;
    if !same_mount(dir, fd.as_fd())? {
        return Err(Errno::EBUSY.into());
    }
    empty_directory(fd, options)?;
    at::rmdir(dir, name)
}

/// Removes the contents of `dir` but not the directory itself. An `O_PATH` descriptor is sufficient.
pub fn remove_contents(dir: BorrowedFd<'_>) -> io::Result<()> {
    let dot = OsStr::new(".");
    let original_mode = at::fstat(dir)?.permissions();
    empty_directory(open_for_removal(dir, dot)?, &DirTreeRemovalOptions::default())?;
    if at::fstat(dir)?.permissions() == original_mode {
        Ok(())
    } else {
        at::chmod(dir, dot, original_mode)
    }
}

/// A directory that is being emptied.
struct DirRemovalStackFrame {
    /// The directory's name in its parent.
    name: OsString,
    /// Subdirectories that remain to be removed.
    pending: Vec<OsString>,
}

fn empty_directory(top: OwnedFd, options: &DirTreeRemovalOptions) -> io::Result<()> {
    let mut found_mount_point = false;
    options.take_ownership_if_enabled(&top)?;
    let mount = mount_id(top.as_fd())?;
    let mut stack = DirTraversalStack::default();
    let mut levels = vec![DirRemovalStackFrame {
        name: OsString::new(),
        pending: unlink_files(top.as_fd(), options)?,
    }];
    stack.enter(top)?;
    while let Some(level) = levels.last_mut() {
        if let Some(name) = level.pending.pop() {
            let fd = open_for_removal(stack.current()?, &name)?;
            if mount_id(fd.as_fd())? != mount {
                found_mount_point = true;
                continue;
            }
            options.take_ownership_if_enabled(&fd)?;
            let pending = unlink_files(fd.as_fd(), options)?;
            stack.enter(fd)?;
            levels.push(DirRemovalStackFrame { name, pending });
            continue;
        }
        let done = levels.pop();
        if let (Some(done), false) = (done, levels.is_empty()) {
            stack.leave()?;
            match at::rmdir(stack.current()?, &done.name) {
                // The directory still contains a mount point.
                Err(e) if found_mount_point && e.raw_os_error() == Some(libc::ENOTEMPTY) => {}
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    if found_mount_point {
        return Err(Errno::EBUSY.into());
    }
    Ok(())
}

fn chown_and_make_private(dir: &OwnedFd) -> io::Result<()> {
    let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
    nix::unistd::fchown(dir, Some(uid), Some(gid))?;
    Ok(nix::sys::stat::fchmod(dir, nix::sys::stat::Mode::S_IRWXU)?)
}

/// Unlinks all non-directory entries of `dir` and returns the names of its subdirectories.
fn unlink_files(dir: BorrowedFd<'_>, options: &DirTreeRemovalOptions) -> io::Result<Vec<OsString>> {
    let mut directories = Vec::new();
    options.check_dir_size(dir)?;
    for entry in list(dir)? {
        options.check_deadline()?;
        if entry.kind == FileKind::Dir {
            directories.push(entry.name);
            continue;
        }
        match at::unlink(dir, &entry.name) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            // The entry was replaced by a directory after it was listed.
            Err(e) if e.raw_os_error() == Some(libc::EISDIR) => directories.push(entry.name),
            result => result?,
        }
    }
    Ok(directories)
}

/// Lists `dir`. If permission is denied, changes the directory's mode to 0700 and retries.
///
/// The retry is needed on FUSE and NFS. Their servers ignore the privileges of root in a user namespace, and
/// may check permissions only when the directory is listed. Unreadable directories do occur: overlayfs leaves
/// one behind.
fn list(dir: BorrowedFd<'_>) -> io::Result<Vec<at::TypedDirEntry>> {
    let dot = OsStr::new(".");
    match at::list(dir) {
        Err(e) if is_denied(&e) => {
            at::chmod(dir, dot, 0o700).map_err(|_| e)?;
            at::list(at::open(dir, dot, OFlag::O_RDONLY | OFlag::O_DIRECTORY, 0)?.as_fd())
        }
        listed => listed,
    }
}

fn is_denied(e: &io::Error) -> bool {
    e.kind() == io::ErrorKind::PermissionDenied
}

/// Opens a directory for listing and removing its entries. Adds missing owner permissions if the current user
/// owns the directory.
fn open_for_removal(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
    let privileged = nix::unistd::geteuid().is_root();
    if !privileged && at::stat(dir, name)?.mode & 0o700 != 0o700 {
        // chmod fails on another user's directory or a read-only file system. The following calls report any
        // resulting error.
        let _ = at::chmod(dir, name, 0o700);
    }
    let open = || at::open(dir, name, OFlag::O_RDONLY | OFlag::O_DIRECTORY, 0);
    match open() {
        // FUSE and NFS servers can deny access even to root (see `list`).
        Err(e) if privileged && is_denied(&e) => {
            at::chmod(dir, name, 0o700).map_err(|_| e)?;
            open()
        }
        opened => opened,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{
        ChildWaitOptions, ForkParentOrChild, NamespaceFlags, exit_now, fork, kill, set_ids, wait,
    };
    use crate::testing::TestTempDir;

    #[test]
    fn force_remove_wins_against_concurrent_writer() {
        if !nix::unistd::geteuid().is_root() {
            return crate::testing::skip("needs root");
        }
        let t = TestTempDir::new();
        let top = crate::path::ConfinedRootDir::open(&t.0).unwrap();
        for path in ["d", "d/e"] {
            top.mkdir(path, 0o777).unwrap();
            top.chown(path, 4711, 4711).unwrap();
        }
        let dirs = ["d", "d/e"].map(|path| top.open_dir(path).unwrap());
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
            let _ = set_ids(4711, 4711, Some(&[]));
            for n in 0..u32::MAX {
                let name = OsString::from(format!("{n}"));
                for dir in &dirs {
                    let _ = at::mkdir(dir.as_fd(), &name, 0o777);
                }
            }
            exit_now(0)
        };
        let writer_started = || at::stat(dirs[1].as_fd(), OsStr::new("9")).is_ok();
        while !writer_started() {
            std::thread::yield_now();
        }
        let removed = force_remove_at(top.as_fd(), OsStr::new("d"), None);
        let _ = kill(child.pid, libc::SIGKILL);
        let _ = wait(Some(child.pid), ChildWaitOptions::default());
        assert!(removed.is_ok(), "{removed:?}");
        assert!(!t.0.join("d").exists());
    }
}
