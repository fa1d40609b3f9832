//! Enforces a default size limit on logs that have no rotation settings. An oversized log is renamed, which
//! needs no disk space, and its writers get a new file (see `super::reopen`).
//!
//! The operator has not asked for this limit, so it is applied conservatively. The file from the first
//! rotation is never replaced, because it contains all output from before lithos had this limit. Logs that
//! another program rotates are left alone.
//!
//! On a nearly full disk, the excess since the last check is dropped instead, and `master.log` records the amount.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::output_log::rotated_path;
use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileSystemSpace, space};

/// The size limit of a log is its file system's size divided by this number.
const FILE_SYSTEM_SHARE_DIVISOR: u64 = 20;
/// Lower bound of a log's size limit.
const MIN_LIMIT_BYTES: u64 = 1 << 20;
const MAX_LIMIT_BYTES: u64 = 1 << 30;
/// The free space, as a multiple of the limit, below which a log is truncated if it has grown by more than the limit
/// between two checks.
const FLOOD_RESERVE_FACTOR: u64 = 4;
/// If a log has a rotated copy that is younger than this, another program is assumed to rotate the log. The
/// value exceeds one month, the longest common rotation period.
const EXTERNAL_ROTATION_MAX_AGE: Duration = Duration::from_secs(40 * 86_400);

/// Tracks the sizes of the logs that are subject to the default size limit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LogSizeLimiter {
    /// The last observed state of each log, or `None` before its first check.
    logs: BTreeMap<PathBuf, Option<LogFileSizeSample>>,
}

/// The state of a log file at the last size check.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct LogFileSizeSample {
    inode: u64,
    size: u64,
    /// The log's size in bytes at the last rotation attempt. If that attempt did not rotate the log, the next
    /// attempt is made only after the log has grown by the size limit again.
    tried: u64,
}

/// A log that has exceeded the default size limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OversizedLog {
    pub path: PathBuf,
    /// The size limit in bytes.
    limit: u64,
    /// The log's size in bytes at the previous size check. If there was no previous check, this is the
    /// current size.
    previous_size: u64,
}

impl LogSizeLimiter {
    /// Replaces the set of tracked logs, keeping the state of those already tracked.
    pub fn set_paths(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        let seen = |path: PathBuf| (self.logs.get(&path).copied().flatten(), path);
        let logs = paths.into_iter().map(seen).map(|(seen, path)| (path, seen));
        self.logs = logs.collect();
    }

    /// Updates this limiter's recorded log sizes from `copy`, a clone that checked the logs in a forked
    /// process. Logs that only `copy` tracks are ignored.
    pub fn merge_from(&mut self, copy: &LogSizeLimiter) {
        for (path, seen) in &mut self.logs {
            *seen = copy.logs.get(path).copied().unwrap_or(*seen);
        }
    }

    /// Returns the directories to watch for writes. Logs that are not regular files, such as devices, are
    /// skipped.
    pub fn directories(&self) -> BTreeSet<PathBuf> {
        let grows = |path: &&PathBuf| fs::symlink_metadata(path).map_or(true, |metadata| metadata.is_file());
        let logs = self.logs.keys().filter(grows);
        logs.filter_map(|path| Some(path.parent()?.to_path_buf()))
            .collect()
    }

    /// Returns the logs that have exceeded their limit and must be passed to `rotate`.
    pub fn find_oversized(&mut self) -> Vec<OversizedLog> {
        let mut due = Vec::new();
        for (path, last) in &mut self.logs {
            let metadata = fs::symlink_metadata(path)
                .ok()
                .filter(|metadata| metadata.is_file());
            let (inode, size) = metadata.map_or((0, 0), |metadata| (metadata.ino(), metadata.size()));
            let (before, mut tried) = match *last {
                None => (size, 0),
                Some(last) if last.inode == inode && last.size <= size => (last.size, last.tried),
                Some(_) => (0, 0),
            };
            let grown = size - tried;
            let limit = (grown > MIN_LIMIT_BYTES).then(|| size_limit(path));
            if let Some(limit) = limit.filter(|limit| grown > *limit) {
                tried = size;
                let path = path.clone();
                due.push(OversizedLog {
                    path,
                    limit,
                    previous_size: before,
                });
            }
            *last = Some(LogFileSizeSample { inode, size, tried });
        }
        due
    }
}

/// Returns the capacity of the file system that holds `path`, or `None` if it reports no size.
fn file_system_space(path: &Path) -> Option<FileSystemSpace> {
    space(path).ok().filter(|disk| disk.size > 0)
}

fn size_limit(path: &Path) -> u64 {
    file_system_space(path).map_or(MAX_LIMIT_BYTES, |disk| {
        (disk.size / FILE_SYSTEM_SHARE_DIVISOR).clamp(MIN_LIMIT_BYTES, MAX_LIMIT_BYTES)
    })
}

/// An oversized log that has been renamed.
#[derive(Debug)]
pub struct RenamedOversizedLog {
    log: OversizedLog,
    path: PathBuf,
    is_first: bool,
}

