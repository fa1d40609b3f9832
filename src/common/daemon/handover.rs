//! Re-executes a daemon under the same PID, and passes its state to the new program.
//!
//! The state is passed as JSON in a memfd, and open files are passed by descriptor number. If the new program
//! cannot read the state, for example because another version wrote it, the program starts without the state.
//! No error in this module is therefore fatal.

use std::ffi::{CStr, OsString};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sys::{handover, process};

const MAX_STATE_BYTES: u64 = 256 << 20;

/// Reads the state that the previous program passed to this process across `exec`. The environment variable
/// named `variable` holds the descriptor number of a memfd that contains the state. Returns `None` if no
/// state was passed, or an error message if the state cannot be read.
pub fn receive<T: DeserializeOwned>(variable: &str) -> Result<Option<T>, String> {
    let Some(number) = std::env::var(variable).ok().and_then(|text| text.parse().ok()) else {
        return Ok(None);
    };
    let read = handover::claim(number).and_then(|fd| handover::read_memfd(fd, MAX_STATE_BYTES));
    let state = read.and_then(|text| Ok(serde_json::from_slice(&text)?));
    state.map(Some).map_err(|e| {
        format!(
            "cannot read the state saved before the reload: {e}; continuing without it, as if the \
            daemon had just started. Report a bug if this happens again"
        )
    })
}

/// Replaces this process with `program` and hands `state` over to it. Returns an error message if that fails,
/// and does not return otherwise.
///
/// The arguments and environment are preserved, except for the environment variables in `removed_vars`.
/// Descriptors that must stay open have to be marked with [`set_inheritable`] first.
pub fn reexec(
    program: &Path,
    variable: &str,
    name: &CStr,
    state: &impl Serialize,
    removed_vars: &[&str],
) -> String {
    let text = serde_json::to_vec(state).map_err(std::io::Error::from);
    let file = match text.and_then(|text| handover::data(name, &text)) {
        Ok(file) => file,
        Err(e) => return e.to_string(),
    };
    let is_preserved = |name: &OsString| name != variable && removed_vars.iter().all(|other| name != other);
    let mut env: Vec<(OsString, OsString)> = std::env::vars_os()
        .filter(|(name, _)| is_preserved(name))
        .collect();
    env.push((variable.into(), file.as_raw_fd().to_string().into()));
    let argv: Vec<OsString> = std::env::args_os().collect();
    process::exec(program, &argv, &env).to_string()
}

/// Takes ownership of a file descriptor that was inherited across `exec`. `number` comes from the state that
/// the previous program passed to this process.
pub fn claim(number: Option<i32>) -> Option<OwnedFd> {
    handover::claim(number?).ok()
}

/// Sets whether `fd` stays open across `exec`. Returns the descriptor number, or `None` on failure.
pub fn set_inheritable(fd: BorrowedFd<'_>, inheritable: bool) -> Option<i32> {
    handover::inheritable(fd, inheritable).ok()?;
    Some(fd.as_raw_fd())
}
