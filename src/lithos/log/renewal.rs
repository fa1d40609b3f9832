//! Logs that were deleted or renamed while containers write to them, as logrotate(8) does it, and an operator
//! whose disk is full. A knot sees nothing of the host, so that it cannot open a log again: the tree does,
//! and hands it over.
//!
//! Nothing is kept open for that but a [`Passage`] whose ends are both in the knot. The tree, and only root
//! of the host, can take a copy of one of them (pidfd_getfd(2)).

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::umask;
use crate::sys::passing::Passage;
use crate::sys::pidfd;

/// What a knot writes to, as it says in its record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logs {
    /// Number of the descriptor in the knot by which it can be given others.
    pub by: i32,
    /// The output of its process.
    pub output: PathBuf,
    /// What it says itself.
    pub own: PathBuf,
}

/// Which log a descriptor is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Which {
    /// [`Logs::output`]
    Output,
    /// [`Logs::own`]
    Own,
}

/// In the knot: where new logs arrive.
#[derive(Debug)]
pub struct Intake {
    arrives: Passage,
    /// For the tree.
    enters: Passage,
    output: PathBuf,
    own: PathBuf,
}

impl Intake {
    /// For logs of these names. Errors: EMFILE.
    pub fn new(output: PathBuf, own: PathBuf) -> io::Result<Intake> {
        let (arrives, enters) = Passage::pair()?;
        Ok(Intake {
            arrives,
            enters,
            output,
            own,
        })
    }

    /// For the record.
    pub fn logs(&self) -> Logs {
        Logs {
            by: self.enters.as_fd().as_raw_fd(),
            output: self.output.clone(),
            own: self.own.clone(),
        }
    }

    /// Readable when there is something to [`take`](Intake::take).
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.arrives.as_fd()
    }

    /// Descriptors to keep.
    pub fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.arrives.as_fd(), self.enters.as_fd()]
    }

    /// The logs that have come.
    pub fn take(&self) -> Vec<(Which, File)> {
        let Ok(Some((text, fds))) = self.arrives.receive() else {
            return Vec::new();
        };
        let which: Vec<Which> = serde_json::from_slice(&text).unwrap_or_default();
        which.into_iter().zip(fds.into_iter().map(File::from)).collect()
    }
}

/// Gives a knot what is now under the names of its logs, if that is not what it has; a missing file is made.
///
/// Errors: a log cannot be opened, the knot is gone, or its descriptors cannot be had (some outer sandboxes
/// refuse it).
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

/// Opens a log, and makes a missing one. Errors name it.
pub fn append(path: &Path) -> io::Result<File> {
    let opened = umask::with(|| OpenOptions::new().append(true).create(true).open(path));
    opened.map_err(|e| io::Error::new(e.kind(), format!("cannot open log {}: {e}", path.display())))
}

/// Device and inode of everything that a process has open.
fn held(pid: i32) -> Vec<(u64, u64)> {
    let open = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let about = open.filter_map(|entry| fs::metadata(entry.path()).ok());
    about.map(|about| (about.dev(), about.ino())).collect()
}

/// For a knot of an older version, which cannot be given another: a log in this directory that it writes to
/// although it was deleted.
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
            // Some outer sandboxes refuse to give descriptors of others.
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
