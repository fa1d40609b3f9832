//! Lists the files in a directory tree, skipping hidden files and editor backups.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

/// The maximum nesting depth of directories.
pub const MAX_DEPTH: usize = 32;
/// The maximum number of files and directories in a tree.
pub const MAX_FILES: usize = 100_000;

/// The contents of a directory tree. Paths are relative to the root. Entries are sorted by name, with the
/// files of each directory before its subdirectories.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MetadataTreeListing {
    /// Regular files and symlinks.
    pub files: Vec<PathBuf>,
    /// All directories, with the root as an empty path. Symlinks to directories are not included.
    pub dirs: Vec<PathBuf>,
    /// Directories that could not be listed, each with the reason.
    pub problems: Vec<(PathBuf, String)>,
}

/// Lists a directory tree. Skips names that start with `.`, end with `~` or `.bak`, or are enclosed in `#`.
pub fn list(root: &ConfinedRootDir) -> MetadataTreeListing {
    let mut listing = MetadataTreeListing::default();
    let mut pending_dirs = vec![PathBuf::new()];
    while let Some(dir) = pending_dirs.pop() {
        if dir.iter().count() > MAX_DEPTH || listing.dirs.len() + listing.files.len() > MAX_FILES {
            let limits = format!("more than {MAX_DEPTH} directory levels or {MAX_FILES} files");
            listing.problems.push((dir, format!("skipped: {limits}")));
            continue;
        }
        match scan_dir(root, &dir, &mut listing.files) {
            Ok(subdirs) => pending_dirs.extend(subdirs.into_iter().rev()),
            Err(e) => listing.problems.push((dir.clone(), e.to_string())),
        }
        listing.dirs.push(dir);
    }
    listing
}

/// Appends the files in `dir` to `files` and returns its subdirectories, both sorted by name.
fn scan_dir(root: &ConfinedRootDir, dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<Vec<PathBuf>> {
    let mut entries = root.read_dir(dir)?;
    entries.retain(|entry| !is_ignored(&entry.name));
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let mut dirs = Vec::new();
    for entry in entries {
        match entry.kind {
            FileKind::Dir => dirs.push(dir.join(&entry.name)),
            FileKind::File | FileKind::Symlink => files.push(dir.join(&entry.name)),
            _ => {}
        }
    }
    Ok(dirs)
}

/// Returns true for hidden files and for the backup and autosave files of editors.
pub fn is_ignored(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let is_autosave = name.starts_with(b"#") && name.ends_with(b"#");
    is_autosave || name.starts_with(b".") || name.ends_with(b"~") || name.ends_with(b".bak")
}
