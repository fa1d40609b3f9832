//! PID files that ensure a single instance of a daemon. The lock on the file provides the exclusion. The PID
//! in the file is for programs that send signals.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::sys::fs::{lock, lock_file, Lock};
use crate::sys::proc::running_name;

/// Maximum time to wait for the lock of a killed daemon to be released. A child that the daemon had just
/// forked holds the lock until it calls `exec`.
const BEQUEST: Duration = Duration::from_secs(2);

/// A locked PID file, held for the lifetime of the daemon. The lock survives `exec` if its descriptor is
/// inherited.
#[derive(Debug)]
pub struct PidFile {
    lock: Lock,
    program: &'static str,
}

impl PidFile {
    /// Locks the PID file and writes this process's PID to it. `program` is the daemon's process name, which
    /// is used to detect older versions that hold no lock.
    ///
    /// Fails if another instance is running or if the file cannot be created.
    pub fn take(path: &Path, program: &'static str) -> Result<PidFile, String> {
        match claim(path, program) {
            Ok(Ok(lock)) => Ok(PidFile { lock, program }),
            Ok(Err(pid)) => Err(runs(program, pid, path)),
            Err(e) => Err(format!(
                "cannot use PID file {}: {e}; check that its directory exists and is writable by this \
                 user",
                path.display()
            )),
        }
    }

    /// Ensures that the lock is on the file at `path`, which the next daemon will check. The locked file may
    /// have been removed, or the configured path may have changed. Keeps the old lock if no file can be
    /// created at `path`.
    ///
    /// Fails if another instance has started in the meantime.
    pub fn stay_at(self, path: &Path) -> Result<PidFile, String> {
        let identity = |about: Metadata| (about.dev(), about.ino());
        let there = std::fs::symlink_metadata(path).map(identity).ok();
        if there.is_some() && there == self.lock.file().metadata().map(identity).ok() {
            return Ok(self);
        }
        match claim(path, self.program) {
            Ok(Ok(lock)) => Ok(PidFile { lock, ..self }),
            Ok(Err(pid)) => Err(runs(self.program, pid, path)),
            Err(_) => Ok(self),
        }
    }

    /// Takes over the PID file descriptor inherited across `exec`. Returns `None` if the descriptor does not
    /// hold the lock.
    pub fn inherit(fd: OwnedFd, program: &'static str) -> Option<PidFile> {
        let lock = lock_file(File::from(fd), true).ok()??;
        Some(PidFile { lock, program })
    }

    /// Returns the locked descriptor, to be passed to the next program across `exec`.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }
}

/// Formats the "already running" error. `pid` is 0 if the file does not identify the other process.
fn runs(program: &str, pid: i32, path: &Path) -> String {
    match pid {
        0 => format!("{program} is already running: it has locked {}", path.display()),
        _ => format!("{program} is already running, pid {pid} (in {})", path.display()),
    }
}

/// Locks the file and writes this process's PID to it. The inner error is the PID of an instance that is
/// already running.
fn claim(path: &Path, program: &str) -> io::Result<Result<Lock, i32>> {
    let former = read(path).filter(|pid| *pid != std::process::id() as i32);
    let deadline = Instant::now() + BEQUEST;
    let lock = loop {
        let lock = lock(path, true, false)?;
        let orphaned = former.is_some_and(|pid| running_name(pid).is_none());
        if lock.is_some() || !orphaned || Instant::now() >= deadline {
            break lock;
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    let Some(lock) = lock else {
        return Ok(Err(former.unwrap_or_default()));
    };
    if let Some(pid) = former.filter(|pid| running_name(*pid).as_deref() == Some(program)) {
        return Ok(Err(pid));
    }
    write(lock.file())?;
    Ok(Ok(lock))
}

/// Reads the PID from the file at `path`.
pub fn read(path: &Path) -> Option<i32> {
    let mut text = String::new();
    File::open(path).ok()?.take(64).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// Returns the PID in the file if it belongs to a running process named `program`. The name is checked
/// because the file outlives the daemon and the PID may be reused.
pub fn running(path: &Path, program: &str) -> Option<i32> {
    read(path).filter(|pid| running_name(*pid).as_deref() == Some(program))
}

fn write(mut file: &File) -> io::Result<()> {
    file.set_len(0)?;
    file.seek(io::SeekFrom::Start(0))?;
    writeln!(file, "{}", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_another_program_has_is_nobodys() {
        let t = crate::sys::fs::tests::Temp::new();
        let path = t.0.join("master.pid");
        let me = std::process::id() as i32;
        assert_eq!(running(&path, "a_daemon"), None);
        std::fs::write(&path, format!("{me}\n")).unwrap();
        assert_eq!(running(&path, "a_daemon"), None);
        assert_eq!(running(&path, &running_name(me).unwrap()), Some(me));
    }

    #[test]
    fn one_at_a_time_and_stale_numbers_do_not_count() {
        let t = crate::sys::fs::tests::Temp::new();
        let path = t.0.join("master.pid");
        std::fs::write(&path, "999999999 some text that is longer than our number\n").unwrap();
        let held = PidFile::take(&path, "a_daemon").unwrap();
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            format!("{}\n", std::process::id())
        );
        let refused = || PidFile::take(&path, "a_daemon").unwrap_err();
        // The error omits the PID if it belongs to this process.
        assert!(refused().starts_with("a_daemon is already running: it has locked "));
        let ours = std::fs::read(&path).unwrap();
        std::fs::write(&path, "1\n").unwrap();
        assert!(refused().starts_with("a_daemon is already running, pid 1 (in "));
        std::fs::write(&path, ours).unwrap();
        let again = held.fd().try_clone_to_owned().unwrap();
        let again = PidFile::inherit(again, "a_daemon")
            .unwrap()
            .stay_at(&path)
            .unwrap();
        drop(held);
        std::fs::remove_file(&path).unwrap();
        let held = again.stay_at(&path).unwrap();
        assert!(
            PidFile::take(&path, "a_daemon").is_err(),
            "the lock is where the next one looks"
        );
        let _held = held.stay_at(&t.0.join("nowhere/master.pid")).unwrap();
        assert!(
            PidFile::take(&path, "a_daemon").is_err(),
            "better the old one than none"
        );
    }
}
