//! Decides which HTTP clients may read at all, and which may read the command lines of processes. Command lines
//! often contain passwords.
//!
//! Other clients get the process name instead of the command line. A WebSocket keeps the access that it had when it
//! connected, and browsers cannot send a login with it.

use std::borrow::Cow;

use cluster::http::{HttpRequest, HttpResponse};
use cluster::{ClockReading, auth, read_access};

use crate::page::serve_web_ui;
use crate::scan::ProcessSnapshot;
use crate::state::MonitoringAgentState;

/// Requires a login if the cluster has a key. Must be called for every request. Pages and scripts are exempt, because they
/// contain no data and show the login form.
pub fn check_read_access(
    state: &mut MonitoringAgentState,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    if serve_web_ui(request).is_some() {
        return Ok(());
    }
    read_access::authenticate(state.keys.all(), &mut state.challenges, request, now)
}

/// The level of detail in which an HTTP client may see the process list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessListAccessLevel {
    /// The client sees the complete command line of each process.
    Full,
    /// The client sees only the program name of each process, without arguments.
    Restricted,
}

impl ProcessListAccessLevel {
    /// Determines the access level of a client. If the cluster has a key, a client that has only the read
    /// token is restricted.
    pub fn for_request(
        state: &MonitoringAgentState,
        request: &HttpRequest,
        now: ClockReading,
    ) -> ProcessListAccessLevel {
        if auth::authenticate(state.keys.all(), request, now).is_ok() {
            ProcessListAccessLevel::Full
        } else {
            ProcessListAccessLevel::Restricted
        }
    }

    /// Returns `process` as the client may see it. With restricted access, the command line is replaced by
    /// the kernel's process name (`comm`). Even `argv[0]` is not safe to show, because many servers overwrite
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
