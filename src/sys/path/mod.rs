//! Path resolution that cannot escape a directory. Files in images, archives, volumes and containers are
//! accessed only through a `ConfinedRootDir`.
//!
//! Paths are resolved relative to a directory descriptor, using `openat2(2)` with `RESOLVE_IN_ROOT |
//! RESOLVE_NO_MAGICLINKS`. If the kernel or an enclosing container runtime does not support that call, the
//! path is resolved one component at a time instead. No check relies on the path string, so a concurrently
//! swapped symlink cannot cause an escape.

mod containment;
mod symlinks;
mod walk;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag};
use nix::sys::stat::Mode;

use crate::at;
pub use crate::at::TypedDirEntry;
use crate::fs::{FileKind, FileStatMetadata, FileTimestamp};
pub use containment::is_escape_error;

/// Maximum path length in bytes that the kernel accepts, including the NUL terminator.
const PATH_MAX: usize = 4096;
/// Maximum number of `openat2` attempts before the path is resolved one component at a time in userspace. The
/// call is retried because concurrent renames make it fail with `EAGAIN`.
const MAX_OPENAT2_ATTEMPTS: u32 = 32;

/// A directory that acts as `/` for every path passed to its methods. `/x` and `x` are equivalent, `..`
/// cannot escape, and absolute symlinks resolve from this directory.
///
/// Creation modes are subject to the process's umask. Use `chmod` to set an exact mode. Unless a method says
/// otherwise, a symlink in the last path component is not followed. Symlinks in earlier components are
/// followed within the root.
#[derive(Debug)]
pub struct ConfinedRootDir {
    fd: OwnedFd,
    path: PathBuf,
}

/// A resolved path, split into an open parent directory and a file name, for use with the `*at` system calls.
pub struct ParentDirAndName<'a> {
    dir: ParentDirFd<'a>,
    /// Last component of the path, or `.` if the path does not end in a file name.
    pub name: &'a OsStr,
}

enum ParentDirFd<'a> {
    Root(BorrowedFd<'a>),
    Subdirectory(OwnedFd),
}

impl ParentDirAndName<'_> {
    /// Returns the directory that contains the entry.
    pub fn dir(&self) -> BorrowedFd<'_> {
        match &self.dir {
            ParentDirFd::Root(fd) => *fd,
            ParentDirFd::Subdirectory(fd) => fd.as_fd(),
        }
    }
}

impl ConfinedRootDir {
    /// Opens the host directory `path`, following symlinks. All paths passed to the returned value are
    /// confined to this directory.
    pub fn open(path: impl AsRef<Path>) -> io::Result<ConfinedRootDir> {
        let path = path.as_ref();
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(ConfinedRootDir {
            fd: nix::fcntl::open(path, flags, Mode::empty())?,
            path: path.to_path_buf(),
        })
    }

    /// Wraps an open directory descriptor (`O_PATH` is sufficient). `path` is used only in messages.
    pub fn from_fd(fd: OwnedFd, path: PathBuf) -> ConfinedRootDir {
        ConfinedRootDir { fd, path }
    }

    /// Returns the path with which this directory was opened, for use in messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a second handle to the same directory.
    pub fn try_clone(&self) -> io::Result<ConfinedRootDir> {
        Ok(ConfinedRootDir {
            fd: self.fd.try_clone()?,
            path: self.path.clone(),
        })
    }

    /// Opens the subdirectory `path` as a new `ConfinedRootDir`, which confines paths to that subdirectory.
    pub fn subroot(&self, path: impl AsRef<Path>) -> io::Result<ConfinedRootDir> {
        let path = path.as_ref();
        Ok(ConfinedRootDir {
            fd: self.open_dir(path)?,
            path: self.path.join(path.strip_prefix("/").unwrap_or(path)),
        })
    }

    /// Opens `path` with the given `openat(2)` flags plus `O_CLOEXEC`. Symlinks are followed within the root
    /// unless `O_NOFOLLOW` is set.
    pub fn open_with(&self, path: impl AsRef<Path>, flags: OFlag, mode: u32) -> io::Result<OwnedFd> {
        let path = trim_trailing_slashes(path.as_ref());
        let flags = flags | OFlag::O_CLOEXEC;
        match self.openat2(path, flags, mode) {
            Some(result) => result,
            None => walk::open(self.fd.as_fd(), path, flags, mode),
        }
    }

    /// Opens a directory with `O_PATH`, following symlinks.
    pub fn open_dir(&self, path: impl AsRef<Path>) -> io::Result<OwnedFd> {
        self.open_with(path, OFlag::O_PATH | OFlag::O_DIRECTORY, 0)
    }

    /// Opens a regular file for reading, following symlinks. Other file types, such as FIFOs, are rejected
    /// without blocking.
    pub fn open_read(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        require_regular_file(self.open_with(path, flags, 0)?)
    }

