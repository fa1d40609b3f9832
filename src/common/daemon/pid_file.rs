//! PID files that ensure a single instance of a daemon. The lock on the file provides the exclusion. The PID
//! in the file is for programs that send signals.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use sys::deadline;
use sys::fs::{FileLock, lock, try_lock_file};
use sys::proc::running_name;

/// Maximum time to wait for a killed daemon's lock on the PID file to be released. If the daemon had just
/// forked a child, the child holds the lock until it calls `exec`.
const STALE_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// A locked PID file, held for the lifetime of the daemon. The lock survives `exec` if its descriptor is
/// inherited.
#[derive(Debug)]
pub struct PidFile {
    lock: FileLock,
    program: &'static str,
}

impl PidFile {
    /// Locks the PID file and writes this process's PID to it. `program` is the daemon's process name. It is
    /// used to detect a running instance that has lost its lock while it re-executes itself.
    ///
    /// Fails if another instance is running or if the file cannot be created.
    pub fn acquire(path: &Path, program: &'static str) -> Result<PidFile, String> {
        match claim(path, program) {
            Ok(Ok(lock)) => Ok(PidFile { lock, program }),
            Ok(Err(pid)) => Err(already_running_message(program, pid, path)),
            Err(e) => Err(format!(
                "cannot use PID file {}: {e}; check that its directory exists and is writable by this \
                 user",
                path.display()
            )),
        }
    }

    /// Ensures that this daemon holds the lock on the PID file at `path`, which is the file that a second
    /// instance would check. The daemon may have locked a different file, because the original was deleted or
    /// the configured path has changed. If no file can be created at `path`, the old lock is kept.
    ///
    /// Fails if another instance has started in the meantime.
    pub fn ensure_locked_at(self, path: &Path) -> Result<PidFile, String> {
        let identity = |metadata: Metadata| (metadata.dev(), metadata.ino());
        let file_at_path = std::fs::symlink_metadata(path).map(identity).ok();
        if file_at_path.is_some() && file_at_path == self.lock.file().metadata().map(identity).ok() {
            return Ok(self);
        }
        match claim(path, self.program) {
            Ok(Ok(lock)) => Ok(PidFile { lock, ..self }),
            Ok(Err(pid)) => Err(already_running_message(self.program, pid, path)),
            Err(_) => Ok(self),
        }
    }

    /// Takes over the PID file descriptor inherited across `exec`. Returns `None` if the descriptor does not
    /// hold the lock.
    pub fn inherit(fd: OwnedFd, program: &'static str) -> Option<PidFile> {
        let lock = try_lock_file(File::from(fd), true).ok()??;
        Some(PidFile { lock, program })
    }

    /// Returns the locked descriptor, to be passed to the next program across `exec`.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }
}

/// Formats the "already running" error. `pid` is 0 if the file does not identify the other process.
fn already_running_message(program: &str, pid: i32, path: &Path) -> String {
    match pid {
        0 => format!("{program} is already running: it has locked {}", path.display()),
        _ => format!("{program} is already running, pid {pid} (in {})", path.display()),
    }
}

/// Locks the PID file at `path` and writes this process's PID to it. If another instance of the daemon is
/// already running, returns `Ok(Err(pid))` with the PID of that instance.
fn claim(path: &Path, program: &str) -> io::Result<Result<FileLock, i32>> {
    let previous_pid = read(path).filter(|pid| *pid != std::process::id() as i32);
    let lock = deadline::wait_for(STALE_LOCK_TIMEOUT, Duration::from_millis(1), || {
        let lock = lock(path, true, false)?;
        let orphaned = previous_pid.is_some_and(|pid| running_name(pid).is_none());
        io::Result::Ok((lock.is_some() || !orphaned).then_some(lock))
    })?;
    let Some(lock) = lock.flatten() else {
        return Ok(Err(previous_pid.unwrap_or_default()));
    };
    if let Some(pid) = previous_pid.filter(|pid| running_name(*pid).as_deref() == Some(program)) {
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
pub fn running_pid(path: &Path, program: &str) -> Option<i32> {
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
    fn ignores_pid_reused_by_another_program() {
        let t = sys::testing::TestTempDir::new();
        let path = t.0.join("master.pid");
        let me = std::process::id() as i32;
        assert_eq!(running_pid(&path, "a_daemon"), None);
        std::fs::write(&path, format!("{me}\n")).unwrap();
        assert_eq!(running_pid(&path, "a_daemon"), None);
        assert_eq!(running_pid(&path, &running_name(me).unwrap()), Some(me));
    }

    #[test]
    fn allows_single_instance_and_ignores_stale_pid() {
        let t = sys::testing::TestTempDir::new();
        let path = t.0.join("master.pid");
        std::fs::write(&path, "999999999 some text that is longer than our number\n").unwrap();
        let held = PidFile::acquire(&path, "a_daemon").unwrap();
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            format!("{}\n", std::process::id())
        );
        let acquire_error = || PidFile::acquire(&path, "a_daemon").unwrap_err();
        // The "already running" error omits the PID if the PID in the file is this process's own.
        assert!(acquire_error().starts_with("a_daemon is already running: it has locked "));
        let own_contents = std::fs::read(&path).unwrap();
        std::fs::write(&path, "1\n").unwrap();
        assert!(acquire_error().starts_with("a_daemon is already running, pid 1 (in "));
        std::fs::write(&path, own_contents).unwrap();
        let inherited = held.fd().try_clone_to_owned().unwrap();
        let inherited = PidFile::inherit(inherited, "a_daemon")
            .unwrap()
            .ensure_locked_at(&path)
            .unwrap();
        drop(held);
        std::fs::remove_file(&path).unwrap();
        let held = inherited.ensure_locked_at(&path).unwrap();
        assert!(
            PidFile::acquire(&path, "a_daemon").is_err(),
            "the lock is where the next one looks"
        );
        let _held = held.ensure_locked_at(&t.0.join("nowhere/master.pid")).unwrap();
        assert!(
            PidFile::acquire(&path, "a_daemon").is_err(),
            "better the old one than none"
        );
    }
}
