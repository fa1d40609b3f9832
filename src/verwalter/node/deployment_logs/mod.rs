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
//! The daemon rotates files (`DeploymentLogWriter::open_rotating`) and removes old ones
//! (`DeploymentLogWriter::expire`). Other processes append to the current file (`DeploymentLogWriter::open_latest`).
//! The HTTP API reads logs through [`reader`] and [`external`].

pub mod external;
pub mod marker;
pub(crate) mod reader;
mod retention;
mod segment;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::OFlag;
use sys::calendar::UtcDateTime;
use sys::fs::{FileLock, try_lock_file};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;

use self::marker::{DeploymentLogMarker, DeploymentLogPosition};

pub use retention::LogRetentionLimits;

/// The placeholder that is used as the log file name when there is no log directory, as in a dry run.
const DRY_RUN_SEGMENT: &str = "dry-run";

/// A handle for writing deployment logs and their index.
#[derive(Debug)]
pub struct DeploymentLogWriter {
    /// The log directory. If `None`, all output goes to `fallback`.
    root: Option<ConfinedRootDir>,
    fallback: FallbackLogSink,
}

/// The destination of log output when there is no log directory.
#[derive(Debug, Clone, Copy)]
enum FallbackLogSink {
    Stdout,
    Discard,
}

/// Identifies one of the text logs: the global log, the log of schedule changes, or the log of one role
/// (application).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeploymentLogStream {
    /// The global log, which records the start and end of each deployment, schedule hashes and scheduler
    /// output.
    Global,
    /// The log of changes reported by the scheduler.
    Changes,
    /// The log of the named role.
    Role(String),
}

impl DeploymentLogStream {
    /// Returns the name of the subdirectory that holds the files of this log.
    fn dir_name(&self) -> &str {
        match self {
            DeploymentLogStream::Global => ".global",
            DeploymentLogStream::Changes => ".changes",
            DeploymentLogStream::Role(role) => role,
        }
    }
}

/// An open file of a text log. A log consists of several files, because it is rotated.
#[derive(Debug)]
pub struct DeploymentLogFile {
    stream: DeploymentLogStream,
    segment: String,
    file: File,
}

impl DeploymentLogFile {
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
        let is_file = self.segment != DRY_RUN_SEGMENT;
        match self.file.metadata() {
            Ok(metadata) if is_file => metadata.len(),
            _ => 0,
        }
    }

    /// Returns the last complete lines written after the byte offset `start`, up to 1000 bytes.
    ///
    /// The warnings of `lithos check` are omitted. They explain no failure, and may concern other applications.
    pub fn tail(&self, start: u64) -> String {
        const SEARCH_BYTES: usize = 64 << 10;
        const MAX_BYTES: usize = 1000;
        let from = self.size().saturating_sub(SEARCH_BYTES as u64).max(start);
        let mut bytes = vec![0; SEARCH_BYTES];
        let read = self.file.read_at(&mut bytes, from).unwrap_or(0);
        let text = String::from_utf8_lossy(bytes.get(..read).unwrap_or_default());
        let is_warning = |line: &str| line.starts_with(" WARN ") && line.contains(": lithos_check: ");
        let kept = String::from_iter(text.split_inclusive('\n').filter(|line| !is_warning(line)));
        let cut = kept.len().saturating_sub(MAX_BYTES);
        let text = String::from_utf8_lossy(&kept.as_bytes()[cut..]);
        let whole = match text.split_once('\n') {
            Some((_, whole)) if from > start || cut > 0 => whole,
            _ => &text,
        };
        whole.trim().to_string()
    }

    /// Returns the position at which the next line will be written.
    fn position(&self) -> DeploymentLogPosition {
        let (segment, offset) = (self.segment.clone(), self.size());
        match &self.stream {
            DeploymentLogStream::Global => DeploymentLogPosition::Global(segment, offset),
            DeploymentLogStream::Changes => DeploymentLogPosition::Changes(segment, offset),
            DeploymentLogStream::Role(role) => DeploymentLogPosition::Role(role.clone(), segment, offset),
        }
    }
}

/// Returns true if `name` is a valid role name.
///
/// Role names are used as directory and file names. They must have 1 to 200 bytes, must not contain `/` or
/// control characters, and must not start with a dot.
pub fn is_role_name(name: &str) -> bool {
    let has_valid_chars = !name.contains(|c: char| c == '/' || c.is_control());
    has_valid_chars && !name.is_empty() && !name.starts_with('.') && name.len() <= 200
}

impl DeploymentLogWriter {
    /// Opens the logs in `dir`. Fails if the directory does not exist or is not accessible.
    pub fn open(dir: &Path) -> io::Result<DeploymentLogWriter> {
        let root = Some(ConfinedRootDir::open(dir)?);
        let fallback = FallbackLogSink::Discard;
        Ok(DeploymentLogWriter { root, fallback })
    }

    /// Creates logs that write to standard output and do not modify any files.
    pub fn stdout() -> DeploymentLogWriter {
        let (root, fallback) = (None, FallbackLogSink::Stdout);
        DeploymentLogWriter { root, fallback }
    }

