//! Watches directories for new entries and other changes with inotify(7), which avoids polling.
//!
//! Only changes made through the local kernel are reported. Changes by other clients of a network file system
//! are not.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;

use crate::process::check_errno;

/// Events for an entry being created or moved in, and for the watched directory being deleted or moved.
const NEW_ENTRY_EVENTS: u32 =
    libc::IN_CREATE | libc::IN_MOVED_TO | libc::IN_DELETE_SELF | libc::IN_MOVE_SELF | libc::IN_ONLYDIR;
/// Events for any change to a directory's entries, their metadata or their contents.
const ALL_CHANGE_EVENTS: u32 =
    NEW_ENTRY_EVENTS | libc::IN_ATTRIB | libc::IN_CLOSE_WRITE | libc::IN_MOVED_FROM | libc::IN_DELETE;
/// Size of the event read buffer. Events that do not fit are returned by the next read.
const EVENT_BUFFER_BYTES: usize = 16 << 10;

/// An inotify instance that watches a set of directories.
#[derive(Debug)]
pub struct InotifyWatcher {
    fd: OwnedFd,
    events: u32,
}

/// Wraps an existing inotify descriptor. For each directory added afterwards, the watcher reports all changes
/// to the files in it, including a file being closed after writing.
impl From<OwnedFd> for InotifyWatcher {
    fn from(fd: OwnedFd) -> InotifyWatcher {
        InotifyWatcher {
            fd,
            events: ALL_CHANGE_EVENTS,
        }
    }
}

impl InotifyWatcher {
    /// Creates a watcher without any directories. Fails with `EMFILE` if `fs.inotify.max_user_instances` is
    /// reached.
    pub fn new() -> io::Result<InotifyWatcher> {
        // SAFETY: the call takes only an integer argument.
        let fd = unsafe { libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK) };
        check_errno(fd)?;
        // SAFETY: `inotify_init1` just returned this descriptor, so nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(InotifyWatcher {
            fd,
            events: NEW_ENTRY_EVENTS,
        })
    }

    /// Switches the watcher to one-shot mode. For each directory added afterwards, only the next write to one
    /// of its files is reported. The directory must then be added again to report another write.
    pub fn for_next_write(self) -> InotifyWatcher {
        let events = libc::IN_MODIFY | libc::IN_ONESHOT | libc::IN_ONLYDIR;
        InotifyWatcher { events, ..self }
    }

    /// For each directory added afterwards, reports only changes to the metadata of its files.
    pub fn for_metadata_changes(self) -> InotifyWatcher {
        let events = libc::IN_ATTRIB | libc::IN_ONLYDIR;
        InotifyWatcher { events, ..self }
    }

    /// For each directory added afterwards, reports only the deletion of its entries.
    pub fn for_deletions(self) -> InotifyWatcher {
        let events = libc::IN_DELETE | libc::IN_ONLYDIR;
        InotifyWatcher { events, ..self }
    }

    /// Starts watching `dir`, following symlinks. Fails with `ENOENT`, `ENOTDIR` or `EACCES`, or with
    /// `ENOSPC` if `fs.inotify.max_user_watches` is reached.
    pub fn add(&self, dir: &Path) -> io::Result<()> {
        let path = CString::new(dir.as_os_str().as_bytes())?;
        // SAFETY: `path` is NUL-terminated and outlives the call.
        check_errno(unsafe { libc::inotify_add_watch(self.fd.as_raw_fd(), path.as_ptr(), self.events) })
    }

    /// Discards all pending events without blocking. Returns whether there were any.
    pub fn drain(&mut self) -> io::Result<bool> {
        let mut buffer = [0u8; EVENT_BUFFER_BYTES];
        let mut had_events = false;
        loop {
            match nix::unistd::read(&self.fd, &mut buffer) {
                Ok(0) | Err(Errno::EAGAIN) => return Ok(had_events),
                Ok(_) => had_events = true,
                Err(Errno::EINTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
    }
}

/// The descriptor is readable while events are pending.
impl AsFd for InotifyWatcher {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use super::*;
    use crate::poll;

    #[test]
    fn reports_new_entries_once() {
        let dir = std::env::temp_dir().join(format!("vagga-inotify-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let mut watch = InotifyWatcher::new().unwrap();
        watch.add(&dir).unwrap();
        let has_events =
            |watch: &InotifyWatcher| poll::wait(&[watch.as_fd()], Some(Instant::now())).unwrap() == [true];
        assert!(!has_events(&watch));
        fs::write(dir.join("x"), "").unwrap();
        assert!(has_events(&watch));
        watch.drain().unwrap();
        fs::remove_file(dir.join("x")).unwrap();
        assert!(!has_events(&watch), "who goes is of no interest");
        fs::remove_dir(&dir).unwrap();
        assert!(has_events(&watch), "except the directory itself");
        assert_eq!(watch.add(&dir).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn reports_changes_for_watch_added_via_duplicate_fd() {
        let t = crate::testing::TestTempDir::new();
        let mut watch = InotifyWatcher::new().unwrap();
        let copy = watch.as_fd().try_clone_to_owned().unwrap();
        InotifyWatcher::from(copy).add(&t.0).unwrap();
        let mut had_events = || watch.drain().unwrap();
        let file = t.0.join("x");
        fs::write(&file, "1").unwrap();
        assert!(had_events());
        fs::read(&file).unwrap();
        assert!(!had_events(), "who reads changes nothing");
        fs::write(&file, "2").unwrap();
        assert!(had_events());
        fs::remove_file(&file).unwrap();
        assert!(had_events());
    }
}
