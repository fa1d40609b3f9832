//! Reports a daemon's readiness and liveness to systemd, for units with `Type=notify` and `WatchdogSec=`. See
//! sd_notify(3).

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use sys::time::MonotonicTime;

use crate::cli::output::print_stderr;

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// Keeps the address for a daemon that re-executes itself. Child processes ignore a variable with this name.
const WATCHDOG_SOCKET_VARIABLE: &str = "WATCHDOG_NOTIFY_SOCKET";
const PINGS_PER_TIMEOUT: u32 = 4;

/// Reports that the daemon has finished starting. Does nothing without a service manager, or when called again.
///
/// The environment variable is removed, because systemd logs a warning for each notification from a child process.
pub fn notify_ready() {
    let Some(address) = std::env::var_os(SOCKET_VARIABLE) else {
        return;
    };
    sys::environment::remove(SOCKET_VARIABLE);
    if watchdog_timeout().is_some() {
        sys::environment::set(WATCHDOG_SOCKET_VARIABLE, &address);
    }
    if let Err(e) = send(&address, "READY=1") {
        print_stderr(&format!(
            "Warning: cannot report readiness to {address:?}: {e}; check {SOCKET_VARIABLE}, or the service \
             manager may stop this daemon\n"
        ));
    }
}

/// Runs a daemon's `main`, and reports if it fails before it is ready. `start-stop-daemon --notify-await` does not notice
/// an exit, and would wait for its timeout.
pub fn report_failed_start(main: impl FnOnce() -> i32) -> i32 {
    let code = main();
    if let Some(address) = std::env::var_os(SOCKET_VARIABLE).filter(|_| code != 0) {
        let _ = send(&address, &format!("ERRNO={}", libc::ECANCELED));
    }
    code
}

/// Shows systemd that the event loop still runs. systemd restarts a daemon that stops doing so.
#[derive(Debug)]
pub struct ServiceWatchdog {
    /// The address of systemd and the interval between pings, if the unit has a watchdog.
    target: Option<(OsString, Duration)>,
    next_ping_at: MonotonicTime,
}

impl ServiceWatchdog {
    /// Must be called after `notify_ready`.
    pub fn from_environment() -> ServiceWatchdog {
        let interval = watchdog_timeout().map(|timeout| timeout / PINGS_PER_TIMEOUT);
        ServiceWatchdog {
            target: std::env::var_os(WATCHDOG_SOCKET_VARIABLE).zip(interval),
            next_ping_at: MonotonicTime::ZERO,
        }
    }

    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.target.as_ref().map(|_| self.next_ping_at)
    }

    pub fn ping_if_due(&mut self, now: MonotonicTime) {
        if let Some((address, interval)) = self.target.as_ref().filter(|_| now >= self.next_ping_at) {
            // One lost ping is harmless, and systemd logs the timeout.
            let _ = send(address, "WATCHDOG=1");
            self.next_ping_at = now + *interval;
        }
    }
}

fn watchdog_timeout() -> Option<Duration> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let is_for_this_process = number("WATCHDOG_PID") == Some(std::process::id().into());
    number("WATCHDOG_USEC")
        .filter(|_| is_for_this_process)
        .map(Duration::from_micros)
}

fn send(address: &OsStr, message: &str) -> io::Result<()> {
    let address = match address.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(address)?,
    };
    UnixDatagram::unbound()?
        .send_to_addr(message.as_bytes(), &address)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn sends_to_paths_and_abstract_addresses() {
        let directory = TestTempDir::new();
        let path = directory.0.join("notify");
        let name = path.to_str().unwrap();
        assert!(send(name.as_ref(), "READY=1").is_err());
        for (text, address) in [
            (name.to_string(), SocketAddr::from_pathname(name)),
            (format!("@{name}"), SocketAddr::from_abstract_name(name)),
        ] {
            let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
            send(text.as_ref(), "READY=1").unwrap();
            let mut message = [0; 16];
            let length = manager.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"READY=1");
        }
    }
}
