//! Manages kernel keyrings (keyrings(7)).

use std::io;

/// `KEYCTL_JOIN_SESSION_KEYRING` from `linux/keyctl.h`.
const JOIN_SESSION_KEYRING: libc::c_ulong = 1;

/// Replaces the session keyring with a new, empty one. Otherwise every container would inherit the login
/// session's keys, such as Kerberos tickets and directory encryption keys.
///
/// Fails with `ENOSYS` if the kernel has no keyring support, or with `EDQUOT`.
pub fn join_new_session_keyring() -> io::Result<()> {
    let null_name: *const libc::c_char = std::ptr::null();
    // SAFETY: a null name requests an anonymous keyring, and all other arguments are integers.
    let serial = unsafe { libc::syscall(libc::SYS_keyctl, JOIN_SESSION_KEYRING, null_name, 0, 0, 0) };
    crate::process::check_errno(if serial == -1 { -1 } else { 0 })
}
