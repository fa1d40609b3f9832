//! The `!Text` build step, which writes text files.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::PathBuf;

use super::copy::create_parent_dirs;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Writes text files. Maps absolute paths to file contents. Creates missing parent directories.
    pub struct TextStep(BTreeMap<PathBuf, String>);
}

impl BuildStep for TextStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        for (path, data) in &self.0 {
            e.path("path", path);
            e.field("data", data);
        }
        Ok(())
    }

    /// Writes the files with mode 0644, owned by root. Symlinks are resolved inside the root filesystem being
    /// built.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        for (path, text) in &self.0 {
            create_parent_dirs(&b.root, path)?;
            b.root
                .create(path, 0o644)
                .and_then(|mut file| {
                    file.write_all(text.as_bytes())?;
                    fchown(&file, Some(0), Some(0))?;
                    file.set_permissions(Permissions::from_mode(0o644))
                })
                .with_path("write", path)?;
        }
        self.replay(b)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.state.sources.extend(self.0.keys().cloned());
        Ok(())
    }
}
