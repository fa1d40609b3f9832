//! Thin wrappers around the mount-related system calls.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::ptr;

use nix::fcntl::AT_FDCWD;
use nix::mount::{MntFlags, MsFlags};

use super::{MountFlags, c_string};

// System call numbers and constants from `linux/mount.h`, which are the same on all supported architectures.
const SYS_OPEN_TREE: libc::c_long = 428;
const SYS_MOVE_MOUNT: libc::c_long = 429;
const SYS_FSOPEN: libc::c_long = 430;
const SYS_FSCONFIG: libc::c_long = 431;
const SYS_FSMOUNT: libc::c_long = 432;
const SYS_MOUNT_SETATTR: libc::c_long = 442;
const OPEN_TREE_CLONE: libc::c_uint = 1;
const OPEN_TREE_CLOEXEC: libc::c_uint = libc::O_CLOEXEC as libc::c_uint;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 0x4;
const MOVE_MOUNT_T_SYMLINKS: libc::c_uint = 0x10;
const MOVE_MOUNT_T_EMPTY_PATH: libc::c_uint = 0x40;
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_SET_FLAG: libc::c_uint = 0;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
const AT_EMPTY_PATH: libc::c_uint = libc::AT_EMPTY_PATH as libc::c_uint;
const AT_RECURSIVE: libc::c_uint = 0x8000;
const AT_SYMLINK_NOFOLLOW: libc::c_uint = libc::AT_SYMLINK_NOFOLLOW as libc::c_uint;
const EMPTY_PATH: &CStr = c"";

/// The kernel's `struct mount_attr` from `linux/mount.h`.
#[repr(C)]
struct KernelMountAttr {
    attr_set: u64,
    attr_clr: u64,
    propagation: u64,
    userns_fd: u64,
}

/// Calls `mount(2)`. Each `None` argument is passed as a null pointer.
pub fn mount(
    source: Option<&OsStr>,
    target: &OsStr,
    fs_type: Option<&str>,
    flags: u64,
    options: Option<&OsStr>,
) -> io::Result<()> {
    let source = source.map(c_string).transpose()?;
    let target = c_string(target)?;
    let fs_type = fs_type.map(|fs_type| c_string(OsStr::new(fs_type))).transpose()?;
    let options = options.map(c_string).transpose()?;
    let flags = MsFlags::from_bits_retain(flags as libc::c_ulong);
    Ok(nix::mount::mount(
        source.as_deref(),
        &*target,
        fs_type.as_deref(),
        flags,
        options.as_deref(),
    )?)
}

/// Calls `umount2(2)` with `MNT_DETACH`.
pub fn umount(target: &OsStr) -> io::Result<()> {
    Ok(nix::mount::umount2(&*c_string(target)?, MntFlags::MNT_DETACH)?)
}

/// Calls `pivot_root(".", ".")`.
pub fn pivot_root() -> io::Result<()> {
    Ok(nix::unistd::pivot_root(".", ".")?)
}

/// Creates a detached bind mount of `source` with `open_tree(2)`.
pub fn open_tree(source: BorrowedFd<'_>, recursive: bool) -> io::Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_EMPTY_PATH | recursive_flag(recursive);
    // SAFETY: the arguments are an open descriptor, a static NUL-terminated string and flags.
    let n = unsafe { libc::syscall(SYS_OPEN_TREE, source.as_raw_fd(), EMPTY_PATH.as_ptr(), flags) };
    to_owned_fd(n)
}

/// Creates a detached, non-recursive bind mount of `path`, following symlinks.
pub fn open_tree_by_path(path: &OsStr) -> io::Result<OwnedFd> {
    let path = c_string(path)?;
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC;
    // SAFETY: `path` is NUL-terminated and outlives the call. The other arguments are integers.
    let n = unsafe { libc::syscall(SYS_OPEN_TREE, libc::AT_FDCWD, path.as_ptr(), flags) };
    to_owned_fd(n)
}

/// Creates a detached, recursive bind mount of the entry `name` of `dir`, without following a symlink.
pub fn open_subtree(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
    let name = c_string(name)?;
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_SYMLINK_NOFOLLOW | AT_RECURSIVE;
    // SAFETY: `dir` is open, and `name` is NUL-terminated and outlives the call.
    let n = unsafe { libc::syscall(SYS_OPEN_TREE, dir.as_raw_fd(), name.as_ptr(), flags) };
    to_owned_fd(n)
}

/// Attaches the detached mount `tree` over the entry `name` of `dir`, without following a symlink.
pub fn move_mount_at(tree: BorrowedFd<'_>, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    attach(tree, dir, &c_string(name)?, 0)
}

/// Attaches the detached mount `tree` over the open file or directory `target`.
pub fn move_mount(tree: BorrowedFd<'_>, target: BorrowedFd<'_>) -> io::Result<()> {
    attach(tree, target, EMPTY_PATH, MOVE_MOUNT_T_EMPTY_PATH)
}

/// Attaches the detached mount `tree` over the path `target`, following symlinks.
pub fn move_mount_to_path(tree: BorrowedFd<'_>, target: &OsStr) -> io::Result<()> {
    attach(tree, AT_FDCWD, &c_string(target)?, MOVE_MOUNT_T_SYMLINKS)
}

