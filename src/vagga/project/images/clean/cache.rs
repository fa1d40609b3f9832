//! Implements `clean --cache`, which removes cached packages and downloads that have not been used recently.
//!
//! A file's last use is the latest of its atime, mtime and ctime. The ctime records when the file was added.
//! The kernel updates the atime at least once a day, unless the file system is mounted with `noatime`.
//! Removed files are downloaded again when a build needs them. The caches of other programs (pip, npm, Git
//! clones and so on) are not touched.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sys::fs::lock;

use super::remove::StorageCleaner;
use super::select::StorageDirEntry;
use super::{VaggaError, io_failure, list_entries};
use crate::storage::lock::archive_lock;

/// Minimum time since the last use when `--at-least` is not given.
pub const DEFAULT_MIN_IDLE_TIME: Duration = Duration::from_secs(30 * 86400);

/// Lock file that builds hold while they run `apt-get`, relative to the cache.
const APT_LOCK: &str = "apt-cache/apt-get-install.lock";
/// Directory of the packages that `apt-get` downloaded, relative to the cache.
const APT_ARCHIVES: &str = "apt-cache/archives";

/// Removes cache files that have not been used for `age`. A part of the cache that a running build has locked
/// is skipped with a message.
pub fn remove(cache: &Path, age: Duration, remover: &StorageCleaner) -> Result<(), VaggaError> {
    let idle_files = |entries: Vec<StorageDirEntry>| -> Vec<PathBuf> {
        let files = entries.into_iter().filter(|e| !e.is_dir);
        files.map(|e| e.path).filter(|path| is_idle(path, age)).collect()
    };
    let debian = cache.join("debian");
    with_lock_or_skip(&archive_lock(&debian), || {
        let mut files = Vec::new();
        for dir in list_entries(&debian.join("sha256"))?
            .into_iter()
            .filter(|e| e.is_dir)
        {
            files.extend(idle_files(list_entries(&dir.path)?));
        }
        for name in ["plans", "releases", "systems"] {
            files.extend(idle_files(list_entries(&debian.join(name))?));
        }
        remover.remove_files(&files)?;
        // Killed builds also leave temporary directories behind.
        let scratch = list_entries(&debian.join("tmp"))?.into_iter().map(|e| e.path);
        remover.remove_paths(&scratch.filter(|path| is_idle(path, age)).collect::<Vec<_>>())
    })?;
    with_lock_or_skip(&cache.join(APT_LOCK), || {
        remover.remove_files(&idle_files(list_entries(&cache.join(APT_ARCHIVES))?))
    })?;
    remove_downloads(idle_files(list_entries(&cache.join("downloads"))?), remover)
}

/// Removes downloads together with their lock files. Each download has its own lock.
fn remove_downloads(files: Vec<PathBuf>, remover: &StorageCleaner) -> Result<(), VaggaError> {
    let (locks, files): (Vec<_>, Vec<_>) = files.into_iter().partition(|f| has_extension(f, "lock"));
    for file in files {
        let target = if has_extension(&file, "part") {
            file.with_extension("")
        } else {
            file.clone()
        };
        let lock = target.with_added_extension("lock");
        with_lock_or_skip(&lock, || {
            let with_lock = locks.contains(&lock).then(|| lock.clone());
            remover.remove_files(&[file].into_iter().chain(with_lock).collect::<Vec<_>>())
        })?;
    }
    Ok(())
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|e| e == extension)
}

/// Calls `clean` while holding the lock file at `path`. If another process holds the lock, `clean` is not
/// called. A missing lock file is not created, because no process can be holding it.
fn with_lock_or_skip(path: &Path, clean: impl FnOnce() -> Result<(), VaggaError>) -> Result<(), VaggaError> {
    if !path.is_file() || path.is_symlink() {
        return clean();
    }
    match lock(path, true, false).map_err(|e| io_failure(path, &e))? {
        Some(_guard) => clean(),
        None => {
            log::error!(
                "skipping {path:?}: it is in use by another process; run the command again when that \
                 process has exited"
            );
            Ok(())
        }
    }
}

fn is_idle(path: &Path, age: Duration) -> bool {
    let Ok(data) = fs::symlink_metadata(path) else {
        return false;
    };
    let seconds = [data.atime(), data.mtime(), data.ctime()];
    let last = seconds.into_iter().max().and_then(|s| u64::try_from(s).ok());
    let last = last.and_then(|s| UNIX_EPOCH.checked_add(Duration::from_secs(s)));
    last.is_some_and(|last| {
        SystemTime::now()
            .duration_since(last)
            .is_ok_and(|idle| idle >= age)
    })
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn removes_idle_files_with_their_locks_and_skips_locked_ones() {
        let t = TestTempDir::new();
        let cache = t.0.join("cache");
        for name in [
            "debian/lock",
            "debian/sha256/ab/abcd",
            "debian/plans/x",
            "debian/tmp/verify.1/keys",
            "debian/keys/k.asc",
            "apt-cache/archives/a.deb",
            "downloads/x",
            "downloads/x.lock",
            "downloads/y.part",
            "downloads/y.lock",
            "git/clone",
        ] {
            fs::create_dir_all(cache.join(name).parent().unwrap()).unwrap();
            fs::write(cache.join(name), "").unwrap();
        }
        let exists = |name: &str| cache.join(name).exists();
        let remover = StorageCleaner {
            dry_run: false,
            quiet: true,
        };
        remove(&cache, DEFAULT_MIN_IDLE_TIME, &remover).unwrap();
        remove(
            &cache,
            Duration::ZERO,
            &StorageCleaner {
                dry_run: true,
                quiet: true,
            },
        )
        .unwrap();
        assert!(exists("debian/plans/x") && exists("downloads/x"));
        let building = lock(&cache.join("debian/lock"), false, false).unwrap();
        let fetching = lock(&cache.join("downloads/y.lock"), true, false).unwrap();
        assert!(building.is_some() && fetching.is_some());
        remove(&cache, Duration::ZERO, &remover).unwrap();
        assert!(exists("debian/sha256/ab/abcd") && exists("downloads/y.part"));
        assert!(!exists("downloads/x") && !exists("downloads/x.lock") && !exists("apt-cache/archives/a.deb"));
        drop((building, fetching));
        // Retry, because processes forked by other tests briefly inherit the locks.
        for _ in 0..100 {
            remove(&cache, Duration::ZERO, &remover).unwrap();
            if !exists("debian/plans/x") && !exists("downloads/y.part") {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(!exists("debian/sha256/ab/abcd") && !exists("debian/plans/x") && !exists("downloads/y.part"));
        assert!(!exists("debian/tmp/verify.1") && exists("debian/tmp"));
        assert!(exists("debian/lock") && exists("debian/keys/k.asc") && exists("git/clone"));
        remove(&cache.join("none"), Duration::ZERO, &remover).unwrap();
    }
}
