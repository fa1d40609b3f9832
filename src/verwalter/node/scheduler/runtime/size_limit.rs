//! Enforces the limit on the total size of the application metadata in the `runtime/` directory. If the limit
//! is exceeded, files of the applications with the most metadata are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;

use common::config::guard::MAX_FILE_BYTES;
use sys::path::ConfinedRootDir;

use super::cache::RuntimeMetadataCache;
use super::path_to_keys;

/// The maximum combined size of all metadata files.
pub const MAX_TOTAL_BYTES: u64 = 32 << 20;

/// The metadata files that are skipped because they exceed the total size limit.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OverLimitMetadataFiles<'a> {
    /// The paths of the skipped files.
    pub files: BTreeSet<&'a Path>,
    /// One message for each application that has skipped files.
    pub problems: Vec<String>,
}

/// The metadata files of one application and their total size.
#[derive(Default)]
struct ApplicationMetadataFiles<'a> {
    size: u64,
    /// The application's metadata files, as tuples of (is new, modification time, path, size). A file is new
    /// if no earlier scan has read it. New files sort last. Apart from that, older files sort first.
    files: BTreeSet<(bool, i64, &'a Path, u64)>,
}

/// Selects the metadata files to skip so that the remaining files fit within `MAX_TOTAL_BYTES`. Applications
/// with less metadata get their share of the limit first. Within an application, older files are kept in
/// preference to newer ones.
pub fn find_over_limit_files<'a>(
    root: &ConfinedRootDir,
    paths: &[&'a Path],
    previous: &RuntimeMetadataCache,
) -> OverLimitMetadataFiles<'a> {
    let mut applications: BTreeMap<&OsStr, ApplicationMetadataFiles> = BTreeMap::new();
    for path in paths {
        let Ok(stat) = root.stat(path) else { continue };
        if let Some(name) = path.iter().next().filter(|_| stat.size <= MAX_FILE_BYTES as u64) {
            let application = applications.entry(name).or_default();
            application.size += stat.size;
            let is_new = previous.get(&path_to_keys(path)).is_none();
            application
                .files
                .insert((is_new, stat.mtime.sec, path, stat.size));
        }
    }
    let mut over_limit = OverLimitMetadataFiles::default();
    let mut remaining_bytes = MAX_TOTAL_BYTES;
    let mut applications: Vec<_> = applications.into_iter().collect();
    applications.sort_by_key(|(_, application)| application.size);
    for (name, ApplicationMetadataFiles { size, files }) in applications {
        let mut skipped = Vec::new();
        for (_, _, path, size) in files {
            match remaining_bytes.checked_sub(size).filter(|_| skipped.is_empty()) {
                Some(reduced) => remaining_bytes = reduced,
                None => skipped.push(path),
            }
        }
        if let Some(first) = skipped.first() {
            let (name, count, limit) = (name.to_string_lossy(), skipped.len(), MAX_TOTAL_BYTES >> 20);
            let size = size.div_ceil(1 << 20);
            over_limit.problems.push(format!(
                "runtime/{name} is {size} MiB, but the limit for all applications is {limit} MiB; skipping \
                 {count} new files, starting with {}; remove old versions",
                first.display()
            ));
        }
        over_limit.files.extend(skipped);
    }
    over_limit
}
