//! Deployment logs: text logs for deployments, schedule changes and roles, and an index of the events in
//! those logs.
//!
//! | stream | directory | file | content |
//! | --- | --- | --- | --- |
//! | index | `.index` | `index.YYYYMMDD.json` | one JSON array per line, see [`marker`] |
//! | global | `.global` | `log.YYYYMMDDHHMMSS.txt` | deployments, schedule hashes, scheduler output |
//! | changes | `.changes` | as above | changes reported by the scheduler |
//! | role | `ROLE` | as above | template variables, rendered files, commands and their output |
//!
//! In each directory, the symlink `latest` points to the current file. Files are opened in append mode and
//! each record is a single write, so the daemon and its child processes can write concurrently. Times are in
//! UTC.
//!
//! The daemon rotates files (`DeploymentLogs::open_rotating`) and removes old ones
//! (`DeploymentLogs::expire`). Other processes append to the current file (`DeploymentLogs::open_latest`).
//! The HTTP API reads logs through [`reader`] and [`external`].

pub mod external;
mod limits;
pub mod marker;
pub mod reader;
mod segment;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::OFlag;

use self::marker::{Marker, Pointer};
use crate::sys::calendar::{self, Date};
use crate::sys::fs::{lock_file, Lock};
use crate::sys::path::Root;

pub use limits::Limits;

/// The placeholder segment name that is used when there is no log directory.
const DRY_RUN: &str = "dry-run";

/// A handle for writing deployment logs and their index.
#[derive(Debug)]
pub struct Logs {
    /// The log directory. If `None`, all output goes to `fallback`.
    root: Option<Root>,
    elsewhere: Elsewhere,
}

/// The destination of log output when there is no log directory.
#[derive(Debug, Clone, Copy)]
enum Elsewhere {
    Shown,
    Lost,
}

/// The identifier of a text log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stream {
    /// The log of deployments as a whole.
    Global,
    /// The log of changes reported by the scheduler.
    Changes,
    /// The log of the named role.
    Role(String),
}

impl Stream {
    /// Returns the name of the stream's subdirectory.
    fn folder(&self) -> &str {
        match self {
            Stream::Global => ".global",
            Stream::Changes => ".changes",
            Stream::Role(role) => role,
        }
    }
}

/// An open segment of a text log.
#[derive(Debug)]
pub struct Text {
    stream: Stream,
    segment: String,
    file: File,
}

impl Text {
    /// Appends `text` to the log. Fails if the disk is full or faulty.
    pub fn write(&mut self, text: &str) -> io::Result<()> {
        self.file.write_all(text.as_bytes())
    }

    /// Returns the underlying file, so that the output of a child process can be redirected to it.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the file size in bytes, or 0 if there is no log directory.
    pub fn size(&self) -> u64 {
        let is_file = self.segment != DRY_RUN;
        match self.file.metadata() {
            Ok(metadata) if is_file => metadata.len(),
            _ => 0,
        }
    }

    /// Returns the last complete lines written after the byte offset `start`, up to 1000 bytes.
    pub fn tail(&self, start: u64) -> String {
        let from = self.size().saturating_sub(1000).max(start);
        let mut bytes = [0; 1000];
        let read = self.file.read_at(&mut bytes, from).unwrap_or(0);
        let text = String::from_utf8_lossy(bytes.get(..read).unwrap_or_default()).into_owned();
        let whole = match text.split_once('\n') {
            Some((_, whole)) if from > start => whole,
            _ => &text,
        };
        whole.trim().to_string()
    }

    /// Returns the position at which the next line will be written.
    fn here(&self) -> Pointer {
        let (segment, offset) = (self.segment.clone(), self.size());
        match &self.stream {
            Stream::Global => Pointer::Global(segment, offset),
            Stream::Changes => Pointer::Changes(segment, offset),
            Stream::Role(role) => Pointer::Role(role.clone(), segment, offset),
        }
    }
}

/// Returns true if `name` is a valid role name.
///
/// Role names are used as directory and file names. They must have 1 to 200 bytes, must not contain `/` or
/// control characters, and must not start with a dot.
pub fn is_role_name(name: &str) -> bool {
    let plain = !name.contains(|c: char| c == '/' || c.is_control());
    plain && !name.is_empty() && !name.starts_with('.') && name.len() <= 200
}

