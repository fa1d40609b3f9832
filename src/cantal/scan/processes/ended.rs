//! Accounts for the CPU time of short-lived processes, such as compilers and scripts, that exit before a scan
//! can measure it.
//!
//! The kernel adds the CPU time of an exited process to its parent's child time. Any increase beyond the time
//! that the children had used at the last scan was missed by the scans. The reported names belong to exited
//! processes that a scan saw running.

use std::cmp::Reverse;
use std::collections::VecDeque;

use serde_derive::Serialize;

use super::Process;

/// Number of recently exited process names to keep.
const CAUGHT: usize = 16;
/// Number of distinct process names to report.
const NAMES: usize = 3;

/// CPU usage of the processes that exited between the last two scans.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Ended<'a> {
    /// CPU usage in percent of one CPU.
    pub percent: u64,
    /// Process names, most frequent first.
    pub names: Vec<&'a str>,
}

/// Accumulates the CPU time of processes that exited before a scan could measure it.
#[derive(Debug, Default)]
pub struct Missed {
    /// Unmeasured CPU time of the current scan so far, in clock ticks.
    ticks: i64,
    /// Negative balance carried over from the previous scan. A child can exit after its parent was read but
    /// before it is read itself.
    owed: i64,
    /// Time of the last scan, in milliseconds since boot.
    at: Option<u64>,
    percent: u64,
    caught: VecDeque<String>,
}

/// Returns the CPU time of the reaped children of `process`, in clock ticks.
pub fn of_children(process: &Process) -> i64 {
    (process.child_user_time + process.child_system_time) as i64
}

impl Missed {
    /// Accounts for a process that was read again. `before` is its previous `children_cpu_ticks`.
    pub fn lives(&mut self, process: &Process, before: i64) {
        self.ticks += of_children(process) - before;
    }

    /// Accounts for a process that was read for the first time. Processes older than the last scan are
    /// ignored, because it is unknown when their children ran.
    pub fn begins(&mut self, process: &Process) {
        if self.at.is_some_and(|at| process.start_time >= at) {
            self.lives(process, 0);
        }
    }

    /// Accounts for a process that has exited. `process` is its last snapshot.
    pub fn ends(&mut self, process: &Process) {
        self.ticks -= of_children(process) + (process.user_time + process.system_time) as i64;
        if process.state == 'R' || process.young_percent.is_some_and(|percent| percent > 0) {
            self.caught.truncate(CAUGHT - 1);
            self.caught.push_front(process.name.clone());
        }
    }

    /// Computes the usage at the end of a scan. `now` is in milliseconds since boot.
    pub fn settle(&mut self, now: u64, second: u64) {
        let ticks = std::mem::take(&mut self.ticks);
        // Carry a deficit over only once, because the time of children that are never reaped does not reach
        // the parent.
        let missed = ticks + std::mem::replace(&mut self.owed, ticks.min(0));
        let passed = now.saturating_sub(self.at.replace(now).unwrap_or(0));
        let millis = u64::try_from(missed).unwrap_or(0).saturating_mul(1000) / second.max(1);
        self.percent = millis.saturating_mul(100) / passed.max(1);
        if self.percent == 0 {
            self.caught.clear();
        }
    }

    /// Returns the usage of exited processes, or `None` if it is below one percent.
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
        // A long-running process exits, and its time appears in its parent only in the next scan.
        missed.ends(&process("ld", 9000, 0));
        missed.settle(14_000, 100);
        assert_eq!(missed.ended(), None);
        missed.lives(&process("make", 0, 14_190), 5190);
        missed.settle(16_000, 100);
        assert_eq!(missed.ended(), None);
    }
}
