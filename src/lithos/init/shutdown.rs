//! Shuts down the host: sends SIGTERM and then SIGKILL to all processes, flushes the file systems, and powers
//! off or reboots.
//!
//! The containers are stopped first. Other processes get five seconds between SIGTERM and SIGKILL.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use common::cli::output::print_stderr;
use sys::mount;
use sys::path::ConfinedRootDir;
use sys::poll::{self, SignalReceiver};
use sys::power::{self, HostPowerAction};
use sys::process::{ChildWaitOptions, close_from, exit_now, kill_namespace, wait};

use super::{Pid1RuntimeEnvironment, detect_environment};

/// Grace period between SIGTERM and SIGKILL for the processes that remain after all containers have exited.
const SIGTERM_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Maximum time to wait for processes to exit after SIGKILL.
const SIGKILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The final step of a host shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostShutdownAction {
    PowerOff,
    Reboot,
}

impl HostShutdownAction {
    /// Returns the action that `signal` requests from the host's PID 1.
    ///
    /// BusyBox's `reboot`, `poweroff` and `halt` send SIGTERM, SIGUSR2 and SIGUSR1 respectively (see its
    /// `init/halt.c`). Ctrl-Alt-Delete sends SIGINT. SIGPWR reports a power failure.
    pub fn from_signal(signal: i32) -> Option<HostShutdownAction> {
        match signal {
            libc::SIGTERM | libc::SIGINT => Some(HostShutdownAction::Reboot),
            libc::SIGPWR | libc::SIGUSR1 | libc::SIGUSR2 => Some(HostShutdownAction::PowerOff),
            _ => None,
        }
    }
}

/// Stops all remaining processes, then powers off or reboots the host. In a container, exits with code 0
/// instead.
///
/// PID 1 calls this after its containers have exited.
pub fn shut_down(action: HostShutdownAction) -> ! {
    terminate_all_processes();
    if detect_environment() == Pid1RuntimeEnvironment::Host {
        // Close our log files. A file that is open for writing prevents a read-only remount.
        let _ = close_from(3);
        sync_and_remount_read_only();
        let power = match action {
            HostShutdownAction::PowerOff => HostPowerAction::Off,
            HostShutdownAction::Reboot => HostPowerAction::Restart,
        };
        let error = power::set_power(power);
        print_stderr(&format!(
            "lithos_tree: cannot power off or reboot the host: {error}; all processes have been \
             stopped, so reset the host manually\n"
        ));
    }
    exit_now(0)
}

fn terminate_all_processes() {
    // Block SIGCHLD before signaling any process, so that no exit is missed.
    let children = SignalReceiver::new(&[libc::SIGCHLD]);
    for (signal, timeout) in [
        (libc::SIGTERM, SIGTERM_GRACE_PERIOD),
        (libc::SIGKILL, SIGKILL_TIMEOUT),
    ] {
        let sent = kill_namespace(signal).and_then(|()| kill_namespace(libc::SIGCONT));
        let no_processes_left = sent.is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH));
        if no_processes_left || reap_all(children.as_ref().ok(), Instant::now() + timeout) {
            return;
        }
    }
}

/// Reaps all processes, including orphans that are reparented to PID 1. Returns `false` if any remain at
/// `deadline`.
fn reap_all(children: Option<&SignalReceiver>, deadline: Instant) -> bool {
    let options = ChildWaitOptions {
        nohang: true,
        ..ChildWaitOptions::default()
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
fn sync_and_remount_read_only() {
    power::sync();
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_else(|e| {
        print_stderr(&format!(
            "lithos_tree: cannot remount the file systems read-only: /proc/self/mountinfo: {e}; \
             shutdown continues, but they may need a check (fsck) at the next boot\n"
        ));
        Vec::new()
    });
    let points = disk_mount_points(&mounts);
    if let Ok(root) = ConfinedRootDir::open("/") {
        let failed: Vec<(&PathBuf, io::Error)> = points
            .iter()
            .rev()
            .filter_map(|point| Some((point, mount::remount_read_only(&root, point).err()?)))
            .collect();
        for (point, error) in failed {
            print_stderr(&format!(
                "lithos_tree: cannot remount {point:?} read-only: {error}; shutdown continues, but that \
                 file system may need a check (fsck) at the next boot\n"
            ));
        }
    }
    power::sync();
}

/// Returns the mount points of device-backed file systems, parsed from `mountinfo`. See
/// proc_pid_mountinfo(5).
fn disk_mount_points(mountinfo: &[u8]) -> Vec<PathBuf> {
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
    fn maps_signals_to_shutdown_actions() {
        for (command, signal, action) in [
            ("reboot", libc::SIGTERM, HostShutdownAction::Reboot),
            ("poweroff", libc::SIGUSR2, HostShutdownAction::PowerOff),
            ("halt", libc::SIGUSR1, HostShutdownAction::PowerOff),
            ("Ctrl-Alt-Delete", libc::SIGINT, HostShutdownAction::Reboot),
            (
                "a failing power supply",
                libc::SIGPWR,
                HostShutdownAction::PowerOff,
            ),
        ] {
            assert_eq!(HostShutdownAction::from_signal(signal), Some(action), "{command}");
        }
        for signal in [libc::SIGHUP, libc::SIGQUIT, libc::SIGCHLD] {
            assert_eq!(
                HostShutdownAction::from_signal(signal),
                None,
                "reload, or nothing"
            );
        }
    }

    /// Runs in a separate PID namespace, so that the signals cannot reach unrelated processes.
    #[test]
    fn container_init_exits_after_all_other_processes() {
        use sys::process::{ChildWaitStatus, ForkParentOrChild, NamespaceFlags, fork};
        let ForkParentOrChild::Parent(first) = fork(NamespaceFlags::USER | NamespaceFlags::PID).unwrap()
        else {
            for _ in 0..3 {
                if let Ok(ForkParentOrChild::Child) = fork(NamespaceFlags::empty()) {
                    std::thread::sleep(Duration::from_secs(60));
                    exit_now(1);
                }
            }
            match detect_environment() {
                Pid1RuntimeEnvironment::Container => shut_down(HostShutdownAction::PowerOff),
                Pid1RuntimeEnvironment::Host => exit_now(9),
            }
        };
        let started = Instant::now();
        let (_, status) = wait(Some(first.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
        assert!(
            started.elapsed() < SIGTERM_GRACE_PERIOD,
            "those that end at once are not waited for"
        );
    }

    #[test]
    fn selects_only_device_backed_mounts() {
        let text = b"20 1 8:1 / / rw - ext4 /dev/sda1 rw\n21 20 0:4 / /proc rw - proc proc rw\n\
            22 20 8:2 / /mnt/my\\040disk rw shared:3 - xfs /dev/mapper/var rw\nrubbish\n23 20 0:9 / /run rw - tmpfs run rw\n";
        assert_eq!(disk_mount_points(text), ["/", "/mnt/my disk"].map(PathBuf::from));
    }
}
