//! An in-memory buffer of the recent output of each service in a group. The output is never written to disk,
//! because it may contain passwords and would outlive the group there.

use std::collections::{BTreeMap, VecDeque};

use serde_derive::{Deserialize, Serialize};

/// Maximum size of the buffered output of each service.
const KEPT: usize = 256 << 10;
/// Maximum line length. Longer lines are split.
const LONGEST: usize = 8 << 10;
/// Estimated memory overhead of a line, in addition to its text.
const OVERHEAD: usize = 64;
/// Approximate maximum size of the lines in one response.
const ANSWER: usize = 64 << 10;

/// A query for the buffered output lines of services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wanted {
    /// Names of the services to include. An empty list selects all services.
    pub children: Vec<String>,
    /// Only lines with a higher sequence number are returned.
    pub after: u64,
    /// If set, only this many of the most recent lines are returned.
    pub last: Option<usize>,
    /// Whether to wait for a new line if no lines match.
    pub wait: bool,
}

/// One line of a service's output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// Sequence number. Lines are numbered in order of arrival, across all services.
    pub number: u64,
    /// Name of the service that printed the line.
    pub child: String,
    /// The text without the line ending.
    pub text: String,
}

/// The recent output lines of all services in a group.
#[derive(Debug)]
pub struct Log {
    children: Vec<Kept>,
    next: u64,
}

#[derive(Debug, Default)]
struct Kept {
    name: String,
    lines: VecDeque<(u64, Box<[u8]>)>,
    size: usize,
    /// Incomplete lines, by file descriptor number.
    begun: BTreeMap<i32, Vec<u8>>,
}

impl Log {
    /// Creates an empty log for the services with the given names.
    pub fn new(children: &[&str]) -> Log {
        let kept = |name: &&str| Kept {
            name: name.to_string(),
            ..Kept::default()
        };
        Log {
            children: children.iter().map(kept).collect(),
            next: 1,
        }
    }

    /// Appends output that the service `child` wrote to `stream`.
    pub fn add(&mut self, child: usize, stream: i32, text: &[u8]) {
        let lines = text.split_inclusive(|b| *b == b'\n');
        for part in lines.flat_map(|line| line.chunks(LONGEST)) {
            let Some(kept) = self.children.get_mut(child) else {
                return;
            };
            let begun = kept.begun.entry(stream).or_default();
            begun.extend_from_slice(part);
            if part.ends_with(b"\n") || begun.len() >= LONGEST {
                self.end_line(child, stream);
            }
        }
    }

    /// Stores the incomplete line of `stream` as a complete line, and evicts the oldest lines if the buffer
    /// is full.
    pub fn end_line(&mut self, child: usize, stream: i32) {
        let Some(kept) = self.children.get_mut(child) else {
            return;
        };
        let mut line = kept.begun.remove(&stream).unwrap_or_default();
        if line.is_empty() {
            return;
        }
        for end in [b'\n', b'\r'] {
            if line.last() == Some(&end) {
                line.pop();
            }
        }
        kept.size += line.len() + OVERHEAD;
        kept.lines.push_back((self.next, line.into()));
        self.next += 1;
        while kept.size > KEPT {
            let Some((_, line)) = kept.lines.pop_front() else {
                break;
            };
            kept.size -= line.len() + OVERHEAD;
        }
    }

    /// Returns the lines that match `query`, oldest first, limited to the size of one response.
    pub fn lines(&self, wanted: &Wanted) -> Vec<Line> {
        let is_wanted = |kept: &&Kept| wanted.children.is_empty() || wanted.children.contains(&kept.name);
        let of_child = |kept: &'_ Kept| {
            let first = kept.lines.partition_point(|(number, _)| *number <= wanted.after);
            first..kept.lines.len()
        };
        let mut found: Vec<(u64, &str, &[u8])> = Vec::new();
        for kept in self.children.iter().filter(is_wanted) {
            let lines = kept.lines.range(of_child(kept));
            found.extend(lines.map(|(number, text)| (*number, kept.name.as_str(), &**text)));
        }
        found.sort_unstable_by_key(|(number, ..)| *number);
        let first = wanted.last.map_or(0, |last| found.len().saturating_sub(last));
        let mut size = 0;
        let fits = |(_, name, text): &(u64, &str, &[u8])| {
            let before = size;
            size += name.len() + text.len() + OVERHEAD;
            before < ANSWER
        };
        let line = |(number, child, text): (u64, &str, &[u8])| Line {
            number,
            child: child.into(),
            text: String::from_utf8_lossy(text).into_owned(),
        };
        found.drain(first..).take_while(fits).map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(log: &Log, wanted: &Wanted) -> Vec<String> {
        let lines = log.lines(wanted).into_iter();
        lines
            .map(|line| format!("{} {}", line.child, line.text))
            .collect()
    }

    #[test]
    fn lines_are_whole_and_in_the_order_in_which_they_ended() {
        let mut log = Log::new(&["db", "web"]);
        log.add(0, 1, b"one\ntw");
        log.add(1, 1, b"three\r\n");
        log.add(0, 2, b"error\n");
        log.add(0, 1, b"o\n\n");
        log.add(1, 1, b"the end");
        log.end_line(1, 1);
        let all = texts(&log, &Wanted::default());
        assert_eq!(
            all,
            ["db one", "web three", "db error", "db two", "db ", "web the end"]
        );
        let some = Wanted {
            children: vec!["db".into()],
            after: 1,
            last: Some(2),
            wait: false,
        };
        assert_eq!(texts(&log, &some), ["db two", "db "]);
    }

    #[test]
    fn who_prints_much_loses_only_lines_of_its_own() {
        let mut log = Log::new(&["quiet", "loud"]);
        log.add(0, 1, b"begun\n");
        for _ in 0..100 {
            log.add(1, 1, &[b'x'; 3 * LONGEST]);
        }
        assert!(log.children[1].size <= KEPT);
        let mut wanted = Wanted::default();
        let mut count = 0;
        while let Some(last) = log.lines(&wanted).last() {
            count += log.lines(&wanted).len();
            wanted.after = last.number;
        }
        assert_eq!(count, 1 + KEPT / (LONGEST + OVERHEAD));
    }
}
