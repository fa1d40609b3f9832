//! Mount operations that use file descriptors for the source and the target, so that no path is resolved
//! twice.
//!
//! Targets are paths inside a [`ConfinedRootDir`], so that a symlink in an image cannot redirect a mount. Descriptors
//! must be opened in the caller's mount namespace (after `unshare` or `clone`), and [`make_private`] should
//! be called before anything is mounted.
//!
//! If the mount system calls of Linux 5.2 to 5.12 are unavailable, `mount(2)` is used with `/proc/self/fd`
//! paths instead.

mod attributes;
mod detached;
pub mod lock;
mod syscalls;

use std::ffi::{CString, OsStr, OsString};
use std::fmt;
use std::io;
use std::ops::BitOr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use crate::at;
use crate::path::ConfinedRootDir;
pub use attributes::{has_mount_setattr, mount_id, same_mount, set_flags, unescape};
pub use detached::{
    attach, attach_to_path, clone_tree, detached_bind, detached_disk, detached_filesystem,
    detached_private_bind, detached_subtree,
};
pub use lock::{lock, lock_in, start_locked};

/// A set of mount flags such as read-only and `nosuid`. Each flag only restricts access, so the kernel always
/// permits adding it to a mount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MountFlags(u64);

impl MountFlags {
    /// Makes the mount read-only.
    pub const READ_ONLY: MountFlags = MountFlags(libc::MS_RDONLY);
    /// Setuid bits and file capabilities have no effect.
    pub const NOSUID: MountFlags = MountFlags(libc::MS_NOSUID);
    /// Device files cannot be opened.
    pub const NODEV: MountFlags = MountFlags(libc::MS_NODEV);
    /// Programs cannot be executed.
    pub const NOEXEC: MountFlags = MountFlags(libc::MS_NOEXEC);

    /// Returns the empty set.
    pub const fn empty() -> MountFlags {
        MountFlags(0)
    }

    /// Returns the union of the two sets.
    pub const fn union(self, other: MountFlags) -> MountFlags {
        MountFlags(self.0 | other.0)
    }

    /// Returns whether no flag is set.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the `MS_*` bits for `mount(2)`. For these four flags they equal the `MOUNT_ATTR_*` bits.
    pub const fn bits(self) -> u64 {
        self.0
    }
}

impl BitOr for MountFlags {
    type Output = MountFlags;
    fn bitor(self, other: MountFlags) -> MountFlags {
        MountFlags(self.0 | other.0)
    }
}

/// Formats the flags as `mount -o` options, such as `ro,nosuid,nodev`. The empty set is `rw`.
impl fmt::Display for MountFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 & libc::MS_RDONLY != 0 { "ro" } else { "rw" })?;
        for (bit, name) in [
            (libc::MS_NOSUID, ",nosuid"),
            (libc::MS_NODEV, ",nodev"),
            (libc::MS_NOEXEC, ",noexec"),
        ] {
            if self.0 & bit != 0 {
                f.write_str(name)?;
            }
        }
        Ok(())
    }
}

/// Bind-mounts the file or directory `source` onto `path` inside `root`. An `O_PATH` descriptor is
/// sufficient.
///
/// If `recursive` is true, submounts are included and `flags` applies to all of them. In a user namespace,
/// `source` may contain mounts that were inherited from outside. A non-recursive bind of such a tree fails
/// with `EINVAL`.
pub fn bind(
    source: BorrowedFd<'_>,
    root: &ConfinedRootDir,
    path: impl AsRef<Path>,
    recursive: bool,
    flags: MountFlags,
) -> io::Result<()> {
    let path = path.as_ref();
    let target = root.open_with(path, OFlag::O_PATH, 0)?;
    bind_onto(source, target.as_fd(), (root, path), recursive, flags)
}

