//! Files of a tree that people and tools edit, without what editors and version control leave there.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::sys::fs::Kind;
use crate::sys::path::Root;

/// Deepest nesting of directories.
pub const MAX_DEPTH: usize = 32;
/// Most files and directories.
pub const MAX_FILES: usize = 100_000;

/// What a tree holds. Paths are relative to its top; the order depends on the names alone: of each directory
/// first its files.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Regular files and links.
    pub files: Vec<PathBuf>,
    /// All directories, the top as an empty path. Links to directories are none.
    pub dirs: Vec<PathBuf>,
    /// Directories that could not be looked at, and why.
    pub problems: Vec<(PathBuf, String)>,
}

/// Lists a tree, without names that begin with `.`, end with `~` or `.bak`, or stand between two `#`.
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

/// Adds the files of one directory to `files` and returns its directories, both sorted.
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

/// True for hidden files, and for copies that editors make.
pub fn is_ignored(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let between = name.starts_with(b"#") && name.ends_with(b"#");
    between || name.starts_with(b".") || name.ends_with(b"~") || name.ends_with(b".bak")
}
