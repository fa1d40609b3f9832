//! Log segments: the files of a log stream, and the `latest` symlink that points to the current file.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use nix::fcntl::OFlag;

use crate::sys::calendar::Date;
use crate::sys::fs::replace_symlink_at;
use crate::sys::path::Root;

/// The size at which a text log is rotated.
pub const FULL: u64 = 10 << 20;
/// The name of the symlink to the current segment.
pub const LATEST: &str = "latest";
/// The name of the directory that contains the index.
pub const INDEX: &str = ".index";

/// Extracts the timestamp from a segment name of the form `log.TIMESTAMP.txt` or `index.TIMESTAMP.json`.
pub fn digits(name: &str) -> Option<&str> {
    let text = name.strip_prefix("log.").and_then(|n| n.strip_suffix(".txt"));
    let index = name.strip_prefix("index.").and_then(|n| n.strip_suffix(".json"));
    let digits = text
        .filter(|d| d.len() == 14)
        .or(index.filter(|d| d.len() == 8))?;
    digits.bytes().all(|b| b.is_ascii_digit()).then_some(digits)
}

/// Returns the file name of the current segment in `dir`.
pub fn latest(root: &Root, folder: &str) -> Option<String> {
    let name = root.read_link(format!("{folder}/{LATEST}")).ok()?;
    let name = name.to_str()?;
    digits(name).map(|_| name.to_string())
}

/// Opens the current text segment in `dir` and returns its timestamp and the file. Creates a new segment if
/// there is none or the current one has reached `max_bytes`.
pub fn text(root: &Root, folder: &str, full: u64, at: Date) -> io::Result<(String, File)> {
    if let Some(name) = latest(root, folder) {
        let file = append(root, folder, &name)?;
        if file.metadata()?.len() < full {
            return Ok((digits(&name).unwrap_or_default().to_string(), file));
        }
    }
    let digits = format!(
        "{:04}{:02}{:02}{:02}{:02}{:02}",
        at.year, at.month, at.day, at.hour, at.minute, at.second
    );
    let file = begin(root, folder, &format!("log.{digits}.txt"))?;
    Ok((digits, file))
}

/// Opens the index segment for the day of `at`.
pub fn index(root: &Root, at: Date) -> io::Result<File> {
    let name = format!("index.{:04}{:02}{:02}.json", at.year, at.month, at.day);
    match latest(root, INDEX) {
        Some(current) if current == name => append(root, INDEX, &name),
        _ => begin(root, INDEX, &name),
    }
}

fn begin(root: &Root, folder: &str, name: &str) -> io::Result<File> {
    root.mkdir_all(folder, 0o750)?;
    let file = append(root, folder, name)?;
    let folder = root.open_dir(folder)?;
    replace_symlink_at(folder.as_fd(), OsStr::new(LATEST), OsStr::new(name))?;
    Ok(file)
}

/// Opens a segment for appending. Symlinks are not followed, because the owner of the directory may be less
/// privileged than this process.
fn append(root: &Root, folder: &str, name: &str) -> io::Result<File> {
    let flags = OFlag::O_RDWR | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let file = File::from(root.open_with(format!("{folder}/{name}"), flags, 0o640)?);
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::other("not a regular file")),
    }
}
