//! The file names and the line format of a container output log. Also reads the end of a log and the bytes that
//! are appended to it, across lithos's rotations.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

/// The suffix of the file that keeps the newest lines of each process from deleted rotated files.
pub const ARCHIVE_SUFFIX: &str = "archive";
/// The `prefix` format splits longer lines. It cannot mark the parts, so the limit leaves space for large JSON records.
pub const MAX_PREFIXED_LINE_BYTES: usize = 128 << 10;
/// Only this many bytes at the end of a log are searched for old lines, which bounds memory use.
const MAX_READ_BYTES: u64 = 16 << 20;
/// Number of bytes that are read twice, to detect that lithos has removed the start of the file.
const OVERLAP_BYTES: usize = 1024;
/// Time that lithos gets to finish a rotation: to name the rotated copy, or to give the writers the new file.
const ROTATION_DELAY: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 1000 });

/// A line of a log with `output-format: prefix`.
pub struct PrefixedLogLine<'a> {
    pub time: UnixTime,
    /// The container's name without the sandbox: `web.0` or `cmd.manage.4711`. Empty if it is unknown.
    pub instance: &'a str,
    /// Whether lithos wrote the line, for example to record a start or an exit.
    pub is_marker: bool,
    pub text: &'a str,
}

impl<'a> PrefixedLogLine<'a> {
    /// Parses a line without its newline. Returns `None` for a line in another format.
    pub fn parse(line: &'a str, sandbox: &str) -> Option<PrefixedLogLine<'a>> {
        let (prefix, text) = line.split_once(": ")?;
        let (time, writer) = prefix.split_once(' ').unwrap_or((prefix, ""));
        let time = UnixTime::from_secs(UtcDateTime::parse(time)?.to_seconds().try_into().ok()?);
        let is_marker = writer.is_empty();
        let text = match is_marker {
            true => text.strip_prefix("----- ")?.strip_suffix(" -----")?,
            false => text,
        };
        // A marker names its container in its text.
        let mut words = if is_marker { text } else { writer }.split([' ', '"']);
        let instance = words.find_map(|word| word.strip_prefix(sandbox)?.strip_prefix('/'));
        Some(PrefixedLogLine {
            time,
            instance: instance.unwrap_or_default(),
            is_marker,
            text,
        })
    }
}

/// Returns the path of a rotated copy of `log`.
pub fn rotated_path(log: &Path, suffix: &str) -> PathBuf {
    log.with_extension(format!("log.{suffix}"))
}

/// Reads at most `max_bytes` from the end of `log`, continuing backwards into its rotated copies. Also returns
/// the log, positioned after the bytes that were read, or `None` if it does not exist.
pub fn read_end(log: &Path, max_bytes: u64) -> io::Result<(Vec<u8>, Option<File>)> {
    let mut bytes = Vec::new();
    let mut prepend = |path: &Path| {
        let mut file = match File::open(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let size = file.metadata()?.len();
        let count = size.min(max_bytes - bytes.len() as u64);
        file.seek(SeekFrom::Start(size - count))?;
        let mut older = Vec::new();
        (&file).take(count).read_to_end(&mut older)?;
        older.append(&mut bytes);
        bytes = older;
        io::Result::Ok(Some(file))
    };
    let current = prepend(log)?;
    let mut number = 1;
    while prepend(&rotated_path(log, &number.to_string()))?.is_some() {
        number += 1;
    }
    // Without rotation settings, lithos uses these names. `first` precedes the log only until `previous` exists.
    if number == 1 && prepend(&rotated_path(log, "previous"))?.is_none() {
        prepend(&rotated_path(log, "first"))?;
    }
    if bytes.len() as u64 == max_bytes {
        let partial_line = bytes.iter().position(|byte| *byte == b'\n');
        bytes.drain(..partial_line.map_or(0, |end| end + 1));
    }
    Ok((bytes, current))
}

/// A read position in an output log.
pub struct OutputLogFollower {
    path: PathBuf,
    /// The inode of the log and the offset up to which it was read. `None` while there is no log.
    position: Option<(u64, u64)>,
    /// The last bytes that were read. Their start may come from a rotated copy.
    recent: Vec<u8>,
}

impl OutputLogFollower {
    pub fn new(path: PathBuf) -> OutputLogFollower {
        OutputLogFollower {
            path,
            position: None,
            recent: Vec::new(),
        }
    }

    /// Returns the end of the log, including its rotated copies, and moves the position behind it.
    pub fn read_end(&mut self) -> io::Result<Vec<u8>> {
        if self.position.is_some() {
            std::thread::sleep(ROTATION_DELAY);
        }
        let (bytes, file) = read_end(&self.path, MAX_READ_BYTES)?;
        self.position = match file {
            Some(mut file) => Some((file.metadata()?.ino(), file.stream_position()?)),
            None => None,
        };
        self.recent.clear();
        self.remember(&bytes);
        Ok(bytes)
    }

    /// Returns the bytes that were appended since the last read, or `None` if the log is new or was rotated.
    fn read_appended(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (Some((inode, offset)), Ok(mut file)) = (self.position, File::open(&self.path)) else {
            return Ok(None);
        };
        let overlap = &self.recent[self.recent.len().saturating_sub(offset as usize)..];
        file.seek(SeekFrom::Start(offset - overlap.len() as u64))?;
        let mut bytes = Vec::new();
        (&file).take(MAX_READ_BYTES).read_to_end(&mut bytes)?;
        if file.metadata()?.ino() != inode || !bytes.starts_with(overlap) {
            return Ok(None);
        }
        bytes.drain(..overlap.len());
        self.position = Some((inode, offset + bytes.len() as u64));
        self.remember(&bytes);
        Ok(Some(bytes))
    }

    /// Returns the bytes that were written since the last read. After a rotation, the old position is found by
    /// its preceding bytes, because plain output has no timestamps. If they are gone, the whole new log is returned.
    pub fn read_new(&mut self) -> io::Result<Vec<u8>> {
        if let Some(bytes) = self.read_appended()? {
            return Ok(bytes);
        }
        let recent = self.recent.clone();
        let mut bytes = self.read_end()?;
        let found = match recent.len() < OVERLAP_BYTES && bytes.starts_with(&recent) {
            true => Some(0),
            false => bytes.windows(recent.len()).rposition(|window| window == recent),
        };
        let log_size = self.position.map_or(0, |(_, offset)| offset as usize);
        bytes.drain(..found.map_or(bytes.len().saturating_sub(log_size), |start| start + recent.len()));
        Ok(bytes)
    }

    fn remember(&mut self, bytes: &[u8]) {
        self.recent
            .extend(&bytes[bytes.len().saturating_sub(OVERLAP_BYTES)..]);
        self.recent
            .drain(..self.recent.len().saturating_sub(OVERLAP_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn every_byte_is_read_once_across_rotations() {
        let dir = TestTempDir::new();
        let (log, copy) = (dir.0.join("a.log"), dir.0.join("a.log.1"));
        let numbers = |range: std::ops::Range<u32>| String::from_iter(range.map(|n| format!("{n}\n")));
        let mut follower = OutputLogFollower::new(log.clone());
        let mut read = || String::from_utf8(follower.read_new().unwrap()).unwrap();
        assert_eq!(read(), "");
        fs::write(&log, numbers(0..2)).unwrap();
        assert_eq!(read(), numbers(0..2));
        fs::write(&log, numbers(0..900)).unwrap();
        assert_eq!(read(), numbers(2..900));
        // lithos moves the start of the file to a copy, and cuts in the middle of a line.
        fs::write(&copy, &numbers(0..990)[..3601]).unwrap();
        fs::write(&log, &numbers(0..990)[3601..]).unwrap();
        assert_eq!(read(), numbers(900..990));
        assert_eq!(read(), "");
        fs::remove_file(&log).unwrap();
        assert_eq!(read(), "");
        fs::write(&log, "new\n").unwrap();
        assert_eq!(read(), "new\n");
    }
}
