//! An in-memory buffer of the recent output of each service in a service group. The output is never written
//! to disk, because it may contain passwords and would remain there after the services have stopped.

use std::collections::{BTreeMap, VecDeque};

use common::lithos_config::output_log::MAX_PREFIXED_LINE_BYTES;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

/// Maximum size of the buffered output of each service.
const MAX_BYTES_PER_SERVICE: usize = 256 << 10;
/// Maximum line length. Longer lines are split, as in production.
const MAX_LINE_BYTES: usize = MAX_PREFIXED_LINE_BYTES;
/// Estimated memory overhead of a line, in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 64;
/// Approximate maximum total size of the log lines in one response to `vagga _logs`.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// A query for the buffered output lines of services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceLogQuery {
    /// Names of the services to include. An empty list selects all services.
    pub children: Vec<String>,
    /// Only lines with a higher sequence number are returned.
    pub after: u64,
    /// If set, only this many of the most recent lines are returned.
    pub last: Option<usize>,
    /// Later lines do not count toward `last`.
    pub last_until: Option<UnixTime>,
    /// Whether to wait for a new line if no lines match.
    pub wait: bool,
    /// Whether the wait also ends once the named services have exited.
    pub until_exit: bool,
    /// The wait also ends once one of these services has exited.
    pub until_any_exit: Vec<String>,
}

/// One line of a service's output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLogLine {
    /// Sequence number. Lines are numbered in order of arrival, across all services.
    pub number: u64,
    /// Name of the service that printed the line.
    pub child: String,
    /// The text without the line ending.
    pub text: String,
    /// A group that was started by 0.14 sends no time.
    pub time: Option<UnixTime>,
    /// Whether the service's previous line was evicted before the client received it.
    #[serde(default)]
    pub follows_gap: bool,
}

/// The recent output lines of all services in a service group.
#[derive(Debug)]
pub struct ServiceGroupLog {
    children: Vec<ServiceLogBuffer>,
    next_number: u64,
}

#[derive(Debug)]
struct BufferedLine {
    number: u64,
    time: UnixTime,
    text: Box<[u8]>,
}

#[derive(Debug, Default)]
struct ServiceLogBuffer {
    name: String,
    lines: VecDeque<BufferedLine>,
    size: usize,
    last_evicted_number: u64,
    /// Incomplete lines, by file descriptor number.
    partial_lines: BTreeMap<i32, Vec<u8>>,
}

impl ServiceGroupLog {
    /// Creates an empty log for the services with the given names.
    pub fn new(children: &[&str]) -> ServiceGroupLog {
        let new_buffer = |name: &&str| ServiceLogBuffer {
            name: name.to_string(),
            ..ServiceLogBuffer::default()
        };
        ServiceGroupLog {
            children: children.iter().map(new_buffer).collect(),
            next_number: 1,
        }
    }

    /// Adds the services at the end of `children` that have no buffer yet.
    pub fn extend(&mut self, children: &[&str]) {
        let added = ServiceGroupLog::new(children)
            .children
            .into_iter()
            .skip(self.children.len());
        self.children.extend(added);
    }

