//! Monitors all processes on the host. Values that change often are read on every metric scan, through
//! descriptors that stay open, with one system call per file. Values that rarely change are reread after an
//! execve(2), while a process is new, and on every 16th scan.
//!
//! Most processes sleep. `/proc/PID/schedstat` is the cheapest file for the kernel to produce, and it shows
//! whether the main thread has run. If a single-threaded process has not run, none of its values have
//! changed, except for memory that the kernel reclaimed. The other files of a sleeping process are therefore
//! read only on every fifth scan.
//!
//! Two kernel locks could block a read. The first is the memory map lock of a process. No file that this
//! module reads needs that lock, and the `command_line` module handles the files that do. The second lock is
//! held during execve(2). The `exec` module detects processes in that state, so that they can be skipped.

mod exec;
mod exited;
mod snapshot;
#[cfg(test)]
mod tests;
mod tracked;

use std::collections::BTreeMap;
use std::io;

use exited::ExitedProcessCpuAccumulator;
pub use exited::ExitedProcessCpuUsage;
pub use snapshot::ProcessSnapshot;
pub use tracked::ProcessStatsReader;

use common::metrics::values::MetricValue;
use sys::monotonic;
use sys::proc::ProcfsReader;

use super::cgroups::CgroupCollector;
use super::helper::command_line::ReadProcessCmdlineRequest;
use super::helper::{ScanHelperClient, ScanHelperRequest, next_backoff};
use super::units::ProcStatUnitConstants;
use crate::history::MetricHistory;

/// Number of metric scans for which a process counts as new. In each of these scans, even its rarely changing
/// details (UID, cgroup and so on) are read.
const NEW_PROCESS_SCANS: u64 = 3;
/// Number of scans between two reads of the rarely changing details of a process.
const DETAIL_INTERVAL_SCANS: u64 = 16;
/// Number of scans between two reads of a sleeping process.
const SLEEPING_INTERVAL_SCANS: u64 = 5;
/// Number of metric scans that a process must survive before it gets its own time series. Short-lived
/// processes appear only in the metrics of their cgroup.
const MIN_SCANS_FOR_SERIES: u64 = 5;

/// Returns `true` if `mountinfo` shows that `/proc` is mounted with `hidepid`, which hides the processes of
/// other users.
pub fn has_hidepid(mountinfo: &[u8]) -> bool {
    let text = String::from_utf8_lossy(mountinfo);
    let proc = text
        .lines()
        .filter(|line| line.split(' ').nth(4) == Some("/proc"));
    let options = proc.filter_map(|line| line.split_once(" - proc ")).next_back();
    let hides = |option: &str| !matches!(option, "0" | "off");
    options.is_some_and(|(_, options)| {
        let words = options.split([' ', ',']);
        words.filter_map(|word| word.strip_prefix("hidepid=")).any(hides)
    })
}

/// Tracks all processes of the host and records their metrics.
pub struct ProcessMetricCollector {
    units: ProcStatUnitConstants,
    max_processes: usize,
    /// Whether `/proc` is mounted with `hidepid`, which hides other users' processes. If so, command lines
    /// are not stored, because the agent's API would reveal them to all users.
    hidepid_enabled: bool,
    /// Number of processes that the last scan did not monitor, because the `max_processes` limit was reached.
    pub untracked_count: usize,
    pub tracked: BTreeMap<u32, ProcessStatsReader>,
    /// The state letter (`R`, `D` and so on) of each new process that is inside execve(2). These processes
    /// are included in the process counts, but their other `/proc` files are not read, because that could
    /// block.
    states_in_exec: Vec<char>,
    pub exited_usage: ExitedProcessCpuAccumulator,
    buffer: Vec<u8>,
}

impl ProcessMetricCollector {
    /// Updates the boot time and all process start timestamps after the system clock was set. On small
    /// devices, this happens when the network comes up.
    pub fn set_boot_time(&mut self, seconds: u64) {
        self.units.boot_time = seconds;
        for tracked in self.tracked.values_mut() {
            tracked.process.start_timestamp = self.units.to_unix_millis(tracked.process.start_time);
        }
    }

