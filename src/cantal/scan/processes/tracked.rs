//! The state that the agent keeps for each monitored process: open `/proc/PID` files and the values read from
//! them.

use common::metrics::values::MetricValue;
use sys::proc::{
    OpenProcFile, ProcPidStatFields, ProcfsReader, find_field, parse_number, parse_numbers, size_field_bytes,
};

use super::exec::ProcessExecDetector;
use super::snapshot::ProcessSnapshot;
use crate::history::{CachedSeriesIndex, MetricHistory, TimeSeriesKey};
use crate::scan::cgroups::{self, CgroupCollector};
use crate::scan::units::ProcStatUnitConstants;

/// Limits how often a busy process is checked for being asleep. The first value is the number of consecutive
/// checks that must find the process active. The process is then assumed to stay active. The second value is
/// the period, in metric scans, with which the checks are repeated.
const ACTIVE_CHECK_SCANS: (u64, u64) = (3, 32);

/// A process that the agent monitors, with its open `/proc/PID` files and its polling state.
pub struct ProcessStatsReader {
    pub process: ProcessSnapshot,
    /// The open `schedstat` file, or `None` if the kernel has no scheduler statistics.
    schedstat: Option<OpenProcFile>,
    /// Contents of `schedstat` when the process was last read.
    last_schedstat: Vec<u8>,
    /// Number of scans since the process was last found sleeping.
    active_scans: u64,
    pub(super) exec_detector: ProcessExecDetector,
    /// Whether the process is inside execve(2), where reading its files may block.
    pub(super) is_in_exec: bool,
    stat: OpenProcFile,
    io: Option<OpenProcFile>,
    /// Bytes read and bytes written, as the kernel reports them for this process. They include the I/O of its
    /// reaped children.
    io_with_children: [u64; 2],
    /// Bytes read and written by exited child processes, which were already reported in their own metrics.
    children_io: [u64; 2],
    /// Whether the current scan added to `children_io`. The scan may have read this process before it reaped
    /// the child.
    has_new_children_io: bool,
    pub(super) is_kernel_thread: bool,
    /// Address of the command-line arguments in the process's memory. A change of this address indicates an
    /// execve(2).
    arguments_address: u64,
    /// Number of scans in which the process was seen.
    pub scan_count: u64,
    /// Whether reading the process was skipped in this scan, usually because it is sleeping.
    pub(super) is_unchanged: bool,
    /// Whether the current scan rereads the rarely changing details of the process (UID, GID, swap, cgroup).
    pub(super) refresh_details: bool,
    /// Whether the process has run since its command line was last requested. If so, the command line may
    /// have changed.
    pub(super) has_run: bool,
    /// Whether the agent is waiting for its helper process to read this process's command line.
    pub(super) request_pending: bool,
    /// Retry state after the helper process failed to read this process's command line. Holds the backoff in
    /// scans, and the value of `scan_count` at which to retry.
    pub(super) backoff: (u64, u64),
    slots: [CachedSeriesIndex; 8],
}

impl ProcessStatsReader {
    pub(super) fn open(proc: &ProcfsReader, pid: u32) -> Option<ProcessStatsReader> {
        Some(ProcessStatsReader {
            process: ProcessSnapshot {
                pid,
                ..ProcessSnapshot::default()
            },
            schedstat: proc.open_file(&format!("{pid}/schedstat")).ok(),
            last_schedstat: Vec::new(),
            active_scans: 0,
            exec_detector: ProcessExecDetector::default(),
            is_in_exec: false,
            stat: proc.open_file(&format!("{pid}/stat")).ok()?,
            io: None,
            io_with_children: [0; 2],
            children_io: [0; 2],
            has_new_children_io: false,
            is_kernel_thread: false,
            arguments_address: 0,
            scan_count: 0,
            is_unchanged: false,
            refresh_details: true,
            has_run: true,
            request_pending: false,
            backoff: (0, 0),
            slots: Default::default(),
        })
    }

