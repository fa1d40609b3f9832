//! Parses signal names and sends signals. Depending on its argument, kill(2) targets a process, a process
//! group or all processes. This module has a separate function for each case.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use super::{
    ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, check_errno, exit_now, fork, wait,
};
use crate::namespace;

/// The values of `SIGRTMIN` and `SIGRTMAX` in glibc (see signal(7)), which most container images use. These
/// values apply regardless of the libc that this program is linked with. For example, systemd in a container
/// halts on `SIGRTMIN+3`, which must therefore mean signal 37.
const REALTIME_SIGNAL_RANGE: (i32, i32) = (34, 64);

/// Parses a signal name or number such as `TERM`, `SIGTERM`, `SIGRTMIN+3`, `SIGRTMAX-1` or `15`. Returns
/// `None` if it is invalid.
pub fn signal_by_name(text: &str) -> Option<i32> {
    if text.bytes().all(|b| b.is_ascii_digit()) {
        return text.parse().ok().filter(|n| (1..=64).contains(n));
    }
    if let Some(real_time) = text.strip_prefix("SIG").unwrap_or(text).strip_prefix("RTM") {
        return parse_realtime_signal(real_time);
    }
    let name = match text.strip_prefix("SIG") {
        Some(_) => text.to_string(),
        None => format!("SIG{text}"),
    };
    name.parse::<nix::sys::signal::Signal>().ok().map(|s| s as i32)
}

/// Parses the part of a real-time signal name that follows `RTM`, such as `IN+3` or `AX-1`.
fn parse_realtime_signal(text: &str) -> Option<i32> {
    let (first, last) = REALTIME_SIGNAL_RANGE;
    let (from, sign, distance) = match (text.strip_prefix("IN"), text.strip_prefix("AX")) {
        (Some(rest), _) => (first, '+', rest),
        (_, Some(rest)) => (last, '-', rest),
        _ => return None,
    };
    let distance: i32 = match distance.strip_prefix(sign) {
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => digits.parse().ok()?,
        None if distance.is_empty() => 0,
        _ => return None,
    };
    if distance > last - first {
        return None;
    }
    Some(if sign == '+' {
        from + distance
    } else {
        from - distance
    })
}

/// Returns the name of a signal, such as `SIGTERM`. Returns the number for real-time signals and other
/// unnamed signals.
pub fn name_of_signal(signal: i32) -> String {
    match nix::sys::signal::Signal::try_from(signal) {
        Ok(signal) => signal.as_str().to_string(),
        Err(_) => signal.to_string(),
    }
}

/// Sends a signal to one process. Signal 0 only checks that the process exists.
///
/// Fails with `ESRCH` if the process does not exist, or with `EPERM`. Fails with `EINVAL` if `pid` is not
/// positive, because kill(2) would then target a process group or all processes.
pub fn kill(pid: i32, signal: i32) -> io::Result<()> {
    if pid <= 0 {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    send(pid, signal)
}

/// Sends a signal to every other process in the current PID namespace. Fails with `EPERM` unless the caller
/// is PID 1. This check prevents a call outside a container from signalling all of the user's processes.
pub fn kill_namespace(signal: i32) -> io::Result<()> {
    if std::process::id() != 1 {
        return Err(io::Error::from_raw_os_error(libc::EPERM));
    }
    send_to_others(signal)
}

/// Sends a signal to every process in the PID namespace except PID 1 and the caller.
fn send_to_others(signal: i32) -> io::Result<()> {
    match send(-1, signal) {
        // kill(2) returns `ESRCH` not only if there are no processes, but also if the last process that it
        // tried to signal was exiting. All other processes have then received the signal. To tell the cases
        // apart, repeat the call with signal 0, which succeeds for exiting processes too.
        Err(e) if e.raw_os_error() == Some(libc::ESRCH) && signal != 0 => send(-1, 0),
        result => result,
    }
}

/// Sends a signal to every process in the PID namespace of `init_pid`, except that init process itself. The
/// caller must be in an ancestor namespace.
///
/// Fails with `ESRCH` if there is no other process, or with `EPERM`.
pub fn kill_all_except_init(init_pid: i32, signal: i32) -> io::Result<()> {
    let pid_ns = File::open(format!("/proc/{init_pid}/ns/pid"))?;
    let user_ns = namespace::owner(pid_ns.as_fd())?;
    // Fork again, because joining a PID namespace only affects the children of the calling process.
    let signal_from_inside = || match fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => wait_for_errno(child.pid),
        ForkParentOrChild::Child => exit_now(match nix::unistd::getppid().as_raw() {
            0 => send_to_others(signal)
                .err()
                .and_then(|e| e.raw_os_error())
                .unwrap_or(0),
            _ => libc::EPERM,
        }),
    };
    match fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => match wait_for_errno(child.pid)? {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code)),
        },
        ForkParentOrChild::Child => {
            let sent = namespace::setns(user_ns.as_fd(), NamespaceFlags::USER)
                .and_then(|()| namespace::setns(pid_ns.as_fd(), NamespaceFlags::PID))
                .and_then(|()| signal_from_inside());
            exit_now(sent.unwrap_or_else(|e| e.raw_os_error().unwrap_or(libc::EPERM)))
        }
    }
}

/// Waits for `child` and returns its exit code, which is an errno. Returns `EPERM` if the child did not exit
/// normally.
fn wait_for_errno(child: i32) -> io::Result<i32> {
    match wait(Some(child), ChildWaitOptions::default())? {
        Some((_, ChildWaitStatus::Exited(code))) => Ok(code.into()),
        _ => Ok(libc::EPERM),
    }
}

/// Sends a signal to every process in the caller's process group, including the caller.
pub fn kill_own_group(signal: i32) -> io::Result<()> {
    send(0, signal)
}

fn send(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::kill(pid, signal) })
}

/// Sends a signal to every process in a process group. Fails with `ESRCH` if the group does not exist, or
/// with `EPERM`.
pub fn kill_group(pgid: i32, signal: i32) -> io::Result<()> {
    if pgid <= 1 {
        // Reject process group IDs of 1 and below. kill(2) would treat group 0 as the caller's own group and
        // group 1 as all processes.
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    send(-pgid, signal)
}

#[cfg(test)]
mod tests {
    use super::signal_by_name;

    #[test]
    fn parses_signal_names_with_glibc_numbering() {
        for (name, number) in [
            ("TERM", 15),
            ("SIGTERM", 15),
            ("15", 15),
            ("SIGRTMIN+3", 37),
            ("RTMIN", 34),
            ("RTMAX-1", 63),
            ("SIGRTMIN+30", 64),
        ] {
            assert_eq!(signal_by_name(name), Some(number), "{name}");
        }
        for invalid in [
            "", "SIG", "0", "65", "RTM", "RTMIN+", "RTMIN-1", "RTMIN+31", "RTMIN++1", "RTMAX+1", "RTMAX-31",
        ] {
            assert_eq!(signal_by_name(invalid), None, "{invalid:?}");
        }
        assert_eq!(signal_by_name(&format!("RTMIN+{}", i32::MAX)), None);
    }
}
