//! Retention limits for deployment logs, and the removal of expired log files.

use std::ffi::OsStr;
use std::io;
use std::time::Duration;

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;

use super::segment;

/// Retention limits for all deployment log streams combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRetentionLimits {
    /// The maximum time since the last write to a file.
    pub max_age: Duration,
    /// The maximum total size of all log files. The current file of each log counts towards the total, but is
    /// not removed to meet this limit.
    pub max_total_bytes: u64,
}

impl Default for LogRetentionLimits {
    /// Returns limits of 90 days and 1 GiB.
    fn default() -> LogRetentionLimits {
        LogRetentionLimits {
            max_age: Duration::from_secs(90 * 86_400),
            max_total_bytes: 1 << 30,
        }
    }
}

/// A log file that is a candidate for removal.
struct LogExpiryCandidate {
    mtime: UnixTime,
    path: String,
    size: u64,
    /// True if the `latest` symlink points to this file.
    is_latest: bool,
}

/// Removes log files that exceed `limits` and returns their number.
pub fn expire(root: &ConfinedRootDir, limits: &LogRetentionLimits, now: UnixTime) -> io::Result<usize> {
    let mut files = Vec::new();
    for dir in list_entry_names(root, ".", FileKind::Dir)? {
        collect_candidates(root, &dir, &mut files)?;
    }
    files.sort_by(|a, b| (a.mtime, &a.path).cmp(&(b.mtime, &b.path)));
    let mut total: u64 = files.iter().map(|f| f.size).sum();
    let mut removed = 0;
    for file in files {
        let is_expired = now.duration_since(file.mtime) > limits.max_age;
        if is_expired || (total > limits.max_total_bytes && !file.is_latest) {
            root.unlink(&file.path)?;
            total -= file.size;
            removed += 1;
        }
        if is_expired && file.is_latest {
            remove_inactive_stream(root, &file.path)?;
        }
    }
    Ok(removed)
}

/// Removes the `latest` symlink of a log that is no longer written, such as the log of a deleted application.
/// Also removes the log's directory if it is empty.
fn remove_inactive_stream(root: &ConfinedRootDir, path: &str) -> io::Result<()> {
    let dir = path.rsplit_once('/').map_or(path, |(dir, _)| dir);
    root.unlink(format!("{dir}/{}", segment::LATEST_LINK))?;
    match root.rmdir(dir) {
        Err(e) if e.raw_os_error() != Some(libc::ENOTEMPTY) => Err(e),
        _ => Ok(()),
    }
}

fn collect_candidates(
    root: &ConfinedRootDir,
    dir: &str,
    files: &mut Vec<LogExpiryCandidate>,
) -> io::Result<()> {
    let latest = segment::latest_name(root, dir);
    for name in list_entry_names(root, dir, FileKind::File)? {
        if segment::parse_timestamp(&name).is_none() {
            continue;
        }
        let path = format!("{dir}/{name}");
        let stat = root.lstat(&path)?;
        files.push(LogExpiryCandidate {
            mtime: UnixTime::from_secs(u64::try_from(stat.mtime.sec).unwrap_or(0)),
            size: stat.size,
            is_latest: latest.as_ref() == Some(&name),
            path,
        });
    }
    Ok(())
}

/// Returns the names of the entries in `dir` that have the given `kind`. Names that are not valid UTF-8 are
/// skipped.
pub fn list_entry_names(root: &ConfinedRootDir, dir: &str, kind: FileKind) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in root.read_dir(dir)? {
        let Some(name) = OsStr::to_str(&entry.name) else {
            continue;
        };
        if entry.kind == kind {
            names.push(name.to_string());
        }
    }
    Ok(names)
}
