//! Manages the files (segments) of a rotated log, and the `latest` symlink that points to the current file.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use nix::fcntl::OFlag;
use sys::calendar::UtcDateTime;
use sys::fs::replace_symlink_at;
use sys::path::ConfinedRootDir;

/// The size at which a text log is rotated.
pub const MAX_SEGMENT_BYTES: u64 = 10 << 20;
/// The name of the symlink that points to the current file of a log.
pub const LATEST_LINK: &str = "latest";
/// The name of the directory that contains the index of the deployment logs.
pub const INDEX_DIR: &str = ".index";

/// Extracts the timestamp from a log file name of the form `log.TIMESTAMP.txt` or `index.TIMESTAMP.json`.
pub fn parse_timestamp(name: &str) -> Option<&str> {
    let text = name.strip_prefix("log.").and_then(|n| n.strip_suffix(".txt"));
    let index = name.strip_prefix("index.").and_then(|n| n.strip_suffix(".json"));
    let timestamp = text
        .filter(|d| d.len() == 14)
        .or(index.filter(|d| d.len() == 8))?;
    timestamp.bytes().all(|b| b.is_ascii_digit()).then_some(timestamp)
}

/// Returns the name of the current log file in `dir`.
pub fn latest_name(root: &ConfinedRootDir, dir: &str) -> Option<String> {
    let name = root.read_link(format!("{dir}/{LATEST_LINK}")).ok()?;
    let name = name.to_str()?;
    parse_timestamp(name).map(|_| name.to_string())
}

/// Opens the current text log file in `dir`, and returns the timestamp from its name together with the file.
/// Creates a new file if there is none or the current one has reached `max_bytes`.
pub fn open_text_segment(
    root: &ConfinedRootDir,
    dir: &str,
    max_bytes: u64,
    at: UtcDateTime,
) -> io::Result<(String, File)> {
    if let Some(name) = latest_name(root, dir) {
        let file = open_for_append(root, dir, &name)?;
        if file.metadata()?.len() < max_bytes {
            return Ok((parse_timestamp(&name).unwrap_or_default().to_string(), file));
        }
    }
    let timestamp = format!(
        "{:04}{:02}{:02}{:02}{:02}{:02}",
        at.year, at.month, at.day, at.hour, at.minute, at.second
    );
    let file = create_segment(root, dir, &format!("log.{timestamp}.txt"))?;
    Ok((timestamp, file))
}

/// Opens the log index file for the day of `at`.
pub fn open_index_segment(root: &ConfinedRootDir, at: UtcDateTime) -> io::Result<File> {
    let name = format!("index.{:04}{:02}{:02}.json", at.year, at.month, at.day);
    match latest_name(root, INDEX_DIR) {
        Some(current) if current == name => open_for_append(root, INDEX_DIR, &name),
        _ => create_segment(root, INDEX_DIR, &name),
    }
}

fn create_segment(root: &ConfinedRootDir, dir: &str, name: &str) -> io::Result<File> {
    root.mkdir_all(dir, 0o750)?;
    let file = open_for_append(root, dir, name)?;
    let dir = root.open_dir(dir)?;
    replace_symlink_at(dir.as_fd(), OsStr::new(LATEST_LINK), OsStr::new(name))?;
    Ok(file)
}

/// Opens a log file for appending. Symlinks are not followed, because the owner of the directory may be less
/// privileged than this process.
fn open_for_append(root: &ConfinedRootDir, dir: &str, name: &str) -> io::Result<File> {
    let flags = OFlag::O_RDWR | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let file = File::from(root.open_with(format!("{dir}/{name}"), flags, 0o640)?);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}