    /// Creates a collector that tracks at most `max_processes` processes.
    pub fn new(units: ProcStatUnitConstants, max_processes: usize) -> ProcessMetricCollector {
        ProcessMetricCollector {
            units,
            max_processes: max_processes.max(100),
            hidepid_enabled: false,
            untracked_count: 0,
            tracked: BTreeMap::new(),
            states_in_exec: Vec::new(),
            exited_usage: ExitedProcessCpuAccumulator::default(),
            buffer: Vec::new(),
        }
    }

    /// Sets whether `/proc` uses `hidepid`, which a remount can change at any time.
    pub fn set_hidepid(&mut self, is_hidden: bool) {
        if std::mem::replace(&mut self.hidepid_enabled, is_hidden) != is_hidden {
            for tracked in self.tracked.values_mut() {
                tracked.process.cmdline.clear();
                tracked.has_run = true;
            }
        }
    }

    /// Reads all processes. If `swap_in_use` is `true`, their swap usage is refreshed too. Fails if `/proc`
    /// cannot be listed.
    pub fn read(
        &mut self,
        proc: &mut ProcfsReader,
        cgroups: &mut CgroupCollector,
        scan_number: u64,
        swap_in_use: bool,
    ) -> io::Result<()> {
        let pids = proc.pids()?;
        let units = self.units;
        let buffer = &mut self.buffer;
        // The limit on monitored processes budgets three file descriptors per process. Keep a fourth file
        // open for each process only if enough descriptors are left over.
        let has_spare_fds = 4 * pids.len() <= 3 * self.max_processes;
        // Check every tracked process, even those missing from `pids`, because listing `/proc` is not atomic.
        let (mut exited, missed) = (BTreeMap::new(), &mut self.exited_usage);
        self.tracked.retain(|pid, tracked| {
            let is_due = (scan_number + u64::from(*pid)).is_multiple_of(SLEEPING_INTERVAL_SCANS);
            let has_slept = tracked.has_slept(buffer);
            tracked.has_run |= !has_slept;
            tracked.update_exec_state(proc, has_slept, has_spare_fds, buffer);
            tracked.is_unchanged = tracked.is_in_exec || (has_slept && !is_due);
            let before = exited::children_cpu_ticks(&tracked.process);
            let is_alive = tracked.is_unchanged || tracked.read(buffer, units).is_some();
            if is_alive {
                missed.process_updated(&tracked.process, before);
            } else {
                missed.process_exited(&tracked.process);
                exited.insert(*pid, (tracked.process.ppid, tracked.reported_io()));
            }
            is_alive
        });
        for &(parent, bytes) in exited.values() {
            // The kernel adds the I/O counters of an exited process to those of its parent. Record that I/O
            // on the nearest surviving ancestor, so that it can be subtracted there. For example, if a cron
            // job and its shell exit together, cron inherits the I/O of both.
            let ancestors = std::iter::successors(Some(parent), |pid| Some(exited.get(pid)?.0));
            let parent = ancestors.take(exited.len() + 1).last().unwrap_or(parent);
            if let Some(parent) = self.tracked.get_mut(&parent) {
                parent.add_children_io(bytes);
            }
        }
        self.track_new(proc, pids);
        for (pid, tracked) in &mut self.tracked {
            tracked.scan_count += 1;
            let details_due = (scan_number + u64::from(*pid)).is_multiple_of(DETAIL_INTERVAL_SCANS);
            tracked.refresh_details &= !tracked.is_unchanged;
            tracked.refresh_details |= tracked.scan_count <= NEW_PROCESS_SCANS || details_due;
            tracked.subtract_children_io();
            tracked.read_details(proc, cgroups, scan_number, swap_in_use);
        }
        Ok(())
    }

