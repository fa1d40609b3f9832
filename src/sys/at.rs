//! Wrappers for the `*at` system calls, which operate on entries of an open directory. They never follow a
//! symlink in the last path component.
//!
//! `name` is always a single path component, or `.` for the directory itself. The caller resolves the parent
//! directories.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{Mode, SFlag, UtimensatFlags};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, UnlinkatFlags};

use crate::fs::{FileKind, FileStatMetadata, FileTimestamp};

/// System call number of `fchmodat2` (Linux 6.6), which is the same on every architecture.
const SYS_FCHMODAT2: libc::c_long = 452;

/// The name and file type of a directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedDirEntry {
    /// The file name, a single path component.
    pub name: OsString,
    /// The type of the entry itself. Symlinks are not followed.
    pub kind: FileKind,
}

/// Opens `name` with `flags` plus `O_NOFOLLOW | O_CLOEXEC`. `mode` is used only with `O_CREAT`.
pub fn open(dir: BorrowedFd<'_>, name: &OsStr, flags: OFlag, mode: u32) -> io::Result<OwnedFd> {
    let flags = flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(nix::fcntl::openat(dir, name, flags, permission_bits(mode))?)
}

/// Opens a subdirectory for reading its entries.
pub fn open_dir(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
    open(dir, name, OFlag::O_RDONLY | OFlag::O_DIRECTORY, 0)
}

