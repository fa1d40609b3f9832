//! `lithos_switch` deploys a new processes file (the list of services to run) for a sandbox. It validates the
//! file, installs it, and makes `lithos_tree` reload the sandbox.

pub(super) mod flags;
mod removal;
pub(super) mod wait_ready;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use common::cli::output::print_stderr;
use common::daemon::{ONCE_VARIABLE, executable};
use sys::fs::{FileLock, lock, replace};
use sys::pidfd;
use sys::proc::running_name;
use sys::time::MonotonicTime;

use self::flags::{SwitchOptions, TOOL};
use self::wait_ready::SandboxConfigRolloutWaiter;
use crate::boot_delay::BootDelayFiles;
use crate::config::{self, LithosMasterConfig, ProcessesFileConfig, SandboxConfig};
use crate::instance::origin::ContainerConfigFingerprints;
use crate::once::SingletonDaemonStateFiles;
use crate::options::DEFAULT_WAIT_SECS;
use crate::running::TREE_PROCESS_NAME;
use crate::tree::configuration::report;
use crate::tree::{self, switch_requests};

/// The maximum size of a processes file. The configuration loader rejects larger files.
const MAX_PROCESSES_FILE_BYTES: u64 = 1 << 20;
/// The time allowed for `lithos_tree` to read its configuration after the reload signal.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time to wait for another `lithos_switch` to release the sandbox's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code if the processes file was replaced but `lithos_tree` did not apply it.
const EXIT_NOT_APPLIED: i32 = 3;

/// Runs `lithos_switch` and returns its exit code.
pub fn main() -> i32 {
    TOOL.main(run)
}

fn run(options: SwitchOptions) -> Result<i32, String> {
    if options.timeout_secs.is_some() && !options.wait {
        return Ok(TOOL.usage_error("--timeout requires --wait"));
    }
    let timeout = Duration::from_secs(options.timeout_secs.unwrap_or(DEFAULT_WAIT_SECS));
    let name = &options.sandbox;
    let master_path = options.master;
    // Read the file only once, so that the validated bytes are installed even if the file changes meanwhile.
    let (bytes, mode) = read_content_and_mode(&options.new_config)?;
    let master: LithosMasterConfig = config::read(&master_path).map_err(|problems| problems.to_string())?;
    let mut is_application = false;
    let (target, processes) = if removal::is_requested(name, &master, &master_path, &bytes) {
        (
            removal::clear_processes(name, &master, &master_path)?,
            ProcessesFileConfig::new(),
        )
    } else {
        let sandbox = load_sandbox(name, &master, &master_path)?;
        is_application = sandbox.application.is_some();
        let target = master.processes_file(name, &sandbox, &master_path);
        let processes = validate_and_replace(name, &master_path, &target, &bytes, mode)?;
        (target, processes)
    };
    let once = std::env::var(ONCE_VARIABLE).ok();
    let once_files = SingletonDaemonStateFiles::new(name, &target, &master.runtime_dir);
    let recorded = once_files
        .record_switch(once.as_deref(), &processes)
        .and_then(|()| {
            BootDelayFiles::new(name, &target, &master.runtime_dir).record_switch(options.boot_delay_secs)
        });
    if let Err(error) = recorded {
        return Ok(report_not_applied(&format!(
            "the supervisor was not reloaded: {error}; fix this and run lithos switch again"
        )));
    }
    let arrival =
        SandboxConfigRolloutWaiter::new(name, &processes, &master.runtime_dir, &master_path, timeout);
    let arrival = options.wait.then_some(arrival);
    if options.verbose {
        print_stderr(&format!("lithos_switch: replaced {}\n", target.display()));
    }
    Ok(match find_supervisor(&master) {
        Ok(Some((pid, tree))) => match reload(name, &master, (pid, &tree), options.verbose) {
            Ok(begun) => {
                // The images of an application are named after their content.
                if !is_application {
                    warn_about_edited_files(name, &master_path);
                }
                arrival.map_or(0, |waiter| waiter.wait(&tree, begun))
            }
            Err(reason) => report_not_applied(&reason),
        },
        Ok(None) => arrival.map_or(0, |waiter| waiter.exit_code_without_supervisor()),
        Err(reason) => report_not_applied(&reason),
    })
}

