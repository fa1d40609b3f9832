//! Reads the file metadata that only statx(2) reports.

use std::io;
use std::mem;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;

/// Requests the fields in `mask` for the open file `fd`. `stx_mask` lists the fields that the kernel has set.
pub(crate) fn statx(fd: BorrowedFd<'_>, mask: u32) -> io::Result<libc::statx> {
    // SAFETY: `statx` is a plain C struct for which all zeros is a valid value.
    let mut metadata: libc::statx = unsafe { mem::zeroed() };
    // `clippy.toml` explains why the C library's wrapper is not used.
    // SAFETY: the path is an empty NUL-terminated string, and `metadata` is valid for writes.
    let result = unsafe {
        libc::syscall(
            libc::SYS_statx,
            fd.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            mask,
            &raw mut metadata,
        )
    };
    Errno::result(result)?;
    Ok(metadata)
}
