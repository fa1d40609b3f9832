//! The configuration as the tree reads it: in a copy of this process, so that the tree goes on whatever there
//! is in place of the files.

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

/// How long nothing may be heard of a reader, milliseconds: `lithos_switch` waits twice as long.
const PATIENCE: u64 = 5000;

/// Where to read.
#[derive(Debug, Clone)]
pub struct Source<'a> {
    /// The master file.
    pub master: &'a Master,
    /// Its path, absolute.
    pub path: &'a Path,
    /// What was in force until now keeps its addresses.
    pub in_force: BTreeMap<&'a str, &'a Entry>,
}

/// What was read, and since when, milliseconds of the monotonic clock.
pub type Read = (Configuration, u64);

/// Reads when it is asked.
#[derive(Debug, Default)]
pub struct Reader(Option<Work>);

/// The process that reads. It says the name of each sandbox before it reads its files, and everything in the
/// end.
#[derive(Debug)]
struct Work {
    process: Isolated,
    begun: u64,
    /// When to give up, milliseconds of the monotonic clock.
    until: u64,
    /// Sandboxes that others before it did not come back from.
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
    /// Begins anew. `Some`: it is done already.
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
            // No processes are left, and this may be about having fewer.
            Err(_) => Some((read(&mut |_| {}), begun)),
        }
    }

    /// Nothing is being read.
    pub fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Readable when there is something to [`hear`](Reader::hear).
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(|work| work.process.fd())
    }

    /// When to [`skip`](Reader::skip), milliseconds of the monotonic clock.
    pub fn deadline(&self) -> Option<u64> {
        self.0.as_ref().map(|work| work.until)
    }

    /// Whether a child is the process that reads. What it has said is still to be heard.
    pub fn is(&self, pid: i32) -> bool {
        self.0.as_ref().is_some_and(|work| work.process.pid() == pid)
    }

    /// Takes what the process has to say. `Some`: it is done.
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

    /// The process does not come back from the files of a sandbox: the others are read without it.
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

    /// Its result is no longer needed.
    pub fn end(&mut self) {
        if let Some(work) = self.0.take() {
            work.process.end();
        }
    }
}
