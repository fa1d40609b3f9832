//! The `!Depends` build step, which makes the container's version depend on project files.

use std::path::{Path, PathBuf};

use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};
use crate::vagga::selection::{Filter, Selection};
use crate::vagga::version::tree::{link_target, Attributes, Tree};

keys! {
    /// Rebuilds the container when these files change. Nothing is copied.
    #[scalar(path)]
    pub struct Depends {
        /// File or directory in the project.
        path: PathBuf,
        ..filter: Filter,
    }
}

impl BuildStep for Depends {
    /// Hashes the names, executable bits and contents of the selected files.
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        let selection = Selection::new(&self.filter).map_err(VersionError::failed)?;
        let root = e.project_root()?;
        let tree = Tree {
            root: &root,
            source: &self.path,
            shown: Path::new("/work").join(&self.path),
            attributes: Attributes::Executable,
        };
        tree.hash(e, &selection)?;
        // For a symlink, the version hash covers only the target path. Track the target's contents
        // separately.
        if let Some(target) = link_target(&root, &self.path) {
            let source = &target;
            e.beside(|e| Tree { source, ..tree }.hash(e, &selection));
        }
        Ok(())
    }

    /// Validates the filter. Nothing is copied.
    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let selection = Selection::new(&self.filter).map_err(Failure::new)?;
        if let Some(warning) = selection.warning() {
            b.progress.warn(warning);
        }
        Ok(())
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        self.build(b)
    }

    fn title(&self) -> String {
        self.path.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.path.clone()]
    }

    fn takes_links(&self) -> bool {
        true
    }

    fn spares_project(&self) -> bool {
        true
    }
}