/// Calls `move_mount(2)`. `target_flags` control the lookup of `path` in `dir`.
fn attach(
    tree: BorrowedFd<'_>,
    dir: BorrowedFd<'_>,
    path: &CStr,
    target_flags: libc::c_uint,
) -> io::Result<()> {
    // SAFETY: both paths are NUL-terminated and outlive the call.
    let n = unsafe {
        libc::syscall(
            SYS_MOVE_MOUNT,
            tree.as_raw_fd(),
            EMPTY_PATH.as_ptr(),
            dir.as_raw_fd(),
            path.as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH | target_flags,
        )
    };
    check(n).map(drop)
}

/// Adds `flags` to the mount whose root is `fd`, and to its submounts if `recursive` is true.
pub fn mount_setattr(fd: BorrowedFd<'_>, recursive: bool, flags: MountFlags) -> io::Result<()> {
    set_attributes(fd, recursive, flags, 0)
}

/// Adds `flags` to the mount whose root is `fd` and to all its submounts, and sets their propagation to
/// private.
pub fn make_private(fd: BorrowedFd<'_>, flags: MountFlags) -> io::Result<()> {
    set_attributes(fd, true, flags, libc::MS_PRIVATE)
}

fn set_attributes(
    fd: BorrowedFd<'_>,
    recursive: bool,
    flags: MountFlags,
    propagation: u64,
) -> io::Result<()> {
    let attr = KernelMountAttr {
        attr_set: flags.bits(),
        attr_clr: 0,
        propagation,
        userns_fd: 0,
    };
    // SAFETY: `attr` has the kernel's layout and the size that is passed, and it outlives the call.
    let n = unsafe {
        libc::syscall(
            SYS_MOUNT_SETATTR,
            fd.as_raw_fd(),
            EMPTY_PATH.as_ptr(),
            AT_EMPTY_PATH | recursive_flag(recursive),
            &attr as *const KernelMountAttr,
            std::mem::size_of::<KernelMountAttr>(),
        )
    };
    check(n).map(drop)
}

/// Creates a detached mount of a new file system. `source` is a device path, or an arbitrary string if the
/// file system needs no device.
pub fn new_filesystem(
    fs_type: &str,
    source: &OsStr,
    flags: MountFlags,
    options: &OsStr,
) -> io::Result<OwnedFd> {
    let name = c_string(OsStr::new(fs_type))?;
    // SAFETY: `name` is NUL-terminated and outlives the call.
    let context = to_owned_fd(unsafe { libc::syscall(SYS_FSOPEN, name.as_ptr(), FSOPEN_CLOEXEC) })?;
    let context = context.as_fd();
    fsconfig(
        context,
        FSCONFIG_SET_STRING,
        Some("source".as_ref()),
        Some(source),
    )?;
    for option in options.as_bytes().split(|b| *b == b',').filter(|o| !o.is_empty()) {
        match option.iter().position(|b| *b == b'=') {
            Some(at) => {
                let (key, value) = option.split_at(at);
                let value = OsStr::from_bytes(value.get(1..).unwrap_or_default());
                fsconfig(
                    context,
                    FSCONFIG_SET_STRING,
                    Some(OsStr::from_bytes(key)),
                    Some(value),
                )?;
            }
            None => fsconfig(context, FSCONFIG_SET_FLAG, Some(OsStr::from_bytes(option)), None)?,
        }
    }
    fsconfig(context, FSCONFIG_CMD_CREATE, None, None)?;
    // SAFETY: the arguments are an open descriptor and integers.
    let n = unsafe {
        libc::syscall(
            SYS_FSMOUNT,
            context.as_raw_fd(),
            FSMOUNT_CLOEXEC,
            flags.bits() as u32,
        )
    };
    to_owned_fd(n)
}

fn fsconfig(
    context: BorrowedFd<'_>,
    command: libc::c_uint,
    key: Option<&OsStr>,
    value: Option<&OsStr>,
) -> io::Result<()> {
    let key = key.map(c_string).transpose()?;
    let value = value.map(c_string).transpose()?;
    let pointer = |text: &Option<std::ffi::CString>| text.as_ref().map_or(ptr::null(), |text| text.as_ptr());
    // SAFETY: pointers are null or NUL-terminated strings that outlive the call.
    let n = unsafe {
        libc::syscall(
            SYS_FSCONFIG,
            context.as_raw_fd(),
            command,
            pointer(&key),
            pointer(&value),
            0,
        )
    };
    check(n).map(drop)
}

fn recursive_flag(recursive: bool) -> libc::c_uint {
    if recursive { AT_RECURSIVE } else { 0 }
}

fn check(n: libc::c_long) -> io::Result<libc::c_long> {
    match n {
        -1 => Err(io::Error::last_os_error()),
        n => Ok(n),
    }
}

fn to_owned_fd(n: libc::c_long) -> io::Result<OwnedFd> {
    let fd = check(n)?;
    // SAFETY: the system call succeeded, so `fd` is a new descriptor with no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) })
}
