//! Reads an output log, its rotated files and its archive as one stream, in chunks of bounded size.
//!
//! No file stays open or locked between two reads, so a slow reader never delays a rotation.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use sys::fs::{FileLock, try_lock_file};

use super::{ARCHIVE_SUFFIX, MAX_PREFIXED_LINE_BYTES, all_files, rotated_path};

const ROTATION_TIMEOUT: Duration = Duration::from_secs(60);
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most that one read returns. It bounds memory use, and the time for which the daemon's event loop blocks.
pub const CHUNK_BYTES: u64 = 1 << 20;
/// Number of bytes at the start of a file that identify it. They must include a timestamp.
const HEAD_BYTES: u64 = 16 << 10;
/// Replaces `HEAD_BYTES` for a file that starts within a long line.
const LONG_HEAD_BYTES: u64 = HEAD_BYTES + MAX_PREFIXED_LINE_BYTES as u64;

/// A position in the stream, as an offset from the start of a file.
///
/// The file is identified by its first bytes, because rotation moves those to another inode. The offset can reach
/// into the following files.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LogPosition {
    head_hash: u64,
    /// Zero if the stream was empty. The offset then counts from the start of the stream.
    head_bytes: u64,
    offset: u64,
}

impl LogPosition {
    pub fn parse(text: &str) -> Option<LogPosition> {
        let mut numbers = text.split('-').map(|number| u64::from_str_radix(number, 16).ok());
        let position = LogPosition {
            head_hash: numbers.next()??,
            head_bytes: numbers.next()??,
            offset: numbers.next()??,
        };
        (numbers.next().is_none() && position.head_bytes <= LONG_HEAD_BYTES).then_some(position)
    }

    fn advanced_by(self, bytes: usize) -> LogPosition {
        LogPosition {
            offset: self.offset + bytes as u64,
            ..self
        }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}", self.head_hash, self.head_bytes, self.offset)
    }
}

#[derive(Debug)]
pub enum LogReadError {
    /// lithos is rotating the log. The read can be repeated later.
    Rotating,
    /// The file that contained the position was deleted, truncated or rewritten.
    PositionLost,
    Io(io::Error),
}

impl From<io::Error> for LogReadError {
    fn from(error: io::Error) -> LogReadError {
        LogReadError::Io(error)
    }
}

impl fmt::Display for LogReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogReadError::Rotating => f.write_str("the log is being rotated; try again"),
            LogReadError::PositionLost => f.write_str("the log was rotated during the search; try again"),
            LogReadError::Io(error) => error.fmt(f),
        }
    }
}

/// A part of the stream.
pub struct LogChunk {
    pub bytes: Vec<u8>,
    pub start: LogPosition,
    pub end: LogPosition,
    /// Whether the stream continues in the direction of the read.
    pub has_more: bool,
}

impl LogChunk {
    /// Returns the position and the text of each line, oldest first.
    pub fn lines(&self) -> Vec<(LogPosition, std::borrow::Cow<'_, str>)> {
        let mut offset = 0;
        let lines = self.bytes.split_inclusive(|byte| *byte == b'\n').map(|line| {
            let position = self.start.advanced_by(offset);
            offset += line.len();
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            (position, String::from_utf8_lossy(line))
        });
        lines.collect()
    }
}

/// Returns the complete lines before `end`, or the last ones of the log. Only a line that is longer than a chunk is split.
pub fn read_before(log: &Path, end: Option<LogPosition>) -> Result<LogChunk, LogReadError> {
    let files = LockedLogFiles::open(log)?;
    let end_offset = end.map_or(Ok(files.size), |end| files.offset_of(end))?;
    let (start, mut bytes) = files.read_lines_before(end_offset, CHUNK_BYTES)?;
    if end.is_none() {
        remove_partial_last_line(&mut bytes);
    }
    files.chunk(start, bytes, start > 0)
}

/// Returns the complete lines after `start`.
pub fn read_after(log: &Path, start: LogPosition) -> Result<LogChunk, LogReadError> {
    let files = LockedLogFiles::open(log)?;
    let start = files.offset_of(start)?;
    let mut bytes = files.read(start, CHUNK_BYTES)?;
    remove_partial_last_line(&mut bytes);
    let has_more = files.size - start > CHUNK_BYTES;
    files.chunk(start, bytes, has_more)
}

