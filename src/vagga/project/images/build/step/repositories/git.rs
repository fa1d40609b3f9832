//! The `!Git` build step, which checks out a Git repository.

use std::path::PathBuf;

use common::config::schema::ABSOLUTE;

use super::address::in_project;
use super::checkout::{check_out, checkout_request};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Checks out a Git repository, including its submodules.
    pub struct GitStep {
        /// Repository URL, or a directory in the project (`./NAME`).
        url: String,
        /// Commit or tag to check out.
        revision: Option<String>,
        /// Branch to check out if `revision` is not set. Each build uses its latest commit.
        branch: Option<String>,
        /// Destination directory in the container.
        path: PathBuf as ABSOLUTE,
    }
}

impl BuildStep for GitStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("url", &self.url);
        e.opt("revision", &self.revision);
        e.opt("branch", &self.branch);
        e.path("path", &self.path);
        Ok(())
    }

    /// Writes the files of one revision, without a `.git` directory.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let request = checkout_request(
            b.project,
            &self.url,
            self.revision.as_deref(),
            self.branch.as_deref(),
        )?;
        check_out(b, &request, &self.path)?;
        self.replay(b)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.state.sources.insert(self.path.clone());
        Ok(())
    }

    fn title(&self) -> String {
        self.url.clone()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        in_project(&self.url).into_iter().collect()
    }
}
