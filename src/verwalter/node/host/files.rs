//! Reads, writes and removes files, with error messages that name the path.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use sys::fs::{remove_tree, replace};

/// Creates the directory `path` and its missing parents with `mode`. Existing directories keep their mode.
pub fn create_dirs(path: &Path, mode: u32) -> std::io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Atomically replaces the file at `path`, and creates its directory if necessary.
pub fn write_file(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| replace(path, text.as_bytes(), mode))
        .map_err(|e| {
            format!(
                "cannot write {}: {e}; check the permissions and the free space",
                path.display()
            )
        })
}

/// Returns the content of the file at `path`, or `None` if it does not exist.
pub fn read_optional(path: &Path) -> Result<Option<String>, String> {
    match fs::read_to_string(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        result => result
            .map(Some)
            .map_err(|e| format!("cannot read {}: {e}", path.display())),
    }
}

/// Removes a file or a directory tree, if it exists.
pub fn remove_path(path: &Path) -> Result<(), String> {
    match remove_tree(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {e}", path.display()))
        }
        _ => Ok(()),
    }
}
