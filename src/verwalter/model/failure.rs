//! The failure of a command: its cause, the user's next step and the exit code.

use std::fmt;

use common::cli::output::{print, stdout_error};
use common::cli::{CliOptions, CliProgramSpec};

pub const EXIT_ERROR: i32 = 1;
const EXIT_USAGE: i32 = 2;

/// The result of a command. Only `Ok` gives the exit code 0.
pub type CommandResult = Result<(), CommandFailure>;

#[derive(Debug, PartialEq, Eq)]
pub struct CommandFailure {
    cause: FailureCause,
    next_step: Option<String>,
    exit_code: i32,
}

#[derive(Debug, PartialEq, Eq)]
enum FailureCause {
    Error(String),
    Usage(String),
    Outcome(String),
    Reported,
}

impl CommandFailure {
    fn of(cause: FailureCause, exit_code: i32) -> Self {
        Self {
            cause,
            next_step: None,
            exit_code,
        }
    }

    /// An error that has stopped the command.
    pub fn new(cause: impl Into<String>) -> Self {
        Self::of(FailureCause::Error(cause.into()), EXIT_ERROR)
    }

    /// An invalid command line, which is printed with the usage line.
    pub fn usage(cause: impl Into<String>) -> Self {
        Self::of(FailureCause::Usage(cause.into()), EXIT_USAGE)
    }

    /// A result other than the requested one, such as an unfinished rollout. It is not printed as a fatal error.
    pub fn outcome(exit_code: i32, cause: impl Into<String>) -> Self {
        Self::of(FailureCause::Outcome(cause.into()), exit_code)
    }

    /// A failure that the output of the command or of a child process already describes.
    pub fn reported(exit_code: i32) -> Self {
        Self::of(FailureCause::Reported, exit_code)
    }

    pub fn with_next_step(self, next_step: impl Into<String>) -> Self {
        Self {
            next_step: Some(next_step.into()),
            ..self
        }
    }

    pub fn exit_code(&self) -> i32 {
        self.exit_code
    }

    pub fn is_reported(&self) -> bool {
        self.cause == FailureCause::Reported
    }
}

/// Converts the message of a lower layer, which already includes any next step.
impl<E: Into<String>> From<E> for CommandFailure {
    fn from(message: E) -> Self {
        Self::new(message)
    }
}

impl fmt::Display for CommandFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            FailureCause::Error(text) | FailureCause::Usage(text) | FailureCause::Outcome(text) => {
                f.write_str(text)?
            }
            FailureCause::Reported => write!(f, "the command failed with exit code {}", self.exit_code)?,
        }
        match &self.next_step {
            Some(next_step) => write!(f, "; {next_step}"),
            None => Ok(()),
        }
    }
}

/// Converts the exit code of work that has printed its own result, such as a child process.
pub fn check_exit_code(code: i32) -> CommandResult {
    match code {
        0 => Ok(()),
        _ => Err(CommandFailure::reported(code)),
    }
}

/// Prints the result of a command, and fails if standard output is not writable.
pub fn print_text(text: &str) -> CommandResult {
    Ok(print(text).map_err(stdout_error)?)
}

/// Prints `value` as indented JSON with sorted keys.
pub fn print_json(value: &impl serde::Serialize) -> CommandResult {
    print_text(&format!("{:#}\n", serde_json::json!(value)))
}

/// Parses the command line, runs `command`, prints its failure and returns the exit code.
pub fn run_command<T: CliOptions>(program: &CliProgramSpec, command: impl FnOnce(T) -> CommandResult) -> i32 {
    program.main(|options| -> Result<i32, std::convert::Infallible> {
        let Err(failure) = command(options) else {
            return Ok(0);
        };
        match failure.cause {
            FailureCause::Error(_) => _ = program.fatal(&failure),
            FailureCause::Usage(_) => _ = program.usage_error(&failure.to_string()),
            FailureCause::Outcome(_) => common::report!("{failure}"),
            FailureCause::Reported => {}
        }
        Ok(failure.exit_code)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_follows_the_cause() {
        let failure = CommandFailure::new("alpha is down").with_next_step("start it");
        assert_eq!(failure.to_string(), "alpha is down; start it");
        assert_eq!(failure.exit_code(), 1);
    }

    #[test]
    fn the_exit_code_of_a_child_is_kept() {
        assert_eq!(check_exit_code(0), Ok(()));
        let failure = check_exit_code(130).unwrap_err();
        assert!(failure.is_reported());
        assert_eq!(failure.exit_code(), 130);
    }
}
