//! Creates and attaches detached mounts, which are not part of any mount tree and are invisible to other
//! processes.
//!
//! If `open_tree(2)` is unavailable, `clone_tree` uses a bind mount in the private namespace of a short-lived
//! child process.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use super::{call, is_missing, make_private, Flags};
use crate::sys::namespace::unshare;
use crate::sys::passing::Passage;
use crate::sys::path::Root;
use crate::sys::process::{self, Fork, Namespaces, WaitOptions};

/// The mount point that the child process uses. It always exists, because the `mount(2)` fallback needs
/// `/proc/self/fd` anyway.
const PLACE: &str = "/proc";

/// Creates a detached bind mount of the directory `source` without its submounts. Returns `None` if the
/// process lacks permission to mount.
///
/// Fails with `EINVAL` if a submount was inherited from outside the current user namespace, because the
/// kernel does not allow revealing the files under it.
pub fn clone_tree(source: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    match call::open_tree(source, false) {
        Err(e) if is_missing(&e) => by_child(source),
        tree => tree.map(Some),
    }
}

/// Creates a detached, recursive bind mount of `source` with private propagation and `flags` on every mount.
/// Its contents and restrictions are fixed before [`attach`] is called, which may happen in a less privileged
/// namespace.
///
/// Private propagation is needed because systemd makes the host's mounts shared. Otherwise mounts that a
/// container creates inside the copy would appear on the host and stay there.
///
/// Fails with `EPERM` without `CAP_SYS_ADMIN`, and with `ENOSYS` before Linux 5.12.
pub fn detach(source: BorrowedFd<'_>, flags: Flags) -> io::Result<OwnedFd> {
    let tree = copy(source)?;
    call::make_private(tree.as_fd(), flags)?;
    Ok(tree)
}

/// Creates a detached, recursive bind mount of `source` and keeps its flags. `source` must already have
/// private propagation.
pub fn copy(source: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    call::open_tree(source, true)
}

/// Creates a detached mount of a new file system of type `fs_type`. `options` uses the syntax of `mount -o`.
///
/// Fails with `EPERM` without `CAP_SYS_ADMIN`, and with `ENOSYS` before Linux 5.2.
pub fn detached_filesystem(kind: &str, flags: Flags, options: &OsStr) -> io::Result<OwnedFd> {
    call::new_filesystem(kind, kind.as_ref(), flags, options)
}

/// Creates a detached mount of the `fs_type` file system on a block device. The file system is read-only
/// regardless of `flags`.
///
/// Fails like [`detached_filesystem`], with `ENODEV` if the kernel does not support the type, and with
/// `EINVAL` if the device holds a different or corrupt file system.
pub fn detached_disk(kind: &str, device: &Path, flags: Flags) -> io::Result<OwnedFd> {
    call::new_filesystem(kind, device.as_os_str(), flags, "ro".as_ref())
}

/// Attaches the detached mount `tree` over the open file or directory `target`.
pub fn attach(tree: BorrowedFd<'_>, target: BorrowedFd<'_>) -> io::Result<()> {
    call::move_mount(tree, target)
}

/// Attaches the detached mount `tree` over the absolute path `target`, following symlinks.
pub fn attach_to_path(tree: BorrowedFd<'_>, target: &str) -> io::Result<()> {
    call::move_mount_to_path(tree, OsStr::new(target))
}

/// Forks a child that bind-mounts `source` in a new mount namespace and sends back a descriptor for the
/// mount. The mount exists as long as the descriptor does. The caller's namespace is unchanged.
fn by_child(source: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    let (ours, theirs) = Passage::pair()?;
    match process::fork(Namespaces::empty())? {
        Fork::Child => {
            let told = match bound(source) {
                Ok(top) => theirs.send(b"0", &[top.as_fd()]),
                Err(e) => theirs.send(e.raw_os_error().unwrap_or(libc::EIO).to_string().as_bytes(), &[]),
            };
            process::exit_now(told.is_err().into())
        }
        Fork::Parent(child) => {
            drop(theirs);
            let answer = ours.receive();
            process::wait(Some(child.pid), WaitOptions::default())?;
            understand(answer?)
        }
    }
}

fn understand(answer: Option<(Vec<u8>, Vec<OwnedFd>)>) -> io::Result<Option<OwnedFd>> {
    let Some((text, fds)) = answer else {
        return Err(io::Error::other(
            "the helper process that mounts the directory exited unexpectedly; check the kernel \
                 log for the OOM killer",
        ));
    };
    if let Some(fd) = fds.into_iter().next() {
        return Ok(Some(fd));
    }
    match std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()) {
        Some(libc::EPERM) => Ok(None),
        errno => Err(io::Error::from_raw_os_error(errno.unwrap_or(libc::EIO))),
    }
}

/// Bind-mounts `source` in a new mount namespace and opens the mount. Runs in the child process.
///
/// `source` is passed as the working directory, which moves to the new namespace. Descriptors stay in the old
/// namespace, so mount(2) would reject them.
fn bound(source: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    nix::unistd::fchdir(source)?;
    unshare(Namespaces::MOUNT)?;
    make_private()?;
    let place = OsStr::new(PLACE);
    call::mount(Some(OsStr::new(".")), place, None, libc::MS_BIND, None)?;
    Root::open(Path::new(place))?.open_dir(".")
}