/// Like [`bind`], for a `target` that is the open descriptor of `path`.
fn bind_onto(
    source: BorrowedFd<'_>,
    target: BorrowedFd<'_>,
    (root, path): (&ConfinedRootDir, &Path),
    recursive: bool,
    flags: MountFlags,
) -> io::Result<()> {
    let tree = match syscalls::open_tree(source, recursive) {
        Err(e) if is_syscall_unavailable(&e) => {
            let mode = libc::MS_BIND | if recursive { libc::MS_REC } else { 0 };
            let from = at::proc_fd_path(source);
            syscalls::mount(Some(&from), &at::proc_fd_path(target), None, mode, None)?;
            return restrict(root, path, recursive, flags);
        }
        tree => tree?,
    };
    let restricted = if flags.is_empty() {
        Ok(())
    } else {
        syscalls::mount_setattr(tree.as_fd(), recursive, flags)
    };
    match restricted {
        Err(e) if is_syscall_unavailable(&e) => {
            syscalls::move_mount(tree.as_fd(), target)?;
            set_flags(tree.as_fd(), recursive, flags)
        }
        Err(e) => Err(e),
        Ok(()) => syscalls::move_mount(tree.as_fd(), target),
    }
}

/// Returns a detached, read-only bind mount of the host device at `path`, without submounts. Returns `None`
/// if the required system calls are unavailable, in which case [`bind_device`] can be used.
///
/// The device itself remains writable, because open(2) ignores the mount's read-only flag for devices. The
/// read-only flag only prevents a container from changing the mode and owner of the host's device file.
pub fn detached_device(path: &Path) -> io::Result<Option<OwnedFd>> {
    let tree = syscalls::open_tree_by_path(path.as_os_str())
        .and_then(|tree| syscalls::mount_setattr(tree.as_fd(), false, MountFlags::READ_ONLY).map(|()| tree));
    match tree {
        Err(e) if is_syscall_unavailable(&e) => Ok(None),
        tree => tree.map(Some),
    }
}

/// Attaches the detached mount `tree` over the entry `name` of `dir`, which must not be a symlink.
pub fn attach_at(tree: BorrowedFd<'_>, dir: &ConfinedRootDir, name: &Path) -> io::Result<()> {
    syscalls::move_mount_at(tree, dir.as_fd(), name.as_os_str())
}

/// Bind-mounts the device file `source` read-only onto the file `target`. The device itself stays writable,
/// but its mode and owner cannot be changed. `target` must be an open descriptor of the file `name` in `dir`.
pub fn bind_device(
    source: BorrowedFd<'_>,
    dir: &ConfinedRootDir,
    name: &Path,
    target: BorrowedFd<'_>,
) -> io::Result<()> {
    bind_onto(source, target, (dir, name), false, MountFlags::READ_ONLY)
}

/// Recursively bind-mounts the entry `name` of `dir` onto itself and adds `flags`, such as read-only, to the
/// new mounts.
pub fn restrict_subtree(dir: &ConfinedRootDir, name: &str, flags: MountFlags) -> io::Result<()> {
    let restricted = syscalls::open_subtree(dir.as_fd(), name.as_ref())
        .and_then(|tree| syscalls::mount_setattr(tree.as_fd(), true, flags).map(|()| tree));
    match restricted {
        Err(e) if is_syscall_unavailable(&e) => {
            let subtree = dir.open_with(name, OFlag::O_PATH, 0)?;
            bind(subtree.as_fd(), dir, name, true, flags)
        }
        tree => syscalls::move_mount_at(tree?.as_fd(), dir.as_fd(), name.as_ref()),
    }
}

/// Mounts a new file system of type `fs_type` on `path` inside `root`. `options` uses the syntax of `mount
/// -o`.
pub fn filesystem(
    fs_type: &str,
    root: &ConfinedRootDir,
    path: impl AsRef<Path>,
    flags: MountFlags,
    options: &OsStr,
) -> io::Result<()> {
    let opened;
    let target = if path.as_ref() == Path::new(".") {
        // The target directory is already open.
        root.as_fd()
    } else {
        opened = root.open_with(path, OFlag::O_PATH, 0)?;
        opened.as_fd()
    };
    let source = OsStr::new(fs_type);
    let result = syscalls::mount(
        Some(source),
        &at::proc_fd_path(target),
        Some(fs_type),
        flags.bits(),
        Some(options),
    );
    match result {
        // The `/proc/self/fd` path for `mount(2)` does not exist because `/proc` is not mounted. Use
        // fsopen(2) and move_mount(2) instead.
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let tree = syscalls::new_filesystem(fs_type, source, flags, options)
                .map_err(|new| if is_syscall_unavailable(&new) { e } else { new })?;
            syscalls::move_mount(tree.as_fd(), target)
        }
        result => result,
    }
}

