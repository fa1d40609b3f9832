//! The extra duties of `lithos_tree` when it runs as PID 1 of a host or container: mounting missing kernel
//! file systems, handling Ctrl-Alt-Delete, and shutting down the host.
//!
//! This is not a full init system. It does not manage terminals, disks, other services, or any network
//! interface except `lo`. PID 1 must not exit, so failures are only logged.

mod mounts;
mod shutdown;

use std::path::Path;

pub use shutdown::{HostShutdownAction, shut_down};

use sys::process::ChildWaitStatus;
use sys::{loopback, power};

/// Link target of `/proc/self/ns/pid` in the initial PID namespace (`PROC_PID_INIT_INO`).
const INITIAL_PID_NAMESPACE: &str = "pid:[4026531836]";

/// The environment in which `lithos_tree` runs as PID 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pid1RuntimeEnvironment {
    /// PID 1 of the host, started by the kernel.
    Host,
    /// PID 1 of a container.
    Container,
}

/// Returns `true` if this process is PID 1.
pub fn is_pid1() -> bool {
    std::process::id() == 1
}

/// Returns `true` if `signal` requests a shutdown of `lithos_tree` rather than a reload.
pub fn is_shutdown_signal(signal: i32) -> bool {
    if is_pid1() && detect_environment() == Pid1RuntimeEnvironment::Host {
        HostShutdownAction::from_signal(signal).is_some()
    } else {
        matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGPWR)
    }
}

/// Sets up the system for running as PID 1. Returns log lines that describe the actions and failures.
///
/// The function is idempotent, because it runs again after every re-exec.
pub fn set_up() -> Vec<String> {
    let mut log_lines = Vec::new();
    mounts::mount_missing(&mounts::ESSENTIAL_MOUNTS, &mut log_lines);
    if detect_environment() == Pid1RuntimeEnvironment::Host {
        mounts::mount_missing(&mounts::HOST_MOUNTS, &mut log_lines);
        if let Err(e) = power::send_sigint_on_ctrl_alt_del() {
            log_lines.push(format!("cannot intercept Ctrl-Alt-Delete, so it will reboot the host without stopping the containers: {e}"));
        }
        if let Err(e) = loopback::up() {
            log_lines.push(format!(
                "cannot bring up the loopback interface: {e}; services on this host cannot use 127.0.0.1"
            ));
        }
    }
    log_lines
}

/// Detects whether this process runs on a host or in a container. Assumes a container if `/proc` is not
/// mounted.
pub fn detect_environment() -> Pid1RuntimeEnvironment {
    match std::fs::read_link("/proc/self/ns/pid") {
        Ok(link) if link == Path::new(INITIAL_PID_NAMESPACE) => Pid1RuntimeEnvironment::Host,
        _ => Pid1RuntimeEnvironment::Container,
    }
}

/// Formats the log line for an orphaned process that `lithos_tree` has reaped as PID 1. `lithos_tree` does
/// not supervise such processes or stop them on reload.
pub fn orphan_exit_message(pid: i32, status: ChildWaitStatus) -> String {
    match status {
        ChildWaitStatus::Signaled(signal) => format!("Unknown process {pid} killed by signal {signal}"),
        status => format!("Unknown process {pid} exited with code {}", status.exit_code()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphan_message_includes_exit_status() {
        assert_eq!(
            orphan_exit_message(7, ChildWaitStatus::Exited(3)),
            "Unknown process 7 exited with code 3"
        );
        assert_eq!(
            orphan_exit_message(7, ChildWaitStatus::Signaled(9)),
            "Unknown process 7 killed by signal 9"
        );
    }

    /// Runs as PID 1 of a virtual machine and powers it off. `vm/tests/machine.sh` starts this test by name.
    #[test]
    fn the_first_process_of_a_machine() {
        if std::env::var_os("ORCHESTRATION_FIRST_PROCESS").is_none() {
            assert!(!is_pid1());
            return;
        }
        assert!(is_pid1());
        let log_lines = set_up();
        println!("# {}", log_lines.join("\n# "));
        let count = mounts::ESSENTIAL_MOUNTS.len() + mounts::HOST_MOUNTS.len();
        let mounted = log_lines
            .iter()
            .filter(|line| line.starts_with("mounted "))
            .count();
        println!(
            "{} 1 - everything is mounted, nothing is remarked",
            tap_status((mounted, log_lines.len()) == (count, count))
        );
        println!(
            "{} 2 - it is a machine",
            tap_status(detect_environment() == Pid1RuntimeEnvironment::Host)
        );
        println!(
            "{} 3 - a reload has nothing to do",
            tap_status(set_up().is_empty())
        );
        let ignores_sigterm = std::process::Command::new("/bin/sh")
            .args(["-c", "trap '' TERM; sleep 1000"])
            .spawn();
        println!(
            "{} 4 - a process that does not listen",
            tap_status(ignores_sigterm.is_ok())
        );
        println!("machine: complete");
        shut_down(HostShutdownAction::PowerOff)
    }

    fn tap_status(passed: bool) -> &'static str {
        if passed { "ok" } else { "not ok" }
    }
}
