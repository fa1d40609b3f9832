//! Keeps the newest lines of each group in `FILE.archive` when rotation deletes the oldest rotated file. A group is a
//! process or a class of requests, so a noisy service cannot push out the lines of a quiet one.
//!
//! The archive has the format of the log, and precedes the oldest rotated file. No line is in both. Like a rotated
//! file, the archive can end in the middle of a line. A marker replaces the last deleted line of each group.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

use crate::lithos_config::log_markers::{DELETION_MARKER, marker_line};
use crate::output_log::OutputLogLine;

/// Only a marker with a huge command line, or output in another format, can exceed this length.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// The limits of an archive.
pub struct ArchiveLimits {
    /// The total size of the lines. Each group gets an equal share.
    pub max_bytes: u64,
    /// Older lines are deleted.
    pub oldest_time: UnixTime,
}

/// The line format of a log.
pub trait ArchiveFormat {
    /// Returns the group and the time of a line or deletion marker. A line without them is deleted.
    fn classify<'a>(&self, line: &'a str, sandbox: &str) -> Option<(&'a str, UnixTime)>;

    /// A group without a share leaves only its deletion marker.
    fn has_share(&self, group: &str) -> bool;

    /// Returns the line, with its newline, that replaces the lines of `group` up to `time`.
    fn deletion_marker(&self, time: UnixTime, sandbox: &str, group: &str) -> String;
}

/// A log with `output-format: prefix`. All instances and runs of a process form one group.
pub struct ServiceOutputFormat;

impl ArchiveFormat for ServiceOutputFormat {
    fn classify<'a>(&self, line: &'a str, sandbox: &str) -> Option<(&'a str, UnixTime)> {
        OutputLogLine::parse_prefixed(line, sandbox).map(|line| (line.process(), line.time))
    }

    fn has_share(&self, _process: &str) -> bool {
        true
    }

    fn deletion_marker(&self, time: UnixTime, sandbox: &str, process: &str) -> String {
        let text = match process {
            "" => format!("{DELETION_MARKER}messages of lithos"),
            _ => format!("{DELETION_MARKER}lines of \"{sandbox}/{process}.*\""),
        };
        marker_line(
            &UtcDateTime::from_seconds(time.as_secs() as i64).to_string(),
            &text,
        )
    }
}

#[derive(Default)]
struct GroupLines {
    /// The size of the lines that have been neither copied nor deleted yet.
    remaining_bytes: u64,
    /// The time of the last deleted line, until its marker is written.
    deleted_until: Option<UnixTime>,
}

/// Writes the archive of `sandbox` to `output`. `sources` are the old archive and the expired files, oldest first.
pub fn write(
    sources: &[PathBuf],
    sandbox: &str,
    format: &dyn ArchiveFormat,
    limits: &ArchiveLimits,
    output: &mut impl Write,
) -> io::Result<()> {
    let mut groups = BTreeMap::<String, GroupLines>::new();
    for_each_line(sources, sandbox, format, |name, _, bytes| {
        groups.entry(name.into()).or_default().remaining_bytes += bytes.len() as u64;
        Ok(())
    })?;
    let share_count = groups.keys().filter(|name| format.has_share(name)).count();
    let share = limits.max_bytes / share_count.max(1) as u64;
    let partial_line = for_each_line(sources, sandbox, format, |name, time, bytes| {
        let Some(group) = groups.get_mut(name) else {
            return Ok(());
        };
        let is_kept = format.has_share(name) && group.remaining_bytes <= share && time >= limits.oldest_time;
        group.remaining_bytes = group.remaining_bytes.saturating_sub(bytes.len() as u64);
        if !is_kept {
            group.deleted_until = Some(time);
        }
        if let Some(time) = group
            .deleted_until
            .take_if(|_| is_kept || group.remaining_bytes == 0)
        {
            output.write_all(format.deletion_marker(time, sandbox, name).as_bytes())?;
        }
        output.write_all(if is_kept { bytes } else { b"" })
    })?;
    output.write_all(&partial_line)?;
    output.flush()
}

/// Calls `visit` for each complete line with a timestamp in the concatenation of `files`. Returns the partial line
/// at the end.
fn for_each_line(
    files: &[PathBuf],
    sandbox: &str,
    format: &dyn ArchiveFormat,
    mut visit: impl FnMut(&str, UnixTime, &[u8]) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for path in files {
        let mut file = open(path)?;
        while (&mut file).take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes)? > 0 {
            if let Some(text) = bytes.strip_suffix(b"\n") {
                if let Some((group, time)) = format.classify(&String::from_utf8_lossy(text), sandbox) {
                    visit(group, time, &bytes)?;
                }
                bytes.clear();
            } else if bytes.len() as u64 >= MAX_LINE_BYTES {
                bytes.clear();
            }
        }
    }
    Ok(bytes)
}

fn open(path: &Path) -> io::Result<impl BufRead + use<>> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    Ok(BufReader::new(file))
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn archive(files: &[&str], max_bytes: u64, oldest_second: u64) -> String {
        let dir = TestTempDir::new();
        let paths = Vec::from_iter((0..files.len()).map(|number| dir.0.join(number.to_string())));
        for (path, text) in paths.iter().zip(files) {
            std::fs::write(path, text.replace('@', "1970-01-01T00:00:0")).unwrap();
        }
        let limits = ArchiveLimits {
            max_bytes,
            oldest_time: UnixTime::from_secs(oldest_second),
        };
        let mut output = Vec::new();
        write(&paths, "shop", &ServiceOutputFormat, &limits, &mut output).unwrap();
        String::from_utf8(output)
            .unwrap()
            .replace("1970-01-01T00:00:0", "@")
    }

    #[test]
    fn each_process_keeps_its_newest_lines_after_a_marker() {
        let files = [
            "fragment\n@1Z shop/worker.0: failed\n@2Z shop/web.0: a\n@3Z shop/w",
            "eb.1: b\n@4Z shop/web.0: c\n@5Z shop/we",
        ];
        assert_eq!(
            archive(&files, 100, 0),
            "@1Z shop/worker.0: failed\n\
             @3Z: ----- Log rotation deleted older lines of \"shop/web.*\" -----\n\
             @4Z shop/web.0: c\n\
             @5Z shop/we"
        );
    }

    #[test]
    fn expired_lines_leave_only_a_marker() {
        let marker = "@2Z: ----- Log rotation deleted older lines of \"shop/web.*\" -----\n";
        let lines = "@1Z shop/web.0: a\n@2Z shop/web.0: b\n";
        assert_eq!(archive(&[lines], 1000, 3), marker);
        assert_eq!(archive(&[marker], 1000, 3), marker);
    }
}