/// Returns the lines in the last `max_bytes` of the log, including an unfinished one.
pub fn read_end(log: &Path, max_bytes: u64) -> Result<LogChunk, LogReadError> {
    let files = LockedLogFiles::open(log)?;
    let (start, bytes) = files.read_lines_before(files.size, max_bytes)?;
    files.chunk(start, bytes, start > 0)
}

/// Returns the bytes after `start`, including an unfinished line. If that position is lost, the log was truncated or
/// replaced, so the bytes start with its current file.
pub fn read_appended(log: &Path, start: LogPosition) -> Result<LogChunk, LogReadError> {
    let files = LockedLogFiles::open(log)?;
    let current = files.files.iter().find(|file| file.path == log);
    let start = match files.offset_of(start) {
        Err(LogReadError::PositionLost) => current.map_or(files.size, |file| file.start),
        start => start?,
    };
    files.chunk(
        start,
        files.read(start, CHUNK_BYTES)?,
        files.size - start > CHUNK_BYTES,
    )
}

/// Repeats `read` while lithos rotates the log.
pub fn wait_for_rotation(
    read: impl Fn() -> Result<LogChunk, LogReadError>,
) -> Result<LogChunk, LogReadError> {
    let deadline = Instant::now() + ROTATION_TIMEOUT;
    loop {
        match read() {
            Err(LogReadError::Rotating) if Instant::now() < deadline => thread::sleep(ROTATION_POLL_INTERVAL),
            result => return result,
        }
    }
}

fn remove_partial_last_line(bytes: &mut Vec<u8>) {
    match bytes.iter().rposition(|byte| *byte == b'\n') {
        Some(newline) => bytes.truncate(newline + 1),
        None if (bytes.len() as u64) < CHUNK_BYTES => bytes.clear(),
        None => {}
    }
}

struct LogFile {
    path: PathBuf,
    /// The offset of the file in the stream.
    start: u64,
    size: u64,
    is_archive: bool,
}

/// The files of a log that are not empty, oldest first. lithos does not rotate them while this value exists.
struct LockedLogFiles {
    files: Vec<LogFile>,
    size: u64,
    _lock: Option<FileLock>,
}

