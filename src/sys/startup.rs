//! Minimal process initialization for short-lived programs, used instead of the Rust runtime's startup code.
//!
//! The Rust runtime queries the main thread's stack bounds, which makes libc read `/proc/self/maps`. It also
//! installs a handler that reports stack overflows. That costs 17 system calls and makes the kernel generate
//! a page of text, which takes longer than everything else in a short-lived program. This module keeps only
//! the steps that are needed for safety.

use std::io;

/// Amount of freed memory that the allocator keeps instead of returning it to the kernel.
const MALLOC_TRIM_THRESHOLD_BYTES: libc::c_int = 1 << 20;
/// Extra memory that the allocator requests from the kernel whenever the heap grows.
const MALLOC_TOP_PAD_BYTES: libc::c_int = 256 << 10;

/// Ensures that the standard descriptors are open, ignores `SIGPIPE` so that writes fail with `EPIPE`, and
/// tunes the allocator to resize the heap less often. Call this once, before anything else.
///
/// Fails if a standard descriptor is closed and `/dev/null` cannot be opened in its place.
pub fn init_process() -> io::Result<()> {
    fill_standard_descriptors()?;
    // SAFETY: `SIG_IGN` is a valid action, and no handler is installed.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    keep_memory();
    Ok(())
}

/// Opens `/dev/null` for each closed standard descriptor, so that a file opened later cannot accidentally
/// become stdin, stdout or stderr.
fn fill_standard_descriptors() -> io::Result<()> {
    let mut fds = [0, 1, 2].map(|fd| libc::pollfd {
        fd,
        events: 0,
        revents: 0,
    });
    // SAFETY: `fds` is an array of three valid `pollfd`s.
    if unsafe { libc::poll(fds.as_mut_ptr(), 3, 0) } < 0 {
        return Err(io::Error::last_os_error());
    }
    for _ in fds.iter().filter(|fd| fd.revents & libc::POLLNVAL != 0) {
        // SAFETY: the path is a NUL-terminated constant. `open` returns the lowest free number, which is the
        // missing descriptor. That descriptor is never closed.
        if unsafe { libc::open(c"/dev/null".as_ptr(), libc::O_RDWR) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(target_env = "gnu")]
fn keep_memory() {
    // SAFETY: integer arguments only. `mallopt` rejects unknown parameters without side effects.
    unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, MALLOC_TRIM_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TOP_PAD, MALLOC_TOP_PAD_BYTES);
    }
}

#[cfg(not(target_env = "gnu"))]
fn keep_memory() {}
