//! Signal dispositions and the signal mask of the current process, including resetting them before execve(2).

use std::io;
use std::ptr;

use super::check_errno;

/// Highest Linux signal number on the supported architectures.
const MAX_SIGNAL: i32 = 64;

/// Builds a signal mask from `signals`, ignoring numbers outside 1 to 64.
pub(super) fn signal_mask(signals: &[i32]) -> u64 {
    let valid = signals.iter().filter(|s| (1..=64).contains(*s));
    valid.fold(0, |mask, signal| mask | (1 << (signal - 1)))
}

/// Returns the mask of signals that this process ignores (bit n-1 is signal n). All bits are set if `/proc`
/// cannot be read.
pub fn ignored_signals() -> u64 {
    mask_from_proc_status(|status| parse_signal_mask(status, "SigIgn:")).unwrap_or(u64::MAX)
}

/// Resets every signal to its default action and clears the signal mask, so that the next program starts as
/// it would from a login shell. This is needed because the Rust runtime ignores `SIGPIPE`, and the parent
/// process may have ignored other signals.
pub fn reset_signals() -> io::Result<()> {
    reset_handlers_and(u64::MAX)
}

/// Resets every signal that has a handler, and the ignored signals in the mask `ignored`, to the default
/// action. Then clears the signal mask. Does not allocate, so a vfork child may call it.
pub(super) fn reset_handlers_and(ignored: u64) -> io::Result<()> {
    let to_reset =
        |status: &str| Some(non_default_signals(status)? & (ignored | parse_signal_mask(status, "SigCgt:")?));
    let changed = mask_from_proc_status(to_reset).unwrap_or_else(|| query_signals_to_reset(ignored));
    for signal in 1..=MAX_SIGNAL {
        let is_unchangeable = signal == libc::SIGKILL || signal == libc::SIGSTOP;
        if changed & (1 << (signal - 1)) != 0 && !is_unchangeable {
            set_default_action(signal)?;
        }
    }
    set_mask(0).map(drop)
}

/// Returns the mask of signals that have a handler, or that are ignored and in the mask `ignored`. Needs one
/// system call per signal, so it is used only if `/proc` cannot be read.
fn query_signals_to_reset(ignored: u64) -> u64 {
    (1..=MAX_SIGNAL).fold(0, |mask, signal| {
        // The handler is the first field of the kernel's `sigaction` on the supported architectures.
        let mut action = [libc::SIG_DFL; 16];
        // SAFETY: `action` is writable and larger than the kernel's struct. The new-action pointer is null,
        // and the mask size is 8 bytes.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                ptr::null::<u64>(),
                action.as_mut_ptr(),
                8,
            )
        };
        let bit = 1u64 << (signal - 1);
        match action[0] {
            libc::SIG_DFL => mask,
            libc::SIG_IGN => mask | (bit & ignored),
            _ => mask | bit,
        }
    })
}

/// Reads `/proc/self/status` and passes its contents to `parse`.
fn mask_from_proc_status(parse: impl FnOnce(&str) -> Option<u64>) -> Option<u64> {
    // Read the file with a single system call for speed, because this code runs every time a program is
    // started.
    let mut status = [0u8; 4096];
    let (path, flags) = (c"/proc/self/status", libc::O_RDONLY | libc::O_CLOEXEC);
    // SAFETY: `path` is NUL-terminated, `status` is writable for its length, and only this block uses the new
    // descriptor. These are raw system calls because a vfork child must not touch the state of libc.
    let length = unsafe {
        let fd = libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), flags);
        if fd < 0 {
            return None;
        }
        let length = libc::syscall(libc::SYS_read, fd, status.as_mut_ptr(), status.len());
        libc::syscall(libc::SYS_close, fd);
        length
    };
    // Only the process name in the first line can be invalid UTF-8.
    parse(
        status
            .get(..usize::try_from(length).ok()?)?
            .utf8_chunks()
            .last()?
            .valid(),
    )
}

/// Returns the mask of ignored or caught signals, given the contents of `/proc/PID/status`.
pub(super) fn non_default_signals(status: &str) -> Option<u64> {
    Some(parse_signal_mask(status, "SigIgn:")? | parse_signal_mask(status, "SigCgt:")?)
}

/// Parses a signal mask field of `/proc/PID/status` (see proc_pid_status(5)).
pub(super) fn parse_signal_mask(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?.trim();
    // A value with fewer than 16 digits was truncated at the end of the read buffer.
    (line.len() == 16).then(|| u64::from_str_radix(line, 16).ok())?
}

/// Sets the action of `signal` to `SIG_DFL`. Uses the raw system call because libc rejects the two signals
/// that it reserves for itself.
pub(crate) fn set_default_action(signal: i32) -> io::Result<()> {
    // On every architecture, an all-zero kernel `sigaction` means `SIG_DFL` with no flags, and the struct
    // fits in 64 bytes.
    let action = [0u64; 8];
    // SAFETY: `action` is readable and at least as large as the kernel's struct. The old-action pointer is
    // null, and the mask size is 8 bytes.
    let r = unsafe {
        libc::syscall(
            libc::SYS_rt_sigaction,
            signal,
            action.as_ptr(),
            ptr::null::<u64>(),
            8,
        )
    };
    check_errno(r as i32)
}

/// Replaces the signal mask (bit n-1 is signal n) and returns the previous mask.
pub(crate) fn set_mask(mask: u64) -> io::Result<u64> {
    change_mask(libc::SIG_SETMASK, mask)
}

/// Calls rt_sigprocmask(2) directly and returns the previous mask.
pub(crate) fn change_mask(how: i32, mask: u64) -> io::Result<u64> {
    let mut old = 0u64;
    // SAFETY: both masks are 8 bytes long, which is the kernel's mask size on all architectures with 64
    // signals.
    let r = unsafe { libc::syscall(libc::SYS_rt_sigprocmask, how, &mask, &mut old, 8) };
    check_errno(r as i32)?;
    Ok(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_without_proc_selects_an_ignored_signal_only_on_request() {
        // The Rust runtime ignores `SIGPIPE`.
        let sigpipe = signal_mask(&[libc::SIGPIPE]);
        assert_eq!(query_signals_to_reset(0) & sigpipe, 0);
        assert_eq!(query_signals_to_reset(sigpipe) & sigpipe, sigpipe);
    }
}
