//! The list of files that `verwalter_render` has written. The daemon uses this list to detect when another
//! program modifies the files.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::commands::digest;

/// The digest and permissions of a file that `verwalter_render` has written, as they were when rendering
/// finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenderedFileFingerprint {
    /// The absolute path of the file.
    pub path: PathBuf,
    /// The digest of the file contents.
    #[serde(default)]
    pub digest: String,
    /// The permission bits of the file.
    #[serde(default)]
    pub mode: u32,
    /// True if the templates are rendered and applied again when another program modifies this file.
    #[serde(default)]
    #[serde(rename = "corrects")]
    pub correct_drift: bool,
}

impl RenderedFileFingerprint {
    /// Creates an entry for `path` without reading the file. The digest and the mode are left empty.
    pub fn new(path: impl AsRef<Path>) -> RenderedFileFingerprint {
        let path = path.as_ref();
        RenderedFileFingerprint {
            path: std::path::absolute(path).unwrap_or_else(|_| path.into()),
            digest: String::new(),
            mode: 0,
            correct_drift: false,
        }
    }

    /// Returns a copy with the file's current digest and mode. Fails if the file is missing or unreadable.
    pub fn read_current_state(&self) -> io::Result<RenderedFileFingerprint> {
        let mode = std::fs::metadata(&self.path)?.permissions().mode() & 0o7777;
        Ok(RenderedFileFingerprint {
            digest: digest::file_digest(&self.path)?,
            mode,
            ..self.clone()
        })
    }
}

/// Prints the digest and mode of the `written` files as JSON, with one entry per file. The files are read in
/// this function rather than when they are written, because a later command may change or remove a file.
pub fn print(mut written: Vec<RenderedFileFingerprint>) -> io::Result<()> {
    written.sort_by(|a, b| (&a.path, !a.correct_drift).cmp(&(&b.path, !b.correct_drift)));
    written.dedup_by(|a, b| a.path == b.path);
    let files: Vec<RenderedFileFingerprint> = written
        .iter()
        .filter_map(|file| file.read_current_state().ok())
        .collect();
    common::cli::output::print(&format!("{}\n", serde_json::to_string(&files)?))
}