    /// Returns `true` if the process has not been scheduled since the last check.
    pub(super) fn has_slept(&mut self, buffer: &mut Vec<u8>) -> bool {
        // `/proc/PID/schedstat` covers only the main thread, so it cannot show that a multi-threaded process
        // has slept.
        let may_sleep =
            self.process.num_threads <= 1 && self.active_scans % ACTIVE_CHECK_SCANS.1 < ACTIVE_CHECK_SCANS.0;
        self.active_scans += 1;
        let schedstat = self.schedstat.as_ref().filter(|_| may_sleep);
        let schedstat = schedstat.and_then(|schedstat| schedstat.read_record(buffer).ok());
        // A kernel that does not collect scheduler statistics reports all zeros, which is impossible for a
        // real process.
        let Some(schedstat) = schedstat.filter(|schedstat| !schedstat.starts_with(b"0 0 0")) else {
            return false;
        };
        let has_slept = self.process.num_threads == 1 && schedstat == self.last_schedstat;
        if has_slept {
            self.active_scans = 0;
        } else {
            self.last_schedstat.clear();
            self.last_schedstat.extend(schedstat);
        }
        has_slept
    }

    /// Checks whether the process is inside execve(2), and stores the result in `is_in_exec`. The check is
    /// skipped if the process has not run since the last scan, because the result cannot have changed.
    pub(super) fn update_exec_state(
        &mut self,
        proc: &ProcfsReader,
        has_slept: bool,
        may_keep: bool,
        buffer: &mut Vec<u8>,
    ) {
        if has_slept || self.is_kernel_thread {
            self.exec_detector = ProcessExecDetector::default();
        } else {
            self.is_in_exec = self
                .exec_detector
                .is_in_exec(proc, self.process.pid, may_keep, buffer);
        }
    }

    /// Reads the frequently changing values from `stat` and `io`. Returns `None` if the process has exited.
    pub(super) fn read(&mut self, buffer: &mut Vec<u8>, units: ProcStatUnitConstants) -> Option<()> {
        let stat = ProcPidStatFields::parse(self.stat.read_record(buffer).ok()?)?;
        let process = &mut self.process;
        self.refresh_details =
            stat.arg_start != self.arguments_address || stat.name != process.name.as_bytes();
        if self.refresh_details {
            process.name = String::from_utf8_lossy(stat.name).into_owned();
        }
        (self.arguments_address, self.is_kernel_thread) = (stat.arg_start, stat.is_kernel_thread);
        process.ppid = stat.parent_pid;
        process.state = char::from(stat.state);
        process.vsize = stat.virtual_memory;
        process.rss = stat.resident_pages.saturating_mul(units.page_size);
        process.num_threads = stat.threads;
        process.start_time = stat.start_ticks.saturating_mul(1000) / units.ticks_per_second.max(1);
        process.start_timestamp = units.to_unix_millis(process.start_time);
        [process.user_time, process.system_time] = stat.cpu_ticks;
        [process.child_user_time, process.child_system_time] = stat.child_cpu_ticks;
        if let Some(io) = &self.io {
            let text = io.read_record(buffer).unwrap_or_default();
            let count = |name| find_field(text, name).and_then(parse_number);
            match (count("read_bytes"), count("write_bytes")) {
                (Some(read), Some(written)) => {
                    self.io_with_children = [read, written];
                    process.read_bytes.get_or_insert(0);
                    process.write_bytes.get_or_insert(0);
                }
                _ => (process.read_bytes, process.write_bytes) = (None, None),
            }
        }
        Some(())
    }

    /// Returns the bytes read and written that were reported for this process and its exited children.
    pub(super) fn reported_io(&self) -> [u64; 2] {
        let own = [self.process.read_bytes, self.process.write_bytes];
        [0, 1].map(|index| {
            let sum = own[index].unwrap_or(0).saturating_add(self.children_io[index]);
            sum.max(self.io_with_children[index])
        })
    }

    /// Records the `reported_io` of an exited child.
    pub(super) fn add_children_io(&mut self, bytes: [u64; 2]) {
        self.children_io = [0, 1].map(|index| self.children_io[index].saturating_add(bytes[index]));
        self.has_new_children_io = true;
    }

