//! Shuts down the host: sends SIGTERM and then SIGKILL to all processes, flushes the file systems, and powers
//! off or reboots.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::{place, Place};
use crate::cli::output::complain;
use crate::sys::machine::{self, Power};
use crate::sys::mount;
use crate::sys::path::Root;
use crate::sys::poll::{self, Signals};
use crate::sys::process::{close_from, exit_now, kill_namespace, wait, WaitOptions};

/// Grace period between SIGTERM and SIGKILL for the processes that remain after all containers have exited.
const ASKED: Duration = Duration::from_secs(5);
/// Maximum time to wait for processes to exit after SIGKILL.
const KILLED: Duration = Duration::from_secs(2);

/// The final step of a host shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    PowerOff,
    Restart,
}

impl End {
    /// Returns the action that `signal` requests from the host's PID 1.
    ///
    /// BusyBox's `reboot`, `poweroff` and `halt` send SIGTERM, SIGUSR2 and SIGUSR1 respectively (see its
    /// `init/halt.c`). Ctrl-Alt-Delete sends SIGINT. SIGPWR reports a power failure.
    pub fn of_signal(signal: i32) -> Option<End> {
        match signal {
            libc::SIGTERM | libc::SIGINT => Some(End::Restart),
            libc::SIGPWR | libc::SIGUSR1 | libc::SIGUSR2 => Some(End::PowerOff),
            _ => None,
        }
    }
}

/// Stops all remaining processes, then powers off or reboots the host. In a container, exits with code 0
/// instead.
///
/// PID 1 calls this after its containers have exited.
pub fn end(how: End) -> ! {
    end_processes();
    if place() == Place::Machine {
        // Close our log files. A file that is open for writing prevents a read-only remount.
        let _ = close_from(3);
        complete_disks();
        let power = match how {
            End::PowerOff => Power::Off,
            End::Restart => Power::Restart,
        };
        let error = machine::set_power(power);
        complain(&format!(
            "lithos_tree: cannot power off or reboot the host: {error}; all processes have been \
             stopped, so reset the host manually\n"
        ));
    }
    exit_now(0)
}

fn end_processes() {
    // Block SIGCHLD before signaling any process, so that no exit is missed.
    let children = Signals::new(&[libc::SIGCHLD]);
    for (signal, time) in [(libc::SIGTERM, ASKED), (libc::SIGKILL, KILLED)] {
        let asked = kill_namespace(signal).and_then(|()| kill_namespace(libc::SIGCONT));
        let nobody = asked.is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH));
        if nobody || reap_all(children.as_ref().ok(), Instant::now() + time) {
            return;
        }
    }
}

/// Reaps all processes, including orphans that are reparented to PID 1. Returns `false` if any remain at
/// `deadline`.
fn reap_all(children: Option<&Signals>, deadline: Instant) -> bool {
    let options = WaitOptions {
        nohang: true,
        ..WaitOptions::default()
    };
    loop {
        match wait(None, options) {
            Ok(Some(_)) => continue,
            Ok(None) => {}
            Err(_) => return true,
        }
        let Some(children) = children else { return false };
        let more = poll::wait(&[children.fd()], Some(deadline)).is_ok_and(|ready| ready == [true]);
        let drained = children.drain();
        if !more || drained.is_err() {
            return false;
        }
    }
}

/// Flushes all writes and remounts the disk file systems read-only, in reverse mount order.
fn complete_disks() {
    machine::sync();
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_else(|e| {
        complain(&format!(
            "lithos_tree: cannot remount the file systems read-only: /proc/self/mountinfo: {e}; \
             shutdown continues, but they may need a check (fsck) at the next boot\n"
        ));
        Vec::new()
    });
    let points = on_disks(&mounts);
    if let Ok(root) = Root::open("/") {
        let failed: Vec<(&PathBuf, io::Error)> = points
            .iter()
            .rev()
            .filter_map(|point| Some((point, mount::seal(&root, point).err()?)))
            .collect();
        for (point, error) in failed {
            complain(&format!(
                "lithos_tree: cannot remount {point:?} read-only: {error}; shutdown continues, but that \
                 file system may need a check (fsck) at the next boot\n"
            ));
        }
    }
    machine::sync();
}

/// Returns the mount points of device-backed file systems, parsed from `mountinfo`. See
/// proc_pid_mountinfo(5).
fn on_disks(mountinfo: &[u8]) -> Vec<PathBuf> {
    let point = |line: &[u8]| {
        let end = line.windows(3).position(|part| part == b" - ")?;
        let source = line.get(end + 3..)?.split(|b| *b == b' ').nth(1)?;
        let point = line.split(|b| *b == b' ').nth(4)?;
        source.starts_with(b"/").then(|| mount::unescape(point).into())
    };
    mountinfo.split(|b| *b == b'\n').filter_map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_and_their_ends() {
        for (command, signal, end) in [
            ("reboot", libc::SIGTERM, End::Restart),
            ("poweroff", libc::SIGUSR2, End::PowerOff),
            ("halt", libc::SIGUSR1, End::PowerOff),
            ("Ctrl-Alt-Delete", libc::SIGINT, End::Restart),
            ("a failing power supply", libc::SIGPWR, End::PowerOff),
        ] {
            assert_eq!(End::of_signal(signal), Some(end), "{command}");
        }
        for signal in [libc::SIGHUP, libc::SIGQUIT, libc::SIGCHLD] {
            assert_eq!(End::of_signal(signal), None, "reload, or nothing");
        }
    }

    /// Runs in a separate PID namespace, so that the signals cannot reach unrelated processes.
    #[test]
    fn the_first_process_of_a_container_ends_after_all_others() {
        use crate::sys::process::{fork, Fork, Namespaces, Status};
        let Fork::Parent(first) = fork(Namespaces::USER | Namespaces::PID).unwrap() else {
            for _ in 0..3 {
                if let Ok(Fork::Child) = fork(Namespaces::empty()) {
                    std::thread::sleep(Duration::from_secs(60));
                    exit_now(1);
                }
            }
            match place() {
                Place::Container => end(End::PowerOff),
                Place::Machine => exit_now(9),
            }
        };
        let started = Instant::now();
        let (_, status) = wait(Some(first.pid), WaitOptions::default()).unwrap().unwrap();
        assert_eq!(status, Status::Exited(0));
        assert!(
            started.elapsed() < ASKED,
            "those that end at once are not waited for"
        );
    }

    #[test]
    fn only_what_is_on_a_device_is_completed() {
        let text = b"20 1 8:1 / / rw - ext4 /dev/sda1 rw\n21 20 0:4 / /proc rw - proc proc rw\n\
            22 20 8:2 / /mnt/my\\040disk rw shared:3 - xfs /dev/mapper/var rw\nrubbish\n23 20 0:9 / /run rw - tmpfs run rw\n";
        assert_eq!(on_disks(text), ["/", "/mnt/my disk"].map(PathBuf::from));
    }
}
