//! File system utilities: metadata, locking, atomic replacement, and copying and removing directory trees.
//!
//! Tree operations use directory descriptors, one level at a time. Symlinks therefore cannot escape the tree,
//! and deep or long paths cannot overflow the stack or exceed `PATH_MAX`.

pub mod acl;
pub mod btrfs;
mod copy;
pub(crate) mod dir_stack;
pub mod identity;
pub mod lock;
mod remove;
pub mod replace;
mod scratch;
pub mod space;
pub(crate) mod statx;
pub mod walk;
pub mod xattr;

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub use copy::{
    CopyFilterCallback, CopyFilterDecision, CopyPermissionPolicy, DirTreeCopyOptions, DirTreeCopyStats,
    FileCopyMethod, copy_selected, copy_tree, next_data_range, read_xattrs, supports_reflink,
};
pub use dir_stack::DirTraversalStack;
pub use identity::{InodeAndBirthTime, identity};
pub use lock::{FileLock, lock, lock_file, lock_waiting, try_lock_file};
pub use remove::{force_remove_at, remove_at, remove_contents, remove_tree};
pub use replace::{replace, replace_owned, replace_symlink, replace_symlink_at};
pub use scratch::LockedTempDir;
pub use space::{FileSystemSpace, space};
pub use walk::{DirWalkEntry, DirWalkEvent, for_each_entry, walk};

/// The type of a file, such as regular file, directory or symlink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A Unix socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
    /// A file type that this program does not recognize.
    Unknown,
}

impl FileKind {
    /// Extracts the file type from `st_mode`.
    pub fn from_mode(mode: u32) -> FileKind {
        match mode & libc::S_IFMT {
            libc::S_IFREG => FileKind::File,
            libc::S_IFDIR => FileKind::Dir,
            libc::S_IFLNK => FileKind::Symlink,
            libc::S_IFIFO => FileKind::Fifo,
            libc::S_IFSOCK => FileKind::Socket,
            libc::S_IFCHR => FileKind::CharDevice,
            libc::S_IFBLK => FileKind::BlockDevice,
            _ => FileKind::Unknown,
        }
    }

    /// Converts the `d_type` of a directory entry. Returns `None` if the file system does not report the
    /// type.
    pub fn from_dirent(kind: u8) -> Option<FileKind> {
        match kind {
            libc::DT_UNKNOWN => None,
            // `d_type` equals the file type bits of `st_mode`, shifted right by 12.
            kind => Some(FileKind::from_mode(u32::from(kind) << 12)),
        }
    }
}

/// A file timestamp with nanosecond resolution.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileTimestamp {
    /// Seconds since the Unix epoch.
    pub sec: i64,
    /// Fractional part in nanoseconds, below 1,000,000,000.
    pub nsec: u32,
}

/// File metadata, as returned by `stat(2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStatMetadata {
    /// The file type and the 12 permission bits.
    pub mode: u32,
    /// The owner's UID in the current user namespace.
    pub uid: u32,
    /// The GID in the current user namespace.
    pub gid: u32,
    /// Size in bytes. For a symlink, the length of its target path.
    pub size: u64,
    /// Allocated space in 512-byte units.
    pub blocks: u64,
    /// Time of the last content modification.
    pub mtime: FileTimestamp,
    /// Time of the last access.
    pub atime: FileTimestamp,
    /// Time of the last change to the content or metadata. It cannot be set explicitly.
    pub ctime: FileTimestamp,
    /// Number of the device that contains the file.
    pub dev: u64,
    /// The inode number.
    pub ino: u64,
    /// Number of hard links.
    pub nlink: u64,
    /// For a device file, the number of the device that it represents.
    pub rdev: u64,
}

impl FileStatMetadata {
    /// Returns the file type.
    pub fn kind(&self) -> FileKind {
        FileKind::from_mode(self.mode)
    }

    /// Returns the 12 permission bits, including setuid, setgid and sticky.
    pub fn permissions(&self) -> u32 {
        self.mode & 0o7777
    }

    /// Returns whether both values refer to the same inode on the same device.
    pub fn same_file(&self, other: &FileStatMetadata) -> bool {
        (self.dev, self.ino) == (other.dev, other.ino)
    }
}

