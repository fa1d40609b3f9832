//! Becoming another copy of the program with the same process id: the state goes along as JSON in a memory
//! file, everything open by number. A program that cannot read the state of another version starts without
//! it, so nothing here is fatal.

use std::ffi::{CStr, OsString};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::Serialize;

use crate::sys::{handover, process};

/// Largest state that is read, bytes.
const LARGEST: u64 = 256 << 20;

/// Reads the state whose memory file the variable names. `None`: there is none.
///
/// Errors: why it cannot be read.
pub fn receive<T: DeserializeOwned>(variable: &str) -> Result<Option<T>, String> {
    let Some(number) = std::env::var(variable).ok().and_then(|text| text.parse().ok()) else {
        return Ok(None);
    };
    let read = handover::claim(number).and_then(|fd| handover::read_text(fd, LARGEST));
    let state = read.and_then(|text| Ok(serde_json::from_slice(&text)?));
    state.map(Some).map_err(|e| {
        format!("cannot read the state saved before the reload: {e}; continuing as after a fresh start")
    })
}

/// Executes `program` in place of this one, with the same arguments and environment but for the variables in
/// `without`. What has to stay open was marked with [`pass`]. Returns only if that failed, why.
pub fn replace(
    program: &Path,
    variable: &str,
    name: &CStr,
    state: &impl Serialize,
    without: &[&str],
) -> String {
    let text = serde_json::to_vec(state).map_err(std::io::Error::from);
    let file = match text.and_then(|text| handover::text(name, &text)) {
        Ok(file) => file,
        Err(e) => return e.to_string(),
    };
    let stays = |name: &OsString| name != variable && without.iter().all(|other| name != other);
    let mut env: Vec<(OsString, OsString)> = std::env::vars_os().filter(|(name, _)| stays(name)).collect();
    env.push((variable.into(), file.as_raw_fd().to_string().into()));
    let argv: Vec<OsString> = std::env::args_os().collect();
    process::exec(program, &argv, &env).to_string()
}

/// Takes over a descriptor of the state.
pub fn claim(number: Option<i32>) -> Option<OwnedFd> {
    handover::claim(number?).ok()
}

/// Number of a descriptor that goes through the exec; `on` false takes that back.
pub fn pass(fd: BorrowedFd<'_>, on: bool) -> Option<i32> {
    handover::keep(fd, on).ok()?;
    Some(fd.as_raw_fd())
}
