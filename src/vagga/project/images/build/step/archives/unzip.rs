//! The `!Unzip` build step.

use std::fs::File;
use std::path::{Component, Path, PathBuf};

use common::config::schema::{ABSOLUTE, RELATIVE};
use vagga_base::archive::{
    ArchiveEntryWriter, ArchiveError, ArchiveUnpackOptions, ArchiveUnpackSummary, unpack_zip,
};

use super::unpack::{self, hash_source, in_project};
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Unpacks a zip archive.
    #[scalar(url)]
    pub struct UnzipStep {
        /// URL or local file: `./NAME` in the project, or `/volumes/NAME/…` in an external volume.
        url: String,
        /// Expected SHA-256 checksum of the archive.
        sha256: Option<String>,
        /// Destination directory in the container.
        path: PathBuf as ABSOLUTE = "/",
        /// Unpacks only this directory of the archive.
        subdir: PathBuf as RELATIVE = "",
    }
}

impl BuildStep for UnzipStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        hash_source(e, &self.url, &self.sha256);
        e.path("path", &self.path);
        e.path("subdir", &self.subdir);
        Ok(())
    }

    /// Unpacks the zip archive into the image. All unpacked files are owned by root.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let fail = |e: ArchiveError| unpack::to_failure(&e).with_context(&self.url);
        if has_dot_slash_prefix(&self.subdir) {
            // Zip entry names are compared literally, and they never start with `./`.
            return Err(fail(ArchiveError::new(format!(
                "directory {:?} not found in the archive; write `subdir` without the leading `./`",
                self.subdir
            ))));
        }
        let options = ArchiveUnpackOptions {
            subdir: self.subdir.clone(),
            max_bytes: b.project.settings.max_unpacked_size,
            ..ArchiveUnpackOptions::default()
        };
        let summary = unpack::fetch_and_unpack(b, (&self.url, self.sha256.as_deref()), |b, source| {
            let file = File::open(source).with_path("open", source)?;
            let run = || -> Result<ArchiveUnpackSummary, ArchiveError> {
                unpack_zip(file, ArchiveEntryWriter::new(&b.root, &self.path, &options)?)
            };
            run().map_err(fail)
        })?;
        unpack::report_devices(b, summary.devices);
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
}

/// Returns whether `subdir` starts with `./`, which does not match zip entry names. A lone `.` is allowed and
/// selects the whole archive.
fn has_dot_slash_prefix(subdir: &Path) -> bool {
    subdir != Path::new(".") && subdir.components().next() == Some(Component::CurDir)
}
