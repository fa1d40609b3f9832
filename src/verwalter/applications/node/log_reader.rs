//! Reads an application's output log on a node, from its last lines or from a cursor, and follows rotation.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use super::protocol::{ApplicationLogCursor, ApplicationLogMessage, ApplicationLogQuery};
use crate::lithos_config::output_log::OutputLogFollower;
use crate::verwalter::applications::model::output_log::ApplicationLogLine;

pub struct ApplicationLogReader {
    log: OutputLogFollower,
    application: String,
    query: ApplicationLogQuery,
    /// The start of a line whose newline has not been read yet.
    partial_line: Vec<u8>,
}

impl ApplicationLogReader {
    pub fn new(path: PathBuf, application: &str, query: ApplicationLogQuery) -> ApplicationLogReader {
        ApplicationLogReader {
            log: OutputLogFollower::new(path),
            application: application.into(),
            query,
            partial_line: Vec::new(),
        }
    }

    /// Limits the search for old lines, for a caller that must not block for long.
    pub fn with_max_read_bytes(mut self, max_read_bytes: u64) -> ApplicationLogReader {
        self.log.max_read_bytes = max_read_bytes;
        self
    }

    /// Returns the position after the last line that was read.
    pub fn cursor(&self) -> ApplicationLogCursor {
        self.query.after.unwrap_or_default()
    }

    /// Returns the lines that match the query and have not been returned before.
    pub fn read(&mut self) -> io::Result<VecDeque<ApplicationLogMessage>> {
        if let Some(bytes) = self.log.read_appended()? {
            let text = self.take_complete_lines(&bytes);
            return Ok(self.messages(text.lines()));
        }
        let bytes = self.log.read_end()?;
        self.partial_line.clear();
        let text = self.take_complete_lines(&bytes);
        let Some(cursor) = self
            .query
            .after
            .filter(|cursor| *cursor != ApplicationLogCursor::default())
        else {
            return Ok(self.messages(text.lines()));
        };
        let times = text
            .lines()
            .map(|line| ApplicationLogLine::parse(line, &self.application).time);
        let start = times.enumerate().find(|(_, time)| *time >= cursor.time);
        match start {
            Some((index, time)) if time == cursor.time || cursor.count == 0 => {
                Ok(self.messages(text.lines().skip(index + cursor.count)))
            }
            None if cursor.count == 0 => Ok(VecDeque::new()),
            _ => Ok(self.messages_after_gap(&text, cursor)),
        }
    }

    fn take_complete_lines(&mut self, bytes: &[u8]) -> String {
        self.partial_line.extend(bytes);
        let end = self.partial_line.iter().rposition(|byte| *byte == b'\n');
        let complete = self.partial_line.drain(..end.map_or(0, |end| end + 1));
        String::from_utf8_lossy(complete.as_slice()).into()
    }

    /// Moves the cursor past `lines`, and returns those that match the query.
    fn messages<'a>(&mut self, lines: impl Iterator<Item = &'a str>) -> VecDeque<ApplicationLogMessage> {
        let max_count = self.query.after.map_or(self.query.tail, |_| usize::MAX);
        let cursor = self.query.after.get_or_insert_default();
        let mut messages = VecDeque::new();
        for line in lines.map(|line| ApplicationLogLine::parse(line, &self.application)) {
            cursor.advance(line.time);
            if self
                .query
                .process
                .as_ref()
                .is_none_or(|process| line.belongs_to(process))
            {
                messages.push_back(ApplicationLogMessage {
                    cursor: *cursor,
                    line: Some(line),
                });
            }
            if messages.len() > max_count {
                messages.pop_front();
            }
        }
        messages
    }

    /// Returns a notice that the log no longer contains the line at `lost`, followed by all lines of `text`.
    fn messages_after_gap(
        &mut self,
        text: &str,
        lost: ApplicationLogCursor,
    ) -> VecDeque<ApplicationLogMessage> {
        let cursor = *self.query.after.insert(ApplicationLogCursor::default());
        let mut messages = self.messages(text.lines());
        let notice = ApplicationLogLine {
            time: lost.time,
            is_marker: true,
            text: "Lines may be missing here, because the log was truncated or grew too fast".into(),
            ..ApplicationLogLine::default()
        };
        messages.push_front(ApplicationLogMessage {
            cursor,
            line: Some(notice),
        });
        messages
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;
    use std::path::Path;

    use super::*;
    use crate::sys::fs::tests::TestTempDir;

    /// Appends lines that are given as `SECOND PROCESS TEXT`.
    fn append(path: &Path, lines: &[&str]) {
        let mut file = File::options().append(true).create(true).open(path).unwrap();
        for line in lines {
            let [second, process, text] = Vec::from_iter(line.split(' '))[..] else {
                panic!("{line}")
            };
            writeln!(file, "2031-04-05T06:07:0{second}Z shop/{process}.0: {text}").unwrap();
        }
    }

    fn open(path: &Path, tail: usize, after: Option<ApplicationLogCursor>) -> ApplicationLogReader {
        let query = ApplicationLogQuery {
            process: Some("web".into()),
            tail,
            after,
            follow: true,
        };
        ApplicationLogReader::new(path.into(), "shop", query)
    }

    fn read(reader: &mut ApplicationLogReader) -> String {
        let messages = reader.read().unwrap().into_iter();
        Vec::from_iter(messages.map(|message| message.line.unwrap().text)).join(" ")
    }

    #[test]
    fn a_cursor_resumes_among_identical_and_unordered_lines() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        append(
            &log,
            &["1 web a", "2 web same", "1 web late", "2 db x", "2 web same"],
        );
        let mut reader = open(&log, 2, None);
        assert_eq!(read(&mut reader), "late same");
        append(&log, &["2 web same", "1 web later", "3 web b"]);
        assert_eq!(read(&mut open(&log, 0, Some(reader.cursor()))), "same later b");
        assert_eq!(read(&mut reader), "same later b");
        assert_eq!(read(&mut reader), "");
    }

    #[test]
    fn follows_a_log_that_is_created_renamed_cut_and_deleted() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let mut reader = open(&log, 0, None);
        assert_eq!(read(&mut reader), "");
        append(&log, &["1 web a"]);
        assert_eq!(read(&mut reader), "a");
        append(&log, &["1 web b"]);
        fs::rename(&log, dir.0.join("shop.log.first")).unwrap();
        append(&log, &["2 web c"]);
        assert_eq!(read(&mut reader), "b c");
        // lithos moves the start of the file to a copy, and cuts in the middle of a line.
        append(&log, &["2 web d", "2 web e"]);
        let bytes = fs::read(&log).unwrap();
        fs::write(dir.0.join("shop.log.1"), &bytes[..50]).unwrap();
        fs::write(&log, &bytes[50..]).unwrap();
        assert_eq!(read(&mut reader), "d e");
        fs::remove_file(dir.0.join("shop.log.1")).unwrap();
        fs::remove_file(dir.0.join("shop.log.first")).unwrap();
        fs::write(&log, "").unwrap();
        append(&log, &["5 web f"]);
        let text = read(&mut reader);
        assert!(
            text.starts_with("Lines may be missing") && text.ends_with(" f"),
            "{text}"
        );
    }
}
