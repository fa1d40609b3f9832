//! The `!Cmd` build step, which runs a program without a shell.

use common::config::schema::ConfigValueSchema;

use super::home_check;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

/// Schema of the command line: a non-empty list with the program and its arguments.
const COMMAND_LINE: ConfigValueSchema = ConfigValueSchema::NonEmptyList(&ConfigValueSchema::Text);

keys! {
    /// Runs a program with its arguments, without a shell.
    pub struct CmdStep(Vec<String> as COMMAND_LINE);
}

impl BuildStep for CmdStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("command-line", &self.0);
        Ok(())
    }

    /// Runs the command. A program name without a slash is looked up in the build's `PATH`.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.0.is_empty() {
            return Err(VaggaError::new("the command is empty")
                .with_hint("specify a program, for example !Cmd [/bin/true]"));
        }
        home_check::run(b, &InContainerBuildCommand::new(&self.0))
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
