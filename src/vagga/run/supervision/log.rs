//! Splits the output of a group's services into lines, stores them, and answers queries for them.
//!
//! A line's number is its time in microseconds, so the lines of all services and runs have one order.

use std::collections::BTreeMap;
use std::io;
use std::time::UNIX_EPOCH;

use common::output_log::{LineSplitter, MAX_PREFIXED_LINE_BYTES};
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::log_files::{LogFiles, StoredLine};
use crate::setup::service_record::ServiceRecord;

const MICROS_PER_MILLI: u64 = 1000;
/// Estimated size of a line in a response, in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 64;
/// Approximate maximum total size of the log lines in one response to `vagga logs`.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// A query for the output lines of services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceLogQuery {
    /// Names of the services to include. An empty list selects all services.
    pub children: Vec<String>,
    /// Only lines with a higher sequence number are returned.
    pub after: u64,
    /// If set, only this many of the most recent lines of each service are returned.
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLogLine {
    /// Sequence number. Lines are numbered in order of arrival, across all services.
    pub number: u64,
    /// Name of the service that printed the line.
    pub child: String,
    /// The text without the line ending.
    pub text: String,
    pub time: UnixTime,
    /// Whether the service's previous line was deleted before the client received it.
    #[serde(default)]
    pub follows_gap: bool,
}

/// The output of all services in a service group.
#[derive(Debug, Default)]
pub struct ServiceGroupLog {
    children: Vec<ServiceLog>,
    last_number: u64,
}

#[derive(Debug, Default)]
struct ServiceLog {
    name: String,
    files: LogFiles,
    /// Incomplete lines, by file descriptor number.
    partial_lines: BTreeMap<i32, LineSplitter>,
    has_failed: bool,
}

impl ServiceGroupLog {
    /// Creates an empty log for the services with the given names.
    pub fn new(children: &[&str]) -> ServiceGroupLog {
        let mut log = ServiceGroupLog::default();
        log.extend(children);
        log
    }

    /// Opens the logs of services that no supervisor has.
    pub fn of_records(records: &[ServiceRecord]) -> io::Result<ServiceGroupLog> {
        let mut log = ServiceGroupLog::new(&Vec::from_iter(
            records.iter().map(|record| record.service.as_str()),
        ));
        for (child, record) in log.children.iter_mut().zip(records) {
            child.files = LogFiles::open(record.dir()?)?;
        }
        Ok(log)
    }

    /// Adds the services at the end of `children` that have no log yet.
    pub fn extend(&mut self, children: &[&str]) {
        let added = children.iter().skip(self.children.len());
        self.children.extend(added.map(|name| ServiceLog {
            name: name.to_string(),
            ..ServiceLog::default()
        }));
    }

    /// Continues the log in `record` for the service `child`. Without a record, the service gets an empty log.
    pub fn attach(&mut self, child: usize, record: Option<&ServiceRecord>) {
        let Some(log) = self.children.get_mut(child) else {
            return;
        };
        let files = record
            .map(|record| record.dir().and_then(LogFiles::open))
            .transpose();
        log.files = files
            .inspect_err(|e| log::warn!("cannot open the log of {}, so it is temporary: {e}", log.name))
            .ok()
            .flatten()
            .unwrap_or_default();
        self.last_number = self.last_number.max(log.files.last_number());
    }

    /// Appends output that the service `child` wrote to `stream`.
    pub fn add(&mut self, child: usize, stream: i32, text: &[u8]) {
        let Some(log) = self.children.get_mut(child) else {
            return;
        };
        let mut complete = Vec::new();
        let splitter = log.partial_lines.entry(stream).or_default();
        splitter.push(text, MAX_PREFIXED_LINE_BYTES, |line, _| {
            complete.push(line.to_vec())
        });
        self.store(child, complete);
    }

    /// Stores the incomplete line of `stream` as a complete line.
    pub fn end_line(&mut self, child: usize, stream: i32) {
        let log = self.children.get_mut(child);
        let line = log.and_then(|log| log.partial_lines.get_mut(&stream)?.finish());
        self.store(child, Vec::from_iter(line));
    }

