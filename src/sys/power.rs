//! Host power control for PID 1: syncing disks, powering off, rebooting and handling Ctrl-Alt-Delete.

use std::io;

use crate::process::check_errno;

/// A choice between powering off and rebooting the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPowerAction {
    /// Powers the host off.
    Off,
    /// Reboots the host.
    Restart,
}

/// Flushes all cached file system data to disk (sync(2)).
pub fn sync() {
    // SAFETY: `sync` takes no arguments.
    unsafe { libc::sync() }
}

/// Powers off or reboots the host immediately with reboot(2), without syncing disks or stopping processes. In
/// a child PID namespace, this only terminates the namespace.
///
/// Returns only on failure, with `EPERM` if the process lacks `CAP_SYS_BOOT`.
pub fn set_power(power: HostPowerAction) -> io::Error {
    let command = match power {
        HostPowerAction::Off => libc::RB_POWER_OFF,
        HostPowerAction::Restart => libc::RB_AUTOBOOT,
    };
    // SAFETY: the call takes only an integer argument.
    unsafe { libc::reboot(command) };
    io::Error::last_os_error()
}

/// Makes Ctrl-Alt-Delete send SIGINT to PID 1 instead of rebooting immediately.
///
/// Fails with `EPERM`, or with `EINVAL` in a child PID namespace.
pub fn send_sigint_on_ctrl_alt_del() -> io::Result<()> {
    // SAFETY: the call takes only an integer argument.
    check_errno(unsafe { libc::reboot(libc::RB_DISABLE_CAD) })
}