    /// Starts tracking the processes in `pids` that are new.
    fn track_new(&mut self, proc: &mut ProcfsReader, pids: Vec<u32>) {
        self.untracked_count = 0;
        self.states_in_exec.clear();
        for pid in pids {
            if self.tracked.contains_key(&pid) {
                continue;
            }
            if self.tracked.len() >= self.max_processes {
                self.untracked_count += 1;
                continue;
            }
            let Some(mut new) = ProcessStatsReader::open(proc, pid) else {
                continue;
            };
            if new.exec_detector.is_in_exec(proc, pid, false, &mut self.buffer) {
                self.states_in_exec.extend(exec::state(proc, pid));
            } else if new.read(&mut self.buffer, self.units).is_some() {
                self.exited_usage.process_added(&new.process);
                self.tracked.insert(pid, new);
            }
        }
    }

    /// Asks the agent's helper process to read the command line and environment of each process whose rarely
    /// changing details were refreshed in this scan.
    pub fn send_requests(&mut self, helper: &mut ScanHelperClient) {
        for tracked in self.tracked.values_mut().filter(|entry| !entry.is_kernel_thread) {
            let (backoff, retry_scan) = tracked.backoff;
            let is_due = match backoff {
                0 => tracked.refresh_details && tracked.has_run,
                _ => tracked.scan_count >= retry_scan,
            };
            if is_due && !tracked.request_pending && !tracked.is_in_exec {
                (tracked.request_pending, tracked.has_run) = (true, false);
                let ProcessSnapshot {
                    pid,
                    start_time,
                    state,
                    ..
                } = tracked.process;
                helper.enqueue(
                    ScanHelperRequest::CommandLine(ReadProcessCmdlineRequest { pid, start_time }),
                    backoff > 0 || state == 'D',
                );
            }
        }
    }

    /// Stores the command line that the helper process read for a monitored process. After an error, delays
    /// the next request instead. Returns the updated process, or `None` if that process has exited.
    pub fn handle_response(
        &mut self,
        request: ReadProcessCmdlineRequest,
        line: Result<&[u8], &io::Error>,
    ) -> Option<&ProcessSnapshot> {
        let tracked = self.tracked.get_mut(&request.pid);
        let tracked = tracked.filter(|entry| entry.process.start_time == request.start_time)?;
        let backoff = match line {
            Err(e) if e.kind() != io::ErrorKind::NotFound => next_backoff(tracked.backoff.0),
            _ => 0,
        };
        (tracked.request_pending, tracked.backoff) = (false, (backoff, tracked.scan_count + backoff));
        if let Some(line) = line.ok().filter(|_| !self.hidepid_enabled) {
            tracked.process.cmdline = String::from_utf8_lossy(line).into_owned();
        }
        Some(&tracked.process)
    }

    /// Records the number of processes in each state, and the per-process metrics of all long-lived
    /// processes.
    pub fn record(&mut self, history: &mut MetricHistory) {
        let mut states: BTreeMap<char, i64> = BTreeMap::new();
        // Avoid `/proc/uptime`. Under lxcfs it shows the age of the container, but process start times are
        // relative to the boot of the host.
        let uptime = monotonic::boot_time_millis();
        self.exited_usage.finish_scan(uptime, self.units.ticks_per_second);
        for ProcessStatsReader {
            process,
            scan_count: passes,
            ..
        } in self.tracked.values_mut()
        {
            *states.entry(process.state).or_default() += 1;
            // A new process lacks the two samples that a CPU rate needs, so report its average CPU usage
            // since it started.
            let age = (*passes <= MIN_SCANS_FOR_SERIES).then(|| uptime.saturating_sub(process.start_time));
            let used = (process.user_time + process.system_time) * 1000 / self.units.ticks_per_second.max(1);
            // A process cannot use more CPUs than it has threads.
            process.young_percent = age.map(|age| (100 * used / age.max(1)).min(100 * process.num_threads));
        }
        for state in &self.states_in_exec {
            *states.entry(*state).or_default() += 1;
        }
        history.record(
            &[("metric", "processes.count")],
            MetricValue::Integer(states.values().sum()),
        );
        for (state, count) in states {
            history.record(
                &[("kind", &*state.to_string()), ("metric", "processes.state")],
                MetricValue::Integer(count),
            );
        }
        for tracked in self
            .tracked
            .values_mut()
            .filter(|tracked| tracked.scan_count >= MIN_SCANS_FOR_SERIES)
        {
            tracked.record(history);
        }
    }
}
