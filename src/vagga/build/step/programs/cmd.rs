//! The `!Cmd` build step, which runs a program without a shell.

use crate::config::schema::ValueSchema;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::source_mtimes;
use crate::vagga::build::step::{
    keys, BuildStep, ImageBuilder, VaggaError, VersionEncoder, VersionHashError,
};

/// Schema of the command line: a non-empty list with the program and its arguments.
const COMMAND_LINE: ValueSchema = ValueSchema::NonEmptyList(&ValueSchema::Text);

keys! {
    /// Runs a program with its arguments, without a shell.
    pub struct Cmd(Vec<String> as COMMAND_LINE);
}

impl BuildStep for Cmd {
    fn hash(&self, e: &mut VersionEncoder) -> Result<(), VersionHashError> {
        e.list("command-line", &self.0);
        Ok(())
    }

    /// Runs the command. A program name without a slash is looked up in the build's `PATH`.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.0.is_empty() {
            return Err(VaggaError::new("the command is empty")
                .with_hint("specify a program, for example !Cmd [/bin/true]"));
        }
        source_mtimes::run(b, &GuestCommand::new(&self.0))
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
