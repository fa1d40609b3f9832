//! Private temporary directories inside a parent directory that several processes share. A temporary
//! directory left behind by a killed process is removed when the next temporary directory is created.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{FileLock, remove_tree, try_lock_file};
use crate::random;

/// Maximum number of random directory names to try. If all of them already exist, another process is assumed
/// to be creating them deliberately, and the operation fails.
const MAX_NAME_ATTEMPTS: u32 = 100;

/// A temporary directory with mode 0700 that is locked with flock(2) while in use and removed on drop. Its
/// name is random rather than based on the PID, because every container build runs as PID 1 in its own PID
/// namespace.
#[derive(Debug)]
pub struct LockedTempDir {
    path: PathBuf,
    _lock: FileLock,
}

impl LockedTempDir {
    /// Creates the directory `PARENT/PREFIX.RANDOM`. First removes stale directories with the same prefix, as
    /// far as permissions allow. A directory is stale if no process has locked it.
    pub fn new(parent: &Path, prefix: &str) -> io::Result<LockedTempDir> {
        remove_stale_dirs(parent, prefix)?;
        for _ in 0..MAX_NAME_ATTEMPTS {
            let random = u64::from_ne_bytes(random::bytes()?);
            let path = parent.join(format!("{prefix}.{random:016x}"));
            match DirBuilder::new().mode(0o700).create(&path) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => continue,
                result => result?,
            }
            // Until the new directory is locked, another process may consider it stale and remove it. In that
            // case, retry with another name.
            if let Some(lock) = try_lock_dir(&path)? {
                return Ok(LockedTempDir { path, _lock: lock });
            }
        }
        Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "other processes removed or locked each new temporary directory; try again",
        ))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LockedTempDir {
    fn drop(&mut self) {
        if let Err(e) = remove_tree(&self.path) {
            log::warn!(
                "cannot remove {}: {e}; this temporary directory only uses disk space, and you can \
                 delete it",
                self.path.display()
            );
        }
    }
}

/// Locks the directory `path`. Returns `None` if it is already locked, or was removed or replaced.
fn try_lock_dir(path: &Path) -> io::Result<Option<FileLock>> {
    let none_if_missing = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => Ok(None),
        _ => Err(e),
    };
    let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW | libc::O_CLOEXEC;
    let opened: File = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => file,
        Err(e) => return none_if_missing(e),
    };
    let Some(lock) = try_lock_file(opened, true)? else {
        return Ok(None);
    };
    let held = lock.file().metadata()?;
    match std::fs::symlink_metadata(path) {
        Ok(current) => Ok(((current.dev(), current.ino()) == (held.dev(), held.ino())).then_some(lock)),
        Err(e) => none_if_missing(e),
    }
}

/// Removes the `PREFIX.*` directories that no process has locked. Removal errors are ignored, because a
/// directory may belong to another user.
fn remove_stale_dirs(parent: &Path, prefix: &str) -> io::Result<()> {
    let has_prefix = |name: &OsStr| {
        let rest = name.as_bytes().strip_prefix(prefix.as_bytes());
        rest.is_some_and(|rest| rest.starts_with(b"."))
    };
    for entry in std::fs::read_dir(parent)? {
        let entry = entry?;
        if !has_prefix(&entry.file_name()) {
            continue;
        }
        if let Ok(Some(_lock)) = try_lock_dir(&entry.path()) {
            let _ = remove_tree(&entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn directories_are_unique_and_removed_on_drop() {
        let t = TestTempDir::new();
        let (one, two) = (
            LockedTempDir::new(&t.0, "build").unwrap(),
            LockedTempDir::new(&t.0, "build").unwrap(),
        );
        assert_ne!(one.path(), two.path());
        fs::create_dir(one.path().join("a")).unwrap();
        fs::write(one.path().join("a/b"), "x").unwrap();
        let third = LockedTempDir::new(&t.0, "build").unwrap();
        assert!(one.path().join("a/b").exists(), "still held");
        drop((one, two, third));
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 0);
    }

    #[test]
    fn removes_directory_left_by_killed_process() {
        let t = TestTempDir::new();
        let stale = t.0.join("build.0123456789abcdef");
        fs::create_dir_all(stale.join("deep/er")).unwrap();
        for other in ["builds.1", "other.1", "build"] {
            fs::create_dir(t.0.join(other)).unwrap();
        }
        std::os::unix::fs::symlink("/", t.0.join("build.link")).unwrap();
        let scratch = LockedTempDir::new(&t.0, "build").unwrap();
        assert!(!stale.exists() && scratch.path().exists());
        for other in ["builds.1", "other.1", "build", "build.link"] {
            assert!(t.0.join(other).symlink_metadata().is_ok(), "{other}");
        }
    }

    #[test]
    fn cleanup_never_removes_directory_in_use() {
        let t = TestTempDir::new();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for n in 0..200 {
                        let scratch = LockedTempDir::new(&t.0, "build").unwrap();
                        let file = scratch.path().join("file");
                        fs::write(&file, n.to_string()).unwrap();
                        assert_eq!(fs::read_to_string(&file).unwrap(), n.to_string());
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 0);
    }
}
