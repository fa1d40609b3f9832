//! Implements `lithos_tree --reload`, which reloads the running supervisor and waits for the result, so that
//! an init system can report a rejected configuration.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use common::daemon::pid_file;
use sys::pidfd;
use sys::proc::running_name;

use super::configuration::report;
use super::options;
use crate::running::TREE_PROCESS_NAME;

/// The time to wait for the reload report. It is shorter than the 90 seconds that systemd allows for
/// `ExecReload` by default.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Reloads the running `lithos_tree`. Succeeds only if it accepts the whole configuration.
pub fn reload(master: &Path) -> Result<(), String> {
    let loaded =
        options::load(master, None).map_err(|e| format!("cannot reload, nothing was changed: {e}"))?;
    let runtime_dir = &loaded.master.runtime_dir;
    let tree = running_tree(runtime_dir).map_err(|e| format!("cannot reload: {e}"))?;
    let report = report::request(runtime_dir, &tree, libc::SIGQUIT, RELOAD_TIMEOUT)?;
    let problems: Vec<String> = report.problems.into_values().flatten().collect();
    if problems.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{TREE_PROCESS_NAME} rejected these parts of the configuration and keeps their previous version; fix them and \
         reload again:\n{}",
        problems.join("\n")
    ))
}

/// Returns a pidfd of the running supervisor.
pub fn running_tree(runtime_dir: &Path) -> Result<OwnedFd, String> {
    let path = runtime_dir.join("master.pid");
    // systemd sets `MAINPID` to the PID of the running `lithos_tree`. It is the fallback if the PID file is
    // not found, which happens if the `runtime-dir` setting in `master.yaml` has just been changed.
    let main_pid = std::env::var("MAINPID").ok().and_then(|pid| pid.parse().ok());
    let open = |pid: i32| {
        // Check the process name only after opening the pidfd, so that the signal cannot reach another
        // process that has reused the PID.
        let is_tree = |_: &OwnedFd| running_name(pid).as_deref() == Some(TREE_PROCESS_NAME);
        pidfd::open(pid).ok().filter(is_tree)
    };
    let mut candidates = pid_file::read(&path).into_iter().chain(main_pid);
    candidates.find_map(open).ok_or_else(|| {
        format!(
            "{} does not contain the PID of a running {TREE_PROCESS_NAME}; start the supervisor, or if it \
             is already running, check runtime-dir in the master file",
            path.display()
        )
    })
}
