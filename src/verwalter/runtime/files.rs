//! Lists the files in a directory tree, skipping hidden files and editor backups.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::sys::fs::Kind;
use crate::sys::path::Root;

/// The maximum nesting depth of directories.
pub const MAX_DEPTH: usize = 32;
/// The maximum number of files and directories in a tree.
pub const MAX_FILES: usize = 100_000;

/// The contents of a directory tree. Paths are relative to the root. Entries are sorted by name, with the
/// files of each directory before its subdirectories.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Regular files and symlinks.
    pub files: Vec<PathBuf>,
    /// All directories, with the root as an empty path. Symlinks to directories are not included.
    pub dirs: Vec<PathBuf>,
    /// Directories that could not be listed, each with the reason.
    pub problems: Vec<(PathBuf, String)>,
}

/// Lists a directory tree. Skips names that start with `.`, end with `~` or `.bak`, or are enclosed in `#`.
pub fn list(root: &Root) -> Found {
    let mut found = Found::default();
    let mut waiting = vec![PathBuf::new()];
    while let Some(dir) = waiting.pop() {
        if dir.iter().count() > MAX_DEPTH || found.dirs.len() + found.files.len() > MAX_FILES {
            let limits = format!("more than {MAX_DEPTH} directory levels or {MAX_FILES} files");
            found.problems.push((dir, format!("skipped: {limits}")));
            continue;
        }
        match subdirectories(root, &dir, &mut found.files) {
            Ok(below) => waiting.extend(below.into_iter().rev()),
            Err(e) => found.problems.push((dir.clone(), e.to_string())),
        }
        found.dirs.push(dir);
    }
    found
}

/// Appends the files in `dir` to `files` and returns its subdirectories, both sorted by name.
fn subdirectories(root: &Root, dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<Vec<PathBuf>> {
    let mut entries = root.read_dir(dir)?;
    entries.retain(|entry| !is_ignored(&entry.name));
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let mut dirs = Vec::new();
    for entry in entries {
        match entry.kind {
            Kind::Dir => dirs.push(dir.join(&entry.name)),
            Kind::File | Kind::Symlink => files.push(dir.join(&entry.name)),
            _ => {}
        }
    }
    Ok(dirs)
}

/// Returns true for hidden files and for the backup and autosave files of editors.
pub fn is_ignored(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let between = name.starts_with(b"#") && name.ends_with(b"#");
    between || name.starts_with(b".") || name.ends_with(b"~") || name.ends_with(b".bak")
}
