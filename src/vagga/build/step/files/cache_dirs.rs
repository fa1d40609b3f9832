//! The `!CacheDirs` build step, which mounts persistent cache directories.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Mounts cache directories that persist between builds. Maps absolute paths in the container to cache
    /// names.
    pub struct CacheDirs(BTreeMap<PathBuf, PathBuf>);
}

impl BuildStep for CacheDirs {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        for (path, name) in &self.0 {
            e.path("source", path);
            e.path("name", name);
        }
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        self.0.iter().try_for_each(|(at, name)| b.mount_cache(at, name))
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        self.build(b)
    }

    fn spares_project(&self) -> bool {
        true
    }
}
