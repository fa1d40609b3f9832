//! Reports the progress of work whose duration is not known in advance. Short work prints nothing.

use std::cell::Cell;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use sys::time::MonotonicTime;

use super::output::{print_stderr, replace_line};
use super::units::size;

const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Rewrites one line on a terminal, and erases it on drop. Without a terminal, it prints a line from time to time.
#[derive(Debug)]
pub struct ProgressLine {
    is_terminal: bool,
    has_printed: Cell<bool>,
    updated_at: Cell<MonotonicTime>,
}

impl ProgressLine {
    pub fn start() -> ProgressLine {
        ProgressLine {
            is_terminal: sys::tty::is_terminal(io::stderr().as_fd()),
            has_printed: Cell::new(false),
            updated_at: Cell::new(MonotonicTime::now()),
        }
    }

    /// Calls `text` only when a line is due.
    pub fn update(&self, text: impl FnOnce() -> String) {
        let now = MonotonicTime::now();
        let interval = if self.is_terminal {
            TERMINAL_INTERVAL
        } else {
            LOG_INTERVAL
        };
        if now < self.updated_at.get() + interval {
            return;
        }
        self.updated_at.set(now);
        self.has_printed.set(true);
        if self.is_terminal {
            replace_line(&text());
        } else {
            print_stderr(&(text() + "\n"));
        }
    }

    /// Makes room for other output.
    pub fn erase(&self) {
        if self.has_printed.take() && self.is_terminal {
            replace_line("");
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.erase();
    }
}

/// A [`ProgressLine`] that counts files and bytes.
#[derive(Debug)]
pub struct FileProgress {
    line: ProgressLine,
    activity: &'static str,
    files: Cell<u64>,
    bytes: Cell<u64>,
}

impl FileProgress {
    pub fn start(activity: &'static str) -> FileProgress {
        FileProgress {
            line: ProgressLine::start(),
            activity,
            files: Cell::new(0),
            bytes: Cell::new(0),
        }
    }

    pub fn add(&self, files: u64, bytes: u64) {
        let (files, bytes) = (self.files.get() + files, self.bytes.get() + bytes);
        self.files.set(files);
        self.bytes.set(bytes);
        self.line
            .update(|| format!("{}: {} in {files} files", self.activity, size(bytes)));
    }
}
