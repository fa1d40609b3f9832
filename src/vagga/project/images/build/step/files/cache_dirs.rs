//! The `!CacheDirs` build step, which mounts persistent cache directories.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Mounts cache directories that persist between builds. Maps absolute paths in the container to cache
    /// names.
    pub struct CacheDirsStep(BTreeMap<PathBuf, PathBuf>);
}

impl BuildStep for CacheDirsStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        for (path, name) in &self.0 {
            e.path("source", path);
            e.path("name", name);
        }
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.0
            .iter()
            .try_for_each(|(mount_point, name)| b.mount_cache(mount_point, name))
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
