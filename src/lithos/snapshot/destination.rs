//! The directory that `--to` names. Only root can enter it, because the copied files keep their owners and setuid bits.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use sys::at;
use sys::fs::{FileLock, btrfs, lock, remove_at, replace, with_path_context};

/// The mirror or btrfs snapshot.
pub const DATA: &str = "data";
/// A btrfs snapshot that is about to replace `DATA`.
pub const NEW_DATA: &str = "data.new";
const INDEX: &str = "index";
/// Contains the summary, and exists only while `DATA` is a consistent snapshot.
const COMPLETE: &str = "complete";
/// The lock file. It also proves that lithos may overwrite and delete the directory.
const MARKER: &str = ".lithos-snapshot";

/// A locked snapshot directory.
pub struct SnapshotDestination {
    path: PathBuf,
    dir: File,
    _lock: FileLock,
}

impl SnapshotDestination {
    /// Opens the directory `path` for snapshots of `source`, and creates it if it is missing.
    pub fn create(path: &Path, source: &Path) -> io::Result<SnapshotDestination> {
        let (path, source) = (std::path::absolute(path)?, source.canonicalize()?);
        let nearest_existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
        if nearest_existing.is_some_and(|existing| existing.starts_with(&source))
            || path.canonicalize().is_ok_and(|path| source.starts_with(path))
        {
            return Err(io::Error::other(format!(
                "{path:?} overlaps the volumes in {source:?}; choose another directory for --to"
            )));
        }
        fs::create_dir_all(&path).map_err(|e| with_path_context(e, "create", &path))?;
        let destination = SnapshotDestination::open(&path)?;
        at::chown(destination.as_fd(), ".".as_ref(), Some(0), None)?;
        at::chmod(destination.as_fd(), ".".as_ref(), 0o700)?;
        Ok(destination)
    }

    fn open(path: &Path) -> io::Result<SnapshotDestination> {
        let fail = |e| with_path_context(e, "open", path);
        let is_new = !path.join(MARKER).exists();
        if is_new && fs::read_dir(path).map_err(fail)?.next().is_some() {
            return Err(io::Error::other(format!(
                "{path:?} contains files that are not a snapshot; check the value of --to"
            )));
        }
        let Some(lock) = lock(&path.join(MARKER), true, false).map_err(fail)? else {
            return Err(io::Error::other(format!(
                "another lithos snapshot is using {path:?}; try again later"
            )));
        };
        let dir = File::open(path).map_err(fail)?;
        if is_new {
            dir.sync_all().map_err(fail)?;
        }
        Ok(SnapshotDestination {
            path: path.into(),
            dir,
            _lock: lock,
        })
    }

    pub fn index_path(&self) -> PathBuf {
        self.path.join(INDEX)
    }

    pub fn mark_incomplete(&self) -> io::Result<()> {
        self.remove_entry(COMPLETE)?;
        self.dir.sync_all()
    }

    pub fn mark_complete(&self, summary: &str) -> io::Result<()> {
        let path = self.path.join(COMPLETE);
        replace(&path, summary.as_bytes(), 0o600).map_err(|e| with_path_context(e, "write", &path))
    }

    /// Deletes the current snapshot.
    pub fn clear(&self) -> io::Result<()> {
        self.remove_entry(INDEX)?;
        self.remove_entry(DATA)
    }

    pub fn is_subvolume(&self, name: impl AsRef<Path>) -> bool {
        let dir = at::open_dir(self.as_fd(), name.as_ref().as_os_str());
        dir.and_then(|dir| btrfs::is_subvolume(dir.as_fd()))
            .unwrap_or(false)
    }

    /// Deletes a file, directory tree or btrfs snapshot if it exists.
    pub fn remove_entry(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let name = name.as_ref().as_os_str();
        let removed = if self.is_subvolume(name) {
            btrfs::delete_subvolume(self.as_fd(), name)
        } else {
            remove_at(self.as_fd(), name)
        };
        removed.map_err(|e| with_path_context(e, "remove", &self.path.join(name)))
    }
}

impl AsFd for SnapshotDestination {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }
}

/// Deletes the snapshot directory `path` if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    let destination = match SnapshotDestination::open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    destination.mark_incomplete()?;
    let mut entries = at::list(destination.as_fd())?;
    // The marker goes last, so that an interrupted removal can be repeated.
    entries.sort_by_key(|entry| entry.name == MARKER);
    for entry in entries {
        destination.remove_entry(entry.name)?;
    }
    fs::remove_dir(path).map_err(|e| with_path_context(e, "remove", path))
}
