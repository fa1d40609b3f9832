//! Selects the directories that `vagga clean` removes. The selectors are pure functions over the entries of
//! one directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use crate::storage::COMPACTED_PREFIX;

/// Number of hex digits of the version hash in an image directory's name.
const SHORT_HASH_LEN: usize = 8;

/// An entry in one of vagga's storage directories.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StorageDirEntry {
    pub path: PathBuf,
    /// True for a directory, and false for anything else, including a symlink to a directory.
    pub is_dir: bool,
}

impl StorageDirEntry {
    /// Returns the file name. A name that is not UTF-8 is returned as an empty string, which matches none of
    /// vagga's patterns.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|n| n.to_str()).unwrap_or_default()
    }
}

/// A path to remove, with the locks that protect it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathRemovalCandidate {
    pub path: PathBuf,
    /// Lock files that no process may hold during the removal. They are removed too, if they exist.
    pub locks: Vec<PathBuf>,
    /// True if running commands lock this directory while they use it. That is the case for images and their
    /// temporary writable copies.
    pub has_usage_lock: bool,
}

/// Returns the entries of `dir`, sorted by name. A missing directory has no entries.
///
/// Fails with `NotADirectory` if `dir` is a file or a symlink.
pub fn entries(dir: &Path) -> io::Result<Vec<StorageDirEntry>> {
    match fs::symlink_metadata(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(e),
        Ok(m) if !m.is_dir() => {
            return Err(io::Error::new(
                io::ErrorKind::NotADirectory,
                "expected a directory, but found a file or symbolic link; move it away or remove it",
            ));
        }
        Ok(_) => {}
    }
    let mut out = fs::read_dir(dir)?
        .map(|entry| {
            let entry = entry?;
            Ok(StorageDirEntry {
                path: entry.path(),
                is_dir: entry.file_type()?.is_dir(),
            })
        })
        .collect::<io::Result<Vec<_>>>()?;
    out.sort_unstable();
    Ok(out)
}

/// Selects `.tmp.NAME` and `.tmp.NAME.old` directories, and orphaned temporary lock files.
pub fn temporary(entries: &[StorageDirEntry]) -> Vec<PathRemovalCandidate> {
    let is_lock = |e: &StorageDirEntry| !e.is_dir && e.name().ends_with(".lock");
    let dirs: BTreeSet<&Path> = entries
        .iter()
        .filter(|e| !is_lock(e))
        .map(|e| e.path.as_path())
        .collect();
    let has_directory = |e: &StorageDirEntry| dirs.contains(e.path.with_extension("").as_path());
    entries
        .iter()
        .filter(|e| e.name().starts_with(".tmp") && !(is_lock(e) && has_directory(e)))
        .map(|e| {
            if is_lock(e) {
                PathRemovalCandidate {
                    path: e.path.clone(),
                    locks: vec![e.path.clone()],
                    has_usage_lock: false,
                }
            } else {
                with_lock_files(e, e.name())
            }
        })
        .collect()
}

/// Returns a removal candidate for `entry` that is protected by the sibling lock file `NAME.lock`. A
/// directory named `X.old` is also protected by `X.lock`, the lock of the build that is replacing the
/// directory.
fn with_lock_files(entry: &StorageDirEntry, name: &str) -> PathRemovalCandidate {
    let mut locks = vec![entry.path.with_file_name(format!("{name}.lock"))];
    if let Some(building) = name.strip_suffix(".old") {
        locks.push(entry.path.with_file_name(format!("{building}.lock")));
    }
    PathRemovalCandidate {
        path: entry.path.clone(),
        locks,
        has_usage_lock: false,
    }
}

/// Returns the image directories among `entries`, each with its container name and short version hash.
fn images(entries: &[StorageDirEntry]) -> impl Iterator<Item = (&StorageDirEntry, &str, &str)> {
    entries.iter().filter(|e| e.is_dir).filter_map(|e| {
        let (name, short) = e.name().rsplit_once('.')?;
        let name = name.strip_prefix(COMPACTED_PREFIX).unwrap_or(name);
        let is_hash = short.len() == SHORT_HASH_LEN && short.bytes().all(|b| b.is_ascii_hexdigit());
        (is_hash && !name.is_empty() && !name.starts_with(".tmp")).then_some((e, name, short))
    })
}

/// Returns a removal candidate for a directory that running commands lock while they use it.
fn with_usage_lock(entry: &StorageDirEntry) -> PathRemovalCandidate {
    PathRemovalCandidate {
        has_usage_lock: true,
        ..with_lock_files(entry, entry.name())
    }
}

/// Selects the images that are not current in any checkout. `linked` holds the directory names of the images
/// that are.
pub fn old(entries: &[StorageDirEntry], linked: &BTreeSet<OsString>) -> Vec<PathRemovalCandidate> {
    images(entries)
        .filter(|(e, _, _)| !e.path.file_name().is_some_and(|name| linked.contains(name)))
        .map(|(e, _, _)| with_usage_lock(e))
        .collect()
}

/// The version of a container according to the current configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CurrentContainerVersion {
    /// The short version hash.
    Version(String),
    /// The version cannot be computed, so all images of the container must be kept.
    Unknown,
}

/// Selects outdated images. An image is outdated if its container is no longer in the configuration, or if
/// the container's current version hash differs from the image's.
pub fn unused(
    entries: &[StorageDirEntry],
    current_versions: &BTreeMap<String, CurrentContainerVersion>,
) -> Vec<PathRemovalCandidate> {
    images(entries)
        .filter(|(_, name, short)| match current_versions.get(*name) {
            Some(CurrentContainerVersion::Unknown) => false,
            Some(CurrentContainerVersion::Version(version)) => version != short,
            None => true,
        })
        .map(|(e, _, _)| with_usage_lock(e))
        .collect()
}

/// Selects the images that have been idle for at least `age`. Keeps an image if `idle_time` returns `None`
/// for it.
pub fn idle(
    entries: &[StorageDirEntry],
    age: Duration,
    idle_time: &dyn Fn(&Path) -> Option<Duration>,
) -> Vec<PathRemovalCandidate> {
    images(entries)
        .filter(|(e, _, _)| idle_time(&e.path).is_some_and(|idle| idle >= age))
        .map(|(e, _, _)| with_usage_lock(e))
        .collect()
}

/// Selects the temporary writable image copies (`NAME.HASH.PID`) whose process has exited. Entries without a
/// PID in their name are not selected.
pub fn transient(entries: &[StorageDirEntry], is_running: &dyn Fn(i32) -> bool) -> Vec<PathRemovalCandidate> {
    entries
        .iter()
        .filter(|e| {
            let pid = e.name().rsplit_once('.').and_then(|(_, pid)| pid.parse().ok());
            e.is_dir && pid.is_some_and(|pid| pid > 0 && !is_running(pid))
        })
        .map(with_usage_lock)
        .collect()
}

/// Selects the volumes for which `keep` returns false. Also selects the files left by interrupted
/// initializations of those volumes.
pub fn volumes(entries: &[StorageDirEntry], keep: &dyn Fn(&str) -> bool) -> Vec<PathRemovalCandidate> {
    entries
        .iter()
        .filter(|e| e.is_dir && !keep(e.name().strip_prefix(".tmp.").unwrap_or(e.name())))
        .map(|e| {
            let name = e.name();
            let mut candidate = with_lock_files(e, name);
            if !name.starts_with(".tmp.") {
                candidate
                    .locks
                    .push(e.path.with_file_name(format!(".tmp.{name}.lock")));
            }
            candidate
        })
        .collect()
}
