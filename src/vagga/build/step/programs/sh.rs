//! The `!Sh` build step, which runs a shell script.

use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::keeping;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Runs a shell script with `/bin/sh -exc`.
    pub struct Sh(String);
}

impl BuildStep for Sh {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.field("script", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        keeping::run(b, &GuestCommand::shell(&self.0))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