/// Mounts an empty tmpfs with `nosuid,nodev`. `size` is in bytes and defaults to half of the RAM.
pub fn tmpfs(
    root: &ConfinedRootDir,
    path: impl AsRef<Path>,
    size: Option<u64>,
    mode: u32,
    uid: Option<u32>,
    gid: Option<u32>,
) -> io::Result<()> {
    let mut options = format!("mode={mode:o}");
    for (name, value) in [
        ("size", size),
        ("uid", uid.map(u64::from)),
        ("gid", gid.map(u64::from)),
    ] {
        if let Some(value) = value {
            options.push_str(&format!(",{name}={value}"));
        }
    }
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    filesystem("tmpfs", root, path, flags, OsStr::new(&options))
}

/// Mounts the procfs of the current PID namespace with `nosuid,nodev,noexec`.
///
/// In a user namespace, the kernel requires that another procfs is already mounted and that no mount hides
/// any part of it. Otherwise this fails with `EPERM`.
pub fn proc(root: &ConfinedRootDir, path: impl AsRef<Path>) -> io::Result<()> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    filesystem("proc", root, path, flags, OsStr::new(""))
}

/// Mounts a new devpts instance. New terminals belong to the group `tty_gid`. Pass `None` if that group does
/// not exist in the container.
pub fn devpts(root: &ConfinedRootDir, path: impl AsRef<Path>, tty_gid: Option<u32>) -> io::Result<()> {
    let mut options = "newinstance,ptmxmode=0666,mode=0620".to_string();
    if let Some(gid) = tty_gid {
        options.push_str(&format!(",gid={gid}"));
    }
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    filesystem("devpts", root, path, flags, OsStr::new(&options))
}

