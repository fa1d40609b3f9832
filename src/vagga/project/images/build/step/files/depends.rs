//! The `!Depends` build step, which makes the container's version depend on project files.

use std::path::{Path, PathBuf};

use vagga_base::selection::{BuildStepFileFilter, CompiledFileFilter};

use crate::dockerfile::sources::normalize;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};
use crate::images::version::tree::{FileAttributesToHash, FileTreeToHash, link_target};

keys! {
    /// Rebuilds the container when these files change. Nothing is copied.
    #[scalar(path)]
    pub struct DependsStep {
        /// File or directory in the project.
        path: PathBuf,
        ..filter: BuildStepFileFilter,
    }
}

impl BuildStep for DependsStep {
    /// Hashes the names, executable bits and contents of the selected files.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let selection = CompiledFileFilter::new(&self.filter).map_err(VersionHashError::failed)?;
        let selection = e.project.release.restrict(selection, &normalize(&self.path));
        let root = e.project_root()?;
        let tree = FileTreeToHash {
            root: &root,
            source: &self.path,
            hashed_path: Path::new("/work").join(&self.path),
            uses_digests: false,
            attributes: FileAttributesToHash::Executable,
        };
        tree.hash(e, &selection)?;
        // If the path is a symlink, the container's version hash covers only the path that it points to. Add
        // the target's contents to a separate digest, which triggers a rebuild when it changes.
        if let Some(target) = link_target(&root, &self.path) {
            let source = &target;
            let selection = CompiledFileFilter::new(&self.filter).map_err(VersionHashError::failed)?;
            let selection = e.project.release.restrict(selection, source);
            e.extra_inputs(|e| FileTreeToHash { source, ..tree }.hash(e, &selection));
        }
        Ok(())
    }

    /// Only validates the step's file filter. The step copies no files.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let selection = CompiledFileFilter::new(&self.filter).map_err(VaggaError::new)?;
        if let Some(warning) = selection.warning() {
            b.progress.warn(warning);
        }
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn title(&self) -> String {
        self.path.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.path.clone()]
    }

    fn accepts_symlinks(&self) -> bool {
        true
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
