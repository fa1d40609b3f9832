//! Loads the configuration for `lithos_tree`.
//!
//! The files are read in a forked helper process, so that a hung file system or a crash while parsing cannot
//! block the supervisor.

mod addresses;
mod describe;
pub mod last_good;
mod places;
pub mod read;
pub mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::path::Path;

use self::read::{Alternates, Configuration, NO_END};
use super::lifecycle::Entry;
use super::HELPER;
use crate::daemon::isolated::{self, Isolated};
use crate::lithos::config::Master;
use crate::sys::monotonic;

/// The maximum time that the helper process may go without reporting progress. `lithos_switch` waits twice as
/// long.
const PATIENCE: u64 = 5000;

/// The inputs for loading the supervisor's configuration.
#[derive(Debug, Clone)]
pub struct Source<'a> {
    /// The parsed master file.
    pub master: &'a Master,
    /// The absolute path of the master file.
    pub path: &'a Path,
    /// The currently active entries, which keep their IP addresses in case of a conflict.
    pub in_force: BTreeMap<&'a str, &'a Entry>,
}

/// A loaded configuration and the monotonic time in milliseconds at which loading started.
pub type Read = (Configuration, u64);

/// Loads the supervisor's configuration in a helper process without blocking the main loop.
#[derive(Debug, Default)]
pub struct Reader(Option<Work>);

/// A running helper process that loads the configuration.
///
/// The helper prints each sandbox's name before reading the sandbox's files. Its last line is the complete
/// configuration.
#[derive(Debug)]
struct Work {
    process: Isolated,
    begun: u64,
    /// The monotonic time in milliseconds at which the helper is considered hung.
    until: u64,
    /// The sandboxes to skip, because earlier helper processes hung or crashed while reading them.
    stuck: BTreeSet<String>,
}

impl Work {
    fn lines(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        let lines = self.process.text.split(|b| *b == b'\n');
        lines.filter(|line| !line.is_empty())
    }

    fn last_name(&self) -> Option<String> {
        self.lines()
            .rev()
            .find_map(|line| serde_json::from_slice(line).ok())
    }

    fn result(&self) -> Option<Configuration> {
        serde_json::from_slice(self.lines().next_back()?).ok()
    }
}

impl Reader {
    /// Starts loading the configuration and cancels any load in progress. Returns the result immediately if
    /// no helper process could be started.
    pub fn begin(&mut self, source: &Source<'_>) -> Option<Read> {
        self.read_without(source, BTreeSet::new())
    }

    fn read_without(&mut self, source: &Source<'_>, stuck: BTreeSet<String>) -> Option<Read> {
        self.end();
        let begun = monotonic::millis();
        let read = |begins: &mut dyn FnMut(&str)| {
            let none = Alternates::new();
            read::read_watched(
                source.master,
                source.path,
                &source.in_force,
                &none,
                &stuck,
                begins,
            )
        };
        let process = Isolated::start(HELPER, |output| {
            let read = read(&mut |name| drop(isolated::say(output, &name)));
            isolated::say(output, &read)
        });
        match process {
            Ok(process) => {
                self.0 = Some(Work {
                    process,
                    begun,
                    until: begun + PATIENCE,
                    stuck,
                });
                None
            }
            // If no process can be forked, read in this process. The new configuration may be meant to reduce
            // the number of processes.
            Err(_) => Some((read(&mut |_| {}), begun)),
        }
    }

    /// Returns whether no load is in progress.
    pub fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Returns a descriptor that becomes readable when `read_output` should be called.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(|work| work.process.fd())
    }

    /// Returns the monotonic time in milliseconds at which to call `skip_hung_sandbox`.
    pub fn deadline(&self) -> Option<u64> {
        self.0.as_ref().map(|work| work.until)
    }

    /// Returns whether `pid` is the helper process. Its output may still be unread after it exits.
    pub fn is(&self, pid: i32) -> bool {
        self.0.as_ref().is_some_and(|work| work.process.pid() == pid)
    }

    /// Reads the helper's available output. Returns the configuration once loading is complete.
    pub fn hear(&mut self, source: &Source<'_>) -> Option<Read> {
        let work = self.0.as_mut()?;
        let before = work.process.text.len();
        if !work.process.take() {
            if work.process.text.len() > before {
                work.until = monotonic::millis() + PATIENCE;
            }
            return None;
        }
        match work.result() {
            None => self.skip(source),
            Some(read) => {
                let begun = work.begun;
                self.end();
                Some((read, begun))
            }
        }
    }

    /// Kills the helper and restarts loading without the sandbox on which the helper hung or crashed.
    pub fn skip(&mut self, source: &Source<'_>) -> Option<Read> {
        let lost = self.0.take()?;
        let (name, begun) = (lost.last_name(), lost.begun);
        let mut stuck = lost.stuck;
        lost.process.end();
        match name.is_some_and(|name| stuck.insert(name)) {
            true => self.read_without(source, stuck),
            false => {
                let why = format!("the sandboxes directory {NO_END}");
                Some((Configuration::broken(why), begun))
            }
        }
    }

    /// Cancels the load in progress, if any.
    pub fn end(&mut self) {
        if let Some(work) = self.0.take() {
            work.process.end();
        }
    }
}
