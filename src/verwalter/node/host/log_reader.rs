//! Reads an application's output log on a node, from its last lines or from a cursor, and follows rotation.
//!
//! The reader searches backwards for the first line to send, and then reads forwards, one chunk at a time.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use common::output_log::retained::{self, LogChunk, LogPosition, LogReadError, wait_for_rotation};
use sys::time::UnixTime;
use verwalter_model::application::output_log::ApplicationLogLine;
use verwalter_model::ssh::requests::{ApplicationLogCursor, ApplicationLogMessage, ApplicationLogQuery};

/// Concurrent writers leave timestamps out of order by at most this time.
const MAX_TIMESTAMP_DISORDER: Duration = Duration::from_secs(2);
/// A search starts again if a rotation deletes the file that it has reached.
const MAX_SEARCH_ATTEMPTS: usize = 3;

pub struct ApplicationLogReader {
    path: PathBuf,
    application: String,
    query: ApplicationLogQuery,
    /// The start of the next chunk, or `None` if it must be searched.
    position: Option<LogPosition>,
    cursor: ApplicationLogCursor,
    /// After a resumption, the lines to pass over because the client already has them.
    sent_before: ApplicationLogCursor,
    /// The time of the line after which a gap must be reported.
    gap_after: Option<UnixTime>,
    /// The number of old lines that the search has found, until a message has carried it.
    backlog_lines: Option<usize>,
    /// The number of old lines that have not been returned yet.
    unsent_lines: usize,
}

impl ApplicationLogReader {
    pub fn new(path: PathBuf, application: &str, query: ApplicationLogQuery) -> ApplicationLogReader {
        ApplicationLogReader {
            path,
            application: application.into(),
            query,
            position: None,
            cursor: ApplicationLogCursor::default(),
            sent_before: ApplicationLogCursor::default(),
            gap_after: None,
            backlog_lines: None,
            unsent_lines: usize::MAX,
        }
    }

    /// Returns the position after the last line that was read.
    pub fn cursor(&self) -> ApplicationLogCursor {
        self.cursor
    }

    /// Returns whether all old lines have been returned.
    pub fn is_caught_up(&self) -> bool {
        self.unsent_lines == 0
    }

    /// Returns the matching lines of the next chunk, and whether another chunk can be read at once.
    pub fn read(&mut self) -> Result<(Vec<ApplicationLogMessage>, bool), LogReadError> {
        let chunk = self.next_chunk()?;
        self.position = Some(chunk.end);
        let mut messages = Vec::new();
        for (_, text) in chunk.lines() {
            if self.is_caught_up() && !self.query.follow {
                break;
            }
            let line = ApplicationLogLine::parse(&text, &self.application);
            if self.sent_before.count > 0 && line.time <= self.sent_before.time {
                self.sent_before.count -= 1;
                self.cursor.advance(line.time);
                continue;
            }
            messages.extend(self.take_gap_notice());
            self.cursor.advance(line.time);
            if self.query.matches(&line) {
                self.unsent_lines = self.unsent_lines.saturating_sub(1);
                messages.push(self.message(line));
            }
        }
        if !chunk.has_more {
            messages.extend(self.take_gap_notice());
            self.unsent_lines = 0;
        }
        Ok((messages, chunk.has_more))
    }

    fn message(&mut self, line: ApplicationLogLine) -> ApplicationLogMessage {
        ApplicationLogMessage {
            cursor: self.cursor,
            line: Some(line),
            backlog_lines: self.backlog_lines.take(),
        }
    }

    /// Returns a notice if the position was lost, or if the log lacks lines that the client's cursor counts.
    fn take_gap_notice(&mut self) -> Option<ApplicationLogMessage> {
        let sent_before = std::mem::take(&mut self.sent_before);
        let missing = (sent_before.count > 0).then_some(sent_before.time);
        let time = self.gap_after.take().or(missing)?;
        Some(self.message(ApplicationLogLine::gap_notice(time)))
    }