    /// Appends output that the service `child` wrote to `stream`.
    pub fn add(&mut self, child: usize, stream: i32, text: &[u8]) {
        let lines = text.split_inclusive(|b| *b == b'\n');
        for part in lines.flat_map(|line| line.chunks(MAX_LINE_BYTES)) {
            let Some(buffer) = self.children.get_mut(child) else {
                return;
            };
            let partial_line = buffer.partial_lines.entry(stream).or_default();
            partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") || partial_line.len() >= MAX_LINE_BYTES {
                self.end_line(child, stream);
            }
        }
    }

    /// Stores the incomplete line of `stream` as a complete line, and evicts the oldest lines if the buffer
    /// is full.
    pub fn end_line(&mut self, child: usize, stream: i32) {
        let Some(buffer) = self.children.get_mut(child) else {
            return;
        };
        let mut line = buffer.partial_lines.remove(&stream).unwrap_or_default();
        if line.is_empty() {
            return;
        }
        for end in [b'\n', b'\r'] {
            if line.last() == Some(&end) {
                line.pop();
            }
        }
        buffer.size += line.len() + LINE_OVERHEAD_BYTES;
        buffer.lines.push_back(BufferedLine {
            number: self.next_number,
            time: UnixTime::now(),
            text: line.into(),
        });
        self.next_number += 1;
        while buffer.size > MAX_BYTES_PER_SERVICE {
            let Some(line) = buffer.lines.pop_front() else {
                break;
            };
            buffer.last_evicted_number = line.number;
            buffer.size -= line.text.len() + LINE_OVERHEAD_BYTES;
        }
    }

    /// Returns the lines that match `query`, oldest first, up to a total size of about `MAX_RESPONSE_BYTES`.
    pub fn lines(&self, query: &ServiceLogQuery) -> Vec<ServiceLogLine> {
        let is_selected =
            |buffer: &&ServiceLogBuffer| query.children.is_empty() || query.children.contains(&buffer.name);
        let matching_range = |buffer: &'_ ServiceLogBuffer| {
            let first = buffer.lines.partition_point(|line| line.number <= query.after);
            first..buffer.lines.len()
        };
        let mut matches: Vec<(&str, &BufferedLine)> = Vec::new();
        let mut numbers_after_gaps = Vec::new();
        for buffer in self.children.iter().filter(is_selected) {
            if buffer.last_evicted_number > query.after {
                numbers_after_gaps.extend(buffer.lines.front().map(|line| line.number));
            }
            let lines = buffer.lines.range(matching_range(buffer));
            matches.extend(lines.map(|line| (buffer.name.as_str(), line)));
        }
        matches.sort_unstable_by_key(|(_, line)| line.number);
        let end =
            matches.partition_point(|(_, line)| query.last_until.is_none_or(|until| line.time <= until));
        let first = query.last.map_or(0, |last| end.saturating_sub(last));
        let mut size = 0;
        let fits = |(name, line): &(&str, &BufferedLine)| {
            let before = size;
            size += name.len() + line.text.len() + LINE_OVERHEAD_BYTES;
            before < MAX_RESPONSE_BYTES
        };
        let line = |(child, line): (&str, &BufferedLine)| ServiceLogLine {
            number: line.number,
            time: Some(line.time),
            follows_gap: numbers_after_gaps.contains(&line.number),
            child: child.into(),
            text: String::from_utf8_lossy(&line.text).into_owned(),
        };
        matches.drain(first..).take_while(fits).map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(log: &ServiceGroupLog, query: &ServiceLogQuery) -> Vec<String> {
        let lines = log.lines(query).into_iter();
        lines
            .map(|line| format!("{} {}", line.child, line.text))
            .collect()
    }

    #[test]
    fn lines_are_reassembled_and_ordered_by_completion() {
        let mut log = ServiceGroupLog::new(&["db", "web"]);
        log.add(0, 1, b"one\ntw");
        log.add(1, 1, b"three\r\n");
        log.add(0, 2, b"error\n");
        log.add(0, 1, b"o\n\n");
        log.add(1, 1, b"the end");
        log.end_line(1, 1);
        let all = texts(&log, &ServiceLogQuery::default());
        assert_eq!(
            all,
            ["db one", "web three", "db error", "db two", "db ", "web the end"]
        );
        let some = ServiceLogQuery {
            children: vec!["db".into()],
            after: 1,
            last: Some(2),
            ..ServiceLogQuery::default()
        };
        assert_eq!(texts(&log, &some), ["db two", "db "]);
    }

    #[test]
    fn noisy_service_evicts_only_its_own_lines() {
        let mut log = ServiceGroupLog::new(&["quiet", "loud"]);
        log.add(0, 1, b"begun\n");
        for _ in 0..5 {
            log.add(1, 1, &vec![b'x'; 3 * MAX_LINE_BYTES]);
        }
        assert!(log.children[1].size <= MAX_BYTES_PER_SERVICE);
        let mut query = ServiceLogQuery::default();
        assert_eq!(
            Vec::from_iter(log.lines(&query).iter().map(|line| line.follows_gap)),
            [false, true]
        );
        let mut count = 0;
        while let Some(last) = log.lines(&query).last() {
            count += log.lines(&query).len();
            query.after = last.number;
        }
        assert_eq!(
            count,
            1 + MAX_BYTES_PER_SERVICE / (MAX_LINE_BYTES + LINE_OVERHEAD_BYTES)
        );
    }
}
