//! Opens deployment logs for the HTTP API, which sends a whole file or the range that the client requests.

use std::fs::File;
use std::io;
use std::path::Path;

use sys::path::ConfinedRootDir;

use super::{is_role_name, segment};

/// The log stream that an HTTP request refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedLogStream<'a> {
    /// The index, at `/v1/log/index/…`.
    Index,
    /// The global log, at `/v1/log/global/…`.
    Global,
    /// The changes log, at `/v1/log/changes/…`.
    Changes,
    /// The log of a role, at `/v1/log/role/ROLE/…`.
    Role(&'a str),
}

/// Opens one file of a deployment log for reading. `name` can be `latest`, a full file name, or only the
/// timestamp part of a file name. Records in the log index use the timestamp form.
///
/// Fails with `NotFound` if the file is missing, if `name` is not a valid log file name, or if the file is a
/// symlink.
pub fn open(log_dir: &Path, source: RequestedLogStream<'_>, name: &str) -> io::Result<File> {
    let missing = || io::Error::from(io::ErrorKind::NotFound);
    let stream = match source {
        RequestedLogStream::Index => segment::INDEX_DIR,
        RequestedLogStream::Global => ".global",
        RequestedLogStream::Changes => ".changes",
        RequestedLogStream::Role(role) if is_role_name(role) => role,
        RequestedLogStream::Role(_) => return Err(missing()),
    };
    let root = ConfinedRootDir::open(log_dir)?;
    let file = match name {
        segment::LATEST_LINK => segment::latest_name(&root, stream).ok_or_else(missing)?,
        name if segment::parse_timestamp(name).is_some() => name.to_string(),
        timestamp if source == RequestedLogStream::Index => format!("index.{timestamp}.json"),
        timestamp => format!("log.{timestamp}.txt"),
    };
    let path = format!("{stream}/{file}");
    let is_file = |stat: sys::fs::FileStatMetadata| stat.kind() == sys::fs::FileKind::File;
    if segment::parse_timestamp(&file).is_some() && root.lstat(&path).is_ok_and(is_file) {
        root.open_read(path)
    } else {
        Err(missing())
    }
}