/// Returns the metadata of `name` without following a symlink.
pub fn stat(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<FileStatMetadata> {
    let stat = nix::sys::stat::fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
    Ok(FileStatMetadata::from(stat))
}

/// Returns the metadata of an open file. An `O_PATH` descriptor is sufficient.
pub fn fstat(fd: BorrowedFd<'_>) -> io::Result<FileStatMetadata> {
    Ok(FileStatMetadata::from(nix::sys::stat::fstat(fd)?))
}

/// Creates a directory. The process's umask applies to `mode`.
pub fn mkdir(dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> io::Result<()> {
    Ok(nix::sys::stat::mkdirat(dir, name, permission_bits(mode))?)
}

/// Creates a FIFO, socket, device or empty file. `mode` includes the file type bits (`S_IFMT`), and the umask
/// applies.
pub fn mknod(dir: BorrowedFd<'_>, name: &OsStr, mode: u32, dev: u64) -> io::Result<()> {
    let kind = SFlag::from_bits_truncate(mode & libc::S_IFMT);
    Ok(nix::sys::stat::mknodat(
        dir,
        name,
        kind,
        permission_bits(mode),
        dev,
    )?)
}

/// Creates a symlink that points to `target`.
pub fn symlink(target: &OsStr, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    Ok(nix::unistd::symlinkat(target, dir, name)?)
}

/// Returns the target of a symlink. If `name` is empty, `dir` itself must be a symlink opened with `O_PATH`.
pub fn read_link(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<OsString> {
    Ok(nix::fcntl::readlinkat(dir, name)?)
}

/// Creates a hard link. If `from` is a symlink, the link refers to the symlink itself.
pub fn hard_link(
    from_dir: BorrowedFd<'_>,
    from: &OsStr,
    to_dir: BorrowedFd<'_>,
    to: &OsStr,
) -> io::Result<()> {
    Ok(nix::unistd::linkat(from_dir, from, to_dir, to, AtFlags::empty())?)
}

/// Renames an entry, replacing an existing destination as `rename(2)` does.
pub fn rename(from_dir: BorrowedFd<'_>, from: &OsStr, to_dir: BorrowedFd<'_>, to: &OsStr) -> io::Result<()> {
    Ok(nix::fcntl::renameat(from_dir, from, to_dir, to)?)
}

/// Renames an entry. Fails with `EEXIST` if the destination exists. That check is not atomic on a file system
/// without `RENAME_NOREPLACE`.
pub fn rename_new(
    from_dir: BorrowedFd<'_>,
    from: &OsStr,
    to_dir: BorrowedFd<'_>,
    to: &OsStr,
) -> io::Result<()> {
    match nix::fcntl::renameat2(
        from_dir,
        from,
        to_dir,
        to,
        nix::fcntl::RenameFlags::RENAME_NOREPLACE,
    ) {
        Err(Errno::EINVAL | Errno::ENOSYS) if stat(to_dir, to).is_ok() => Err(Errno::EEXIST.into()),
        Err(Errno::EINVAL | Errno::ENOSYS) => rename(from_dir, from, to_dir, to),
        result => Ok(result?),
    }
}

/// Removes an entry that is not a directory.
pub fn unlink(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    Ok(nix::unistd::unlinkat(dir, name, UnlinkatFlags::NoRemoveDir)?)
}

/// Removes an empty directory.
pub fn rmdir(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    Ok(nix::unistd::unlinkat(dir, name, UnlinkatFlags::RemoveDir)?)
}

/// Changes the owner and group. An ID of `None` is left unchanged. The kernel clears the setuid and setgid
/// bits of files.
pub fn chown(dir: BorrowedFd<'_>, name: &OsStr, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    let (uid, gid) = (uid.map(Uid::from_raw), gid.map(Gid::from_raw));
    Ok(nix::unistd::fchownat(
        dir,
        name,
        uid,
        gid,
        AtFlags::AT_SYMLINK_NOFOLLOW,
    )?)
}

/// Sets the access and modification times.
pub fn set_times(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    atime: FileTimestamp,
    mtime: FileTimestamp,
) -> io::Result<()> {
    Ok(nix::sys::stat::utimensat(
        dir,
        name,
        &TimeSpec::new(atime.sec, atime.nsec.into()),
        &TimeSpec::new(mtime.sec, mtime.nsec.into()),
        UtimensatFlags::NoFollowSymlink,
    )?)
}

/// Sets the 12 permission bits. Fails with `EOPNOTSUPP` for a symlink.
pub fn chmod(dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> io::Result<()> {
    static FCHMODAT2_UNSUPPORTED: AtomicBool = AtomicBool::new(false);
    if !FCHMODAT2_UNSUPPORTED.load(Ordering::Relaxed) {
        match fchmodat2(dir, name, mode) {
            Err(e) if e.raw_os_error() == Some(libc::ENOSYS) => {
                FCHMODAT2_UNSUPPORTED.store(true, Ordering::Relaxed)
            }
            // Older container runtimes return `EPERM` for unknown system calls, so fall back to `fchmodat`.
            Err(e) if e.raw_os_error() == Some(libc::EPERM) => {}
            result => return result,
        }
    }
    let file = open(dir, name, OFlag::O_PATH, 0)?;
    if fstat(file.as_fd())?.kind() == FileKind::Symlink {
        return Err(Errno::EOPNOTSUPP.into());
    }
    Ok(nix::sys::stat::fchmodat(
        nix::fcntl::AT_FDCWD,
        &*proc_fd_path(file.as_fd()),
        permission_bits(mode),
        nix::sys::stat::FchmodatFlags::FollowSymlink,
    )?)
}

/// Returns the entries of `dir` in file system order, excluding `.` and `..`. The descriptor must be open for
/// reading and positioned at the start.
pub fn list(dir: BorrowedFd<'_>) -> io::Result<Vec<TypedDirEntry>> {
    let mut entries = Vec::new();
    let mut buffer = vec![0u8; 32 * 1024];
    loop {
        let size = getdents(dir, &mut buffer)?;
        if size == 0 {
            return Ok(entries);
        }
        let mut rest = buffer.get(..size).unwrap_or_default();
        while let Some((name, kind, length)) = parse_entry(rest) {
            if name != "." && name != ".." {
                let kind = match kind {
                    Some(kind) => kind,
                    None => stat(dir, name)?.kind(),
                };
                entries.push(TypedDirEntry {
                    name: name.to_os_string(),
                    kind,
                });
            }
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

/// Calls `visit` with every file name in `dir`, including `.` and `..`. The caller supplies `buffer` so that
/// it can be reused. The descriptor must be open for reading and positioned at the start (see [`rewind`]).
pub fn for_each_name(dir: BorrowedFd<'_>, buffer: &mut [u8], mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    loop {
        let size = getdents(dir, buffer)?;
        if size == 0 {
            return Ok(());
        }
        let mut rest = buffer.get(..size).unwrap_or_default();
        while let Some((entry_name, _, length)) = parse_entry(rest) {
            visit(entry_name.as_bytes());
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

/// Resets the offset of `dir`, so that the next listing starts at the first entry.
pub fn rewind(dir: BorrowedFd<'_>) -> io::Result<()> {
    nix::unistd::lseek(dir, 0, nix::unistd::Whence::SeekSet)?;
    Ok(())
}

/// Returns the path `/proc/self/fd/N`, for passing an open file to system calls that only accept paths.
pub fn proc_fd_path(fd: BorrowedFd<'_>) -> OsString {
    OsString::from(format!("/proc/self/fd/{}", fd.as_raw_fd()))
}

/// Parses the first `struct linux_dirent64` in `buffer`. Returns the name, the file type if known, and the
/// record length.
///
/// The layout is: u64 inode, u64 offset, u16 length, u8 type, name, NUL, padding.
fn parse_entry(buffer: &[u8]) -> Option<(&OsStr, Option<FileKind>, usize)> {
    let length = usize::from(u16::from_ne_bytes([*buffer.get(16)?, *buffer.get(17)?]));
    let kind = FileKind::from_dirent(*buffer.get(18)?);
    let name = buffer.get(19..length)?;
    let end = name.iter().position(|b| *b == 0)?;
    Some((OsStr::from_bytes(name.get(..end)?), kind, length))
}

fn getdents(dir: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the kernel writes at most `buffer.len()` bytes into the buffer.
    let n = unsafe {
        libc::syscall(
            libc::SYS_getdents64,
            dir.as_raw_fd(),
            buffer.as_mut_ptr(),
            buffer.len(),
        )
    };
    usize::try_from(n).map_err(|_| io::Error::last_os_error())
}

fn fchmodat2(dir: BorrowedFd<'_>, name: &OsStr, mode: u32) -> io::Result<()> {
    let name = std::ffi::CString::new(name.as_bytes())?;
    // SAFETY: the name is NUL-terminated and outlives the call.
    let n = unsafe {
        libc::syscall(
            SYS_FCHMODAT2,
            dir.as_raw_fd(),
            name.as_ptr(),
            mode & 0o7777,
            libc::AT_SYMLINK_NOFOLLOW,
        )
    };
    match n {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn permission_bits(mode: u32) -> Mode {
    Mode::from_bits_truncate(mode & 0o7777)
}
