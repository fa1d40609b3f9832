//! vagga's error type, which carries a message for the user and a documented exit code.

use std::path::Path;
use std::{fmt, io};

use common::config::problem::sanitize_for_terminal;
use sys::error_hint::{split_os_error, with_os_error_hint};

/// Exit codes of vagga's own errors. The exit status of the user's program is passed through unchanged.
pub mod exit {
    /// The container must be built first. Either its version hash cannot be computed before the build, or it
    /// is outdated and `--no-build` was given.
    pub const NOT_READY: u8 = 29;
    /// `vagga network` failed.
    pub const NETWORK: u8 = 1;
    /// `vagga network` was given invalid arguments.
    pub const NETWORK_USAGE: u8 = 2;
    /// General error before a container starts: an unknown command or container, a failed build, a problem
    /// with UID and GID maps or with a socket, or arguments that do not match the command's docopt usage.
    pub const LAUNCHER: u8 = 121;
    /// The command line is invalid, or root ran vagga in another user's project.
    pub const USAGE: u8 = 122;
    /// Container setup failed because of a mount, a volume, the working directory, a missing program or a
    /// user ID.
    pub const SETUP: u8 = 124;
    /// The configuration is missing or invalid, or an `-e` option is invalid.
    pub const CONFIG: u8 = 126;
    /// No command was given, vagga was invoked through a symlink that matches no command, or a `!Supervise`
    /// command has no services.
    pub const NO_COMMAND: u8 = 127;
}

/// An error with a message, an optional hint and an exit code. Unless a caller recovers, vagga prints the
/// error and exits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaggaError {
    /// Message of the form `context: reason`, without a trailing newline. It is a single line, except for
    /// errors whose documented format has several lines.
    pub message: String,
    /// Suggested fix, printed on its own line as `hint: …`.
    pub hint: Option<String>,
    /// Exit code, one of the constants in [`exit`].
    pub exit: u8,
    pub format: VaggaErrorFormat,
}

/// The form of an error's message, which determines how the message is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VaggaErrorFormat {
    /// A message that does not name the program.
    Message,
    /// A usage summary, followed by a message that already names the program.
    Usage,
}

impl VaggaError {
    /// Creates an error with exit code [`exit::LAUNCHER`] and no hint.
    pub fn new(message: impl Into<String>) -> VaggaError {
        VaggaError {
            message: message.into(),
            hint: None,
            exit: exit::LAUNCHER,
            format: VaggaErrorFormat::Message,
        }
    }

    /// Creates an error with exit code [`exit::USAGE`] from a `text` that starts with a usage summary.
    pub fn usage(text: impl Into<String>) -> VaggaError {
        VaggaError {
            format: VaggaErrorFormat::Usage,
            ..VaggaError::new(text).with_exit(exit::USAGE)
        }
    }

    /// Creates an error for a failed operation on a path, formatted as `cannot VERB "PATH": reason`.
    pub fn io(verb: &str, path: impl AsRef<Path>, error: &io::Error) -> VaggaError {
        VaggaError {
            hint: hint_for(error),
            ..VaggaError::new(format!("cannot {verb} {:?}: {error}", path.as_ref()))
        }
    }

    /// Sets the exit code.
    pub fn with_exit(mut self, exit: u8) -> VaggaError {
        self.exit = exit;
        self
    }

    /// Sets the hint.
    pub fn with_hint(mut self, hint: impl Into<String>) -> VaggaError {
        self.hint = Some(hint.into());
        self
    }

    /// Sets the hint, unless the error already has one.
    pub fn or_hint(self, hint: &str) -> VaggaError {
        match self.hint {
            Some(_) => self,
            None => self.with_hint(hint),
        }
    }

    /// Prefixes the message with `context`, as in `CONTEXT: MESSAGE`. If both state what cannot be done, they
    /// are joined into one sentence instead.
    pub fn with_context(mut self, context: impl fmt::Display) -> VaggaError {
        let context = context.to_string();
        let is_failure = |text: &str| text.starts_with("cannot ");
        let is_chain = is_failure(&self.message) && context.rsplit(": ").next().is_some_and(is_failure);
        let separator = if is_chain { " because vagga " } else { ": " };
        self.message = format!("{context}{separator}{}", self.message);
        self.format = VaggaErrorFormat::Message;
        self
    }

