//! Enforces a default size limit on logs that have no rotation settings. An oversized log is renamed, which
//! needs no disk space, and its writers get a new file (see `super::reopen`).
//!
//! Operators have not opted into this limit, so it is conservative. The first rotated file, which holds
//! everything that earlier releases stored, is never replaced. Logs that another program rotates are left
//! alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};

use crate::sys::fs::{space, Space};

/// The size limit of a log is its file system's size divided by this number.
const SHARE: u64 = 20;
/// Lower bound of a log's size limit.
const LEAST: u64 = 1 << 20;
const MOST: u64 = 1 << 30;
/// A rotated file newer than this indicates that another program rotates the log. The longest common rotation
/// period is one month.
const ROTATED_WITHIN: Duration = Duration::from_secs(40 * 86_400);

/// Tracks the sizes of the logs that are subject to the default size limit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Limits {
    /// The last observed state of each log, or `None` before its first check.
    logs: BTreeMap<PathBuf, Option<Seen>>,
}

/// The state of a log file at the last size check.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Seen {
    inode: u64,
    size: u64,
    /// The log's size at the last rotation attempt. If the log was not rotated, it must grow by another full
    /// limit before the next attempt.
    tried: u64,
}

/// A log that has exceeded the default size limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Large {
    pub path: PathBuf,
    /// The size limit in bytes.
    limit: u64,
    /// The log's size in bytes at the previous check, or at this check if it is the first.
    before: u64,
}

impl Limits {
    /// Replaces the set of tracked logs, keeping the state of those already tracked.
    pub fn set(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        let seen = |path: PathBuf| (self.logs.get(&path).copied().flatten(), path);
        let logs = paths.into_iter().map(seen).map(|(seen, path)| (path, seen));
        self.logs = logs.collect();
    }

    /// Merges the observations of a forked `copy`, whose set of logs may differ.
    pub fn learn(&mut self, copy: &Limits) {
        for (path, seen) in &mut self.logs {
            *seen = copy.logs.get(path).copied().unwrap_or(*seen);
        }
    }

    /// Returns the directories to watch for writes. Logs that are not regular files, such as devices, are
    /// skipped.
    pub fn directories(&self) -> BTreeSet<PathBuf> {
        let grows = |path: &&PathBuf| fs::symlink_metadata(path).map_or(true, |about| about.is_file());
        let logs = self.logs.keys().filter(grows);
        logs.filter_map(|path| Some(path.parent()?.to_path_buf()))
            .collect()
    }

    /// Returns the logs that have exceeded their limit and must be passed to `rotate`.
    pub fn due(&mut self) -> Vec<Large> {
        let mut due = Vec::new();
        for (path, last) in &mut self.logs {
            let about = fs::symlink_metadata(path).ok().filter(|about| about.is_file());
            let (inode, size) = about.map_or((0, 0), |about| (about.ino(), about.size()));
            let (before, mut tried) = match *last {
                None => (size, 0),
                Some(last) if last.inode == inode && last.size <= size => (last.size, last.tried),
                Some(_) => (0, 0),
            };
            let grown = size - tried;
            let limit = (grown > LEAST).then(|| limit_of(path));
            if let Some(limit) = limit.filter(|limit| grown > *limit) {
                tried = size;
                let path = path.clone();
                due.push(Large { path, limit, before });
            }
            *last = Some(Seen { inode, size, tried });
        }
        due
    }
}

/// Returns the capacity of the file system that holds `path`, or `None` if it reports no size.
fn disk(path: &Path) -> Option<Space> {
    space(path).ok().filter(|disk| disk.size > 0)
}

fn limit_of(path: &Path) -> u64 {
    disk(path).map_or(MOST, |disk| (disk.size / SHARE).clamp(LEAST, MOST))
}

/// An oversized log that has been renamed.
#[derive(Debug)]
pub struct Aside {
    log: Large,
    path: PathBuf,
    is_first: bool,
}

/// Renames `log` to `LOG.first`, or to `LOG.previous` if that file exists. Returns `None` if another program
/// rotates the log.
///
/// An error is a line for the `lithos_tree` log.
pub fn put_aside(log: &Large) -> Result<Option<Aside>, String> {
    if is_rotated(&log.path) {
        return Ok(None);
    }
    let named = |end: &str| {
        let mut name = log.path.clone().into_os_string();
        name.push(end);
        PathBuf::from(name)
    };
    let is_first = fs::symlink_metadata(named(".first")).is_err();
    let path = named(if is_first { ".first" } else { ".previous" });
    fs::rename(&log.path, &path).map_err(|e| {
        let (name, limit) = (log.path.display(), log.limit >> 20);
        format!("cannot rotate {name}, which has grown beyond {limit} MiB: {e}")
    })?;
    let log = log.clone();
    Ok(Some(Aside { log, path, is_first }))
}

