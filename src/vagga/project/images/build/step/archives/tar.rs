//! The `!Tar` build step.

use std::path::{Path, PathBuf};

use common::config::schema::{ABSOLUTE, RELATIVE};
use vagga_base::archive::ArchiveUnpackOptions;

use super::unpack::{self, hash_source, in_project};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Unpacks a tar archive, either uncompressed or compressed with gzip, xz, bzip2 or zstd. Existing files
    /// with the same name are replaced.
    #[scalar(url)]
    pub struct TarStep {
        /// URL or local file: `./NAME` in the project, or `/volumes/NAME/…` in an external volume.
        url: String,
        /// Expected SHA-256 checksum of the archive. It is verified on every use.
        sha256: Option<String>,
        /// Destination directory in the container.
        path: PathBuf as ABSOLUTE = "/",
        /// Unpacks only this directory of the archive.
        subdir: PathBuf as RELATIVE = "",
    }
}

impl BuildStep for TarStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        hash_source(e, &self.url, &self.sha256);
        e.path("path", &self.path);
        e.path("subdir", &self.subdir);
        Ok(())
    }

    /// Unpacks the tar archive into the image. All unpacked files are owned by root.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let options = ArchiveUnpackOptions {
            subdir: self.subdir.clone(),
            ..ArchiveUnpackOptions::default()
        };
        unpack::fetch_and_unpack(b, (&self.url, self.sha256.as_deref()), |b, source| {
            unpack::tar(b, source, &self.path, &options).map_err(|e| e.with_context(&self.url))
        })?;
        if self.path == Path::new("/") {
            b.refresh_resolver()?;
        }
        Ok(())
    }

    fn title(&self) -> String {
        self.url.clone()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        in_project(&self.url).into_iter().collect()
    }

    fn never_writes_to_project(&self) -> bool {
        !self.path.starts_with("/work")
    }
}
