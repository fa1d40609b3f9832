//! The cluster's event history, as recorded by this node.
//!
//! Each event is one line of JSON. The log consists of two size-limited files: when the current file is full,
//! it replaces the older file.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

/// Size at which the log file is rotated. This holds a few thousand events, or several weeks of history.
const LARGEST: u64 = 512 << 10;
/// Maximum length of an event's text.
const LONGEST: usize = 500;
/// Number of recent events against which a new event is deduplicated.
const REMEMBERED: usize = 300;

/// An entry in the cluster's event history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    /// The time of the event, in milliseconds since the Unix epoch.
    pub time: u64,
    /// A one-line description of the event.
    pub text: String,
}

/// The on-disk log of cluster events.
#[derive(Debug)]
pub struct Events {
    path: PathBuf,
    last: Vec<Event>,
    /// Whether the file may end with an incomplete line.
    is_torn: bool,
}

impl Events {
    /// Opens the event log in `dir`.
    pub fn new(dir: &Path) -> Events {
        let path = dir.join("events.json");
        let mut last = read(&path);
        last.drain(..last.len().saturating_sub(REMEMBERED));
        Events {
            path,
            last,
            is_torn: true,
        }
    }

    /// Appends an event unless it duplicates a recent event. The error message names the file.
    pub fn add(&mut self, time: u64, text: &str) -> Result<(), String> {
        let text = text
            .chars()
            .take(LONGEST)
            .map(|c| if c.is_control() { ' ' } else { c });
        let event = Event {
            time,
            text: text.collect(),
        };
        if self.last.contains(&event) {
            return Ok(());
        }
        let written = self.append(&event);
        self.is_torn = written.is_err();
        self.last.push(event);
        self.last.drain(..self.last.len().saturating_sub(REMEMBERED));
        written.map_err(|e| format!("{}: {e}", self.path.display()))
    }

    fn append(&self, event: &Event) -> io::Result<()> {
        let mut file = self.open()?;
        if file.metadata()?.len() >= LARGEST {
            std::fs::rename(&self.path, older(&self.path))?;
            file = self.open()?;
        }
        let end = if self.is_torn { "\n" } else { "" };
        file.write_all(format!("{end}{}\n", serde_json::to_string(event)?).as_bytes())
    }

    fn open(&self) -> io::Result<File> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let mut options = OpenOptions::new();
        options
            .append(true)
            .create(true)
            .mode(0o600)
            .custom_flags(flags)
            .open(&self.path)
    }

    /// Returns all events, oldest first.
    pub fn all(&self) -> Vec<Event> {
        let mut all = read(&older(&self.path));
        all.extend(read(&self.path));
        // Timestamps come from the clocks of different nodes, so the file order may not be chronological.
        all.sort();
        all
    }
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("old.json")
}

/// Reads the events in a file, skipping corrupt lines.
fn read(path: &Path) -> Vec<Event> {
    let Ok(file) = File::open(path) else {
        return Vec::new();
    };
    let lines = BufReader::new(file.take(2 * LARGEST))
        .split(b'\n')
        .map_while(Result::ok);
    lines
        .filter_map(|line| serde_json::from_slice(&line).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn events_are_kept_once_and_over_restarts_and_damage() {
        let t = Temp::new();
        let mut events = Events::new(&t.0);
        events.add(5, "beta\nleads").unwrap();
        events.add(5, "beta\nleads").unwrap();
        std::fs::write(
            t.0.join("events.json"),
            std::fs::read_to_string(t.0.join("events.json")).unwrap() + "{\"ti",
        )
        .unwrap();
        let mut events = Events::new(&t.0);
        events.add(5, "beta leads").unwrap();
        events.add(3, "alpha leads").unwrap();
        let texts: Vec<_> = events.all().into_iter().map(|event| event.text).collect();
        assert_eq!(texts, ["alpha leads", "beta leads"]);
    }

    #[test]
    fn the_disk_does_not_fill() {
        let t = Temp::new();
        let mut events = Events::new(&t.0);
        for time in 0..5000 {
            events.add(time, &"x".repeat(1000)).unwrap();
        }
        let sizes = std::fs::read_dir(&t.0)
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len());
        assert!(sizes.sum::<u64>() < 2 * LARGEST + 2000);
        let all = events.all();
        assert!(all.len() > 900 && all.last().unwrap().time == 4999);
    }
}
