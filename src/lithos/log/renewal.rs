//! Reopens logs that were deleted or renamed while containers write to them, for example by logrotate(8) or
//! by an operator freeing disk space.
//!
//! `lithos_knot` cannot access the host's file system, so `lithos_tree` opens the new file and passes the
//! descriptor.
//!
//! The only state needed is a socket pair with both ends in `lithos_knot`. `lithos_tree` duplicates one end
//! with pidfd_getfd(2), which only the host's root can do.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::umask;
use crate::sys::passing::Passage;
use crate::sys::pidfd;

/// The log files that a `lithos_knot` process writes to, as listed in its exit record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logs {
    /// Descriptor number, in `lithos_knot`, of the socket that accepts reopened log files.
    pub by: i32,
    /// The output log, which holds the process's stdout and stderr.
    pub output: PathBuf,
    /// The sandbox log, which holds the messages of `lithos_knot`.
    pub own: PathBuf,
}

/// Identifies one of a container's two log files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Which {
    /// The output log, which holds the process's stdout and stderr.
    Output,
    /// The sandbox log, which holds the messages of `lithos_knot` itself.
    Own,
}

/// Receives reopened log files from `lithos_tree` inside `lithos_knot`.
#[derive(Debug)]
pub struct Intake {
    arrives: Passage,
    /// The socket end that `lithos_tree` duplicates to send files.
    enters: Passage,
    output: PathBuf,
    own: PathBuf,
}

impl Intake {
    /// Creates a receiver for the logs at the given paths. Fails if no file descriptors are available.
    pub fn new(output: PathBuf, own: PathBuf) -> io::Result<Intake> {
        let (arrives, enters) = Passage::pair()?;
        Ok(Intake {
            arrives,
            enters,
            output,
            own,
        })
    }

    /// Returns the log paths and descriptor number to publish in the exit record.
    pub fn logs(&self) -> Logs {
        Logs {
            by: self.enters.as_fd().as_raw_fd(),
            output: self.output.clone(),
            own: self.own.clone(),
        }
    }

    /// Returns the descriptor that becomes readable when log files have arrived.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.arrives.as_fd()
    }

    /// Returns the descriptors that must stay open.
    pub fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.arrives.as_fd(), self.enters.as_fd()]
    }

    /// Returns the reopened log files that have arrived.
    pub fn take(&self) -> Vec<(Which, File)> {
        let Ok(Some((text, fds))) = self.arrives.receive() else {
            return Vec::new();
        };
        let which: Vec<Which> = serde_json::from_slice(&text).unwrap_or_default();
        which.into_iter().zip(fds.into_iter().map(File::from)).collect()
    }
}

/// Reopens the logs of the `lithos_knot` process `pid` whose paths no longer refer to the files it has open,
/// and sends it the new files. Missing files are created.
///
/// Fails if a log cannot be opened, the process has exited, or pidfd_getfd(2) is denied, as in some outer
/// sandboxes.
pub fn renew(pid: i32, logs: &Logs) -> io::Result<()> {
    let held = held(pid);
    let (mut which, mut files) = (Vec::new(), Vec::new());
    for (log, path) in [(Which::Output, &logs.output), (Which::Own, &logs.own)] {
        if !fs::metadata(path).is_ok_and(|about| held.contains(&(about.dev(), about.ino()))) {
            files.push(append(path)?);
            which.push(log);
        }
    }
    if files.is_empty() {
        return Ok(());
    }
    let knot = pidfd::open(pid)?;
    let enters = Passage::inherited(pidfd::take(knot.as_fd(), logs.by)?)?;
    let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
    enters.send(&serde_json::to_vec(&which)?, &files)
}

/// Opens a log for appending, creating it if necessary. Error messages include the path.
pub fn append(path: &Path) -> io::Result<File> {
    let opened = umask::with(|| OpenOptions::new().append(true).create(true).open(path));
    opened.map_err(|e| io::Error::new(e.kind(), format!("cannot open log {}: {e}", path.display())))
}

/// Returns the device and inode numbers of all files that process `pid` has open.
fn held(pid: i32) -> Vec<(u64, u64)> {
    let open = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let about = open.filter_map(|entry| fs::metadata(entry.path()).ok());
    about.map(|about| (about.dev(), about.ino())).collect()
}

/// Returns a deleted log in `dir` that process `pid` still has open. Used for older `lithos_knot` releases,
/// which cannot receive reopened logs.
pub fn deleted(pid: i32, dir: &Path) -> Option<PathBuf> {
    let open = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let mut names = open.filter_map(|entry| fs::read_link(entry.path()).ok());
    names.find_map(|name| {
        let path = Path::new(name.to_str()?.strip_suffix(" (deleted)")?);
        path.starts_with(dir).then(|| path.to_path_buf())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::io::Write;

    #[test]
    fn a_log_that_was_renamed_is_made_again_and_handed_over_once() {
        let t = Temp::new();
        let (output, own) = (t.0.join("out"), t.0.join("own"));
        let _held = [append(&output).unwrap(), append(&own).unwrap()];
        let intake = Intake::new(output.clone(), own).unwrap();
        let me = std::process::id() as i32;
        renew(me, &intake.logs()).unwrap();
        fs::rename(&output, t.0.join("out.1")).unwrap();
        match renew(me, &intake.logs()) {
            Ok(()) => {}
            // Some outer sandboxes deny access to another process's descriptors.
            Err(e) => return assert_eq!(e.raw_os_error(), Some(libc::EPERM), "{e}"),
        }
        let mut new = intake.take();
        assert_eq!(new.len(), 1, "what it has already does not come");
        let (which, mut file) = new.remove(0);
        file.write_all(b"again").unwrap();
        assert_eq!(
            (which, fs::read(&output).unwrap()),
            (Which::Output, b"again".to_vec())
        );
    }

    #[test]
    fn a_deleted_log_is_found_by_whoever_has_it() {
        let t = Temp::new();
        let path = t.0.join("log");
        let _held = append(&path).unwrap();
        let me = std::process::id() as i32;
        assert_eq!(deleted(me, &t.0), None);
        fs::remove_file(&path).unwrap();
        assert_eq!(deleted(me, &t.0), Some(path));
    }
}
