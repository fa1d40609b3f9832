//! The `!EnsureDir` build step, which creates a directory.

use std::path::PathBuf;

use common::config::schema::ABSOLUTE;

use crate::images::build::finish;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Creates a directory and any missing parent directories.
    pub struct EnsureDirStep(PathBuf as ABSOLUTE);
}

impl BuildStep for EnsureDirStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.path("path", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let path = &self.0;
        let container = b.project.config.containers.get(&b.name);
        let volumes = container.into_iter().flat_map(|c| c.volumes.keys());
        let enclosing_volumes: Vec<PathBuf> = volumes
            .filter(|mount| path.starts_with(mount) && path != *mount)
            .cloned()
            .collect();
        for mount in enclosing_volumes {
            b.progress.warn(&format!(
                "directory {path:?} is inside the volume {mount:?}, which will hide it at run time; create \
                 it in the volume instead (for a !Tmpfs volume, list it under `subdirs`)"
            ));
        }
        finish::ensure_dir(&b.root, path)?;
        b.state.ensure.insert(path.clone());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }
}
