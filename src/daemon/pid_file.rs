//! A pid file: one daemon of a kind for each. The lock on the file is what counts, the number is for those
//! who send signals.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::sys::fs::{lock, lock_file, Lock};
use crate::sys::proc::running_name;

/// How long the lock of a daemon that was killed may outlive it: a program that it was just starting has it
/// until it is executed.
const BEQUEST: Duration = Duration::from_secs(2);

/// Held as long as the daemon lives; the lock goes through an exec with its descriptor.
#[derive(Debug)]
pub struct PidFile {
    lock: Lock,
    program: &'static str,
}

impl PidFile {
    /// Takes the lock and writes our number; `program`: the name of ours and of its older versions, which
    /// hold no lock.
    ///
    /// Errors: another one runs, which is named; the file cannot be made.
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

    /// Has the lock on the file at this path, where the next daemon looks: the one that is held may have been
    /// removed, or the configuration names another one now. Where no file can be made the old lock has to do.
    ///
    /// Errors: meanwhile another one runs, which is named.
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

    /// Takes over the descriptor of the former program; `None` when it does not hold the lock.
    pub fn inherit(fd: OwnedFd, program: &'static str) -> Option<PidFile> {
        let lock = lock_file(File::from(fd), true).ok()??;
        Some(PidFile { lock, program })
    }

    /// For the next program.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }
}

/// `pid`: 0 if the file does not tell it.
fn runs(program: &str, pid: i32, path: &Path) -> String {
    match pid {
        0 => format!("{program} is already running: it has locked {}", path.display()),
        _ => format!("{program} is already running, pid {pid} (in {})", path.display()),
    }
}

/// The lock with our number in the file, or the number of the process that runs.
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

/// The number in the file.
pub fn read(path: &Path) -> Option<i32> {
    let mut text = String::new();
    File::open(path).ok()?.take(64).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// The number in the file, if a process of this name has it: a daemon leaves its number behind, which another
/// process may get later.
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
        // Our own number is no news.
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