    /// Creates or truncates a regular file and opens it for writing. Follows symlinks, including dangling
    /// ones.
    pub fn create(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let fd = self
            .open_with(path, flags, mode)
            .map_err(|e| match e.raw_os_error() {
                Some(libc::ENXIO) => not_regular_file_error(),
                _ => e,
            })?;
        let file = require_regular_file(fd)?;
        file.set_len(0)?;
        Ok(file)
    }

    /// Creates a new file. Fails if `path` exists, even as a dangling symlink.
    pub fn create_new(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
        let entry = self.resolve_parent(path.as_ref())?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
        Ok(File::from(at::open(entry.dir(), entry.name, flags, mode)?))
    }

    /// Returns the metadata of `path`, following symlinks.
    pub fn stat(&self, path: impl AsRef<Path>) -> io::Result<FileStatMetadata> {
        at::fstat(self.open_with(path, OFlag::O_PATH, 0)?.as_fd())
    }

    /// Returns the metadata of `path` without following a final symlink.
    pub fn lstat(&self, path: impl AsRef<Path>) -> io::Result<FileStatMetadata> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::stat(entry.dir(), entry.name)
    }

    /// Returns `true` if `path` exists, even as a dangling symlink. Returns `false` on any error.
    pub fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.lstat(path).is_ok()
    }

    /// Returns the target of a symlink.
    pub fn read_link(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let entry = self.resolve_parent(path.as_ref())?;
        Ok(PathBuf::from(at::read_link(entry.dir(), entry.name)?))
    }

    /// Lists a directory in file system order, following symlinks.
    pub fn read_dir(&self, path: impl AsRef<Path>) -> io::Result<Vec<TypedDirEntry>> {
        let dir = self.open_with(path, OFlag::O_RDONLY | OFlag::O_DIRECTORY, 0)?;
        at::list(dir.as_fd())
    }

    /// Creates a directory. Fails with `EEXIST` if `path` exists.
    pub fn mkdir(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::mkdir(entry.dir(), entry.name, mode)
    }

    /// Creates a directory and its missing parents, all with `mode`. Existing directories and symlinks to
    /// directories are left unchanged.
    pub fn mkdir_all(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        let path = trim_trailing_slashes(path.as_ref());
        match self.mkdir(path, mode) {
            Ok(()) => return Ok(()),
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => {}
            Err(e) => return self.check_is_dir(path).or(Err(e)),
        }
        let mut prefix = PathBuf::new();
        for part in path.components() {
            prefix.push(part);
            if let Err(e) = self.mkdir(&prefix, mode) {
                self.check_is_dir(&prefix).or(Err(e))?;
            }
        }
        Ok(())
    }

    /// Creates a symlink at `path` that points to `target`.
    pub fn symlink(&self, target: impl AsRef<Path>, path: impl AsRef<Path>) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::symlink(target.as_ref().as_os_str(), entry.dir(), entry.name)
    }

    /// Creates a hard link to `existing` at `path`. If `existing` is a symlink, the symlink itself is linked.
    pub fn hard_link(&self, existing: impl AsRef<Path>, path: impl AsRef<Path>) -> io::Result<()> {
        let from = self.resolve_parent(existing.as_ref())?;
        let to = self.resolve_parent(path.as_ref())?;
        at::hard_link(from.dir(), from.name, to.dir(), to.name)
    }

    /// Renames `from` to `to`, replacing any existing entry as `rename(2)` does.
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = self.resolve_parent(from.as_ref())?;
        let to = self.resolve_parent(to.as_ref())?;
        at::rename(from.dir(), from.name, to.dir(), to.name)
    }

    /// Renames `from` to `to`, which must not exist. See [`at::rename_new`].
    pub fn rename_new(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = self.resolve_parent(from.as_ref())?;
        let to = self.resolve_parent(to.as_ref())?;
        at::rename_new(from.dir(), from.name, to.dir(), to.name)
    }

    /// Removes an entry that is not a directory.
    pub fn unlink(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::unlink(entry.dir(), entry.name)
    }

    /// Removes an empty directory.
    pub fn rmdir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::rmdir(entry.dir(), entry.name)
    }

    /// Removes `path` recursively without following symlinks. Succeeds if `path` does not exist. If `path` is
    /// the root itself, only its contents are removed.
    pub fn remove_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        match self.resolve_parent(path.as_ref()) {
            Ok(entry) if entry.name == "." => crate::fs::remove_contents(entry.dir()),
            Ok(entry) => crate::fs::remove_at(entry.dir(), entry.name),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(e) => Err(e),
        }
    }

    /// Changes the owner and group. The kernel clears a file's setuid and setgid bits on `chown`, so set the
    /// mode afterwards.
    pub fn chown(&self, path: impl AsRef<Path>, uid: u32, gid: u32) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::chown(entry.dir(), entry.name, Some(uid), Some(gid))
    }

    /// Sets all 12 mode bits, ignoring the umask. Fails with `EOPNOTSUPP` on a symlink.
    pub fn chmod(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::chmod(entry.dir(), entry.name, mode)
    }

    /// Sets the access and modification times.
    pub fn set_times(
        &self,
        path: impl AsRef<Path>,
        atime: FileTimestamp,
        mtime: FileTimestamp,
    ) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::set_times(entry.dir(), entry.name, atime, mtime)
    }

    /// Returns the value of an extended attribute, or `None` if it is not set.
    pub fn get_xattr(&self, path: impl AsRef<Path>, name: &OsStr) -> io::Result<Option<Vec<u8>>> {
        let entry = self.resolve_parent(path.as_ref())?;
        let file = at::open(entry.dir(), entry.name, OFlag::O_PATH, 0)?;
        crate::fs::xattr::get(file.as_fd(), name)
    }

    /// Sets an extended attribute.
    pub fn set_xattr(&self, path: impl AsRef<Path>, name: &OsStr, value: &[u8]) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        let file = at::open(entry.dir(), entry.name, OFlag::O_PATH, 0)?;
        crate::fs::xattr::set(file.as_fd(), name, value)
    }

    /// Creates a FIFO, socket or device node. `mode` must include the file type bits (`S_IFMT`).
    pub fn mknod(&self, path: impl AsRef<Path>, mode: u32, dev: u64) -> io::Result<()> {
        let entry = self.resolve_parent(path.as_ref())?;
        at::mknod(entry.dir(), entry.name, mode, dev)
    }

    /// Resolves all but the last component of `path` and returns the parent directory with the file name.
    pub fn resolve_parent<'a>(&'a self, path: &'a Path) -> io::Result<ParentDirAndName<'a>> {
        let path = trim_trailing_slashes(path);
        let bytes = path.as_os_str().as_bytes();
        let split = bytes.iter().rposition(|b| *b == b'/').map_or(0, |at| at + 1);
        let (parent, name) = bytes.split_at(split);
        let (parent, name) = match name {
            b"" | b"." | b".." => (bytes, OsStr::new(".")),
            name => (parent, OsStr::from_bytes(name)),
        };
        let dir = match parent {
            b"" | b"." | b"/" => ParentDirFd::Root(self.fd.as_fd()),
            parent => ParentDirFd::Subdirectory(self.open_dir(Path::new(OsStr::from_bytes(parent)))?),
        };
        Ok(ParentDirAndName { dir, name })
    }

    fn check_is_dir(&self, path: &Path) -> io::Result<()> {
        self.open_dir(path).map(drop)
    }

    /// Opens `path` with `openat2(2)`. Returns `None` if the caller must instead resolve the path one
    /// component at a time in userspace.
    fn openat2(&self, path: &Path, flags: OFlag, mode: u32) -> Option<io::Result<OwnedFd>> {
        static OPENAT2_UNSUPPORTED: AtomicBool = AtomicBool::new(false);
        if OPENAT2_UNSUPPORTED.load(Ordering::Relaxed) || path.as_os_str().len() >= PATH_MAX {
            return None;
        }
        let mode = if flags.contains(OFlag::O_CREAT) {
            Mode::from_bits_truncate(mode & 0o7777)
        } else {
            Mode::empty()
        };
        let resolve = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS;
        let how = OpenHow::new().flags(flags).mode(mode).resolve(resolve);
        for _ in 0..MAX_OPENAT2_ATTEMPTS {
            match nix::fcntl::openat2(&self.fd, path, how) {
                Err(Errno::EAGAIN) | Err(Errno::EINTR) => {}
                Err(Errno::ENOSYS) => {
                    OPENAT2_UNSUPPORTED.store(true, Ordering::Relaxed);
                    return None;
                }
                // Older container runtimes return `EPERM` for system calls that they do not know. Fall back
                // to resolving the path in userspace. If permission is really denied, the fallback fails too.
                Err(Errno::EPERM) => return None,
                result => return Some(result.map_err(io::Error::from)),
            }
        }
        None
    }
}

impl AsFd for ConfinedRootDir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Resolves `..` in `path` without following symlinks. A `..` at the top has no effect.
pub fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(component);
        }
    }
    normalized
}

/// Appends `suffix` to the last component of `path`. An existing extension is kept.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Removes trailing slashes from `path`. Returns `.` if nothing remains.
fn trim_trailing_slashes(path: &Path) -> &Path {
    let bytes = path.as_os_str().as_bytes();
    let end = bytes.iter().rposition(|b| *b != b'/').map_or(0, |at| at + 1);
    match bytes.get(..end) {
        None | Some(b"") => Path::new("."),
        Some(bytes) => Path::new(OsStr::from_bytes(bytes)),
    }
}

fn require_regular_file(fd: OwnedFd) -> io::Result<File> {
    match at::fstat(fd.as_fd())?.kind() {
        FileKind::File => Ok(File::from(fd)),
        FileKind::Dir => Err(Errno::EISDIR.into()),
        _ => Err(not_regular_file_error()),
    }
}

fn not_regular_file_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")
}

#[cfg(test)]
mod tests;
