//! Passes state across execve(2): file descriptors by number, and data in a memfd_create(2) file.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use crate::process::check_errno;

/// Sets whether `fd` stays open across exec.
pub fn inheritable(fd: BorrowedFd<'_>, inheritable: bool) -> io::Result<()> {
    let flag = if inheritable { 0 } else { libc::FD_CLOEXEC };
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_SETFD, flag) })
}

/// Takes ownership of a descriptor inherited across exec and marks it close-on-exec again. Fails if `fd` is
/// below 3 or is not open.
///
/// The descriptor is closed when the result is dropped. Each number must therefore be claimed at most once,
/// and before this program could have opened another file with that number.
pub fn claim(fd: i32) -> io::Result<OwnedFd> {
    if fd < 3 {
        return Err(io::Error::from_raw_os_error(libc::EBADF));
    }
    // SAFETY: the call takes only integer arguments, and fails if `fd` is not open.
    check_errno(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) })?;
    // SAFETY: `fd` is open, and the caller guarantees that it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Creates a memfd that contains `data` and stays open across exec.
pub fn data(name: &CStr, data: &[u8]) -> io::Result<File> {
    // SAFETY: `name` is a NUL-terminated string.
    let fd = unsafe { libc::memfd_create(name.as_ptr(), 0) };
    check_errno(fd)?;
    // SAFETY: `memfd_create` just returned this descriptor, so nothing else owns it.
    let mut file = File::from(unsafe { OwnedFd::from_raw_fd(fd) });
    file.write_all(data)?;
    Ok(file)
}

/// Reads up to `max_bytes` from the start of an inherited memfd.
pub fn read_memfd(fd: OwnedFd, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut file = File::from(fd);
    file.seek(SeekFrom::Start(0))?;
    let mut data = Vec::new();
    file.take(max_bytes).read_to_end(&mut data)?;
    Ok(data)
}

#[cfg(test)]
mod tests {
    use std::os::fd::{AsFd, IntoRawFd};

    use super::*;

    #[test]
    fn claims_memfd_by_number_and_reads_it() {
        let number = data(c"state", b"hello").unwrap().into_raw_fd();
        let fd = claim(number).unwrap();
        inheritable(fd.as_fd(), true).unwrap();
        assert_eq!(read_memfd(fd, 3).unwrap(), b"hel");
        for bad in [-1, 0, 2, 1_000_000] {
            assert!(claim(bad).is_err(), "{bad}");
        }
    }
}