    /// Subtracts the I/O of exited children from this process's I/O counters. The kernel adds that I/O to the
    /// parent, which would make shells and supervisors look like heavy writers.
    ///
    /// If the process has not reaped an exited child, its counters do not include that child's I/O. The
    /// subtracted amount is therefore limited to the observed increase of this process's counters. The rest
    /// is discarded only if the counters are known to be newer than the child's exit.
    pub(super) fn subtract_children_io(&mut self) {
        let may_be_stale = std::mem::take(&mut self.has_new_children_io) || self.is_in_exec;
        let reported = [&mut self.process.read_bytes, &mut self.process.write_bytes];
        for ((reported, total), children_io) in reported
            .into_iter()
            .zip(self.io_with_children)
            .zip(&mut self.children_io)
        {
            let Some(reported) = reported else { continue };
            let included = total.saturating_sub(*reported).min(*children_io);
            *reported = total - included;
            if !may_be_stale {
                *children_io = included;
            }
        }
    }

    /// Reads the rarely changing details (UID, GID, swap, cgroup) if they are due. Kernel threads are
    /// skipped.
    pub(super) fn read_details(
        &mut self,
        proc: &mut ProcfsReader,
        groups: &mut CgroupCollector,
        scan_number: u64,
        swap_in_use: bool,
    ) {
        let process = &mut self.process;
        if self.is_kernel_thread {
            return;
        }
        if (self.refresh_details || (swap_in_use && !self.is_unchanged))
            && let Ok(status) = proc.read(process.pid, "status")
        {
            let id = |name| find_field(status, name).and_then(|ids| parse_numbers(ids).next());
            let id = |name| id(name).and_then(|id| u32::try_from(id).ok()).unwrap_or(u32::MAX);
            (process.uid, process.gid) = (id("Uid"), id("Gid"));
            process.swap = size_field_bytes(status, "VmSwap").unwrap_or(0);
        }
        if !self.refresh_details {
            process
                .cgroup
                .iter()
                .for_each(|name| groups.mark_seen(name, None, scan_number));
            return;
        }
        if let Ok(text) = proc.read(process.pid, "cgroup") {
            let name = cgroups::cgroup_name(text);
            name.iter()
                .for_each(|name| groups.mark_seen(name, Some(text), scan_number));
            if name != process.cgroup {
                process.cgroup = name;
                self.slots = Default::default();
            }
        }
        if self.io.is_none() {
            self.io = proc.open_file(&format!("{}/io", process.pid)).ok();
        }
    }

    pub(super) fn record(&mut self, history: &mut MetricHistory) {
        let process = &self.process;
        let gauge = |value| Some(MetricValue::Integer(i64::try_from(value).unwrap_or(i64::MAX)));
        let counter = |value| Some(MetricValue::Counter(value));
        let is_user_process = !self.is_kernel_thread;
        let values = [
            ("system_time", counter(process.system_time)),
            (
                "user_time",
                counter(process.user_time).filter(|_| is_user_process),
            ),
            ("rss", gauge(process.rss).filter(|_| is_user_process)),
            ("vsize", gauge(process.vsize).filter(|_| is_user_process)),
            ("swap", gauge(process.swap).filter(|_| is_user_process)),
            (
                "num_threads",
                gauge(process.num_threads).filter(|_| is_user_process),
            ),
            ("read_bytes", process.read_bytes.and_then(counter)),
            ("write_bytes", process.write_bytes.and_then(counter)),
        ];
        for ((metric, value), slot) in values.into_iter().zip(&mut self.slots) {
            let Some(value) = value else { continue };
            let key = || {
                let pid = process.pid.to_string();
                let group = process.cgroup.as_deref().map(|name| ("cgroup", name));
                let pairs: Vec<_> = [("metric", metric), ("pid", &pid)]
                    .into_iter()
                    .chain(group)
                    .collect();
                TimeSeriesKey::new(&pairs)
            };
            history.record_cached(slot, key, value);
        }
    }
}
