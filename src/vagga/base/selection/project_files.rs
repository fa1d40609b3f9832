//! The project files that a release may contain.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// All paths are relative to the project directory.
#[derive(Debug, Clone, PartialEq)]
pub struct ProjectFileSelection {
    pub files: BTreeSet<PathBuf>,
    /// Paths that are selected with everything below them.
    pub trees: Vec<PathBuf>,
}

impl ProjectFileSelection {
    pub fn contains(&self, path: &Path) -> bool {
        let is_internal = path.starts_with(".vagga") || path.starts_with(".git");
        self.files.contains(path) || (!is_internal && self.trees.iter().any(|tree| path.starts_with(tree)))
    }

    /// Returns whether `path` or anything below it is selected.
    pub fn reaches(&self, path: &Path) -> bool {
        let mut below = self.files.range(path.to_path_buf()..).take(1).chain(&self.trees);
        self.contains(path) || below.any(|other| other.starts_with(path))
    }
}
