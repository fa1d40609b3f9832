//! Decides which clients may read command lines, which often contain passwords.

use std::borrow::Cow;

use super::known::Known;
use super::scan::Process;
use crate::cluster::{pass, Now};
use crate::http::Request;

/// The view of the process list that a client gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Complete command lines.
    Full,
    /// Program names only.
    Restricted,
}

impl Access {
    /// Restricts remote clients without the cluster key, if there is a key. Local clients can read `/proc` anyway.
    pub fn of(known: &Known, request: &Request, is_local: impl Fn() -> bool, now: Now) -> Access {
        match pass::authenticate(known.keys.all(), request, now).is_ok() || is_local() {
            true => Access::Full,
            false => Access::Restricted,
        }
    }

    /// Returns `process` as the client may see it. The restricted view shows the kernel's process name
    /// instead of the first argument, because many servers overwrite that argument with their whole command
    /// line.
    pub fn view(self, process: &Process) -> Cow<'_, Process> {
        if self == Access::Full || process.cmdline.is_empty() {
            return Cow::Borrowed(process);
        }
        Cow::Owned(Process {
            cmdline: format!("{}\0", process.name),
            ..process.clone()
        })
    }

    /// Returns a notice for the user if command lines are hidden.
    pub fn notice(self) -> Option<&'static str> {
        (self == Access::Restricted).then_some(
            "Command lines require the cluster key. In a browser, use the link from \"cantal login\".",
        )
    }
}
