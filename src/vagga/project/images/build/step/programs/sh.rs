//! The `!Sh` build step, which runs a shell script.

use super::home_check;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Runs a shell script with `/bin/sh -exc`.
    pub struct ShStep(String);
}

impl BuildStep for ShStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("script", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        home_check::run(b, &InContainerBuildCommand::shell(&self.0))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
