//! Finds the developer's environment files, for which a first deployment asks for production versions.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use crate::plan::project_files::is_env_file;

/// Untracked directories can hold any amount of data, so only their top levels and first entries are searched.
const MAX_UNTRACKED_DEPTH: usize = 3;
const MAX_UNTRACKED_DIRS: usize = 200;
const MAX_UNTRACKED_ENTRIES: usize = 1000;
const SKIPPED_DIRS: [&str; 8] = [
    ".git",
    ".vagga",
    ".venv",
    "__pycache__",
    "node_modules",
    "target",
    "vendor",
    "venv",
];

/// Returns the paths below `root` that are named like environment files.
pub fn search(root: &Path, tracked: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let tracked_dirs = BTreeSet::from_iter(tracked.iter().flat_map(|path| path.ancestors().skip(1)));
    let mut found = BTreeSet::new();
    let mut untracked_dirs = 0;
    let mut pending = VecDeque::from([(PathBuf::new(), 0)]);
    while let Some((dir, untracked_depth)) = pending.pop_front() {
        let max_entries = if untracked_depth == 0 {
            usize::MAX
        } else {
            MAX_UNTRACKED_ENTRIES
        };
        for entry in fs::read_dir(root.join(&dir))
            .into_iter()
            .flatten()
            .flatten()
            .take(max_entries)
        {
            let path = dir.join(entry.file_name());
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                found.extend(is_env_file(&path).then_some(path));
            } else if tracked_dirs.contains(path.as_path()) {
                pending.push_back((path, 0));
            } else if untracked_depth < MAX_UNTRACKED_DEPTH
                && untracked_dirs < MAX_UNTRACKED_DIRS
                && !SKIPPED_DIRS.iter().any(|name| path.ends_with(name))
            {
                untracked_dirs += 1;
                pending.push_back((path, untracked_depth + 1));
            }
        }
    }
    found
}
