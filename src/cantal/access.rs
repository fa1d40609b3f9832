//! Decides which clients may read command lines, which often contain passwords.

use std::borrow::Cow;

use super::scan::ProcessSnapshot;
use super::state::MonitoringAgentState;
use crate::cluster::{auth, ClockReading};
use crate::http::HttpRequest;

/// The view of the process list that a client gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessListAccessLevel {
    /// Complete command lines.
    Full,
    /// Program names only.
    Restricted,
}

impl ProcessListAccessLevel {
    /// Determines the access level of a client. If the cluster has a key, a remote client that does not
    /// authenticate with that key is restricted. Local clients get full access, because they can read `/proc`
    /// anyway.
    pub fn for_request(
        state: &MonitoringAgentState,
        request: &HttpRequest,
        is_local: impl Fn() -> bool,
        now: ClockReading,
    ) -> ProcessListAccessLevel {
        if auth::authenticate(state.keys.all(), request, now).is_ok() || is_local() {
            ProcessListAccessLevel::Full
        } else {
            ProcessListAccessLevel::Restricted
        }
    }

    /// Returns `process` as the client may see it. The restricted view replaces the command line with the
    /// kernel's name for the process. The first argument is not safe to show, because many servers overwrite
    /// it with their whole command line.
    pub fn view(self, process: &ProcessSnapshot) -> Cow<'_, ProcessSnapshot> {
        if self == ProcessListAccessLevel::Full || process.cmdline.is_empty() {
            return Cow::Borrowed(process);
        }
        Cow::Owned(ProcessSnapshot {
            cmdline: format!("{}\0", process.name),
            ..process.clone()
        })
    }

    /// Returns a notice for the user if command lines are hidden.
    pub fn notice(self) -> Option<&'static str> {
        (self == ProcessListAccessLevel::Restricted).then_some(
            "Command lines require the cluster key. In a browser, use the link from \"cantal login\".",
        )
    }
}