    /// Creates logs that discard all output, for use when no log directory is available.
    pub fn discard() -> DeploymentLogWriter {
        let (root, fallback) = (None, FallbackLogSink::Discard);
        DeploymentLogWriter { root, fallback }
    }

    /// Opens a log for writing at the start of a deployment. Starts a new file if the log's current file has
    /// reached 10 MiB.
    ///
    /// Fails if permission is denied or the disk is full. Returns `InvalidInput` for a role name that
    /// [`is_role_name`] rejects.
    pub fn open_rotating(&self, stream: &DeploymentLogStream) -> io::Result<DeploymentLogFile> {
        self.open_stream(stream, segment::MAX_SEGMENT_BYTES)
    }

    /// Opens the current file of a log for writing, and never rotates it because of its size.
    ///
    /// Fails if permission is denied, the disk is full or the role name is invalid.
    pub fn open_latest(&self, stream: &DeploymentLogStream) -> io::Result<DeploymentLogFile> {
        self.open_stream(stream, u64::MAX)
    }

    fn open_stream(&self, stream: &DeploymentLogStream, max_bytes: u64) -> io::Result<DeploymentLogFile> {
        let Some(root) = &self.root else {
            return Ok(DeploymentLogFile {
                stream: stream.clone(),
                segment: DRY_RUN_SEGMENT.into(),
                file: self.fallback.file()?,
            });
        };
        if matches!(stream, DeploymentLogStream::Role(role) if !is_role_name(role)) {
            let message = format!(
                "invalid role name {:?}: use 1 to 200 bytes, no `/` or control characters, and do not \
                 start with a dot",
                stream.dir_name()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let (segment, file) =
            segment::open_text_segment(root, stream.dir_name(), max_bytes, UtcDateTime::now())?;
        Ok(DeploymentLogFile {
            stream: stream.clone(),
            segment,
            file,
        })
    }

    /// Writes a line for the event `marker` to `log`, and adds a record that points to this line to the log
    /// index.
    pub fn write_marker(
        &self,
        log: &mut DeploymentLogFile,
        deployment: &str,
        marker: &DeploymentLogMarker,
    ) -> io::Result<()> {
        let position = log.position();
        let role = match &log.stream {
            DeploymentLogStream::Role(role) => role.as_str(),
            _ => "",
        };
        log.write(&marker::format_marker_line(
            UtcDateTime::now(),
            deployment,
            role,
            marker,
        ))?;
        self.append_index_record(deployment, &position, marker)
    }

    /// Logs the changes of the schedule with the given `hash`, one per line, and adds an index record that
    /// points to the first line.
    pub fn write_changes(&self, deployment: &str, hash: &str, write_changes: &[&str]) -> io::Result<()> {
        let mut log = self.open_rotating(&DeploymentLogStream::Changes)?;
        let position = log.position();
        let (at, short_hash) = (UtcDateTime::now(), hash.get(..8).unwrap_or(hash));
        let lines: String = write_changes
            .iter()
            .map(|c| format!("{at}: {short_hash}: {c}\n"))
            .collect();
        log.write(&lines)?;
        self.append_index_record(deployment, &position, &DeploymentLogMarker::DeploymentChanges)
    }

    /// Appends a record of the event `marker` to the log index. `pointer` is the position of the event in a
    /// text log.
    pub fn append_index_record(
        &self,
        deployment: &str,
        pointer: &DeploymentLogPosition,
        marker: &DeploymentLogMarker,
    ) -> io::Result<()> {
        let at = UtcDateTime::now();
        let mut file = match &self.root {
            Some(root) => segment::open_index_segment(root, at)?,
            None => self.fallback.file()?,
        };
        file.write_all(marker::format_index_record(at, deployment, pointer, marker).as_bytes())
    }

    /// Locks the log directory of `role`, which must exist. The lock is released on drop. Returns `None` if
    /// another process holds the lock.
    ///
    /// Fails with `Unsupported` if there is no log directory.
    pub fn try_lock_role(&self, role: &str) -> io::Result<Option<FileLock>> {
        let root = self.root.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let dir = root.open_with(role, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW, 0)?;
        try_lock_file(File::from(dir), true)
    }

    /// Removes the log files that exceed the age limit. Then removes the oldest files until the total size is
    /// within the size limit. The file that a log currently writes to is never removed because of the size
    /// limit. Returns the number of removed files.
    pub fn expire(&self, limits: &LogRetentionLimits) -> io::Result<usize> {
        match &self.root {
            Some(root) => retention::expire(root, limits, UnixTime::now()),
            None => Ok(0),
        }
    }
}

impl FallbackLogSink {
    /// Opens the destination for log output that is used when there is no log directory. Standard output is
    /// unbuffered, so that writes stay in order with the output of child processes.
    fn file(self) -> io::Result<File> {
        match self {
            FallbackLogSink::Stdout => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            FallbackLogSink::Discard => File::options().read(true).write(true).open("/dev/null"),
        }
    }
}
