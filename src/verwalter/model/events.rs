//! The cluster's event history, as recorded by this node.
//!
//! Each event is one line of JSON. The log consists of two size-limited files: when the current file is full,
//! it replaces the older file.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

/// Size at which the log file is rotated. This holds a few thousand events, or several weeks of history.
const MAX_FILE_BYTES: u64 = 512 << 10;
/// Maximum length of an event's text.
const MAX_TEXT_CHARS: usize = 500;
/// Number of recent events that a new event is compared with to detect duplicates.
const DEDUP_WINDOW_EVENTS: usize = 300;

/// An entry in the cluster's event history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterEvent {
    pub time: UnixTime,
    /// A one-line description of the event.
    pub text: String,
}

/// The on-disk log of cluster events.
#[derive(Debug)]
pub struct ClusterEventLog {
    path: PathBuf,
    recent: Vec<ClusterEvent>,
    /// Whether the file may end with an incomplete line.
    is_torn: bool,
}

impl ClusterEventLog {
    /// Opens the event log in `dir`.
    pub fn new(dir: &Path) -> ClusterEventLog {
        let path = dir.join("events.json");
        let mut recent = read(&path);
        recent.drain(..recent.len().saturating_sub(DEDUP_WINDOW_EVENTS));
        ClusterEventLog {
            path,
            recent,
            is_torn: true,
        }
    }

    /// Appends and logs an event unless it duplicates a recent event. The error message names the file.
    pub fn add(&mut self, time: UnixTime, text: &str) -> Result<(), String> {
        let event = ClusterEvent {
            time,
            text: one_line(text),
        };
        if self.recent.contains(&event) {
            return Ok(());
        }
        log::info!("{}", event.text);
        let written = append(&self.path, &event, self.is_torn);
        self.is_torn = written.is_err();
        self.recent.push(event);
        self.recent
            .drain(..self.recent.len().saturating_sub(DEDUP_WINDOW_EVENTS));
        written.map_err(|e| format!("{}: {e}", self.path.display()))
    }

    /// Returns all events, oldest first.
    pub fn all(&self) -> Vec<ClusterEvent> {
        read_all(&self.path)
    }
}

/// Shortens `text` and replaces its control characters.
pub fn one_line(text: &str) -> String {
    let chars = text.chars().take(MAX_TEXT_CHARS);
    chars.map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Appends `record` to the log at `path`. `is_torn` means that the file may end with an incomplete line.
pub(super) fn append(path: &Path, record: &impl serde::Serialize, is_torn: bool) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options
        .append(true)
        .create(true)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    let mut file = options.open(path)?;
    if file.metadata()?.len() >= MAX_FILE_BYTES {
        std::fs::rename(path, rotated_path(path))?;
        file = options.open(path)?;
    }
    let separator = if is_torn { "\n" } else { "" };
    file.write_all(format!("{separator}{}\n", serde_json::to_string(record)?).as_bytes())
}

/// Returns the sorted records of both files of the log at `path`.
pub(super) fn read_all<T: DeserializeOwned + Ord>(path: &Path) -> Vec<T> {
    let mut all = read(&rotated_path(path));
    all.extend(read::<T>(path));
    // Timestamps come from the clocks of different nodes, so the file order may not be chronological.
    all.sort();
    all
}

fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("old.json")
}

/// Reads the events in a file, skipping corrupt lines.
fn read<T: DeserializeOwned>(path: &Path) -> Vec<T> {
    let Ok(file) = File::open(path) else {
        return Vec::new();
    };
    let lines = BufReader::new(file.take(2 * MAX_FILE_BYTES))
        .split(b'\n')
        .map_while(Result::ok);
    lines
        .filter_map(|line| serde_json::from_slice(&line).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn events_are_deduplicated_and_survive_restart_and_corruption() {
        let t = TestTempDir::new();
        let mut events = ClusterEventLog::new(&t.0);
        events.add(UnixTime::from_millis(5), "beta\nleads").unwrap();
        events.add(UnixTime::from_millis(5), "beta\nleads").unwrap();
        std::fs::write(
            t.0.join("events.json"),
            std::fs::read_to_string(t.0.join("events.json")).unwrap() + "{\"ti",
        )
        .unwrap();
        let mut events = ClusterEventLog::new(&t.0);
        events.add(UnixTime::from_millis(5), "beta leads").unwrap();
        events.add(UnixTime::from_millis(3), "alpha leads").unwrap();
        let texts: Vec<_> = events.all().into_iter().map(|event| event.text).collect();
        assert_eq!(texts, ["alpha leads", "beta leads"]);
    }

    #[test]
    fn rotation_limits_disk_usage() {
        let t = TestTempDir::new();
        let mut events = ClusterEventLog::new(&t.0);
        for time in 0..5000 {
            events
                .add(UnixTime::from_millis(time), &"x".repeat(1000))
                .unwrap();
        }
        let sizes = std::fs::read_dir(&t.0)
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len());
        assert!(sizes.sum::<u64>() < 2 * MAX_FILE_BYTES + 2000);
        let all = events.all();
        assert!(all.len() > 900 && all.last().unwrap().time == UnixTime::from_millis(4999));
    }
}
