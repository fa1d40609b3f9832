//! Processor time that no scan has seen in a process, since that ended first: compilers, scripts.
//!
//! The kernel adds the time of a process to its parent at its end. What parents gain beyond what their children had at the last
//! look is the time that was missed. The names are those that scans have caught at work.

use std::cmp::Reverse;
use std::collections::VecDeque;

use serde_derive::Serialize;

use super::Process;

/// So many of the latest catches are kept, and so many different names told.
const CAUGHT: usize = 16;
const NAMES: usize = 3;

/// What processes that have ended took between the last two passes.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Ended<'a> {
    /// Of a processor.
    pub percent: u64,
    /// The most frequent first.
    pub names: Vec<&'a str>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Missed {
    /// Of this pass so far.
    ticks: i64,
    /// Of the pass before, if negative: a child can end between the look at its parent and that at itself.
    owed: i64,
    /// When the last pass was, milliseconds since the start of the machine.
    at: Option<u64>,
    percent: u64,
    caught: VecDeque<String>,
}

/// Ticks of the children that a process has waited for.
pub fn of_children(process: &Process) -> i64 {
    (process.child_user_time + process.child_system_time) as i64
}

impl Missed {
    /// A process was read again. `before`: what [`of_children`] was.
    pub fn lives(&mut self, process: &Process, before: i64) {
        self.ticks += of_children(process) - before;
    }

    /// A process was read for the first time. Of an old one nobody knows when its children have worked.
    pub fn begins(&mut self, process: &Process) {
        if self.at.is_some_and(|at| process.start_time >= at) {
            self.lives(process, 0);
        }
    }

    /// A process is gone; this is how it was last.
    pub fn ends(&mut self, process: &Process) {
        self.ticks -= of_children(process) + (process.user_time + process.system_time) as i64;
        if process.state == 'R' || process.young_percent.is_some_and(|percent| percent > 0) {
            self.caught.truncate(CAUGHT - 1);
            self.caught.push_front(process.name.clone());
        }
    }

    /// Ends a pass at `now`, milliseconds since the start of the machine. `second`: its ticks.
    pub fn settle(&mut self, now: u64, second: u64) {
        let ticks = std::mem::take(&mut self.ticks);
        // Only once: the time of children that nobody waits for never comes.
        let missed = ticks + std::mem::replace(&mut self.owed, ticks.min(0));
        let passed = now.saturating_sub(self.at.replace(now).unwrap_or(0));
        let millis = u64::try_from(missed).unwrap_or(0).saturating_mul(1000) / second.max(1);
        self.percent = millis.saturating_mul(100) / passed.max(1);
        if self.percent == 0 {
            self.caught.clear();
        }
    }

    /// `None`: less than a percent.
    pub fn ended(&self) -> Option<Ended<'_>> {
        let mut names: Vec<&str> = self.caught.iter().map(String::as_str).collect();
        let count = |name: &str| self.caught.iter().filter(|other| *other == name).count();
        names.sort_by_key(|name| (Reverse(count(name)), *name));
        names.dedup();
        names.truncate(NAMES);
        let percent = self.percent;
        (percent > 0).then_some(Ended { percent, names })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(name: &str, own: u64, children: u64) -> Process {
        Process {
            name: name.into(),
            state: 'R',
            user_time: own,
            child_user_time: children,
            ..Process::default()
        }
    }

    #[test]
    fn only_time_that_no_scan_has_seen_is_told() {
        let mut missed = Missed::default();
        missed.begins(&process("make", 0, 5000));
        missed.settle(10_000, 100);
        assert_eq!(missed.ended(), None);
        missed.lives(&process("make", 0, 5190), 5000);
        for (name, own) in [("as", 0), ("cc1", 4), ("cc1", 6)] {
            missed.ends(&process(name, own, 0));
        }
        missed.settle(12_000, 100);
        let names = vec!["cc1", "as"];
        assert_eq!(missed.ended(), Some(Ended { percent: 90, names }));
        // A long one ends, and its parent is seen to have its time only in the next pass.
        missed.ends(&process("ld", 9000, 0));
        missed.settle(14_000, 100);
        assert_eq!(missed.ended(), None);
        missed.lives(&process("make", 0, 14_190), 5190);
        missed.settle(16_000, 100);
        assert_eq!(missed.ended(), None);
    }
}