impl Logs {
    /// Opens the logs in `dir`. Fails if the directory does not exist or is not accessible.
    pub fn open(folder: &Path) -> io::Result<Logs> {
        let root = Some(Root::open(folder)?);
        let elsewhere = Elsewhere::Lost;
        Ok(Logs { root, elsewhere })
    }

    /// Creates logs that write to standard output and do not modify any files.
    pub fn stdout() -> Logs {
        let (root, elsewhere) = (None, Elsewhere::Shown);
        Logs { root, elsewhere }
    }

    /// Creates logs that discard all output, for use when no log directory is available.
    pub fn lost() -> Logs {
        let (root, elsewhere) = (None, Elsewhere::Lost);
        Logs { root, elsewhere }
    }

    /// Opens a stream at the start of a deployment. Starts a new segment if the current one has reached 10
    /// MiB.
    ///
    /// Fails if permission is denied or the disk is full. Returns `InvalidInput` for a role name that
    /// [`is_role_name`] rejects.
    pub fn begin(&self, stream: &Stream) -> io::Result<Text> {
        self.text(stream, segment::FULL)
    }

    /// Opens the current segment of a stream, regardless of its size. Fails in the same cases as
    /// `open_rotating`.
    pub fn join(&self, stream: &Stream) -> io::Result<Text> {
        self.text(stream, u64::MAX)
    }

    fn text(&self, stream: &Stream, full: u64) -> io::Result<Text> {
        let Some(root) = &self.root else {
            return Ok(Text {
                stream: stream.clone(),
                segment: DRY_RUN.into(),
                file: self.elsewhere.file()?,
            });
        };
        if matches!(stream, Stream::Role(role) if !is_role_name(role)) {
            let text = format!(
                "invalid role name {:?}: use 1 to 200 bytes, no `/` or control characters, and do not \
                 start with a dot",
                stream.folder()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let (segment, file) = segment::text(root, stream.folder(), full, Date::now())?;
        Ok(Text {
            stream: stream.clone(),
            segment,
            file,
        })
    }

    /// Writes a marker line to `log` and adds an index record that points to that line.
    pub fn mark(&self, text: &mut Text, deployment: &str, marker: &Marker) -> io::Result<()> {
        let here = text.here();
        let role = match &text.stream {
            Stream::Role(role) => role.as_str(),
            _ => "",
        };
        text.write(&marker::line(Date::now(), deployment, role, marker))?;
        self.record(deployment, &here, marker)
    }

    /// Logs the changes of the schedule with the given `hash`, one per line, and adds an index record that
    /// points to the first line.
    pub fn changes(&self, deployment: &str, hash: &str, changes: &[&str]) -> io::Result<()> {
        let mut text = self.begin(&Stream::Changes)?;
        let here = text.here();
        let (at, short) = (Date::now(), hash.get(..8).unwrap_or(hash));
        let lines: String = changes.iter().map(|c| format!("{at}: {short}: {c}\n")).collect();
        text.write(&lines)?;
        self.record(deployment, &here, &Marker::DeploymentChanges)
    }

    /// Appends a record to the index.
    pub fn record(&self, deployment: &str, pointer: &Pointer, marker: &Marker) -> io::Result<()> {
        let at = Date::now();
        let mut file = match &self.root {
            Some(root) => segment::index(root, at)?,
            None => self.elsewhere.file()?,
        };
        file.write_all(marker::record(at, deployment, pointer, marker).as_bytes())
    }

    /// Locks the log directory of `role`, which must exist. The lock is released on drop. Returns `None` if
    /// another process holds the lock.
    ///
    /// Fails with `Unsupported` if there is no log directory.
    pub fn hold(&self, role: &str) -> io::Result<Option<Lock>> {
        let root = self.root.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let folder = root.open_with(role, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW, 0)?;
        lock_file(File::from(folder), true)
    }

    /// Removes files that exceed the age limit, then the oldest files until the total size is within the size
    /// limit. The size limit never removes a current segment. Returns the number of removed files.
    pub fn expire(&self, limits: &Limits) -> io::Result<usize> {
        match &self.root {
            Some(root) => limits::expire(root, limits, calendar::now()),
            None => Ok(0),
        }
    }
}

impl Elsewhere {
    /// Opens the sink. Standard output is unbuffered, so that writes stay in order with the output of child
    /// processes.
    fn file(self) -> io::Result<File> {
        match self {
            Elsewhere::Shown => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            Elsewhere::Lost => File::options().read(true).write(true).open("/dev/null"),
        }
    }
}
