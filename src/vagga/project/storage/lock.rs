//! File locks that serialize the builds of a container and protect cached packages during a build.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::cli::units;
use sys::fs::{FileLock, lock, lock_waiting};

use super::{ProjectStorage, VaggaError, fail, path_failure};

/// A wait for the build lock is reported to the user if it takes at least this long.
const LONG_WAIT: Duration = Duration::from_secs(6);

impl ProjectStorage {
    /// Acquires the lock of the build directory `dir` (the sibling file `<dir>.lock`).
    ///
    /// If another process holds the lock, blocks when `wait` is set and fails otherwise. Worktrees always wait,
    /// because a build in one of them must not make the others fail.
    pub fn lock_build(&self, dir: &Path, wait: bool) -> Result<FileLock, VaggaError> {
        let path = lock_path(dir);
        let lock_error = |e: io::Error| path_failure("cannot acquire the build lock", &path, &e);
        if !wait && self.other_checkouts()?.is_empty() {
            return lock(&path, true, false).map_err(lock_error)?.ok_or_else(|| {
                fail(format!(
                    "cannot acquire the build lock {path:?}: another process is building this container"
                ))
                .with_hint(
                    "try again when that build has finished, or set `build-lock-wait: true` in \
                     ~/.vagga.yaml",
                )
            });
        }
        let start = Instant::now();
        let guard = lock_waiting(&path, || {
            common::report!(
                "Another process is building this container ({}). Waiting...",
                dir.display()
            );
        })
        .map_err(lock_error)?;
        let waited = start.elapsed();
        if waited >= LONG_WAIT {
            common::report!("Waited {} for the build lock.", units::seconds(waited.as_secs()));
        }
        Ok(guard)
    }
}

/// Returns the path of the lock file for `dir`, `<dir>.lock`.
pub fn lock_path(dir: &Path) -> PathBuf {
    sys::path::with_suffix(dir, ".lock")
}

/// Returns the path of the lock file for the Debian package cache `dir`. Builds hold this lock while they
/// depend on the cached packages.
pub fn archive_lock(dir: &Path) -> PathBuf {
    dir.join("lock")
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;
    use crate::config::VaggaSettings;
    use crate::testing::project;

    #[test]
    fn second_build_fails_until_the_first_releases_the_lock() {
        let t = TestTempDir::new();
        let s = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        s.create_dir(&s.roots()).unwrap();
        let dir = s.build_dir("x", None).unwrap();
        let first = s.lock_build(&dir, false).unwrap();
        let e = s.lock_build(&dir, false).unwrap_err();
        assert!(
            e.message.contains("cannot acquire the build lock")
                && e.message.contains("another process is building"),
            "{e}"
        );
        drop(first);
        s.lock_build(&dir, false).unwrap();
    }
}
