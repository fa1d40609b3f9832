//! Retention limits for deployment logs, and the removal of expired log files.

use std::ffi::OsStr;
use std::io;

use super::segment;
use crate::sys::fs::Kind;
use crate::sys::path::Root;

/// Retention limits for all deployment log streams combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum time since the last write to a file, in seconds.
    pub age: i64,
    /// The maximum total size. Current segments count towards the total, but are not removed to meet this
    /// limit.
    pub size: u64,
}

impl Default for Limits {
    /// Returns limits of 90 days and 1 GiB.
    fn default() -> Limits {
        Limits {
            age: 90 * 86_400,
            size: 1 << 30,
        }
    }
}

/// A log file that is a candidate for removal.
struct Old {
    written: i64,
    path: String,
    size: u64,
    /// True if the `latest` symlink points to this file.
    is_latest: bool,
}

/// Removes log files that exceed `limits` and returns their number. `now` is in seconds since the Unix epoch.
pub fn expire(root: &Root, limits: &Limits, now: i64) -> io::Result<usize> {
    let mut files = Vec::new();
    for folder in names(root, ".", Kind::Dir)? {
        survey(root, &folder, &mut files)?;
    }
    files.sort_by(|a, b| (a.written, &a.path).cmp(&(b.written, &b.path)));
    let mut total: u64 = files.iter().map(|f| f.size).sum();
    let mut removed = 0;
    for file in files {
        let is_old = now - file.written > limits.age;
        if is_old || (total > limits.size && !file.is_latest) {
            root.unlink(&file.path)?;
            total -= file.size;
            removed += 1;
        }
        if is_old && file.is_latest {
            forget(root, &file.path)?;
        }
    }
    Ok(removed)
}

/// Removes the `latest` symlink of an inactive stream, such as that of a deleted role. Also removes the
/// stream's directory if it is empty.
fn forget(root: &Root, path: &str) -> io::Result<()> {
    let folder = path.rsplit_once('/').map_or(path, |(folder, _)| folder);
    root.unlink(format!("{folder}/{}", segment::LATEST))?;
    match root.rmdir(folder) {
        Err(e) if e.raw_os_error() != Some(libc::ENOTEMPTY) => Err(e),
        _ => Ok(()),
    }
}

fn survey(root: &Root, folder: &str, files: &mut Vec<Old>) -> io::Result<()> {
    let latest = segment::latest(root, folder);
    for name in names(root, folder, Kind::File)? {
        if segment::digits(&name).is_none() {
            continue;
        }
        let path = format!("{folder}/{name}");
        let stat = root.lstat(&path)?;
        files.push(Old {
            written: stat.mtime.sec,
            size: stat.size,
            is_latest: latest.as_ref() == Some(&name),
            path,
        });
    }
    Ok(())
}

/// Returns the names of the entries in `dir` that have the given `kind`. Names that are not valid UTF-8 are
/// skipped.
pub fn names(root: &Root, folder: &str, kind: Kind) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in root.read_dir(folder)? {
        let Some(name) = OsStr::to_str(&entry.name) else {
            continue;
        };
        if entry.kind == kind {
            names.push(name.to_string());
        }
    }
    Ok(names)
}
