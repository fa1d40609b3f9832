//! Implements `_clean --cache`, which removes cached packages and downloads that have not been used recently.
//!
//! A file's last use is the latest of its atime, mtime and ctime. The ctime records when the file was added.
//! The kernel updates the atime at least once a day, unless the file system is mounted with `noatime`.
//! Removed files are downloaded again when a build needs them. The caches of other programs (pip, npm, Git
//! clones and so on) are not touched.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::remove::Remover;
use super::select::Entry;
use super::{failed, list, Failure};
use crate::sys::fs::lock;
use crate::vagga::storage::lock::archive_lock;

/// Minimum time since the last use when `--at-least` is not given.
pub const AGE: Duration = Duration::from_secs(30 * 86400);

/// Lock file that builds hold while they run `apt-get`, relative to the cache.
const APT_LOCK: &str = "apt-cache/apt-get-install.lock";
/// Directory of the packages that `apt-get` downloaded, relative to the cache.
const APT_ARCHIVES: &str = "apt-cache/archives";

/// Removes cache files that have not been used for `age`. A part of the cache that a running build has locked
/// is skipped with a message.
pub fn remove(cache: &Path, age: Duration, remover: &Remover) -> Result<(), Failure> {
    let idle = |entries: Vec<Entry>| -> Vec<PathBuf> {
        let files = entries.into_iter().filter(|e| !e.is_dir);
        files.map(|e| e.path).filter(|path| is_idle(path, age)).collect()
    };
    let debian = cache.join("debian");
    locked(&archive_lock(&debian), || {
        let mut files = Vec::new();
        for dir in list(&debian.join("sha256"))?.into_iter().filter(|e| e.is_dir) {
            files.extend(idle(list(&dir.path)?));
        }
        for name in ["plans", "releases", "systems"] {
            files.extend(idle(list(&debian.join(name))?));
        }
        remover.remove_files(&files)?;
        // Killed builds also leave temporary directories behind.
        let scratch = list(&debian.join("tmp"))?.into_iter().map(|e| e.path);
        remover.remove_paths(&scratch.filter(|path| is_idle(path, age)).collect::<Vec<_>>())
    })?;
    locked(&cache.join(APT_LOCK), || {
        remover.remove_files(&idle(list(&cache.join(APT_ARCHIVES))?))
    })?;
    downloads(idle(list(&cache.join("downloads"))?), remover)
}

/// Removes downloads together with their lock files. Each download has its own lock.
fn downloads(files: Vec<PathBuf>, remover: &Remover) -> Result<(), Failure> {
    let (locks, files): (Vec<_>, Vec<_>) = files.into_iter().partition(|f| has_ending(f, "lock"));
    for file in files {
        let target = match has_ending(&file, "part") {
            true => file.with_extension(""),
            false => file.clone(),
        };
        let mut name = target.into_os_string();
        name.push(".lock");
        let lock = PathBuf::from(name);
        locked(&lock, || {
            let with_lock = locks.contains(&lock).then(|| lock.clone());
            remover.remove_files(&[file].into_iter().chain(with_lock).collect::<Vec<_>>())
        })?;
    }
    Ok(())
}

fn has_ending(path: &Path, ending: &str) -> bool {
    path.extension().is_some_and(|e| e == ending)
}

/// Calls `clean` while holding the lock at `path`, or skips it if another process holds the lock. A missing
/// lock file is not created, because no process can be holding it.
fn locked(path: &Path, clean: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    if !path.is_file() || path.is_symlink() {
        return clean();
    }
    match lock(path, true, false).map_err(|e| failed(path, &e))? {
        Some(_held) => clean(),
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
    use super::*;
    use crate::vagga::storage::tests::Temp;

    #[test]
    fn files_go_with_their_locks_and_busy_parts_stay() {
        let t = Temp::new("cache");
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
        let there = |name: &str| cache.join(name).exists();
        let remover = Remover {
            dry_run: false,
            quiet: true,
        };
        remove(&cache, AGE, &remover).unwrap();
        remove(
            &cache,
            Duration::ZERO,
            &Remover {
                dry_run: true,
                quiet: true,
            },
        )
        .unwrap();
        assert!(there("debian/plans/x") && there("downloads/x"));
        let building = lock(&cache.join("debian/lock"), false, false).unwrap();
        let fetching = lock(&cache.join("downloads/y.lock"), true, false).unwrap();
        assert!(building.is_some() && fetching.is_some());
        remove(&cache, Duration::ZERO, &remover).unwrap();
        assert!(there("debian/sha256/ab/abcd") && there("downloads/y.part"));
        assert!(!there("downloads/x") && !there("downloads/x.lock") && !there("apt-cache/archives/a.deb"));
        drop((building, fetching));
        // Retry, because processes forked by other tests briefly inherit the locks.
        for _ in 0..100 {
            remove(&cache, Duration::ZERO, &remover).unwrap();
            if !there("debian/plans/x") && !there("downloads/y.part") {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(!there("debian/sha256/ab/abcd") && !there("debian/plans/x") && !there("downloads/y.part"));
        assert!(!there("debian/tmp/verify.1") && there("debian/tmp"));
        assert!(there("debian/lock") && there("debian/keys/k.asc") && there("git/clone"));
        remove(&cache.join("none"), Duration::ZERO, &remover).unwrap();
    }
}