// The field widths of `libc::stat` differ between architectures.
#[allow(clippy::useless_conversion, clippy::unnecessary_cast)]
impl From<libc::stat> for FileStatMetadata {
    fn from(s: libc::stat) -> FileStatMetadata {
        FileStatMetadata {
            mode: s.st_mode,
            uid: s.st_uid,
            gid: s.st_gid,
            size: s.st_size as u64,
            blocks: s.st_blocks as u64,
            mtime: FileTimestamp {
                sec: s.st_mtime,
                nsec: s.st_mtime_nsec as u32,
            },
            atime: FileTimestamp {
                sec: s.st_atime,
                nsec: s.st_atime_nsec as u32,
            },
            ctime: FileTimestamp {
                sec: s.st_ctime,
                nsec: s.st_ctime_nsec as u32,
            },
            dev: s.st_dev as u64,
            ino: s.st_ino as u64,
            nlink: s.st_nlink as u64,
            rdev: s.st_rdev as u64,
        }
    }
}

/// Removes a byte range from `file` and shifts the following data down (`FALLOC_FL_COLLAPSE_RANGE` in
/// fallocate(2)). Concurrent appends are not lost.
///
/// Fails with `Unsupported` on most file systems other than ext4 and XFS. Fails with `InvalidInput` if the
/// range is not block-aligned or reaches the end of the file.
pub fn collapse_range(file: std::os::fd::BorrowedFd<'_>, offset: u64, length: u64) -> io::Result<()> {
    fallocate(
        file,
        nix::fcntl::FallocateFlags::FALLOC_FL_COLLAPSE_RANGE,
        offset,
        length,
    )
}

/// Deallocates a byte range of `file` without changing its size (`FALLOC_FL_PUNCH_HOLE`). Fails with
/// `Unsupported` on the few file systems that lack this operation.
pub fn punch_hole(file: std::os::fd::BorrowedFd<'_>, offset: u64, length: u64) -> io::Result<()> {
    use nix::fcntl::FallocateFlags;
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    fallocate(file, flags, offset, length)
}

fn fallocate(
    file: std::os::fd::BorrowedFd<'_>,
    flags: nix::fcntl::FallocateFlags,
    offset: u64,
    length: u64,
) -> io::Result<()> {
    let to_off_t =
        |n: u64| libc::off_t::try_from(n).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput));
    let result = nix::fcntl::fallocate(file, flags, to_off_t(offset)?, to_off_t(length)?);
    result.map_err(|errno| match errno {
        nix::errno::Errno::EOPNOTSUPP => io::ErrorKind::Unsupported.into(),
        other => other.into(),
    })
}

/// Prefixes the message of `error` with `verb` (the failed operation) and `path`. The `ErrorKind` is
/// preserved. Of a very long path, only the end is shown.
pub fn with_path_context(error: io::Error, verb: &str, path: &Path) -> io::Error {
    const MAX_SHOWN_PATH_BYTES: usize = 300;
    let bytes = path.as_os_str().as_bytes();
    let text = match bytes
        .len()
        .checked_sub(MAX_SHOWN_PATH_BYTES)
        .and_then(|start| bytes.get(start..))
    {
        Some(end) => format!("failed to {verb} …{:?}: {error}", OsStr::from_bytes(end)),
        None => format!("failed to {verb} {path:?}: {error}"),
    };
    io::Error::new(error.kind(), text)
}

/// Reads a file that is usually small, without querying its size first.
pub fn read_small(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    const BUFFER_BYTES: usize = 4096;
    let mut data = vec![0; BUFFER_BYTES];
    let mut file = std::fs::File::open(path)?;
    let first = file.read(&mut data)?;
    data.truncate(first);
    // Continue reading only if the first read filled more than half the buffer. A short read alone does not
    // prove the end of the file, because files in `/proc` and `/sys` return less data when the next line does
    // not fit.
    if first > BUFFER_BYTES / 2 {
        file.read_to_end(&mut data)?;
    }
    Ok(data)
}

/// Opens the parent directory of the host path `path` and returns it with the file name, for use with the
/// `*at` system calls.
///
/// Fails if `path` has no file name or the directory cannot be opened.
pub fn open_parent(path: &Path) -> io::Result<(crate::path::ConfinedRootDir, &OsStr)> {
    let invalid = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            "the path does not end with a file name",
        )
    };
    let name = path.file_name().ok_or_else(invalid)?;
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    Ok((crate::path::ConfinedRootDir::open(parent)?, name))
}
