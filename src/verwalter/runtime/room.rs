//! All metadata together has a limit. Where it is exceeded, files of the application with the most are left
//! out.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;

use super::keys;
use super::known::Known;
use crate::config::guard::MAX_SIZE;
use crate::sys::path::Root;

/// Most bytes of all files together.
pub const MAX_TOTAL: u64 = 32 << 20;

/// Files for which there is no room.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shortage<'a> {
    /// Their paths.
    pub files: BTreeSet<&'a Path>,
    /// A line for each application that has some.
    pub problems: Vec<String>,
}

/// What an application has.
#[derive(Default)]
struct Application<'a> {
    size: u64,
    /// First what was read before, then by age; with their sizes.
    files: BTreeSet<(bool, i64, &'a Path, u64)>,
}

/// Applications get their room from the smallest to the largest, each for its old files first.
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
