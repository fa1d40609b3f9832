//! Enforces the limit on the total size of runtime metadata. If the limit is exceeded, files of the largest
//! applications are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;

use super::keys;
use super::known::Known;
use crate::config::guard::MAX_SIZE;
use crate::sys::path::Root;

/// The maximum combined size of all metadata files.
pub const MAX_TOTAL: u64 = 32 << 20;

/// The metadata files that are skipped because they exceed the total size limit.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shortage<'a> {
    /// The paths of the skipped files.
    pub files: BTreeSet<&'a Path>,
    /// One message for each application that has skipped files.
    pub problems: Vec<String>,
}

/// The metadata files of one application and their total size.
#[derive(Default)]
struct Application<'a> {
    size: u64,
    /// Tuples of (is new, modification time, path, size). Previously read files sort first, then older files.
    files: BTreeSet<(bool, i64, &'a Path, u64)>,
}

/// Selects the files to skip. The size budget is allocated to applications from the smallest to the largest,
/// and to the oldest files of each application first.
pub fn shortage<'a>(root: &Root, paths: &[&'a Path], before: &Known) -> Shortage<'a> {
    let mut all: BTreeMap<&OsStr, Application> = BTreeMap::new();
    for path in paths {
        let Ok(stat) = root.stat(path) else { continue };
        if let Some(name) = path.iter().next().filter(|_| stat.size <= MAX_SIZE as u64) {
            let application = all.entry(name).or_default();
            application.size += stat.size;
            let is_new = before.get(&keys(path)).is_none();
            application
                .files
                .insert((is_new, stat.mtime.sec, path, stat.size));
        }
    }
    let mut shortage = Shortage::default();
    let mut rest = MAX_TOTAL;
    let mut all: Vec<_> = all.into_iter().collect();
    all.sort_by_key(|(_, application)| application.size);
    for (name, Application { size, files }) in all {
        let mut left_out = Vec::new();
        for (_, _, path, size) in files {
            match rest.checked_sub(size).filter(|_| left_out.is_empty()) {
                Some(less) => rest = less,
                None => left_out.push(path),
            }
        }
        if let Some(first) = left_out.first() {
            let (name, count, limit) = (name.to_string_lossy(), left_out.len(), MAX_TOTAL >> 20);
            let size = size.div_ceil(1 << 20);
            shortage.problems.push(format!(
                "runtime/{name} is {size} MiB, but the limit for all applications is {limit} MiB; skipping \
                 {count} new files, starting with {}; remove old versions",
                first.display()
            ));
        }
        shortage.files.extend(left_out);
    }
    shortage
}
