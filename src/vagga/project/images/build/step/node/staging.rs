//! A staging directory in the container, where packages are installed before they are moved to their final
//! location.
//!
//! The directory is removed at the end of the build step, even after a failure, because it may contain a
//! project's `.npmrc` with credentials.

use std::io::Write;
use std::path::{Path, PathBuf};

use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::npm::DetectedNpmTool;
use crate::images::build::builder::ImageBuilder;
use crate::images::build::command::InContainerBuildCommand;

/// Path of the staging directory in the container.
const STAGING_DIR: &str = "/tmp/vagga-node";

/// A handle to the staging directory, in which npm and Yarn install packages before they are moved into
/// place. The directory starts out empty.
pub struct NpmStagingDir(());

impl NpmStagingDir {
    pub fn new(b: &mut ImageBuilder) -> Result<NpmStagingDir, VaggaError> {
        b.root
            .remove_all(STAGING_DIR)
            .and_then(|()| b.root.mkdir_all(STAGING_DIR, 0o755))
            .with_path("create directory", STAGING_DIR)?;
        Ok(NpmStagingDir(()))
    }

    /// Writes a file in the staging directory.
    pub fn write(&self, b: &mut ImageBuilder, name: &str, data: &[u8]) -> Result<(), VaggaError> {
        let path = Path::new(STAGING_DIR).join(name);
        b.root
            .create(&path, 0o644)
            .and_then(|mut file| file.write_all(data))
            .with_path("write", &path)
    }

    /// Returns an npm command that runs in the staging directory.
    pub fn command(&self, npm: &DetectedNpmTool, arguments: &[&str]) -> InContainerBuildCommand {
        let mut command = npm.command(arguments);
        command.work_dir = STAGING_DIR.into();
        command
    }

    /// Returns the path of `node_modules` in the staging directory.
    pub fn modules_dir(&self) -> PathBuf {
        Path::new(STAGING_DIR).join("node_modules")
    }

    /// Removes the staging directory. `result` is the result of the work that was done in the directory. If
    /// `result` is an error, that error is returned. Otherwise the result of the removal is returned.
    pub fn remove(self, b: &mut ImageBuilder, result: Result<(), VaggaError>) -> Result<(), VaggaError> {
        let removed = b.root.remove_all(STAGING_DIR).with_path("remove", STAGING_DIR);
        result.and(removed)
    }
}