    fn store(&mut self, child: usize, lines: Vec<Vec<u8>>) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let lines = Vec::from_iter(lines.into_iter().map(|mut text| {
            text.pop_if(|byte| *byte == b'\r');
            self.last_number = now.max(self.last_number.saturating_add(1));
            StoredLine {
                number: self.last_number,
                text,
            }
        }));
        let Some(log) = self.children.get_mut(child) else {
            return;
        };
        // A full disk must not stop the service.
        if let Err(e) = log.files.append(&lines)
            && !std::mem::replace(&mut log.has_failed, true)
        {
            log::warn!("cannot write the log of {}: {e}", log.name);
        }
    }

    /// Returns the lines that match `query`, oldest first, up to a total size of about `MAX_RESPONSE_BYTES`.
    pub fn lines(&self, query: &ServiceLogQuery) -> io::Result<Vec<ServiceLogLine>> {
        let mut lines = Vec::new();
        for log in &self.children {
            let is_selected = query.children.is_empty() || query.children.contains(&log.name);
            if is_selected && log.files.last_number() > query.after {
                lines.extend(log.lines(query)?);
            }
        }
        lines.sort_by_key(|line| line.number);
        let mut size = 0;
        lines.retain(|line| {
            let fits = size < MAX_RESPONSE_BYTES;
            size += line.response_bytes();
            fits
        });
        Ok(lines)
    }
}

impl ServiceLogLine {
    fn response_bytes(&self) -> usize {
        self.text.len() + LINE_OVERHEAD_BYTES
    }
}

impl ServiceLog {
    /// Returns at least enough lines to fill a response, if there are so many.
    fn lines(&self, query: &ServiceLogQuery) -> io::Result<Vec<ServiceLogLine>> {
        let until = query.last_until.map_or(u64::MAX, |time| {
            time.as_millis()
                .saturating_add(1)
                .saturating_mul(MICROS_PER_MILLI)
                - 1
        });
        let after = match query.last {
            Some(count) => query.after.max(self.files.number_before_last(count, until)?),
            None => query.after,
        };
        let mut follows_gap = self.files.last_deleted_number()? > after;
        let (mut lines, mut size) = (Vec::new(), 0);
        self.files.read_after(after, |stored| {
            let line = ServiceLogLine {
                number: stored.number,
                child: self.name.clone(),
                text: String::from_utf8_lossy(&stored.text).into_owned(),
                time: UnixTime::from_millis(stored.number / MICROS_PER_MILLI),
                follows_gap: std::mem::take(&mut follows_gap),
            };
            size += line.response_bytes();
            lines.push(line);
            size < MAX_RESPONSE_BYTES
        })?;
        Ok(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(log: &ServiceGroupLog, query: &ServiceLogQuery) -> Vec<String> {
        let lines = log.lines(query).unwrap().into_iter();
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
            last: Some(2),
            ..ServiceLogQuery::default()
        };
        assert_eq!(texts(&log, &some), ["db two", "db "]);
        let last_of_each = ServiceLogQuery {
            last: Some(1),
            ..ServiceLogQuery::default()
        };
        assert_eq!(texts(&log, &last_of_each), ["db ", "web the end"]);
    }

    #[test]
    fn rotation_deletes_only_the_oldest_lines_of_the_noisy_service() {
        let mut log = ServiceGroupLog::new(&["quiet", "loud"]);
        log.add(0, 1, b"begun\n");
        for index in 0..30_000 {
            log.add(1, 1, format!("line {index}\n").as_bytes());
        }
        let read_all = |last| {
            let mut query = ServiceLogQuery {
                last,
                ..ServiceLogQuery::default()
            };
            let mut all: Vec<ServiceLogLine> = Vec::new();
            while let page @ [.., last] = &log.lines(&query).unwrap()[..] {
                query.after = last.number;
                all.extend_from_slice(page);
            }
            all
        };
        let is_complete_from = |lines: &[ServiceLogLine], first| {
            let texts = lines.iter().map(|line| line.text.clone());
            texts.eq((first..30_000).map(|index| format!("line {index}")))
        };
        let all = read_all(None);
        assert_eq!(all[0].text, "begun");
        assert!((9_000..20_000).contains(&all.len()), "{}", all.len());
        assert!(is_complete_from(&all[1..], 30_001 - all.len()));
        assert_eq!(
            Vec::from_iter((0..all.len()).filter(|index| all[*index].follows_gap)),
            [1]
        );
        // These lines span both files and several responses.
        let tail = read_all(Some(9_000));
        assert!(is_complete_from(&tail[1..], 21_000) && !tail[1].follows_gap);
        assert!(read_all(Some(0)).is_empty());
    }
}
