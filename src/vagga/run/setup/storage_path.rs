//! Resolves storage paths without trusting the symlinks in them.
//!
//! A project's storage is usually `PROJECT/.vagga`, and every container can write to the project. A program
//! could therefore replace a storage directory with a symlink to any location. To prevent escapes, paths are
//! resolved beneath an anchor directory that containers cannot replace.

use std::io;
use std::path::{Path, PathBuf};

use crate::container::BindMountSource;
use crate::sys::path::ConfinedRootDir;
use crate::vagga::storage::ProjectStorage;

/// A path in the project's storage that is resolved beneath `anchor` and cannot escape from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfinedStoragePath {
    anchor: PathBuf,
    path: PathBuf,
}

impl ConfinedStoragePath {
    /// Creates a confined path for `path`. The anchor directory, which the path cannot escape, is the project
    /// directory if `path` is inside the project. Otherwise it is the storage directory. A path outside both
    /// directories is its own anchor.
    pub fn new(project: &Path, storage: &ProjectStorage, path: &Path) -> ConfinedStoragePath {
        for anchor in [project, &storage.base] {
            if let Ok(rest) = path.strip_prefix(anchor) {
                return ConfinedStoragePath {
                    anchor: anchor.into(),
                    path: rest.into(),
                };
            }
        }
        ConfinedStoragePath {
            anchor: path.into(),
            path: PathBuf::new(),
        }
    }

    /// Appends `name` to the path, keeping the same anchor.
    pub fn join(&self, name: impl AsRef<Path>) -> ConfinedStoragePath {
        ConfinedStoragePath {
            anchor: self.anchor.clone(),
            path: self.path.join(name),
        }
    }

    /// Opens the directory at this path.
    pub fn open(&self) -> io::Result<ConfinedRootDir> {
        ConfinedRootDir::open(&self.anchor)?.subroot(&self.path)
    }

    /// Returns this path as a mount source.
    pub fn source(&self) -> BindMountSource {
        BindMountSource::Beneath {
            dir: self.anchor.clone(),
            path: self.path.clone(),
        }
    }

    /// Returns the full host path without confinement, for example for error messages.
    pub fn full_path(&self) -> PathBuf {
        self.anchor.join(&self.path)
    }
}
