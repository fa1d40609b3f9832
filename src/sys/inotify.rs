//! Watches directories for new entries and other changes with inotify(7), which avoids polling.
//!
//! Only changes made through the local kernel are reported. Changes by other clients of a network file system
//! are not.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::process::check;

/// Events for an entry being created or moved in, and for the watched directory being deleted or moved.
const EVENTS: u32 =
    libc::IN_CREATE | libc::IN_MOVED_TO | libc::IN_DELETE_SELF | libc::IN_MOVE_SELF | libc::IN_ONLYDIR;
/// Events for any change to a directory's entries, their metadata or their contents.
const CHANGES: u32 = EVENTS | libc::IN_ATTRIB | libc::IN_CLOSE_WRITE | libc::IN_MOVED_FROM | libc::IN_DELETE;
/// Size of the event read buffer. Events that do not fit are returned by the next read.
const BUFFER: usize = 16 << 10;

/// An inotify instance that watches a set of directories.
#[derive(Debug)]
pub struct Watch {
    fd: OwnedFd,
    events: u32,
}

/// Wraps an existing inotify descriptor. Directories added afterwards are watched for all changes to their
/// entries, including a file being closed after writing.
impl From<OwnedFd> for Watch {
    fn from(fd: OwnedFd) -> Watch {
        Watch { fd, events: CHANGES }
    }
}

impl Watch {
    /// Creates a watcher without any directories. Fails with `EMFILE` if `fs.inotify.max_user_instances` is
    /// reached.
    pub fn new() -> io::Result<Watch> {
        // SAFETY: the call takes only an integer argument.
        let fd = unsafe { libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK) };
        check(fd)?;
        // SAFETY: `inotify_init1` just returned this descriptor, so nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(Watch { fd, events: EVENTS })
    }

    /// Switches to one-shot mode. Each directory added afterwards reports only the next write to one of its
    /// files, and must then be added again.
    pub fn for_next_write(self) -> Watch {
        let events = libc::IN_MODIFY | libc::IN_ONESHOT | libc::IN_ONLYDIR;
        Watch { events, ..self }
    }

    /// Starts watching `dir`, following symlinks. Fails with `ENOENT`, `ENOTDIR` or `EACCES`, or with
    /// `ENOSPC` if `fs.inotify.max_user_watches` is reached.
    pub fn add(&self, dir: &Path) -> io::Result<()> {
        let path = CString::new(dir.as_os_str().as_bytes())?;
        // SAFETY: `path` is NUL-terminated and outlives the call.
        check(unsafe { libc::inotify_add_watch(self.fd.as_raw_fd(), path.as_ptr(), self.events) })
    }

    /// Discards all pending events without blocking. Returns whether there were any.
    pub fn drain(&mut self) -> io::Result<bool> {
        let mut buffer = [0u8; BUFFER];
        let mut told = false;
        loop {
            // SAFETY: `buffer` is valid for writes of `buffer.len()` bytes.
            let n = unsafe { libc::read(self.fd.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) };
            let e = match n {
                0 => return Ok(told),
                -1 => io::Error::last_os_error(),
                _ => {
                    told = true;
                    continue;
                }
            };
            match e.kind() {
                io::ErrorKind::WouldBlock => return Ok(told),
                io::ErrorKind::Interrupted => {}
                _ => return Err(e),
            }
        }
    }
}

/// The descriptor is readable while events are pending.
impl AsFd for Watch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::poll;
    use std::fs;
    use std::time::Instant;

    #[test]
    fn new_names_are_told_once() {
        let dir = std::env::temp_dir().join(format!("vagga-inotify-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let mut watch = Watch::new().unwrap();
        watch.add(&dir).unwrap();
        let told = |watch: &Watch| poll::wait(&[watch.as_fd()], Some(Instant::now())).unwrap() == [true];
        assert!(!told(&watch));
        fs::write(dir.join("x"), "").unwrap();
        assert!(told(&watch));
        watch.drain().unwrap();
        fs::remove_file(dir.join("x")).unwrap();
        assert!(!told(&watch), "who goes is of no interest");
        fs::remove_dir(&dir).unwrap();
        assert!(told(&watch), "except the directory itself");
        assert_eq!(watch.add(&dir).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn changes_are_told_through_a_copy_of_the_descriptor() {
        let t = crate::sys::fs::tests::Temp::new();
        let mut watch = Watch::new().unwrap();
        let copy = watch.as_fd().try_clone_to_owned().unwrap();
        Watch::from(copy).add(&t.0).unwrap();
        let mut told = || watch.drain().unwrap();
        let file = t.0.join("x");
        fs::write(&file, "1").unwrap();
        assert!(told());
        fs::read(&file).unwrap();
        assert!(!told(), "who reads changes nothing");
        fs::write(&file, "2").unwrap();
        assert!(told());
        fs::remove_file(&file).unwrap();
        assert!(told());
    }
}
