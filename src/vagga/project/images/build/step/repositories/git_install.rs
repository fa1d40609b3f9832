//! The `!GitInstall` build step, which checks out a repository and runs an install script in it.

use std::path::{Path, PathBuf};

use common::config::schema::RELATIVE;

use super::address::{cache_name, in_project};
use super::checkout::{check_out, checkout_request};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::source_mtimes;
use crate::images::build::step::{
    BuildStep, ImageBuilder, MAKE_INSTALL, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Checks out a Git repository to a temporary directory and runs a script there.
    pub struct GitInstallStep {
        /// Repository URL, or a directory in the project (`./NAME`).
        url: String,
        /// Commit or tag to check out.
        revision: Option<String>,
        /// Branch to check out if `revision` is not set. Each build uses its latest commit.
        branch: Option<String>,
        /// Directory in the repository to run the script in.
        subdir: PathBuf as RELATIVE = ".",
        /// Shell script, run with `/bin/sh -ex`.
        script: String = MAKE_INSTALL,
    }
}

impl BuildStep for GitInstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("url", &self.url);
        e.opt("revision", &self.revision);
        e.opt("branch", &self.branch);
        e.path("subdir", &self.subdir);
        e.field("script", &self.script);
        Ok(())
    }

    /// Checks out the repository under `/tmp`, which is emptied at the end of the build, and runs the script.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let request = checkout_request(
            b.project,
            &self.url,
            self.revision.as_deref(),
            self.branch.as_deref(),
        )?;
        let dir = Path::new("/tmp").join(cache_name(&self.url));
        check_out(b, &request, &dir)?;
        let command = InContainerBuildCommand {
            work_dir: dir.join(&self.subdir),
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
