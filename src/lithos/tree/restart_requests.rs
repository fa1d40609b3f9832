//! Passes the requests of `lithos restart` to the supervisor.
//!
//! The client writes a JSON list of container names to `RUNTIME/restart-requests/PID` and sends [`SIGNAL`].
//! The supervisor deletes the file to confirm the request.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::fs::replace;
use sys::{pidfd, poll, proc};

/// The default action of this signal is to ignore it, so it does not harm a supervisor that is still starting.
pub const SIGNAL: i32 = libc::SIGURG;
const DIRECTORY: &str = "restart-requests";
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Asks the supervisor with the pidfd `tree` to restart the containers `names`, and waits for its confirmation.
pub fn send(runtime: &Path, tree: &OwnedFd, names: &[String]) -> io::Result<()> {
    let dir = runtime.join(DIRECTORY);
    let path = dir.join(std::process::id().to_string());
    fs::create_dir_all(&dir)?;
    replace(&path, &serde_json::to_vec(names)?, 0o600)?;
    pidfd::send_signal(tree.as_fd(), SIGNAL)?;
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    while path.try_exists()? {
        let has_exited = poll::wait(&[tree.as_fd()], Some(Instant::now() + CONFIRMATION_POLL_INTERVAL))?;
        if has_exited.contains(&true) || Instant::now() >= deadline {
            let _ = fs::remove_file(&path);
            return Err(io::Error::other(
                "the supervisor did not confirm the request; check its log, and run `lithos tree --reload`",
            ));
        }
    }
    Ok(())
}

/// Returns the path and the container names of each pending request. The list of names is empty if the
/// client has exited, so that a stale request cannot cause an unexpected restart.
pub fn read_all(runtime: &Path) -> Vec<(PathBuf, Vec<String>)> {
    let entries = fs::read_dir(runtime.join(DIRECTORY))
        .into_iter()
        .flatten()
        .flatten();
    let read = |entry: fs::DirEntry| {
        let client = entry.file_name().to_str()?.parse().ok()?;
        let text = fs::read(entry.path()).ok().filter(|_| proc::is_alive(client));
        let names = text.and_then(|text| serde_json::from_slice(&text).ok());
        Some((entry.path(), names.unwrap_or_default()))
    };
    entries.filter_map(read).collect()
}