    fn next_chunk(&mut self) -> Result<LogChunk, LogReadError> {
        if let Some(position) = self.position {
            match wait_for_rotation(|| retained::read_after(&self.path, position)) {
                Err(LogReadError::PositionLost) => {
                    self.gap_after = Some(self.cursor.time);
                    // A resumption that is still passing over lines keeps the client's cursor.
                    if self.sent_before.count == 0 {
                        self.query.after = Some(self.cursor);
                    }
                }
                result => return result,
            }
        }
        for _ in 1..MAX_SEARCH_ATTEMPTS {
            match self.search() {
                Err(LogReadError::PositionLost) => {}
                result => return result,
            }
        }
        self.search()
    }

    /// Finds the first line to read, and returns the chunk that starts with it.
    fn search(&mut self) -> Result<LogChunk, LogReadError> {
        let start = match self.query.after {
            Some(cursor) => {
                self.sent_before = cursor;
                self.find_time(cursor)?
            }
            None => {
                let (start, count) = self.find_tail()?;
                (self.backlog_lines, self.unsent_lines) = (Some(count), count);
                start
            }
        };
        self.cursor = self.cursor_at(start)?;
        wait_for_rotation(|| retained::read_after(&self.path, start))
    }

    /// Returns the position of the first of the last `tail` matching lines, and their number.
    ///
    /// A line older than `since` does not end the search, because the clock may have been wrong for a while.
    fn find_tail(&self) -> Result<(LogPosition, usize), LogReadError> {
        let (mut start, mut count) = (None, 0);
        let end = self.scan_backwards(None, |position, line| {
            if count == self.query.tail {
                return ControlFlow::Break(());
            }
            if self.query.matches(line) {
                (start, count) = (Some(position), count + 1);
            }
            ControlFlow::Continue(())
        })?;
        Ok((start.unwrap_or(end), count))
    }

    /// Returns the position of the line from which `cursor` counts, or of the first later line.
    fn find_time(&self, cursor: ApplicationLogCursor) -> Result<LogPosition, LogReadError> {
        let (mut start, mut has_found_time) = (None, cursor.count == 0);
        let end = self.scan_backwards(None, |position, line| {
            if line.time >= cursor.time {
                start = Some(position);
                has_found_time |= line.time == cursor.time;
            }
            break_if(has_found_time && is_well_before(line, cursor.time))
        })?;
        Ok(start.unwrap_or(end))
    }

    fn cursor_at(&self, position: LogPosition) -> Result<ApplicationLogCursor, LogReadError> {
        let (mut cursor, mut count) = (ApplicationLogCursor::default(), 0);
        self.scan_backwards(Some(position), |_, line| {
            count += 1;
            if line.time >= cursor.time {
                (cursor.time, cursor.count) = (line.time, count);
            }
            break_if(is_well_before(line, cursor.time))
        })?;
        Ok(cursor)
    }

    /// Visits the lines before `end`, newest first. Returns the position at which the scan began.
    fn scan_backwards(
        &self,
        end: Option<LogPosition>,
        mut visit: impl FnMut(LogPosition, &ApplicationLogLine) -> ControlFlow<()>,
    ) -> Result<LogPosition, LogReadError> {
        let read_before = |end| wait_for_rotation(|| retained::read_before(&self.path, end));
        let mut chunk = read_before(end)?;
        let end = chunk.end;
        loop {
            let flow = chunk.lines().iter().rev().try_for_each(|(position, text)| {
                visit(*position, &ApplicationLogLine::parse(text, &self.application))
            });
            if flow.is_break() || !chunk.has_more {
                return Ok(end);
            }
            chunk = read_before(Some(chunk.start))?;
        }
    }
}

/// Returns whether no line before `line` can have the timestamp `time`.
fn is_well_before(line: &ApplicationLogLine, time: UnixTime) -> bool {
    line.time != UnixTime::ZERO && line.time + MAX_TIMESTAMP_DISORDER < time
}