/// Mounts an overlayfs. `lower` lists the read-only layers, topmost first, and `upper` receives the changes.
/// `work` is an empty directory on the same file system as `upper`.
///
/// If `user_namespace` is true, overlay metadata is stored in `user.*` extended attributes (Linux 5.11).
pub fn overlay(
    root: &ConfinedRootDir,
    path: impl AsRef<Path>,
    lower: &[BorrowedFd<'_>],
    upper: BorrowedFd<'_>,
    work: BorrowedFd<'_>,
    user_namespace: bool,
) -> io::Result<()> {
    let extra_options = if user_namespace { ",userxattr" } else { "" };
    overlay_with(root, path, lower, upper, work, extra_options)
}

/// Mounts an overlayfs in a user namespace with the `volatile` option (Linux 5.10), so that `fsync` and
/// unmounting do not flush to disk. A crash may then corrupt the upper layer `upper`. Use this only if
/// `upper` is treated as incomplete until the caller commits it in a later step.
pub fn overlay_volatile(
    root: &ConfinedRootDir,
    path: impl AsRef<Path>,
    lower: &[BorrowedFd<'_>],
    upper: BorrowedFd<'_>,
    work: BorrowedFd<'_>,
) -> io::Result<()> {
    overlay_with(root, path, lower, upper, work, ",userxattr,volatile")
}

/// Creates a detached overlayfs mount like [`overlay`]. It is read-only without an upper and a work directory.
/// With `is_volatile`, the changes are never flushed to disk, as with [`overlay_volatile`]. The caller must be root
/// on the host.
pub fn detached_overlay(
    lower: &[BorrowedFd<'_>],
    upper_and_work: Option<[BorrowedFd<'_>; 2]>,
    is_volatile: bool,
) -> io::Result<OwnedFd> {
    let mut options = overlay_layer_options(lower, upper_and_work);
    if is_volatile {
        options.push(",volatile");
    } else if upper_and_work.is_some() {
        // Some kernels enable these features by default. The upper layer could then be neither copied nor read alone.
        options.push(",index=off,metacopy=off,redirect_dir=off");
    }
    detached_filesystem("overlay", MountFlags::empty(), &options)
}

fn overlay_with(
    root: &ConfinedRootDir,
    path: impl AsRef<Path>,
    lower: &[BorrowedFd<'_>],
    upper: BorrowedFd<'_>,
    work: BorrowedFd<'_>,
    extra_options: &str,
) -> io::Result<()> {
    let mut options = overlay_layer_options(lower, Some([upper, work]));
    options.push(extra_options);
    filesystem("overlay", root, path, MountFlags::empty(), &options)
}

fn overlay_layer_options(lower: &[BorrowedFd<'_>], upper_and_work: Option<[BorrowedFd<'_>; 2]>) -> OsString {
    // Pass `/proc/self/fd` paths, because the real paths may contain the separators `,` and `:` or exceed the
    // one-page limit on options.
    let mut options = OsString::from("lowerdir=");
    for (n, fd) in lower.iter().enumerate() {
        if n > 0 {
            options.push(":");
        }
        options.push(at::proc_fd_path(*fd));
    }
    if let Some([upper, work]) = upper_and_work {
        options.push(",upperdir=");
        options.push(at::proc_fd_path(upper));
        options.push(",workdir=");
        options.push(at::proc_fd_path(work));
    }
    options
}

/// Sets the propagation of all visible mounts to private, so that mount events are not shared with other
/// namespaces.
pub fn make_private() -> io::Result<()> {
    let root = OsStr::new("/");
    syscalls::mount(None, root, None, libc::MS_REC | libc::MS_PRIVATE, None)
}

/// Lazily unmounts `path` inside `root`. The mount is released once it is no longer in use.
pub fn umount(root: &ConfinedRootDir, path: impl AsRef<Path>) -> io::Result<()> {
    let target = root.open_with(path, OFlag::O_PATH, 0)?;
    syscalls::umount(&at::proc_fd_path(target.as_fd()))
}

/// Makes the whole file system at `path` inside `root` read-only, not just this mount of it. This flushes its
/// data and leaves it consistent on disk. Fails with `EBUSY` if a file is open for writing.
pub fn remount_read_only(root: &ConfinedRootDir, path: impl AsRef<Path>) -> io::Result<()> {
    let target = root.open_with(path, OFlag::O_PATH, 0)?;
    let flags = libc::MS_REMOUNT | libc::MS_RDONLY;
    syscalls::mount(None, &at::proc_fd_path(target.as_fd()), None, flags, None)
}

/// Makes `new_root` the root directory, unmounts the old root with all its submounts, and changes the working
/// directory to `/`. `new_root` must be a mount point in the current namespace, such as a bind mount.
pub fn pivot_root(new_root: BorrowedFd<'_>) -> io::Result<()> {
    nix::unistd::fchdir(new_root)?;
    // `pivot_root(".", ".")` mounts the old root on top of the new one. The old root is then unmounted
    // through `.`, so no temporary directory is needed for it.
    syscalls::pivot_root()?;
    syscalls::umount(OsStr::new("."))?;
    Ok(nix::unistd::chdir("/")?)
}

/// Adds `flags` to the mount that `mount(2)` has just created at `path`. The path is opened again to get a
/// descriptor for the new mount.
fn restrict(root: &ConfinedRootDir, path: &Path, recursive: bool, flags: MountFlags) -> io::Result<()> {
    if flags.is_empty() {
        return Ok(());
    }
    let top = root.open_with(path, OFlag::O_PATH, 0)?;
    set_flags(top.as_fd(), recursive, flags)
}

/// Returns whether `error` means that the kernel or an outer container runtime does not support the system
/// call.
///
/// Older runtimes return `EPERM` for unsupported calls, so `EPERM` counts too. If permission is really
/// denied, the caller's fallback fails as well and reports its own error.
fn is_syscall_unavailable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM))
}

fn c_string(text: &OsStr) -> io::Result<CString> {
    CString::new(text.as_bytes()).map_err(|_| Errno::EINVAL.into())
}

#[cfg(test)]
mod tests;
