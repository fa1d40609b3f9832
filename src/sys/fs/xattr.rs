//! Reads and writes extended attributes of open files, including `O_PATH` descriptors and symlinks.

use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::at;

/// Returns the names of the extended attributes that this process can see. The list is empty if the file
/// system does not support them.
pub fn list(fd: BorrowedFd<'_>) -> io::Result<Vec<OsString>> {
    let names = match read_with_growing_buffer(|buffer, size| {
        // SAFETY: the kernel writes at most `size` bytes into `buffer`.
        let n = unsafe { libc::flistxattr(fd.as_raw_fd(), buffer.cast(), size) };
        or_retry_by_path(n, fd, |path| {
            // SAFETY: the kernel writes at most `size` bytes into `buffer`. `path` is NUL-terminated and
            // outlives the call.
            unsafe { libc::listxattr(path.as_ptr(), buffer.cast(), size) }
        })
    }) {
        Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(Vec::new()),
        names => names?,
    };
    let names = names.split(|b| *b == 0).filter(|name| !name.is_empty());
    Ok(names.map(|name| OsString::from_vec(name.to_vec())).collect())
}

/// Returns the sorted names and values of the extended attributes that stay meaningful on another host: file
/// capabilities and `user.*`. Host-specific and overlayfs attributes are omitted.
pub fn portable(fd: BorrowedFd<'_>) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut attributes = Vec::new();
    for name in list(fd)? {
        let bytes = name.as_bytes();
        let is_user_attribute = bytes.starts_with(b"user.") && !bytes.starts_with(b"user.overlay.");
        if (bytes == b"security.capability" || is_user_attribute)
            && let Some(value) = get(fd, &name)?
        {
            attributes.push((bytes.to_vec(), value));
        }
    }
    attributes.sort();
    Ok(attributes)
}

/// Returns the value of the extended attribute `name`, or `None` if it is not set.
pub fn get(fd: BorrowedFd<'_>, name: &OsStr) -> io::Result<Option<Vec<u8>>> {
    let name = CString::new(name.as_bytes())?;
    let value = read_with_growing_buffer(|buffer, size| {
        // SAFETY: the kernel writes at most `size` bytes into `buffer`, and `name` is NUL-terminated.
        let n = unsafe { libc::fgetxattr(fd.as_raw_fd(), name.as_ptr(), buffer.cast(), size) };
        or_retry_by_path(n, fd, |path| {
            // SAFETY: the kernel writes at most `size` bytes into `buffer`. `path` and `name` are
            // NUL-terminated and outlive the call.
            unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), buffer.cast(), size) }
        })
    });
    match value {
        Err(e) if e.raw_os_error() == Some(libc::ENODATA) => Ok(None),
        value => value.map(Some),
    }
}

/// Creates or replaces the extended attribute `name`.
pub fn set(fd: BorrowedFd<'_>, name: &OsStr, value: &[u8]) -> io::Result<()> {
    let name = CString::new(name.as_bytes())?;
    let data = value.as_ptr().cast();
    // SAFETY: `name` is NUL-terminated, and the kernel reads exactly `value.len()` bytes from `value`.
    let n = unsafe { libc::fsetxattr(fd.as_raw_fd(), name.as_ptr(), data, value.len(), 0) };
    or_retry_by_path(n as isize, fd, |path| {
        // SAFETY: `path` and `name` are NUL-terminated and outlive the call, and the kernel reads exactly
        // `value.len()` bytes from `value`.
        unsafe { libc::setxattr(path.as_ptr(), name.as_ptr(), data, value.len(), 0) as isize }
    })
    .map(drop)
}

/// Removes the extended attribute `name`.
pub fn remove(fd: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    let name = CString::new(name.as_bytes())?;
    // SAFETY: `name` is NUL-terminated and outlives the call.
    let n = unsafe { libc::fremovexattr(fd.as_raw_fd(), name.as_ptr()) };
    or_retry_by_path(n as isize, fd, |path| {
        // SAFETY: `path` and `name` are NUL-terminated and outlive the call.
        unsafe { libc::removexattr(path.as_ptr(), name.as_ptr()) as isize }
    })
    .map(drop)
}

/// Converts `n`, the return value of an `f*xattr` call on `fd`, to a result.
///
/// Those calls fail with `EBADF` on an `O_PATH` descriptor. In that case, this function retries by calling
/// `by_path` with `/proc/self/fd/N`. That path refers to the open file itself, even if it is a symlink.
fn or_retry_by_path(
    n: isize,
    fd: BorrowedFd<'_>,
    by_path: impl FnOnce(&CString) -> isize,
) -> io::Result<usize> {
    if let Ok(n) = usize::try_from(n) {
        return Ok(n);
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() != Some(libc::EBADF) {
        return Err(error);
    }
    let path = CString::new(at::proc_fd_path(fd).into_vec())?;
    usize::try_from(by_path(&path)).map_err(|_| io::Error::last_os_error())
}

/// Repeats `call` with a growing buffer until the result fits.
fn read_with_growing_buffer(call: impl Fn(*mut u8, usize) -> io::Result<usize>) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0u8; 256];
    loop {
        match call(buffer.as_mut_ptr(), buffer.len()) {
            Ok(n) => {
                buffer.truncate(n);
                return Ok(buffer);
            }
            Err(e) if e.raw_os_error() == Some(libc::ERANGE) => {
                let size = call(std::ptr::null_mut(), 0)?;
                buffer.resize(size.max(buffer.len().saturating_mul(2)), 0);
            }
            Err(e) => return Err(e),
        }
    }
}
