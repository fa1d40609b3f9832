//! Creates and attaches detached mounts, which are not part of any mount tree and are invisible to other
//! processes.
//!
//! If `open_tree(2)` is unavailable, `clone_tree` uses a bind mount in the private namespace of a short-lived
//! child process.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::fcntl::OFlag;

use super::{MountFlags, is_syscall_unavailable, make_private, syscalls};
use crate::namespace::unshare;
use crate::path::ConfinedRootDir;
use crate::process::{HelperProcess, NamespaceFlags};

/// The directory on which the child process forked by `mount_in_child` creates a temporary mount. `/proc` is
/// known to exist, because the fallback to `mount(2)` needs `/proc/self/fd` anyway.
const TEMP_MOUNT_POINT: &str = "/proc";

/// Creates a detached bind mount of the directory `source` without its submounts. Returns `None` if the
/// process lacks permission to mount.
///
/// Fails with `EINVAL` if `source` contains a submount that was inherited from outside the current user
/// namespace. The kernel does not allow revealing the files that such a submount hides.
pub fn clone_tree(source: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    match syscalls::open_tree(source, false) {
        Err(e) if is_syscall_unavailable(&e) => mount_in_child(|| bind_in_new_namespace(source)),
        tree => tree.map(Some),
    }
}

/// Creates a detached, recursive bind mount of `source`, and sets private propagation and `flags` on every
/// mount in it. The mount needs no further changes after [`attach`], so it can be attached in a less
/// privileged namespace.
///
/// Private propagation is needed because systemd makes the host's mounts shared. Otherwise mounts that a
/// container creates inside the copy would appear on the host and stay there.
///
/// Fails with `EPERM` without `CAP_SYS_ADMIN`, and with `ENOSYS` before Linux 5.12.
pub fn detached_private_bind(source: BorrowedFd<'_>, flags: MountFlags) -> io::Result<OwnedFd> {
    let tree = detached_bind(source)?;
    syscalls::make_private(tree.as_fd(), flags)?;
    Ok(tree)
}

/// Creates a detached, recursive bind mount of `source` and keeps its flags. `source` must already have
/// private propagation.
pub fn detached_bind(source: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    syscalls::open_tree(source, true)
}

/// Creates a detached mount of a new file system of type `fs_type`. `options` uses the syntax of `mount -o`.
///
/// Fails with `EPERM` without `CAP_SYS_ADMIN`, and with `ENOSYS` before Linux 5.2.
pub fn detached_filesystem(fs_type: &str, flags: MountFlags, options: &OsStr) -> io::Result<OwnedFd> {
    syscalls::new_filesystem(fs_type, fs_type.as_ref(), flags, options)
}

/// Creates a detached mount of the `fs_type` file system on a block device. The file system is read-only
/// regardless of `flags`.
///
/// Fails like [`detached_filesystem`], with `ENODEV` if the kernel does not support the type, and with
/// `EINVAL` if the device holds a different or corrupt file system.
pub fn detached_disk(fs_type: &str, device: &Path, flags: MountFlags) -> io::Result<OwnedFd> {
    syscalls::new_filesystem(fs_type, device.as_os_str(), flags, "ro".as_ref())
}

/// Attaches the detached mount `tree` over the open file or directory `target`.
pub fn attach(tree: BorrowedFd<'_>, target: BorrowedFd<'_>) -> io::Result<()> {
    syscalls::move_mount(tree, target)
}

/// Attaches the detached mount `tree` over the absolute path `target`, following symlinks.
pub fn attach_to_path(tree: BorrowedFd<'_>, target: &str) -> io::Result<()> {
    syscalls::move_mount_to_path(tree, OsStr::new(target))
}

/// Turns the detached mount `tree` into a detached mount of its file or directory `path`, with `flags`.
///
/// Before Linux 6.15, only an attached mount can be cloned. A child process therefore attaches `tree` in a
/// temporary mount namespace.
pub fn detached_subtree(tree: OwnedFd, path: &Path, flags: MountFlags) -> io::Result<OwnedFd> {
    let root = ConfinedRootDir::from_fd(tree, "/".into());
    let source = root.open_with(path, OFlag::O_PATH, 0)?;
    let subtree = mount_in_child(|| {
        unshare(NamespaceFlags::MOUNT)?;
        make_private()?;
        attach_to_path(root.as_fd(), TEMP_MOUNT_POINT)?;
        detached_private_bind(source.as_fd(), flags)
    })?;
    subtree.ok_or_else(|| io::Error::from_raw_os_error(libc::EPERM))
}

/// Forks a child that runs `mount` and sends back the resulting descriptor. The mount exists as long as the
/// descriptor does. Returns `None` if the child lacks permission.
fn mount_in_child(mount: impl FnOnce() -> io::Result<OwnedFd>) -> io::Result<Option<OwnedFd>> {
    let mut helper =
        HelperProcess::start(NamespaceFlags::empty(), |parent| parent.send(&[mount()?.as_fd()]))?;
    match helper.receive() {
        Ok([tree]) => Ok(Some(tree)),
        Err(e) if e.raw_os_error() == Some(libc::EPERM) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Bind-mounts `source` in a new mount namespace and opens the mount. Runs in the child process.
///
/// The child changes its working directory to `source` first, because the working directory moves to the new
/// namespace. A descriptor would still refer to the old namespace, so mount(2) would reject it.
fn bind_in_new_namespace(source: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    nix::unistd::fchdir(source)?;
    unshare(NamespaceFlags::MOUNT)?;
    make_private()?;
    let mount_point = OsStr::new(TEMP_MOUNT_POINT);
    syscalls::mount(Some(OsStr::new(".")), mount_point, None, libc::MS_BIND, None)?;
    ConfinedRootDir::open(Path::new(mount_point))?.open_dir(".")
}
