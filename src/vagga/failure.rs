//! Errors of vagga as values: a message for the user and the documented exit code.

use std::fmt;
use std::io;
use std::path::Path;

use crate::config::problem::shown;

/// Exit codes that vagga itself produces (the program's own status is passed through).
pub mod exit {
    /// The version hash cannot be known before the build, or the container is outdated with `--no-build`.
    pub const NOT_READY: u8 = 29;
    /// `_network` failed.
    pub const NETWORK: u8 = 1;
    /// `_network` does not understand its command line.
    pub const NETWORK_USAGE: u8 = 2;
    /// Launcher error: unknown command or container, failed build, id maps, sockets, docopt mismatch.
    pub const LAUNCHER: u8 = 121;
    /// The command line could not be parsed; root on another user's project.
    pub const USAGE: u8 = 122;
    /// Set-up of the container failed: mounts, volumes, working directory, program not found, user ids.
    pub const SETUP: u8 = 124;
    /// No configuration, or an invalid one; bad `-e`.
    pub const CONFIG: u8 = 126;
    /// Bare `vagga`; unknown symlink name; supervise group without children.
    pub const NO_COMMAND: u8 = 127;
}

/// What went wrong and what to do about it. It ends vagga, unless the caller knows a way on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// One line `what: why` (several only where the format is documented so); no trailing newline.
    pub message: String,
    /// What to do about it, printed as `hint: …` on a line of its own.
    pub hint: Option<String>,
    /// Exit code, see [`exit`].
    pub exit: u8,
}

impl Failure {
    /// A failure without a hint that ends vagga with [`exit::LAUNCHER`].
    pub fn new(message: impl Into<String>) -> Failure {
        Failure {
            message: message.into(),
            hint: None,
            exit: exit::LAUNCHER,
        }
    }

    /// An operation on a path failed: `cannot VERB "PATH": why`.
    pub fn io(verb: &str, path: impl AsRef<Path>, error: &io::Error) -> Failure {
        Failure {
            hint: hint_for(error),
            ..Failure::new(format!("cannot {verb} {:?}: {error}", path.as_ref()))
        }
    }

    /// The same failure with another exit code.
    pub fn with_exit(mut self, exit: u8) -> Failure {
        self.exit = exit;
        self
    }

    /// The same failure with a remedy for the user.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint = Some(hint.into());
        self
    }

    /// The same failure with a remedy, unless it has a better one.
    pub fn or_hint(self, hint: &str) -> Failure {
        match self.hint {
            Some(_) => self,
            None => self.with_hint(hint),
        }
    }

    /// The same failure with what it is about before the message: `WHAT: MESSAGE`.
    pub fn about(mut self, what: impl fmt::Display) -> Failure {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// All that the user is told: the message, and the hint on a line of its own.
    pub fn report(&self) -> String {
        // Both may quote what a project says.
        match &self.hint {
            Some(hint) => shown(&format!("{}\nhint: {hint}", self.message)),
            None => shown(&self.message),
        }
    }
}

/// The message alone, for a place in another one.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure {
            hint: hint_for(&error),
            ..Failure::new(error.to_string())
        }
    }
}

/// Remedies for errors of the system that have one.
fn hint_for(error: &io::Error) -> Option<String> {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Some("free some disk space; `vagga _clean --unused --tmp` removes unused images".into())
        }
        _ => None,
    }
}

/// Adds to the result of an operation what was being done to which path.
pub trait IoContext<T> {
    /// `cannot VERB "PATH": why`
    fn at(self, verb: &str, path: impl AsRef<Path>) -> Result<T, Failure>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn at(self, verb: &str, path: impl AsRef<Path>) -> Result<T, Failure> {
        self.map_err(|e| Failure::io(verb, path, &e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_verb_path_and_reason() {
        let e = Err::<(), _>(io::Error::from_raw_os_error(28))
            .at("write", "/a b")
            .unwrap_err();
        assert!(
            e.message.starts_with("cannot write \"/a b\": No space left"),
            "{e}"
        );
        assert!(e.report().contains("\nhint: free some disk space; `vagga _clean"));
    }
}
