//! Accounts for the CPU time of short-lived processes, such as compilers and scripts, that exit before a scan
//! can measure it.
//!
//! When a process exits, the kernel adds its CPU time to its parent's counter for the CPU time of children.
//! Metric scans may have measured part of that time while the process was running. The rest of the counter's
//! increase is the CPU time that the scans missed. Names can be reported only for exited processes that at
//! least one scan saw running.

use std::cmp::Reverse;
use std::collections::VecDeque;

use serde_derive::{Deserialize, Serialize};

use super::snapshot::ProcessSnapshot;

/// Number of recently exited process names to keep.
const MAX_RECENT_NAMES: usize = 16;
/// Number of distinct process names to report.
const MAX_REPORTED_NAMES: usize = 3;

/// CPU usage of the processes that exited between the last two scans.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitedProcessCpuUsage<'a> {
    /// CPU usage in percent of one CPU.
    pub percent: u64,
    /// Names of recently exited processes, most frequent first.
    #[serde(borrow)]
    pub names: Vec<&'a str>,
}

/// Accumulates the CPU time of processes that exited before a scan could measure it.
#[derive(Debug, Default)]
pub struct ExitedProcessCpuAccumulator {
    /// CPU time of exited processes that no scan has measured, accumulated during the current scan, in clock
    /// ticks.
    ticks: i64,
    /// A negative amount of unmeasured CPU time that is carried over from the previous scan. It arises when a
    /// child exits after the scan has read the parent but before the scan reads the child. The parent's child
    /// time then increases only in the next scan.
    carried_ticks: i64,
    /// Time of the last scan, in milliseconds since boot.
    last_scan_time: Option<u64>,
    percent: u64,
    recent_names: VecDeque<String>,
}

/// Returns the CPU time of the reaped children of `process`, in clock ticks.
pub fn children_cpu_ticks(process: &ProcessSnapshot) -> i64 {
    (process.child_user_time + process.child_system_time) as i64
}

impl ExitedProcessCpuAccumulator {
    /// Adds the CPU time of the children that `process` has reaped since it was last read. `before` is the
    /// value of `children_cpu_ticks` at that read.
    pub fn process_updated(&mut self, process: &ProcessSnapshot, before: i64) {
        self.ticks += children_cpu_ticks(process) - before;
    }

    /// Adds the CPU time of the reaped children of a process that was read for the first time. A process that
    /// started before the previous scan is ignored, because it is unknown when its children ran.
    pub fn process_added(&mut self, process: &ProcessSnapshot) {
        if self.last_scan_time.is_some_and(|at| process.start_time >= at) {
            self.process_updated(process, 0);
        }
    }

    /// Accounts for a process that has exited. `process` is its last snapshot.
    pub fn process_exited(&mut self, process: &ProcessSnapshot) {
        self.ticks -= children_cpu_ticks(process) + (process.user_time + process.system_time) as i64;
        if process.state == 'R' || process.young_percent.is_some_and(|percent| percent > 0) {
            self.recent_names.truncate(MAX_RECENT_NAMES - 1);
            self.recent_names.push_front(process.name.clone());
        }
    }

    /// Computes the usage at the end of a scan.
    pub fn finish_scan(&mut self, uptime_ms: u64, ticks_per_second: u64) {
        let ticks = std::mem::take(&mut self.ticks);
        // The unmeasured CPU time is negative if a child has exited but its time has not been added to its
        // parent yet. Carry that amount over to the next scan only, and then drop it. If the child is never
        // reaped, its time never reaches the parent.
        let missed = ticks + std::mem::replace(&mut self.carried_ticks, ticks.min(0));
        let elapsed = uptime_ms.saturating_sub(self.last_scan_time.replace(uptime_ms).unwrap_or(0));
        let millis = u64::try_from(missed).unwrap_or(0).saturating_mul(1000) / ticks_per_second.max(1);
        self.percent = millis.saturating_mul(100) / elapsed.max(1);
        if self.percent == 0 {
            self.recent_names.clear();
        }
    }

    /// Returns the CPU usage of the processes that exited between the last two scans, or `None` if it is
    /// below one percent.
    pub fn usage(&self) -> Option<ExitedProcessCpuUsage<'_>> {
        let mut names: Vec<&str> = self.recent_names.iter().map(String::as_str).collect();
        let count = |name: &str| self.recent_names.iter().filter(|other| *other == name).count();
        names.sort_by_key(|name| (Reverse(count(name)), *name));
        names.dedup();
        names.truncate(MAX_REPORTED_NAMES);
        let percent = self.percent;
        (percent > 0).then_some(ExitedProcessCpuUsage { percent, names })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(name: &str, own_ticks: u64, children: u64) -> ProcessSnapshot {
        ProcessSnapshot {
            name: name.into(),
            state: 'R',
            user_time: own_ticks,
            child_user_time: children,
            ..ProcessSnapshot::default()
        }
    }

    #[test]
    fn reports_only_unmeasured_cpu_time() {
        let mut missed = ExitedProcessCpuAccumulator::default();
        missed.process_added(&process("make", 0, 5000));
        missed.finish_scan(10_000, 100);
        assert_eq!(missed.usage(), None);
        missed.process_updated(&process("make", 0, 5190), 5000);
        for (name, own_ticks) in [("as", 0), ("cc1", 4), ("cc1", 6)] {
            missed.process_exited(&process(name, own_ticks, 0));
        }
        missed.finish_scan(12_000, 100);
        let names = vec!["cc1", "as"];
        assert_eq!(missed.usage(), Some(ExitedProcessCpuUsage { percent: 90, names }));
        // A long-running process exits. Its CPU time is added to its parent's counters only in the next scan.
        missed.process_exited(&process("ld", 9000, 0));
        missed.finish_scan(14_000, 100);
        assert_eq!(missed.usage(), None);
        missed.process_updated(&process("make", 0, 14_190), 5190);
        missed.finish_scan(16_000, 100);
        assert_eq!(missed.usage(), None);
    }
}