/// Warns about services whose container configuration file was edited inside the existing image, but which
/// this run of `lithos_switch` did not restart. The operator may have expected those edits to take effect.
///
/// This check is best effort and prints nothing if the state cannot be read.
fn warn_about_edited_files(sandbox: &str, master: &Path) {
    let master = std::path::absolute(master).unwrap_or_else(|_| master.to_path_buf());
    let Ok(preview) = tree::preview_reload(&master, &BTreeMap::new(), Some(sandbox)) else {
        return;
    };
    let edited = preview
        .edited
        .iter()
        .filter(|(_, files)| files.contains(&ContainerConfigFingerprints::CONTAINER_FILE_LABEL));
    let entries = edited.filter_map(|(name, _)| name.rsplit_once('.').map(|(entry, _)| entry));
    for entry in entries.collect::<BTreeSet<_>>() {
        print_stderr(&format!(
            "lithos_switch: warning: {entry} was not restarted: its container file was edited in place, in \
             the existing image; to apply the edit, deploy the image under a new name, or restart each \
             container by sending SIGTERM to its lithos_knot process\n"
        ));
    }
}

/// Validates `bytes` as a processes file, atomically replaces `target` with them, and returns the parsed
/// file.
///
/// A lock serializes concurrent runs of `lithos_switch` for the same sandbox. Temporary files are always
/// removed.
fn validate_and_replace(
    sandbox: &str,
    master: &Path,
    target: &Path,
    bytes: &[u8],
    mode: u32,
) -> Result<ProcessesFileConfig, String> {
    let fail = |path: &Path, e: std::io::Error| format!("cannot write {}: {e}", path.display());
    let temporary = target.with_file_name(format!(".tmp.{sandbox}"));
    let _lock = acquire_lock(&temporary, LOCK_TIMEOUT).map_err(|e| fail(&temporary, e))?;
    let candidate = target.with_file_name(format!(".tmp.{sandbox}.yaml"));
    let result = replace(&candidate, bytes, mode)
        .map_err(|e| fail(&candidate, e))
        .and_then(|()| run_lithos_check(master, sandbox, &candidate))
        .and_then(|()| config::read(&candidate).map_err(|problems| problems.to_string()))
        .and_then(|processes| {
            let replaced = replace(target, bytes, mode).map_err(|e| fail(target, e));
            replaced.map(|()| processes)
        });
    for file in [&candidate, &temporary] {
        let _ = fs::remove_file(file);
    }
    result
}

