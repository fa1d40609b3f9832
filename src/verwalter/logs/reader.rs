//! Opens deployment logs for the HTTP API, which sends a whole file or the range that the client requests.

use std::fs::File;
use std::io;
use std::path::Path;

use super::{is_role_name, segment};
use crate::sys::path::Root;

/// The log stream that an HTTP request refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source<'a> {
    /// The index, at `/v1/log/index/…`.
    Index,
    /// The global log, at `/v1/log/global/…`.
    Global,
    /// The changes log, at `/v1/log/changes/…`.
    Changes,
    /// The log of a role, at `/v1/log/role/ROLE/…`.
    Role(&'a str),
}

/// Opens a segment of a log stream. `name` is `latest`, a file name, or the timestamp part of a file name as
/// used in index records.
///
/// Fails with `NotFound` if the file is missing, if `name` is not a valid segment name, or if the file is a
/// symlink.
pub fn open(folder: &Path, source: Source<'_>, name: &str) -> io::Result<File> {
    let missing = || io::Error::from(io::ErrorKind::NotFound);
    let stream = match source {
        Source::Index => segment::INDEX,
        Source::Global => ".global",
        Source::Changes => ".changes",
        Source::Role(role) if is_role_name(role) => role,
        Source::Role(_) => return Err(missing()),
    };
    let root = Root::open(folder)?;
    let file = match name {
        segment::LATEST => segment::latest(&root, stream).ok_or_else(missing)?,
        name if segment::digits(name).is_some() => name.to_string(),
        digits if source == Source::Index => format!("index.{digits}.json"),
        digits => format!("log.{digits}.txt"),
    };
    let path = format!("{stream}/{file}");
    let is_file = |stat: crate::sys::fs::Stat| stat.kind() == crate::sys::fs::Kind::File;
    match segment::digits(&file).is_some() && root.lstat(&path).is_ok_and(is_file) {
        true => root.open_read(path),
        false => Err(missing()),
    }
}
