//! The `!TarInstall` build step.

use std::path::{Path, PathBuf};

use common::config::schema::RELATIVE;
use vagga_base::archive::{ArchiveUnpackOptions, ArchiveUnpackSummary};

use super::unpack::{self, hash_source, in_project};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::source_mtimes;
use crate::images::build::step::{
    BuildStep, ImageBuilder, MAKE_INSTALL, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Unpacks a tar archive to a temporary directory and runs a script there.
    pub struct TarInstallStep {
        /// URL or local file: `./NAME` in the project, or `/volumes/NAME/…` in an external volume.
        url: String,
        /// Expected SHA-256 checksum of the archive.
        sha256: Option<String>,
        /// Directory to run the script in. Defaults to the archive's only top-level directory.
        subdir: Option<PathBuf> as RELATIVE,
        /// Shell script, run with `/bin/sh -ex`.
        script: String = MAKE_INSTALL,
    }
}

impl BuildStep for TarInstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        hash_source(e, &self.url, &self.sha256);
        e.opt_path("subdir", &self.subdir);
        e.field("script", &self.script);
        Ok(())
    }

    /// Unpacks the archive under `/tmp` and runs the step's install script there. `/tmp` is emptied at the
    /// end of the build.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let source = (&self.url, self.sha256.as_deref());
        let (dir, summary) = unpack::fetch_and_unpack(b, source, |b, source| {
            let name = source.file_name().ok_or_else(|| {
                VaggaError::new(format!(
                    "the URL {} does not end in a file name; use the direct URL of the archive",
                    self.url
                ))
            })?;
            let dir = Path::new("/tmp").join(name);
            let summary = unpack::tar(b, source, &dir, &ArchiveUnpackOptions::default())
                .map_err(|e| e.with_context(&self.url))?;
            Ok((dir, summary))
        })?;
        let work_dir = dir.join(self.directory(&summary)?);
        let command = InContainerBuildCommand {
            work_dir,
            ..InContainerBuildCommand::shell(&self.script)
        };
        source_mtimes::run_with_sources(b, &dir, &command)
    }

    fn title(&self) -> String {
        self.url.clone()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        in_project(&self.url).into_iter().collect()
    }

    fn runs_programs(&self) -> bool {
        true
    }
}

impl TarInstallStep {
    /// Returns the directory in which to run the install script. This is the step's `subdir` if set, and
    /// otherwise the archive's only top-level entry that is not hidden.
    fn directory(&self, summary: &ArchiveUnpackSummary) -> Result<PathBuf, VaggaError> {
        if let Some(subdir) = &self.subdir {
            return Ok(subdir.clone());
        }
        let visible = |name: &&PathBuf| !name.as_os_str().as_encoded_bytes().starts_with(b".");
        let mut top = summary.top_level_names.iter().filter(visible);
        match (top.next(), top.next()) {
            (Some(only), None) => Ok(only.clone()),
            (None, _) => Err(VaggaError::new(format!(
                "the tar archive is empty or has only hidden files at its top level; check that {} is the \
                 right archive",
                self.url
            ))),
            _ => Err(VaggaError::new(format!(
                "the archive has multiple top-level directories or files (download {} and list them with \
                 `tar -tf`)",
                self.url
            ))
            .with_hint(
                "set `subdir` to one of them, or set `subdir: \".\"` to run the script at the top level",
            )),
        }
    }
}