/// Acquires the lock file at `path`. Fails after `timeout`, because the lock's holder may be stopped or hung.
fn acquire_lock(path: &Path, timeout: Duration) -> io::Result<FileLock> {
    let deadline = Instant::now() + timeout;
    let mut notice_printed = false;
    loop {
        if let Some(lock) = lock(path, true, false)? {
            // Record our PID so that waiting processes can mention it in their messages. Locking does not
            // depend on it.
            let mut file = lock.file();
            let _ = file
                .set_len(0)
                .and_then(|()| write!(file, "{}", std::process::id()));
            return Ok(lock);
        }
        let holder = fs::read_to_string(path)
            .ok()
            .and_then(|text| text.parse::<u32>().ok());
        let holder = holder.map_or_else(String::new, |pid| format!(" (process {pid})"));
        if Instant::now() >= deadline {
            let text = format!(
                "timed out after {timeout:?} waiting for another lithos switch{holder} to release this lock; \
                 nothing was changed"
            );
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        if !std::mem::replace(&mut notice_printed, true) {
            print_stderr(&format!(
                "lithos_switch: waiting for another lithos switch{holder} to finish\n"
            ));
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn read_content_and_mode(path: &Path) -> Result<(Vec<u8>, u32), String> {
    let fail = |e: std::io::Error| format!("cannot read the new processes file {}: {e}", path.display());
    let metadata = fs::metadata(path).map_err(fail)?;
    if !metadata.is_file() || metadata.len() > MAX_PROCESSES_FILE_BYTES {
        return Err(format!(
            "{}: must be a regular file of at most 1 MiB",
            path.display()
        ));
    }
    let bytes = fs::read(path).map_err(fail)?;
    Ok((bytes, metadata.permissions().mode() & 0o777))
}

fn load_sandbox(
    name: &str,
    master: &LithosMasterConfig,
    master_path: &Path,
) -> Result<SandboxConfig, String> {
    if !crate::instance::is_component(name) {
        return Err(format!(
            "invalid sandbox name {name:?}: use the name of a sandbox file, without a directory or .yaml"
        ));
    }
    let file = master.sandbox_file(name, master_path);
    config::read(&file).map_err(|problems| format!("sandbox {name}: {problems}"))
}

/// Validates `file` with `lithos_check`, which prints any errors itself.
///
/// Errors in the configuration of other sandboxes (applications) do not make this check fail, because their
/// operators may not be available to fix them.
fn run_lithos_check(master: &Path, sandbox: &str, file: &Path) -> Result<(), String> {
    let program = executable::sibling("lithos_check")?;
    let status = Command::new(&program)
        .arg("--config")
        .arg(master)
        .args(["--only", sandbox, "--sandbox", sandbox, "--alternate-config"])
        .arg(file)
        .status()
        .map_err(|e| {
            format!(
                "cannot check the new processes file with {}: {e}",
                program.display()
            )
        })?;
    if status.success() {
        Ok(())
    } else {
        Err(format!(
            "the configuration check failed ({status}); nothing was changed, so fix the errors above and \
             try again"
        ))
    }
}

fn report_not_applied(reason: &str) -> i32 {
    print_stderr(&format!(
        "lithos_switch: the processes file was replaced, but {reason}\n"
    ));
    EXIT_NOT_APPLIED
}

/// Makes `lithos_tree` reload the sandbox `name`, and returns the time at which it started reading the configuration.
///
/// Fails if `lithos_tree` rejects the sandbox's configuration or does not confirm the reload.
fn reload(
    name: &str,
    master: &LithosMasterConfig,
    (pid, tree): (i32, &OwnedFd),
    verbose: bool,
) -> Result<MonotonicTime, String> {
    let signal = match switch_requests::create(&master.runtime_dir, pid, name) {
        true => switch_requests::SIGNAL,
        false => libc::SIGQUIT,
    };
    if verbose {
        print_stderr(&format!(
            "lithos_switch: reloading the supervisor (process {pid})\n"
        ));
    }
    let report = report::request(&master.runtime_dir, tree, signal, RELOAD_TIMEOUT)?;
    let problems = report.problems_for(name);
    if problems.is_empty() {
        Ok(report.started_at)
    } else {
        Err(format!("the supervisor rejected it: {}", problems.join("; ")))
    }
}

/// Returns the PID and a pidfd of `lithos_tree`, or `None` if it is not running. Fails if it may be running.
fn find_supervisor(master: &LithosMasterConfig) -> Result<Option<(i32, OwnedFd)>, String> {
    let not_running = |reason: &str| {
        let text = "the processes file was replaced and will be used when lithos_tree starts";
        print_stderr(&format!(
            "lithos_switch: warning: the supervisor is not running ({reason}); {text}\n"
        ));
        Ok(None)
    };
    let file = master.runtime_dir.join("master.pid");
    let text = match fs::read_to_string(&file) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            return Err(format!(
                "the supervisor's PID file cannot be read: {}: {e}; fix this and run lithos tree \
                 --reload",
                file.display()
            ));
        }
        text => text.unwrap_or_default(),
    };
    let Some(pid) = text.trim().parse::<i32>().ok().filter(|pid| *pid > 0) else {
        return not_running(&format!("{} contains no PID", file.display()));
    };
    // Open the pidfd before checking the process name, so that the signal cannot reach a process that reuses
    // the PID.
    let process = match pidfd::open(pid) {
        Err(e) if e.raw_os_error() == Some(libc::ESRCH) => {
            return not_running(&format!("process {pid} has exited"));
        }
        opened => opened.map_err(|e| {
            format!(
                "the supervisor (process {pid}) cannot be inspected: {e}; run `lithos tree --reload` as \
                 root to apply the file"
            )
        })?,
    };
    match running_name(pid).as_deref() {
        Some(TREE_PROCESS_NAME) => {}
        other => return not_running(&format!("process {pid} is {:?}", other.unwrap_or("gone"))),
    }
    Ok(Some((pid, process)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_out_waiting_for_lock_of_another_switch() {
        let t = sys::testing::TestTempDir::new();
        let path = t.0.join(".tmp.app");
        let held = acquire_lock(&path, Duration::ZERO).unwrap();
        let error = acquire_lock(&path, Duration::from_millis(50))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("timed out after 50ms") && error.ends_with("nothing was changed"),
            "{error}"
        );
        let me = format!("(process {})", std::process::id());
        assert!(error.contains(&me), "{error}");
        drop(held);
        acquire_lock(&path, Duration::ZERO).unwrap();
    }
}
