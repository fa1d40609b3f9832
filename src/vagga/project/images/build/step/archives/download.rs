//! The `!Download` build step.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use common::config::schema::{ABSOLUTE, MODE};

use super::unpack::{hash_source, in_project};
use crate::images::build::step::files::copy::create_parent_dirs;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Downloads a single file into the container.
    pub struct DownloadStep {
        /// URL or local file: `./NAME` in the project, or `/volumes/NAME/…` in an external volume.
        url: String,
        /// Destination path in the container.
        path: PathBuf as ABSOLUTE,
        /// File mode (permissions).
        mode: u32 as MODE = 0o644,
        /// Expected SHA-256 checksum of the file.
        sha256: Option<String>,
    }
}

impl BuildStep for DownloadStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        hash_source(e, &self.url, &self.sha256);
        e.path("path", &self.path);
        e.field("mode", self.mode);
        Ok(())
    }

    /// Downloads the file into the image. Symlinks in the destination path are resolved inside the root
    /// filesystem.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let source = b.fetch(std::slice::from_ref(&self.url), self.sha256.as_deref())?;
        let mut from = File::open(&source).with_path("open", &source)?;
        create_parent_dirs(&b.root, &self.path)?;
        let mut to = b.root.create(&self.path, 0o600).with_path("create", &self.path)?;
        io::copy(&mut from, &mut to).with_path("write", &self.path)?;
        to.set_permissions(Permissions::from_mode(self.mode))
            .with_path("set the mode of", &self.path)
    }

    fn title(&self) -> String {
        self.url.clone()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        in_project(&self.url).into_iter().collect()
    }
}
