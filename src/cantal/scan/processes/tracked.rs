//! The per-process state of the collector: open `/proc/PID` files and the values read from them.

use super::exec::Sizes;
use super::{Process, Units};
use crate::cantal::history::{History, Key, Slot};
use crate::cantal::scan::groups::{self, Groups};
use crate::metrics::values::Value;
use crate::sys::proc::{field, kilobytes, number, numbers, Kept, Proc, Stat};

/// A process that was active in `.0` consecutive checks is assumed to stay active. It is checked again every
/// `.1` scans.
const AWAKE: (u64, u64) = (3, 32);

/// A process that the agent monitors, with its open `/proc/PID` files and its polling state.
pub struct Tracked {
    pub process: Process,
    /// The open `schedstat` file, or `None` if the kernel has no scheduler statistics.
    turns: Option<Kept>,
    /// Contents of `schedstat` when the process was last read.
    last_turn: Vec<u8>,
    /// Number of scans since the process was last found sleeping.
    awake: u64,
    pub(super) sizes: Sizes,
    /// Whether the process is inside execve(2), where reading its files may block.
    pub(super) is_in_exec: bool,
    stat: Kept,
    io: Option<Kept>,
    /// Bytes read and written as the kernel reports them, including the I/O of reaped children.
    pub(super) with_children: [u64; 2],
    /// The part of `io_with_children` that was already reported for the children themselves.
    pub(super) of_children: [u64; 2],
    pub(super) is_kernel: bool,
    /// Address of the argument area. A change indicates an execve(2).
    arguments: u64,
    /// Number of scans in which the process was seen.
    pub passes: u64,
    /// Whether reading the process was skipped in this scan, usually because it is sleeping.
    pub(super) is_same: bool,
    /// Whether the rarely changing details are reread in this scan.
    pub(super) is_fresh: bool,
    /// Whether the process has run since its command line was last requested, so that the command line may
    /// have changed.
    pub(super) has_run: bool,
    /// Whether a request to the helper process is outstanding.
    pub(super) is_asked: bool,
    /// After a failed helper request: the backoff in scans, and the value of `scan_count` at which to retry.
    pub(super) silence: (u64, u64),
    slots: [Slot; 8],
}

impl Tracked {
    pub(super) fn open(proc: &Proc, pid: u32) -> Option<Tracked> {
        Some(Tracked {
            process: Process {
                pid,
                ..Process::default()
            },
            turns: proc.keep(&format!("{pid}/schedstat")).ok(),
            last_turn: Vec::new(),
            awake: 0,
            sizes: Sizes::default(),
            is_in_exec: false,
            stat: proc.keep(&format!("{pid}/stat")).ok()?,
            io: None,
            with_children: [0; 2],
            of_children: [0; 2],
            is_kernel: false,
            arguments: 0,
            passes: 0,
            is_same: false,
            is_fresh: true,
            has_run: true,
            is_asked: false,
            silence: (0, 0),
            slots: Default::default(),
        })
    }

    /// Returns `true` if the process has not been scheduled since the last check.
    pub(super) fn has_slept(&mut self, buffer: &mut Vec<u8>) -> bool {
        // `schedstat` covers only the main thread.
        let may_sleep = self.process.num_threads <= 1 && self.awake % AWAKE.1 < AWAKE.0;
        self.awake += 1;
        let turns = self.turns.as_ref().filter(|_| may_sleep);
        let turns = turns.and_then(|turns| turns.record(buffer).ok());
        // A kernel that does not collect scheduler statistics reports all zeros, which is impossible for a
        // real process.
        let Some(turns) = turns.filter(|turns| !turns.starts_with(b"0 0 0")) else {
            return false;
        };
        let has_slept = self.process.num_threads == 1 && turns == self.last_turn;
        if has_slept {
            self.awake = 0;
        } else {
            self.last_turn.clear();
            self.last_turn.extend(turns);
        }
        has_slept
    }

    /// Updates `is_in_exec`. The check is skipped for a process that has slept, because its state cannot have
    /// changed.
    pub(super) fn look_for_exec(
        &mut self,
        proc: &Proc,
        has_slept: bool,
        may_keep: bool,
        buffer: &mut Vec<u8>,
    ) {
        if has_slept || self.is_kernel {
            self.sizes = Sizes::default();
        } else {
            self.is_in_exec = self.sizes.is_in_exec(proc, self.process.pid, may_keep, buffer);
        }
    }

