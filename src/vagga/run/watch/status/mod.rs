//! The status block, which shows the state of each service in the bottom lines of the terminal.
//!
//! A scrolling region (DECSTBM) keeps service output above the block. The [`rows`] and [`screen`] modules
//! compute the text and the escape sequences. This module decides when to redraw and writes each update in
//! one call. The block is only redrawn when something changes, so it shows start times rather than uptimes.
//!
//! The block is hidden whenever vagga releases the terminal: before a service takes it, before vagga is
//! suspended, and on exit.

mod rows;
mod screen;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::{Instant, SystemTime};

use crate::sys::{clock, tty};

use super::group::Group;
use super::terminal::Terminal;
use screen::Screen;

/// The status display of a service group at the bottom of the terminal.
#[derive(Debug)]
pub struct Status {
    title: String,
    screen: Option<Screen>,
    /// The lines that are currently displayed.
    shown: Vec<String>,
    dates: Dates,
}

impl Status {
    /// Creates the status block of the group `name`. Returns `None` if stderr is not a terminal or the
    /// terminal lacks cursor control.
    pub fn new(name: &str) -> Option<Status> {
        let simple = |term: std::ffi::OsString| term.is_empty() || term == "dumb";
        let terminal = std::env::var_os("TERM").is_some_and(|term| !simple(term));
        if !terminal || !tty::is_terminal(io::stderr().as_fd()) {
            return None;
        }
        Some(Status {
            title: name.to_string(),
            screen: None,
            shown: Vec::new(),
            dates: Dates::default(),
        })
    }

    /// Returns whether the block is currently displayed.
    pub fn is_shown(&self) -> bool {
        self.screen.is_some()
    }

    /// Redraws the block if its contents have changed and vagga owns the terminal.
    pub fn refresh(&mut self, group: &Group, terminal: &Terminal) {
        let lines = self.lines(group);
        if lines == self.shown || group.user_of_terminal().is_some() || !terminal.is_ours() {
            return;
        }
        let mut bytes = String::new();
        if self.screen.is_none() {
            let size = tty::size(io::stderr().as_fd());
            self.screen = size.and_then(|size| Screen::new(size, lines.len()));
            bytes.extend(self.screen.as_ref().map(Screen::begin));
        }
        bytes.extend(self.screen.as_ref().map(|screen| screen.draw(&lines)));
        write(&bytes);
        self.shown = lines;
    }

    /// Removes the block and restores full-screen scrolling. The next call to `refresh` draws the block
    /// again.
    pub fn hide(&mut self) {
        self.shown.clear();
        if self.screen.take().is_some() {
            write(screen::END);
        }
    }

    fn lines(&mut self, group: &Group) -> Vec<String> {
        let children = group.standings();
        let moments = children.iter().filter_map(|child| child.since);
        self.dates.keep(moments, (Instant::now(), SystemTime::now()));
        let time = |at| self.dates.0.get(&at).map(|date| clock::time_of_day(*date));
        rows::lines(&self.title, &children, &|at| time(at).unwrap_or_default())
    }
}

/// Maps monotonic instants to wall-clock times. Each instant is converted only once, because the monotonic
/// clock stops while a laptop is asleep.
#[derive(Debug, Default)]
struct Dates(BTreeMap<Instant, SystemTime>);

impl Dates {
    /// Adds the new entries of `instants` to the cache and removes all entries that are not among them.
    fn keep(&mut self, moments: impl Iterator<Item = Instant>, (now, wall): (Instant, SystemTime)) {
        let date = |at| {
            self.0
                .get(&at)
                .copied()
                .unwrap_or(wall - now.saturating_duration_since(at))
        };
        self.0 = moments.map(|at| (at, date(at))).collect();
    }
}

/// Restores the terminal regardless of how the group exits.
impl Drop for Status {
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
    fn a_night_asleep_moves_no_time_of_the_day() {
        let (start, evening, mut dates) = (Instant::now(), SystemTime::now(), Dates::default());
        dates.keep([start].into_iter(), (start, evening));
        let (next, morning) = (
            start + Duration::from_secs(5),
            evening + Duration::from_secs(36_000),
        );
        dates.keep([start, next].into_iter(), (next, morning));
        assert_eq!(dates.0, BTreeMap::from([(start, evening), (next, morning)]));
    }
}
