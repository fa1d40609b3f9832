//! Inter-process locks that use `flock(2)` on a lock file. The kernel releases a lock when its holder exits.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// An `flock(2)` lock. It is released once this value is dropped and all forked children have closed their
/// copies of the descriptor.
#[derive(Debug)]
pub struct FileLock {
    file: File,
}

impl FileLock {
    /// Returns the locked file.
    pub fn file(&self) -> &File {
        &self.file
    }
}

impl AsFd for FileLock {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Locks `path`, creating the file with mode 0644 if it is missing. Returns `None` if another process holds
/// the lock and `wait` is false.
///
/// If the file is removed or replaced during the wait, the lock is taken again on the new file, because a
/// lock on the old file protects nothing. Fails with `ELOOP` if `path` is a symlink.
pub fn lock(path: &Path, exclusive: bool, wait: bool) -> io::Result<Option<FileLock>> {
    loop {
        let file = open(path)?;
        if !flock(&file, exclusive, wait)? {
            return Ok(None);
        }
        let held = file.metadata()?;
        match std::fs::symlink_metadata(path) {
            Ok(current) if (current.dev(), current.ino()) == (held.dev(), held.ino()) => {
                return Ok(Some(FileLock { file }));
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
}

/// Takes an exclusive or shared lock on an open file without blocking. Returns `None` if another process
/// holds a conflicting lock.
pub fn try_lock_file(file: File, exclusive: bool) -> io::Result<Option<FileLock>> {
    Ok(flock(&file, exclusive, false)?.then_some(FileLock { file }))
}

/// Takes an exclusive lock on an open file or directory, blocking if necessary.
pub fn lock_file(file: File) -> io::Result<FileLock> {
    flock(&file, true, true).map(|_| FileLock { file })
}

/// Locks `path` exclusively, blocking if necessary. Calls `on_wait` before it blocks.
pub fn lock_waiting(path: &Path, on_wait: impl FnOnce()) -> io::Result<FileLock> {
    if let Some(held) = lock(path, true, false)? {
        return Ok(held);
    }
    on_wait();
    lock(path, true, true)?.ok_or_else(|| io::Error::from_raw_os_error(libc::EWOULDBLOCK))
}

/// Opens or creates a lock file. Falls back to read-only access, so that a file that is not writable can
/// still be locked.
fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY);
    match options.clone().write(true).create(true).mode(0o644).open(path) {
        Err(e) if matches!(e.raw_os_error(), Some(libc::EACCES | libc::EROFS | libc::EISDIR)) => {
            options.open(path).map_err(|_| e)
        }
        result => result,
    }
}

fn flock(file: &File, exclusive: bool, wait: bool) -> io::Result<bool> {
    loop {
        let result = match (exclusive, wait) {
            (true, true) => file.lock(),
            (false, true) => file.lock_shared(),
            (true, false) => file.try_lock().map_err(io::Error::from),
            (false, false) => file.try_lock_shared().map_err(io::Error::from),
        };
        match result {
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            result => return result.map(|()| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn allows_one_writer_or_many_readers() {
        let t = TestTempDir::new();
        let path = t.0.join("lock");
        let writer = lock(&path, true, false).unwrap();
        assert!(writer.is_some());
        assert!(lock(&path, true, false).unwrap().is_none());
        assert!(lock(&path, false, false).unwrap().is_none());
        drop(writer);
        let readers = (
            lock(&path, false, false).unwrap(),
            lock(&path, false, false).unwrap(),
        );
        assert!(readers.0.is_some() && readers.1.is_some());
        assert!(lock(&path, true, false).unwrap().is_none());
    }

    /// Earlier releases and shell scripts call `flock(2)`, which does not conflict with the locks of `fcntl(2)`. The
    /// standard library does not promise which of the two it uses.
    #[test]
    fn conflicts_with_flock() {
        use nix::fcntl::{Flock, FlockArg};
        let t = TestTempDir::new();
        let path = t.0.join("lock");
        let flock = |kind| Flock::lock(File::open(&path).unwrap(), kind).ok();
        for wait in [false, true] {
            let writer = lock(&path, true, wait).unwrap();
            assert!(flock(FlockArg::LockSharedNonblock).is_none());
            drop(writer);
            let _reader = lock(&path, false, wait).unwrap();
            assert!(flock(FlockArg::LockSharedNonblock).is_some());
            assert!(flock(FlockArg::LockExclusiveNonblock).is_none());
        }
    }

    #[test]
    fn relocks_replaced_file() {
        let t = TestTempDir::new();
        let path = t.0.join("lock");
        let old = lock(&path, true, false).unwrap().unwrap();
        let waiter = std::thread::spawn({
            let path = path.clone();
            move || lock(&path, true, true).unwrap().unwrap()
        });
        std::thread::sleep(std::time::Duration::from_millis(30));
        std::fs::remove_file(&path).unwrap();
        drop(old);
        let new = waiter.join().unwrap();
        let held = new.file().metadata().unwrap().ino();
        assert_eq!(held, std::fs::metadata(&path).unwrap().ino());
        assert!(lock(&path, true, false).unwrap().is_none());
    }

    #[test]
    fn calls_on_wait_once_and_only_when_blocked() {
        let t = TestTempDir::new();
        let path = t.0.join("lock");
        let held = lock_waiting(&path, || panic!("nobody holds it")).unwrap();
        assert!(
            try_lock_file(File::open(&path).unwrap(), false)
                .unwrap()
                .is_none()
        );
        let wait_calls = std::cell::Cell::new(0);
        let held = std::cell::Cell::new(Some(held));
        lock_waiting(&path, || {
            wait_calls.set(wait_calls.get() + 1);
            drop(held.take());
        })
        .unwrap();
        assert_eq!(wait_calls.get(), 1);
        let reader = try_lock_file(File::open(&path).unwrap(), false).unwrap();
        assert!(reader.is_some() && lock(&path, true, false).unwrap().is_none());
    }

    #[test]
    fn locks_directory_but_rejects_symlink() {
        let t = TestTempDir::new();
        assert!(lock(&t.0, true, false).unwrap().is_some());
        std::os::unix::fs::symlink("elsewhere", t.0.join("link")).unwrap();
        assert!(lock(&t.0.join("link"), true, false).is_err());
        assert!(!t.0.join("elsewhere").exists());
    }
}
