//! Deployment logs: texts about deployments, changes and roles, and an index that says what happened where in
//! them.
//!
//! | stream | folder | file | content |
//! | --- | --- | --- | --- |
//! | index | `.index` | `index.YYYYMMDD.json` | a JSON array a line, see [`marker`] |
//! | global | `.global` | `log.YYYYMMDDHHMMSS.txt` | deployments, hash of the schedule, what the scheduler printed |
//! | changes | `.changes` | as above | what the scheduler says it changed |
//! | role | `ROLE` | as above | variables, rendered files, commands and their output |
//!
//! In each folder the link `latest` names the file that is written to. All files are opened to append, and a
//! record is one write, so that the daemon and the programs it starts can write to them side by side. Times
//! are UTC. The daemon begins new files ([`Logs::begin`]) and removes old ones ([`Logs::expire`]); others go
//! on with the latest ([`Logs::join`]). The HTTP interface reads through [`reader`] and [`external`].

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

/// What stands for the name of a file when everything goes to standard output.
const DRY_RUN: &str = "dry-run";

/// Where logs are written to.
#[derive(Debug)]
pub struct Logs {
    /// `None`: `elsewhere`.
    root: Option<Root>,
    elsewhere: Elsewhere,
}

/// Where everything goes without a folder.
#[derive(Debug, Clone, Copy)]
enum Elsewhere {
    /// To standard output.
    Shown,
    Lost,
}

/// One of the texts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stream {
    /// About deployments.
    Global,
    /// What the scheduler changed.
    Changes,
    /// About one role.
    Role(String),
}

impl Stream {
    /// Its folder.
    fn folder(&self) -> &str {
        match self {
            Stream::Global => ".global",
            Stream::Changes => ".changes",
            Stream::Role(role) => role,
        }
    }
}

/// An open text.
#[derive(Debug)]
pub struct Text {
    stream: Stream,
    segment: String,
    file: File,
}

impl Text {
    /// Appends. Errors: the disk is full, or broken.
    pub fn write(&mut self, text: &str) -> io::Result<()> {
        self.file.write_all(text.as_bytes())
    }

    /// The file, for what a program prints.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Bytes so far; 0 for standard output.
    pub fn size(&self) -> u64 {
        let is_file = self.segment != DRY_RUN;
        self.file
            .metadata()
            .ok()
            .filter(|_| is_file)
            .map_or(0, |m| m.len())
    }

    /// The last whole lines of what was written since the file had `start` bytes, at most 1000 bytes.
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

    /// Where the next line will be.
    fn here(&self) -> Pointer {
        let (segment, offset) = (self.segment.clone(), self.size());
        match &self.stream {
            Stream::Global => Pointer::Global(segment, offset),
            Stream::Changes => Pointer::Changes(segment, offset),
            Stream::Role(role) => Pointer::Role(role.clone(), segment, offset),
        }
    }
}

/// Whether a role may have this name: it becomes the name of a folder of logs and of a file. At most 200
/// bytes, neither `/` nor control characters, no dot at the beginning.
pub fn is_role_name(name: &str) -> bool {
    let plain = !name.contains(|c: char| c == '/' || c.is_control());
    plain && !name.is_empty() && !name.starts_with('.') && name.len() <= 200
}

impl Logs {
    /// Logs below a folder that is there. Errors: it is not, or cannot be entered.
    pub fn open(folder: &Path) -> io::Result<Logs> {
        let root = Some(Root::open(folder)?);
        let elsewhere = Elsewhere::Lost;
        Ok(Logs { root, elsewhere })
    }

    /// Everything goes to standard output: nothing is changed on this machine.
    pub fn stdout() -> Logs {
        let (root, elsewhere) = (None, Elsewhere::Shown);
        Logs { root, elsewhere }
    }

    /// Nothing is kept: there is no place.
    pub fn lost() -> Logs {
        let (root, elsewhere) = (None, Elsewhere::Lost);
        Logs { root, elsewhere }
    }

    /// Opens a text as the daemon does when a deployment begins: a new file, if the latest has 10 MiB.
    ///
    /// Errors: no permission, no space; InvalidInput for a role whose name [cannot be](is_role_name) that of
    /// a folder.
    pub fn begin(&self, stream: &Stream) -> io::Result<Text> {
        self.text(stream, segment::FULL)
    }

    /// Opens the latest file of a text, however large it is. Errors: as for [`Logs::begin`].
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

    /// Writes the line of a marker into a text, and the record that points to it into the index.
    pub fn mark(&self, text: &mut Text, deployment: &str, marker: &Marker) -> io::Result<()> {
        let here = text.here();
        let role = match &text.stream {
            Stream::Role(role) => role.as_str(),
            _ => "",
        };
        text.write(&marker::line(Date::now(), deployment, role, marker))?;
        self.record(deployment, &here, marker)
    }

    /// Writes what a schedule changes: a line for each, and a record that points to the first. `hash` is the
    /// schedule's.
    pub fn changes(&self, deployment: &str, hash: &str, changes: &[&str]) -> io::Result<()> {
        let mut text = self.begin(&Stream::Changes)?;
        let here = text.here();
        let (at, short) = (Date::now(), hash.get(..8).unwrap_or(hash));
        let lines: String = changes.iter().map(|c| format!("{at}: {short}: {c}\n")).collect();
        text.write(&lines)?;
        self.record(deployment, &here, &Marker::DeploymentChanges)
    }

    /// Adds a record to the index.
    pub fn record(&self, deployment: &str, pointer: &Pointer, marker: &Marker) -> io::Result<()> {
        let at = Date::now();
        let mut file = match &self.root {
            Some(root) => segment::index(root, at)?,
            None => self.elsewhere.file()?,
        };
        file.write_all(marker::record(at, deployment, pointer, marker).as_bytes())
    }

    /// Locks a role, whose folder has to be there; the lock ends with the value. `None`: another process
    /// holds it.
    ///
    /// Errors: Unsupported when everything goes to standard output.
    pub fn hold(&self, role: &str) -> io::Result<Option<Lock>> {
        let root = self.root.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let folder = root.open_with(role, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW, 0)?;
        lock_file(File::from(folder), true)
    }

    /// Removes what is older than the limits, then the oldest files until the rest fits; never one that is
    /// written to. Returns the number of files removed.
    pub fn expire(&self, limits: &Limits) -> io::Result<usize> {
        match &self.root {
            Some(root) => limits::expire(root, limits, calendar::now()),
            None => Ok(0),
        }
    }
}

impl Elsewhere {
    /// Standard output without a buffer that others would overtake.
    fn file(self) -> io::Result<File> {
        match self {
            Elsewhere::Shown => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            Elsewhere::Lost => File::options().read(true).write(true).open("/dev/null"),
        }
    }
}
