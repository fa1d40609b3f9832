//! Being told when names appear in directories (inotify(7)), instead of looking again and again.
//!
//! Only changes made through this kernel are told: not those of other clients of a network file system.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::process::check;

/// A name appears or moves in, or the directory itself goes.
const EVENTS: u32 =
    libc::IN_CREATE | libc::IN_MOVED_TO | libc::IN_DELETE_SELF | libc::IN_MOVE_SELF | libc::IN_ONLYDIR;
/// Anything that changes what a reader of the tree would find.
const CHANGES: u32 = EVENTS | libc::IN_ATTRIB | libc::IN_CLOSE_WRITE | libc::IN_MOVED_FROM | libc::IN_DELETE;
/// Room for a good number of events; what does not fit is read by the next call.
const BUFFER: usize = 16 << 10;

/// Directories that are watched.
#[derive(Debug)]
pub struct Watch {
    fd: OwnedFd,
    events: u32,
}

/// Takes over one made elsewhere: directories added from here on are watched for every change of their
/// entries, also of the files' content when their writers close them.
impl From<OwnedFd> for Watch {
    fn from(fd: OwnedFd) -> Watch {
        Watch { fd, events: CHANGES }
    }
}

impl Watch {
    /// Of no directory yet. Errors: EMFILE (`fs.inotify.max_user_instances`).
    pub fn new() -> io::Result<Watch> {
        // SAFETY: integer argument only.
        let fd = unsafe { libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK) };
        check(fd)?;
        // SAFETY: the kernel has just given us this descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(Watch { fd, events: EVENTS })
    }

    /// Of each directory added from here on it tells the next write to a file, and no other until that is added
    /// again.
    pub fn for_next_write(self) -> Watch {
        let events = libc::IN_MODIFY | libc::IN_ONESHOT | libc::IN_ONLYDIR;
        Watch { events, ..self }
    }

    /// Watches one more directory; links are followed. Errors: ENOENT, ENOTDIR, EACCES, ENOSPC
    /// (`fs.inotify.max_user_watches`).
    pub fn add(&self, dir: &Path) -> io::Result<()> {
        let path = CString::new(dir.as_os_str().as_bytes())?;
        // SAFETY: the path is alive and ends in NUL.
        check(unsafe { libc::inotify_add_watch(self.fd.as_raw_fd(), path.as_ptr(), self.events) })
    }

    /// Forgets what has been told; never blocks. False: there was nothing.
    pub fn drain(&mut self) -> io::Result<bool> {
        let mut buffer = [0u8; BUFFER];
        let mut told = false;
        loop {
            // SAFETY: the buffer is alive and has the length given.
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

/// Readable when something has happened.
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
