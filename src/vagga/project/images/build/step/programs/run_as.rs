//! The `!RunAs` build step, which runs a shell script as another user.

use std::path::{Path, PathBuf};

use super::home_check;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Runs a shell script as another user.
    pub struct RunAsStep {
        /// User ID that the script runs as.
        user_id: u32 = 0,
        /// Group ID that the script runs as.
        group_id: u32 = 0,
        /// User ID in the container that owns the files the script creates. Defaults to `user-id`.
        external_user_id: Option<u32>,
        /// Supplementary group IDs.
        supplementary_gids: Vec<u32>,
        /// Working directory, relative to the project.
        work_dir: PathBuf = "/work",
        /// Runs the script without network access, with only a loopback interface.
        isolate_network: bool,
        /// Shell script, run with `/bin/sh -exc`.
        script: String,
    }
}

impl BuildStep for RunAsStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("user_id", self.user_id);
        e.field("group_id", self.group_id);
        e.opt("external_user_id", &self.external_user_id);
        e.numbers("supplementary_gids", &self.supplementary_gids);
        e.path("work_dir", &self.work_dir);
        e.field("isolate_network", self.isolate_network);
        e.field("script", &self.script);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let command = InContainerBuildCommand {
            work_dir: Path::new("/work").join(&self.work_dir),
            user_id: self.user_id,
            group_id: self.group_id,
            supplementary_gids: self.supplementary_gids.clone(),
            external_user_id: self.external_user_id,
            isolate_network: self.isolate_network,
            ..InContainerBuildCommand::shell(&self.script)
        };
        home_check::run(b, &command)
    }

    fn title(&self) -> String {
        self.script.clone()
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