/// Renames `log` to `LOG.first`. If `LOG.first` already exists, renames it to `LOG.previous` instead. Returns
/// `None` if another program rotates the log.
///
/// On failure, returns a message for the `lithos_tree` log.
pub fn rotate(log: &OversizedLog) -> Result<Option<RenamedOversizedLog>, String> {
    if is_rotated_externally(&log.path) {
        return Ok(None);
    }
    let is_first = fs::symlink_metadata(rotated_path(&log.path, "first")).is_err();
    let path = rotated_path(&log.path, if is_first { "first" } else { "previous" });
    fs::rename(&log.path, &path).map_err(|e| {
        let (name, limit) = (log.path.display(), log.limit >> 20);
        format!("cannot rotate {name}, which has grown beyond {limit} MiB: {e}")
    })?;
    let log = log.clone();
    Ok(Some(RenamedOversizedLog { log, path, is_first }))
}

/// Returns `true` if a recent `LOG.1`, `LOG.2.gz` or `LOG-20261123` exists, as created by logrotate(8) and
/// similar tools.
fn is_rotated_externally(log: &Path) -> bool {
    let (Some(dir), Some(name)) = (log.parent(), log.file_name()) else {
        return false;
    };
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| {
        let other = entry.file_name();
        let suffix = other.as_bytes().strip_prefix(name.as_bytes());
        let is_stale = || {
            let changed = entry.metadata().and_then(|metadata| metadata.modified());
            changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > EXTERNAL_ROTATION_MAX_AGE))
        };
        matches!(suffix, Some([b'.' | b'-', b'0'..=b'9', ..])) && !is_stale()
    })
}

impl RenamedOversizedLog {
    /// Truncates the renamed file if the disk is nearly full. Call this after the writers have switched to
    /// the new log.
    ///
    /// Returns a line for the `lithos_tree` log if there is anything to report.
    pub fn finish(&self) -> Option<String> {
        let (log, renamed) = (self.log.path.display(), self.path.display());
        let is_full =
            file_system_space(&self.path).is_some_and(|disk| disk.available < self.required_free_space());
        let detail = match is_full.then(|| self.truncate()) {
            None if self.is_first => {
                format!("that file is kept, and later rotations keep only the newest log, as {log}.previous")
            }
            None => return None,
            Some(Ok(0)) => "the disk is nearly full; delete that file if you do not need it".to_string(),
            Some(Ok(lost)) => format!("the disk was full, so its last {lost} bytes were dropped"),
            Some(Err(e)) => format!(
                "the disk is nearly full and that file cannot be truncated: {e}; delete it if you do not \
                 need it"
            ),
        };
        Some(format!(
            "{log} has grown beyond {} MiB and was renamed to {renamed}: {detail} (to change the limit for output \
             logs, set output-rotate-size in the sandbox)",
            self.log.limit >> 20
        ))
    }

    /// After a flood, the next logs need space to reach their limit. Otherwise they would fill the disk without ever
    /// being rotated.
    fn required_free_space(&self) -> u64 {
        let size = fs::symlink_metadata(&self.path).map_or(0, |metadata| metadata.size());
        let is_flood = size.saturating_sub(self.log.previous_size) > self.log.limit;
        self.log.limit * if is_flood { FLOOD_RESERVE_FACTOR } else { 1 }
    }

    /// Truncates the renamed log to the size limit and returns the number of bytes dropped. The file from the
    /// log's first rotation (`LOG.first`) is never truncated below the size that the log had at the previous
    /// size check.
    fn truncate(&self) -> io::Result<u64> {
        let file = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(&self.path)?;
        let stored = if self.is_first { self.log.previous_size } else { 0 };
        let retained_size = stored.max(self.log.limit);
        let lost = file.metadata()?.size().saturating_sub(retained_size);
        if lost > 0 {
            file.set_len(retained_size)?;
        }
        Ok(lost)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::SystemTime;

    use sys::testing::TestTempDir;

    use super::*;

    /// Creates a sparse file of `size` bytes.
    fn sparse(path: &Path, size: u64) {
        File::create(path).unwrap().set_len(size).unwrap();
    }

    #[test]
    fn keeps_first_and_newest_rotated_file() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        let mut limits = LogSizeLimiter::default();
        limits.set_paths([path.clone()]);
        assert_eq!(limits.find_oversized(), []);
        sparse(&path, MIN_LIMIT_BYTES);
        assert_eq!(limits.find_oversized(), []);
        for excess in 1..=3 {
            sparse(&path, MAX_LIMIT_BYTES + excess);
            rotate(&limits.find_oversized()[0]).unwrap().unwrap();
            assert_eq!(limits.find_oversized(), []);
        }
        let size = |name| fs::metadata(dir.0.join(name)).unwrap().len() - MAX_LIMIT_BYTES;
        assert_eq!((size("app.log.first"), size("app.log.previous")), (1, 3));
    }

    #[test]
    fn skips_log_while_rotated_externally() {
        for old in ["app.log.1", "app.log.2.gz", "app.log-20261123"] {
            let dir = TestTempDir::new();
            let path = dir.0.join("app.log");
            let old = File::create(dir.0.join(old)).unwrap();
            sparse(&path, MAX_LIMIT_BYTES + 1);
            let mut limits = LogSizeLimiter::default();
            limits.set_paths([path]);
            let due = limits.find_oversized();
            assert!(rotate(&due[0]).unwrap().is_none());
            assert_eq!(limits.find_oversized(), [], "not at every look");
            old.set_modified(SystemTime::now() - 2 * EXTERNAL_ROTATION_MAX_AGE)
                .unwrap();
            assert!(rotate(&due[0]).unwrap().is_some());
        }
    }
}
