//! Passes the name of a switched sandbox to the supervisor, so that it need not read the other sandboxes.
//!
//! `lithos switch` creates the empty file `RUNTIME/switch-requests/SANDBOX`, notes the time and sends [`SIGNAL`].
//! The supervisor notes the time and then takes the files. A reload report with a later time therefore covers the sandbox.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use common::daemon::executable;

use crate::running::TREE_PROCESS_NAME;

/// This signal causes a report even if an earlier reload has taken the request, so no other request can share it.
pub const SIGNAL: i32 = libc::SIGIO;
const DIRECTORY: &str = "switch-requests";

/// Creates a request for the supervisor with the process ID `tree`. Returns `false` if a full reload is needed instead,
/// which also replaces a supervisor that does not run the installed program.
pub fn create(runtime: &Path, tree: i32, sandbox: &str) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let installed = executable::sibling(TREE_PROCESS_NAME).ok();
    let installed = installed.and_then(|path| identity(&path));
    if installed.is_none() || installed != identity(format!("/proc/{tree}/exe").as_ref()) {
        return false;
    }
    let dir = runtime.join(DIRECTORY);
    let created = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(sandbox), ""));
    created.is_ok()
}

/// Removes the pending requests, and returns their sandboxes.
pub fn take_all(runtime: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(runtime.join(DIRECTORY)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut sandboxes = Vec::new();
    for entry in entries {
        let entry = entry?;
        fs::remove_file(entry.path())?;
        sandboxes.push(entry.file_name().to_string_lossy().into_owned());
    }
    Ok(sandboxes)
}
