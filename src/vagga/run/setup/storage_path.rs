//! Resolves storage paths without trusting the symlinks in them.
//!
//! Containers can write to the project, which may contain the storage, and a nested vagga to the storage itself. A
//! program could therefore replace a storage directory with a symlink to any location. To prevent escapes, paths are
//! resolved beneath an anchor directory that containers cannot replace.

use std::io;
use std::path::{Path, PathBuf};

use common::container::BindMountSource;
use sys::path::ConfinedRootDir;
use vagga_project::storage::ProjectStorage;

/// A path in the project's storage that is resolved beneath the trusted directory `anchor`. Symlinks cannot
/// make the path escape from that directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfinedStoragePath {
    anchor: PathBuf,
    path: PathBuf,
}

impl ConfinedStoragePath {
    /// Creates a confined path for `path`, which symlinks cannot redirect outside a trusted base directory
    /// (the anchor). The anchor is the project directory if `path` is inside the project, and otherwise the
    /// storage directory. If `path` is outside both, the anchor is `path` itself.
    pub fn new(project: &Path, storage: &ProjectStorage, path: &Path) -> ConfinedStoragePath {
        for anchor in [project, &storage.base, &storage.images] {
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

    /// Appends `name` to the path. The result is confined to the same base directory.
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

    /// Returns the full host path, for example for error messages. Opening this path directly gives no
    /// protection against symlinks.
    pub fn full_path(&self) -> PathBuf {
        self.anchor.join(&self.path)
    }
}