fn break_if(is_done: bool) -> ControlFlow<()> {
    match is_done {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;
    use std::path::Path;

    use common::log_rotation::{LogRotationRule, rotate_all};
    use sys::testing::TestTempDir;
    use verwalter_model::application::request_log::{self, RequestLogFormat};

    use super::*;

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
            since: None,
            until: None,
        };
        ApplicationLogReader::new(path.into(), "shop", query)
    }

    fn read(reader: &mut ApplicationLogReader) -> String {
        let mut texts = Vec::new();
        loop {
            let (messages, has_more) = reader.read().unwrap();
            texts.extend(messages.into_iter().map(|message| message.line.unwrap().text));
            if !has_more {
                return texts.join(" ");
            }
        }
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

    #[test]
    fn searches_all_retained_files() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        append(&dir.0.join("shop.log.archive"), &["1 web archived"]);
        append(&dir.0.join("shop.log.2"), &["2 web rotated"]);
        let noise = format!("3 db {}", "x".repeat(8000));
        append(&dir.0.join("shop.log.1"), &[noise.as_str(); 2200]);
        append(&log, &["4 web current"]);
        assert_eq!(read(&mut open(&log, 9, None)), "archived rotated current");

        let mut reader = open(&log, 2, None);
        let (messages, has_more) = reader.read().unwrap();
        assert!(has_more && !reader.is_caught_up());
        assert_eq!((messages.len(), messages[0].backlog_lines), (1, Some(2)));
        assert_eq!(read(&mut open(&log, 0, Some(messages[0].cursor))), "current");

        let mut reader = open(&log, ApplicationLogQuery::ALL_LINES, None);
        reader.query.since = messages[0].line.as_ref().map(|line| line.time);
        assert_eq!(read(&mut reader), "rotated current");
    }

    #[test]
    fn failed_requests_outlive_the_others_and_a_search_reports_deleted_ones() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        let request = |second: u64, status: u16| {
            let request = r#"{"remote_ip":"::1","method":"GET","host":"shop","uri":"/"}"#;
            format!(r#"{{"ts":{second},"request":{request},"duration":0,"size":0,"status":{status}}}"#) + "\n"
        };
        // A rotated file that still has all requests.
        fs::write(dir.0.join("shop.log.1"), request(1, 500) + &request(2, 200)).unwrap();
        let rule = LogRotationRule {
            size: Some(10_000),
            age: None,
            keep: 2,
            has_archive: true,
        };
        for second in 3..10 {
            request_log::append(&log, &(request(second, 404) + &request(second, 200)).repeat(50)).unwrap();
            assert_eq!(rotate_all(&[(log.clone(), rule)], &RequestLogFormat), [""; 0]);
        }
        let search = |since, until| {
            let mut reader = open(&log, ApplicationLogQuery::ALL_LINES, None);
            reader.query.process = Some(request_log::PROCESS_NAME.into());
            reader.query.since = Some(UnixTime::from_secs(since));
            reader.query.until = Some(UnixTime::from_secs(until));
            read(&mut reader)
        };
        assert_eq!(
            search(1, 2),
            "::1 GET shop/ 500 0 B 0.0 ms Log rotation deleted older 4xx requests \
             Log rotation deleted older successful requests"
        );
        assert_eq!(search(8, 8).matches("GET").count(), 100);
        assert!(!search(8, 8).contains("deleted"));
    }

    #[test]
    fn a_cursor_whose_lines_were_deleted_reports_a_gap() {
        let dir = TestTempDir::new();
        let log = dir.0.join("shop.log");
        append(&log, &["1 web a", "2 web b"]);
        let mut reader = open(&log, 9, None);
        assert_eq!(read(&mut reader), "a b");
        fs::write(&log, "").unwrap();
        append(&log, &["1 web a", "3 web c"]);
        let text = read(&mut open(&log, 0, Some(reader.cursor())));
        assert!(
            text.starts_with("Lines may be") && text.ends_with("fast c"),
            "{text}"
        );
    }
}