/// Returns `true` if a recent `LOG.1`, `LOG.2.gz` or `LOG-20261123` exists, as created by logrotate(8) and
/// similar tools.
fn is_rotated(log: &Path) -> bool {
    let (Some(dir), Some(name)) = (log.parent(), log.file_name()) else {
        return false;
    };
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| {
        let other = entry.file_name();
        let end = other.as_bytes().strip_prefix(name.as_bytes());
        let is_stale = || {
            let changed = entry.metadata().and_then(|about| about.modified());
            changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ROTATED_WITHIN))
        };
        matches!(end, Some([b'.' | b'-', b'0'..=b'9', ..])) && !is_stale()
    })
}

impl Aside {
    /// Truncates the renamed file if the disk is nearly full. Call this after the writers have switched to
    /// the new log.
    ///
    /// Returns a line for the `lithos_tree` log if there is anything to report.
    pub fn finish(&self) -> Option<String> {
        let (log, aside) = (self.log.path.display(), self.path.display());
        let is_full = disk(&self.path).is_some_and(|disk| disk.available < self.log.limit);
        let what = match is_full.then(|| self.cut()) {
            None if self.is_first => {
                format!("that file is kept, and later rotations keep only the newest log, as {log}.previous")
            }
            None => return None,
            Some(Ok(0)) => "the disk is nearly full; delete that file if you do not need it".to_string(),
            Some(Ok(lost)) => format!("the disk was full, so its last {lost} bytes were dropped"),
            Some(Err(e)) => format!(
                "cannot truncate the renamed file: {e}; the disk is nearly full, so free some disk space"
            ),
        };
        Some(format!(
            "{log} has grown beyond {} MiB and was renamed to {aside}: {what} (to change the limit for output \
             logs, set output-rotate-size in the sandbox)",
            self.log.limit >> 20
        ))
    }

    /// Truncates the renamed file to the limit and returns the number of bytes dropped. For `LOG.first`, data
    /// from before the previous check is always kept.
    fn cut(&self) -> io::Result<u64> {
        let file = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(&self.path)?;
        let stored = if self.is_first { self.log.before } else { 0 };
        let kept = stored.max(self.log.limit);
        let lost = file.metadata()?.size().saturating_sub(kept);
        if lost > 0 {
            file.set_len(kept)?;
        }
        Ok(lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::fs::File;
    use std::time::SystemTime;

    /// Creates a sparse file of `size` bytes.
    fn sparse(path: &Path, size: u64) {
        File::create(path).unwrap().set_len(size).unwrap();
    }

    #[test]
    fn the_first_part_stays_and_of_the_others_the_newest() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        let mut limits = Limits::default();
        limits.set([path.clone()]);
        assert_eq!(limits.due(), []);
        sparse(&path, LEAST);
        assert_eq!(limits.due(), []);
        for more in 1..=3 {
            sparse(&path, MOST + more);
            put_aside(&limits.due()[0]).unwrap().unwrap();
            assert_eq!(limits.due(), []);
        }
        let size = |name| fs::metadata(dir.0.join(name)).unwrap().len() - MOST;
        assert_eq!((size("app.log.first"), size("app.log.previous")), (1, 3));
    }

    #[test]
    fn a_log_that_is_rotated_stays_until_that_has_ended() {
        for old in ["app.log.1", "app.log.2.gz", "app.log-20261123"] {
            let dir = Temp::new();
            let path = dir.0.join("app.log");
            let old = File::create(dir.0.join(old)).unwrap();
            sparse(&path, MOST + 1);
            let mut limits = Limits::default();
            limits.set([path]);
            let due = limits.due();
            assert!(put_aside(&due[0]).unwrap().is_none());
            assert_eq!(limits.due(), [], "not at every look");
            old.set_modified(SystemTime::now() - 2 * ROTATED_WITHIN).unwrap();
            assert!(put_aside(&due[0]).unwrap().is_some());
        }
    }
}