    /// Reads the frequently changing values from `stat` and `io`. Returns `None` if the process has exited.
    pub(super) fn read(&mut self, buffer: &mut Vec<u8>, units: Units) -> Option<()> {
        let stat = Stat::parse(self.stat.record(buffer).ok()?)?;
        let process = &mut self.process;
        self.is_fresh = stat.arguments != self.arguments || stat.name != process.name.as_bytes();
        if self.is_fresh {
            process.name = String::from_utf8_lossy(stat.name).into_owned();
        }
        (self.arguments, self.is_kernel) = (stat.arguments, stat.is_kernel);
        process.ppid = stat.parent;
        process.state = char::from(stat.state);
        process.vsize = stat.virtual_memory;
        process.rss = stat.resident.saturating_mul(units.page);
        process.num_threads = stat.threads;
        process.start_time = stat.start.saturating_mul(1000) / units.ticks.max(1);
        process.start_timestamp = units.date(process.start_time);
        [process.user_time, process.system_time] = stat.times;
        [process.child_user_time, process.child_system_time] = stat.child_times;
        if let Some(io) = &self.io {
            let text = io.record(buffer).unwrap_or_default();
            let count = |name| field(text, name).and_then(number);
            match (count("read_bytes"), count("write_bytes")) {
                (Some(read), Some(written)) => {
                    self.with_children = [read, written];
                    process.read_bytes.get_or_insert(0);
                    process.write_bytes.get_or_insert(0);
                }
                _ => (process.read_bytes, process.write_bytes) = (None, None),
            }
        }
        Some(())
    }

    /// Subtracts the I/O of exited children. The kernel adds it to the parent, which would make shells and
    /// supervisors look like heavy writers.
    ///
    /// A parent that does not reap its children inherits nothing, so at most the observed increase is
    /// subtracted.
    pub(super) fn settle_bytes(&mut self) {
        let shown = [&mut self.process.read_bytes, &mut self.process.write_bytes];
        for ((shown, all), of_children) in shown
            .into_iter()
            .zip(self.with_children)
            .zip(&mut self.of_children)
        {
            let Some(shown) = shown else { continue };
            *of_children = all.saturating_sub(*shown).min(*of_children);
            *shown = all - *of_children;
        }
    }

    /// Reads the rarely changing details (UID, GID, swap, cgroup) if they are due. Kernel threads are
    /// skipped.
    pub(super) fn details(&mut self, proc: &mut Proc, groups: &mut Groups, pass: u64, swaps: bool) {
        let process = &mut self.process;
        if self.is_kernel {
            return;
        }
        if self.is_fresh || (swaps && !self.is_same) {
            if let Ok(status) = proc.read(process.pid, "status") {
                let id = |name| field(status, name).and_then(|ids| numbers(ids).next());
                let id = |name| id(name).and_then(|id| u32::try_from(id).ok()).unwrap_or(u32::MAX);
                (process.uid, process.gid) = (id("Uid"), id("Gid"));
                process.swap = kilobytes(status, "VmSwap").unwrap_or(0);
            }
        }
        if !self.is_fresh {
            process
                .cgroup
                .iter()
                .for_each(|name| groups.see(name, None, pass));
            return;
        }
        if let Ok(text) = proc.read(process.pid, "cgroup") {
            let name = groups::name(text);
            name.iter().for_each(|name| groups.see(name, Some(text), pass));
            if name != process.cgroup {
                process.cgroup = name;
                self.slots = Default::default();
            }
        }
        if self.io.is_none() {
            self.io = proc.keep(&format!("{}/io", process.pid)).ok();
        }
    }

    pub(super) fn record(&mut self, history: &mut History) {
        let process = &self.process;
        let level = |value| Some(Value::Integer(i64::try_from(value).unwrap_or(i64::MAX)));
        let count = |value| Some(Value::Counter(value));
        let is_program = !self.is_kernel;
        let values = [
            ("system_time", count(process.system_time)),
            ("user_time", count(process.user_time).filter(|_| is_program)),
            ("rss", level(process.rss).filter(|_| is_program)),
            ("vsize", level(process.vsize).filter(|_| is_program)),
            ("swap", level(process.swap).filter(|_| is_program)),
            ("num_threads", level(process.num_threads).filter(|_| is_program)),
            ("read_bytes", process.read_bytes.and_then(count)),
            ("write_bytes", process.write_bytes.and_then(count)),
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
                Key::new(&pairs)
            };
            history.record_at(slot, key, value);
        }
    }
}
