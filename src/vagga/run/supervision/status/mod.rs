//! The status block, which shows the state of each service in the bottom lines of the terminal.
//!
//! A scrolling region (the DECSTBM escape sequence) keeps service output above the block. The [`rows`] and
//! [`screen`] modules compute the text and the escape sequences. This module decides when to redraw and
//! writes each update in one call. The block is redrawn only when something changes, so it shows start times
//! rather than uptimes.
//!
//! The block is hidden whenever vagga releases the terminal: before a service takes it, before vagga is
//! suspended, and on exit.

mod rows;
mod screen;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::{Instant, SystemTime};

use sys::{clock, tty};

use super::group::ServiceGroupStateMachine;
use super::terminal::ControllingTerminal;
use screen::StatusBlockLayout;

/// The status display of a service group at the bottom of the terminal.
#[derive(Debug)]
pub struct TerminalStatusBlock {
    title: String,
    screen: Option<StatusBlockLayout>,
    /// The lines that are currently displayed.
    shown: Vec<String>,
    start_times: WallClockTimeCache,
}

impl TerminalStatusBlock {
    /// Creates the status display for the service group `name`. Returns `None` if stderr is not a terminal or
    /// the terminal lacks cursor control.
    pub fn new(name: &str) -> Option<TerminalStatusBlock> {
        let is_dumb = |term: std::ffi::OsString| term.is_empty() || term == "dumb";
        let terminal = std::env::var_os("TERM").is_some_and(|term| !is_dumb(term));
        if !terminal || !tty::is_terminal(io::stderr().as_fd()) {
            return None;
        }
        Some(TerminalStatusBlock {
            title: name.to_string(),
            screen: None,
            shown: Vec::new(),
            start_times: WallClockTimeCache::default(),
        })
    }

    /// Returns whether the service status lines are currently displayed.
    pub fn is_shown(&self) -> bool {
        self.screen.is_some()
    }

    /// Redraws the service status lines if they have changed and vagga owns the terminal.
    pub fn refresh(&mut self, group: &ServiceGroupStateMachine, terminal: &ControllingTerminal) {
        let lines = self.lines(group);
        if lines == self.shown || group.terminal_owner().is_some() || !terminal.is_foreground() {
            return;
        }
        let mut bytes = String::new();
        if self.screen.is_none() {
            let size = tty::size(io::stderr().as_fd());
            self.screen = size.and_then(|size| StatusBlockLayout::new(size, lines.len()));
            bytes.extend(self.screen.as_ref().map(StatusBlockLayout::reserve));
        }
        bytes.extend(self.screen.as_ref().map(|screen| screen.draw(&lines)));
        write(&bytes);
        self.shown = lines;
    }

    /// Removes the service status lines and restores full-screen scrolling. The next call to `refresh` draws
    /// them again.
    pub fn hide(&mut self) {
        self.shown.clear();
        if self.screen.take().is_some() {
            write(screen::REMOVE_BLOCK);
        }
    }

    fn lines(&mut self, group: &ServiceGroupStateMachine) -> Vec<String> {
        let children = group.statuses();
        let instants = children.iter().filter_map(|child| child.since);
        self.start_times
            .update(instants, (Instant::now(), SystemTime::now()));
        let time = |at| self.start_times.0.get(&at).map(|date| clock::time_of_day(*date));
        rows::lines(&self.title, &children, &|at| time(at).unwrap_or_default())
    }
}

/// Maps monotonic instants to wall-clock times. Each instant is converted only once. The monotonic clock
/// stops while a laptop is asleep, so a later conversion would give a different time.
#[derive(Debug, Default)]
struct WallClockTimeCache(BTreeMap<Instant, SystemTime>);

impl WallClockTimeCache {
    /// Adds the new entries of `instants` to the cache and removes all entries that are not among them.
    fn update(&mut self, instants: impl Iterator<Item = Instant>, (now, wall): (Instant, SystemTime)) {
        let date = |at| {
            self.0
                .get(&at)
                .copied()
                .unwrap_or(wall - now.saturating_duration_since(at))
        };
        self.0 = instants.map(|at| (at, date(at))).collect();
    }
}

/// Restores the terminal regardless of how the service group exits.
impl Drop for TerminalStatusBlock {
    fn drop(&mut self) {
        self.hide();
    }
}

/// Writes `bytes` to stderr in one call, so that service output cannot be interleaved with it.
fn write(bytes: &str) {
    let _ = io::stderr().write_all(bytes.as_bytes());
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn system_sleep_does_not_shift_start_times() {
        let (start, evening, mut dates) = (Instant::now(), SystemTime::now(), WallClockTimeCache::default());
        dates.update([start].into_iter(), (start, evening));
        let (next, morning) = (
            start + Duration::from_secs(5),
            evening + Duration::from_secs(36_000),
        );
        dates.update([start, next].into_iter(), (next, morning));
        assert_eq!(dates.0, BTreeMap::from([(start, evening), (next, morning)]));
    }
}
