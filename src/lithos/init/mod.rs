//! The extra duties of `lithos_tree` when it runs as PID 1 of a host or container: mounting missing kernel
//! file systems, handling Ctrl-Alt-Delete, and shutting down the host.
//!
//! This is not a full init system. It does not manage terminals, disks, other services, or any network
//! interface except `lo`. PID 1 must not exit, so failures are only logged.

mod end;
mod mounts;

use std::path::Path;

pub use end::{end, End};

use crate::sys::process::Status;
use crate::sys::{loopback, machine};

/// Link target of `/proc/self/ns/pid` in the initial PID namespace (`PROC_PID_INIT_INO`).
const FIRST_NAMESPACE: &str = "pid:[4026531836]";

/// The environment in which `lithos_tree` runs as PID 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// PID 1 of the host, started by the kernel.
    Machine,
    /// PID 1 of a container.
    Container,
}

/// Returns `true` if this process is PID 1.
pub fn is_first() -> bool {
    std::process::id() == 1
}

/// Returns `true` if `signal` requests a shutdown of `lithos_tree` rather than a reload.
pub fn ends(signal: i32) -> bool {
    match is_first() && place() == Place::Machine {
        true => End::of_signal(signal).is_some(),
        false => matches!(signal, libc::SIGTERM | libc::SIGINT | libc::SIGPWR),
    }
}

/// Sets up the system for running as PID 1. Returns log lines that describe the actions and failures.
///
/// The function is idempotent, because it runs again after every re-exec.
pub fn begin() -> Vec<String> {
    let mut remarks = Vec::new();
    mounts::mount_missing(&mounts::FOR_ALL, &mut remarks);
    if place() == Place::Machine {
        mounts::mount_missing(&mounts::FOR_MACHINES, &mut remarks);
        if let Err(e) = machine::keyboard_asks() {
            remarks.push(format!("cannot intercept Ctrl-Alt-Delete, so it will reboot the host without stopping the containers: {e}"));
        }
        if let Err(e) = loopback::up() {
            remarks.push(format!(
                "cannot bring up the loopback interface: {e}; services on this host cannot use 127.0.0.1"
            ));
        }
    }
    remarks
}

/// Detects whether this process runs on a host or in a container. Assumes a container if `/proc` is not
/// mounted.
pub fn place() -> Place {
    match std::fs::read_link("/proc/self/ns/pid") {
        Ok(link) if link == Path::new(FIRST_NAMESPACE) => Place::Machine,
        _ => Place::Container,
    }
}

/// Formats the log line for a reaped orphan process. `lithos_tree` only reaps orphans. It does not supervise
/// them or stop them on reload.
pub fn reaped(pid: i32, status: Status) -> String {
    match status {
        Status::Signaled(signal) => format!("Unknown process {pid} killed by signal {signal}"),
        status => format!("Unknown process {pid} exited with code {}", status.exit_code()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphans_are_named_with_their_end() {
        assert_eq!(
            reaped(7, Status::Exited(3)),
            "Unknown process 7 exited with code 3"
        );
        assert_eq!(
            reaped(7, Status::Signaled(9)),
            "Unknown process 7 killed by signal 9"
        );
    }

    /// Runs as PID 1 of a virtual machine and powers it off. `vm/tests/machine.sh` starts this test by name.
    #[test]
    fn the_first_process_of_a_machine() {
        if std::env::var_os("ORCHESTRATION_FIRST_PROCESS").is_none() {
            assert!(!is_first());
            return;
        }
        assert!(is_first());
        let remarks = begin();
        println!("# {}", remarks.join("\n# "));
        let count = mounts::FOR_ALL.len() + mounts::FOR_MACHINES.len();
        let mounted = remarks.iter().filter(|line| line.starts_with("mounted ")).count();
        println!(
            "{} 1 - everything is mounted, nothing is remarked",
            verdict((mounted, remarks.len()) == (count, count))
        );
        println!("{} 2 - it is a machine", verdict(place() == Place::Machine));
        println!("{} 3 - a reload has nothing to do", verdict(begin().is_empty()));
        let stubborn = std::process::Command::new("/bin/sh")
            .args(["-c", "trap '' TERM; sleep 1000"])
            .spawn();
        println!("{} 4 - a process that does not listen", verdict(stubborn.is_ok()));
        println!("machine: complete");
        end(End::PowerOff)
    }

    fn verdict(good: bool) -> &'static str {
        if good {
            "ok"
        } else {
            "not ok"
        }
    }
}
