//! The `!EmptyDir` build step, which removes the contents of a directory.

use std::path::PathBuf;

use common::config::schema::ABSOLUTE;
use sys::fs::FileKind;

use super::remove::{is_in_image, remove_except_mounts};
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Empties a directory, both at this step and at the end of the build.
    pub struct EmptyDirStep(PathBuf as ABSOLUTE);
}

impl BuildStep for EmptyDirStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.path("path", &self.0);
        Ok(())
    }

    /// Empties the directory. Does nothing if the path is missing or is not a directory.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let path = &self.0;
        b.state.empty.insert(path.clone());
        let is_dir = b.root.lstat(path).is_ok_and(|stat| stat.kind() == FileKind::Dir);
        if !is_dir || !is_in_image(&b.root, path)? {
            return Ok(());
        }
        for entry in b.root.read_dir(path).with_path("read", path)? {
            remove_except_mounts(&b.root, &path.join(entry.name))?;
        }
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }
}