    /// Formats the error for the user: the message, followed by the hint on its own line.
    pub fn report(&self) -> String {
        // The message and the hint may quote untrusted project content, so sanitize both.
        match &self.hint {
            Some(hint) => sanitize_for_terminal(&format!("{}\nhint: {hint}", self.message)),
            None => sanitize_for_terminal(&with_next_step(&self.message)),
        }
    }
}

/// Adds a next step to a fatal error that ends with a bare operating system error: the usual fix if there is
/// one, and otherwise general advice that assumes no cause.
pub fn with_next_step(message: &str) -> String {
    let message = with_os_error_hint(message);
    match split_os_error(&message) {
        // A closed pipe is the decision of the program that reads the output.
        None | Some((_, libc::EPIPE)) => message,
        Some(_) => format!(
            "{message}; if this error repeats, run `vagga doctor` to check this host, and report a vagga \
             bug if you find no cause"
        ),
    }
}

/// Formats only the message, so that it can be embedded in another error.
impl fmt::Display for VaggaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for VaggaError {}

impl From<io::Error> for VaggaError {
    fn from(error: io::Error) -> VaggaError {
        VaggaError {
            hint: hint_for(&error),
            ..VaggaError::new(error.to_string())
        }
    }
}

/// Returns a hint for I/O errors that have a known fix.
fn hint_for(error: &io::Error) -> Option<String> {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Some("free some disk space; `vagga clean --unused --tmp` removes unused images".into())
        }
        _ if error.raw_os_error() == Some(libc::EMFILE) => {
            Some("raise the open file limit (`ulimit -n`)".into())
        }
        _ => None,
    }
}

/// Extension trait that adds the operation and the path to an I/O error.
pub trait IoErrorContextExt<T> {
    /// Converts an error to the form `cannot VERB "PATH": reason`.
    fn with_path(self, verb: &str, path: impl AsRef<Path>) -> Result<T, VaggaError>;

    /// Converts an error that concerns no particular path to the form `cannot ACTION: reason`.
    fn with_action(self, action: &str) -> Result<T, VaggaError>;
}

impl<T> IoErrorContextExt<T> for io::Result<T> {
    fn with_path(self, verb: &str, path: impl AsRef<Path>) -> Result<T, VaggaError> {
        self.map_err(|e| VaggaError::io(verb, path, &e))
    }

    fn with_action(self, action: &str) -> Result<T, VaggaError> {
        self.map_err(|e| VaggaError::from(e).with_context(format!("cannot {action}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_action_and_reason() {
        let error = Err::<(), _>(io::Error::from_raw_os_error(libc::EMFILE)).with_action("create a pipe");
        let report = error.unwrap_err().report();
        assert!(
            report.starts_with("cannot create a pipe: Too many open files"),
            "{report}"
        );
        assert!(
            report.ends_with("\nhint: raise the open file limit (`ulimit -n`)"),
            "{report}"
        );
    }

    #[test]
    fn bare_os_error_gets_exactly_one_next_step() {
        let report = |errno| {
            let error = Err::<(), _>(io::Error::from_raw_os_error(errno)).with_action("wait");
            error.unwrap_err().report()
        };
        assert!(report(libc::ECHILD).contains("vagga doctor"));
        for errno in [libc::ENOMEM, libc::EMFILE, libc::EPIPE] {
            assert!(!report(errno).contains("vagga doctor"), "{errno}");
        }
    }

    #[test]
    fn two_failures_form_one_sentence() {
        let e = VaggaError::new("cannot write x").with_context("cannot pack");
        assert_eq!(e.message, "cannot pack because vagga cannot write x");
        assert!(
            e.with_context("step 1")
                .message
                .starts_with("step 1: cannot pack")
        );
    }

    #[test]
    fn message_names_verb_path_and_reason() {
        let e = Err::<(), _>(io::Error::from_raw_os_error(28))
            .with_path("write", "/a b")
            .unwrap_err();
        assert!(
            e.message.starts_with("cannot write \"/a b\": No space left"),
            "{e}"
        );
        assert!(e.report().contains("\nhint: free some disk space; `vagga clean"));
    }
}