impl LockedLogFiles {
    fn open(log: &Path) -> Result<LockedLogFiles, LogReadError> {
        let lock = match File::open(log) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            file => Some(try_lock_file(file?, false)?.ok_or(LogReadError::Rotating)?),
        };
        let archive = rotated_path(log, ARCHIVE_SUFFIX);
        let (mut files, mut start) = (Vec::new(), 0);
        for path in all_files(log) {
            let size = match fs::metadata(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
                metadata => metadata?.len(),
            };
            if size > 0 {
                files.push(LogFile {
                    is_archive: path == archive,
                    path,
                    start,
                    size,
                });
            }
            start += size;
        }
        Ok(LockedLogFiles {
            files,
            size: start,
            _lock: lock,
        })
    }

    /// Reads at most `count` bytes of the stream.
    fn read(&self, start: u64, count: u64) -> Result<Vec<u8>, LogReadError> {
        let mut bytes = Vec::new();
        for file in &self.files {
            let (from, to) = (start.max(file.start), (start + count).min(file.start + file.size));
            if from >= to {
                continue;
            }
            // The default size limit and external programs rename or truncate files without taking the lock.
            let mut opened = match File::open(&file.path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(LogReadError::Rotating),
                opened => opened?,
            };
            opened.seek(SeekFrom::Start(from - file.start))?;
            bytes.reserve((to - from) as usize);
            if opened.take(to - from).read_to_end(&mut bytes)? as u64 != to - from {
                return Err(LogReadError::Rotating);
            }
        }
        Ok(bytes)
    }

    /// Reads at most `max_bytes` before the offset `end`, from the start of a line. Also returns their offset.
    fn read_lines_before(&self, end: u64, max_bytes: u64) -> Result<(u64, Vec<u8>), LogReadError> {
        let mut start = end.saturating_sub(max_bytes);
        let mut bytes = self.read(start, end - start)?;
        let first_line_end = bytes.iter().position(|byte| *byte == b'\n').map(|end| end + 1);
        if let Some(count) = first_line_end.filter(|end| start > 0 && *end < bytes.len()) {
            bytes.drain(..count);
            start += count as u64;
        }
        Ok((start, bytes))
    }

    fn head_hash(&self, file: &LogFile, head_bytes: u64) -> Result<u64, LogReadError> {
        let mut hasher = DefaultHasher::new();
        hasher.write(&self.read(file.start, head_bytes)?);
        // A new archive can start with the same lines as the one that it replaces.
        if file.is_archive {
            hasher.write_u64(file.size);
        }
        Ok(hasher.finish())
    }

    fn offset_of(&self, position: LogPosition) -> Result<u64, LogReadError> {
        let mut file_start = (position.head_bytes == 0).then_some(0);
        for file in self.files.iter().rev() {
            if file_start.is_none() && self.head_hash(file, position.head_bytes)? == position.head_hash {
                file_start = Some(file.start);
            }
        }
        let offset = file_start.and_then(|start| start.checked_add(position.offset));
        offset
            .filter(|offset| *offset <= self.size)
            .ok_or(LogReadError::PositionLost)
    }

    fn position_at(&self, offset: u64) -> Result<LogPosition, LogReadError> {
        let Some(file) = self.files.iter().rfind(|file| file.start <= offset) else {
            return Ok(LogPosition {
                head_hash: 0,
                head_bytes: 0,
                offset,
            });
        };
        let has_line_start = self.read(file.start, HEAD_BYTES / 2)?.contains(&b'\n');
        let max_head_bytes = if has_line_start {
            HEAD_BYTES
        } else {
            LONG_HEAD_BYTES
        };
        let head_bytes = max_head_bytes.min(self.size - file.start);
        Ok(LogPosition {
            head_hash: self.head_hash(file, head_bytes)?,
            head_bytes,
            offset: offset - file.start,
        })
    }

    fn chunk(&self, start: u64, bytes: Vec<u8>, has_more: bool) -> Result<LogChunk, LogReadError> {
        Ok(LogChunk {
            start: self.position_at(start)?,
            end: self.position_at(start + bytes.len() as u64)?,
            bytes,
            has_more,
        })
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn texts(chunk: &LogChunk) -> Vec<String> {
        Vec::from_iter(chunk.lines().into_iter().map(|(_, text)| text.into_owned()))
    }

    #[test]
    fn chunks_cover_all_files_in_both_directions() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let lines = Vec::from_iter((0..4000).map(|number| format!("{number:0900}")));
        let text = lines.join("\n") + "\nunfinished";
        let names = ["shop.log.archive", "shop.log.2", "shop.log.1", "shop.log"];
        for (name, part) in names.iter().zip(text.as_bytes().chunks(1_000_000)) {
            fs::write(dir.0.join(name), part).unwrap();
        }
        let mut chunk = read_before(&log, None).unwrap();
        let mut backward = texts(&chunk);
        while chunk.has_more {
            chunk = read_before(&log, LogPosition::parse(&chunk.start.to_string())).unwrap();
            backward.splice(..0, texts(&chunk));
        }
        assert!(backward == lines);
        chunk = read_after(&log, chunk.start).unwrap();
        let mut forward = texts(&chunk);
        while chunk.has_more {
            chunk = read_after(&log, chunk.end).unwrap();
            forward.extend(texts(&chunk));
        }
        assert!(forward == lines);
    }

    #[test]
    fn files_that_start_within_equal_long_lines_are_distinguished() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let long = "x".repeat(MAX_PREFIXED_LINE_BYTES);
        fs::write(dir.0.join("shop.log.1"), format!("{long}\nold\n")).unwrap();
        fs::write(&log, format!("{long}\nnew\n")).unwrap();
        let start = read_before(&log, None).unwrap().start;
        assert_eq!(texts(&read_after(&log, start).unwrap())[1], "old");
    }

    #[test]
    fn every_appended_byte_is_read_once_across_rotations() {
        let dir = TestTempDir::new();
        let (log, copy) = (dir.0.join("a.log"), dir.0.join("a.log.1"));
        let numbers = |range: std::ops::Range<u32>| String::from_iter(range.map(|n| format!("{n}\n")));
        let mut position = read_end(&log, CHUNK_BYTES).unwrap().end;
        let mut read = || {
            let chunk = read_appended(&log, position).unwrap();
            position = chunk.end;
            String::from_utf8(chunk.bytes).unwrap()
        };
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
        fs::write(&log, "unfinished").unwrap();
        assert_eq!(read(), "unfinished");
    }

    #[test]
    fn a_log_is_not_read_during_its_rotation() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let _lock = try_lock_file(File::create(&log).unwrap(), true).unwrap();
        assert!(matches!(read_before(&log, None), Err(LogReadError::Rotating)));
    }
}
