//! The rules of `vagga up --watch`.

use std::path::PathBuf;

use crate::config::keys::keys;
use crate::config::schema::{ABSOLUTE, RELATIVE};

keys! {
    /// The reaction of `--watch` to changed files.
    pub struct ServiceWatchRule {
        /// File or directory to watch, relative to the project.
        path: PathBuf as RELATIVE,
        /// Path in the service to which changes are copied. Nothing is copied back.
        target: Option<PathBuf> as ABSOLUTE,
        /// Patterns of files to skip, relative to `path`. The image's `.dockerignore` also applies.
        ignore: Vec<String>,
        /// If set, only the files that match these patterns are watched.
        include: Vec<String>,
        /// Also copies all files when the watch starts.
        initial_sync: bool,
        /// Program and arguments to run in the service after a change.
        exec: Vec<String>,
        /// Restarts the service after a change.
        restart: bool,
        /// Rebuilds the image and recreates the service after a change.
        rebuild: bool,
    }
}
