//! Tracks all processes. Values that change on every scan are read through descriptors that stay open, with
//! one system call per file. Values that rarely change are reread after an execve(2), while a process is new,
//! and on every 16th scan.
//!
//! Most processes sleep. `schedstat` is the cheapest file for the kernel to produce, and shows whether the
//! main thread was scheduled. If a single-threaded process was not scheduled, nothing has changed except for
//! memory that the kernel reclaimed. Sleeping processes are therefore read only on every fifth scan.
//!
//! Nothing read here needs the memory map lock of a process. See `command_line` for the reads that do, and
//! `exec` for a second lock.

mod ended;
mod exec;
#[cfg(test)]
mod tests;
mod tracked;

use std::collections::BTreeMap;
use std::io;

pub use ended::Ended;
use ended::Missed;
use serde_derive::Serialize;
pub use tracked::Tracked;

use super::groups::Groups;
use super::helper::{longer_pause, Helper, Question};
use super::program::Program;
use crate::cantal::history::History;
use crate::metrics::values::Value;
use crate::sys::monotonic;
use crate::sys::proc::Proc;

/// Number of initial scans in which all details of a new process are read.
const YOUNG: u64 = 3;
/// Number of scans between two reads of the rarely changing details of a process.
const SLOW: u64 = 16;
/// Number of scans between two reads of a sleeping process.
const ASLEEP: u64 = 5;
/// Number of scans that a process must survive before it gets its own series. Short-lived processes only
/// appear in the metrics of their cgroup.
const LASTING: u64 = 5;

/// One process as listed in `all_processes.json`. Sizes are in bytes and CPU times in clock ticks.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Process {
    pub pid: u32,
    pub ppid: u32,
    pub uid: u32,
    pub gid: u32,
    pub name: String,
    pub state: char,
    pub vsize: u64,
    pub rss: u64,
    pub swap: u64,
    pub num_threads: u64,
    /// Start time in milliseconds since boot.
    pub start_time: u64,
    /// Start time in milliseconds since the Unix epoch.
    pub start_timestamp: u64,
    pub user_time: u64,
    pub system_time: u64,
    pub child_user_time: u64,
    pub child_system_time: u64,
    /// Command line, with each argument terminated by a NUL.
    pub cmdline: String,
    /// Bytes read from storage, or `null` if the agent lacks permission to inspect the process.
    pub read_bytes: Option<u64>,
    /// Bytes written to storage.
    pub write_bytes: Option<u64>,
    pub cgroup: Option<String>,
    /// Average CPU usage since the process started, in percent. Only set while the process is too new to have
    /// its own series.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub young_percent: Option<u64>,
}

/// System constants needed to convert the values in `/proc/PID/stat`.
#[derive(Debug, Clone, Copy)]
pub struct Units {
    pub ticks: u64,
    /// Page size in bytes.
    pub page: u64,
    /// Boot time in seconds since the Unix epoch.
    pub boot_time: u64,
}

impl Units {
    /// Converts milliseconds since boot to milliseconds since the Unix epoch.
    fn date(&self, since_start: u64) -> u64 {
        self.boot_time.saturating_mul(1000).saturating_add(since_start)
    }
}

/// Returns the clock tick rate and page size from sysconf(3). `boot_time` is set to 0.
pub fn units() -> Units {
    let ask = |name| nix::unistd::sysconf(name).ok().flatten();
    let ask = |name, usual| ask(name).and_then(|n| u64::try_from(n).ok()).unwrap_or(usual);
    Units {
        ticks: ask(nix::unistd::SysconfVar::CLK_TCK, 100),
        page: ask(nix::unistd::SysconfVar::PAGE_SIZE, 4096),
        boot_time: 0,
    }
}

/// Returns `true` if `mountinfo` shows that `/proc` is mounted with `hidepid`, which hides the processes of
/// other users.
pub fn are_hidden(mountinfo: &[u8]) -> bool {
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
pub struct Processes {
    units: Units,
    most: usize,
    /// Whether `/proc` uses `hidepid`. Command lines are not stored then, because the agent's API would
    /// reveal them to all users.
    is_hidden: bool,
    /// Number of processes that exceeded `max_processes` in the last scan.
    pub unseen: usize,
    pub tracked: BTreeMap<u32, Tracked>,
    /// States of new processes that are inside execve(2). They are counted but not read.
    unread: Vec<char>,
    pub missed: Missed,
    buffer: Vec<u8>,
}

impl Processes {
    /// Updates the boot time and all process start timestamps after the system clock was set. On small
    /// devices, this happens when the network comes up.
    pub fn set_boot_time(&mut self, seconds: u64) {
        self.units.boot_time = seconds;
        for tracked in self.tracked.values_mut() {
            tracked.process.start_timestamp = self.units.date(tracked.process.start_time);
        }
    }

    /// Creates a collector that tracks at most `max_processes` processes.
    pub fn new(units: Units, most: usize) -> Processes {
        Processes {
            units,
            most: most.max(100),
            is_hidden: false,
            unseen: 0,
            tracked: BTreeMap::new(),
            unread: Vec::new(),
            missed: Missed::default(),
            buffer: Vec::new(),
        }
    }

    /// Sets whether `/proc` uses `hidepid`, which a remount can change at any time.
    pub fn hide(&mut self, is_hidden: bool) {
        if std::mem::replace(&mut self.is_hidden, is_hidden) != is_hidden {
            for tracked in self.tracked.values_mut() {
                tracked.process.cmdline.clear();
                tracked.has_run = true;
            }
        }
    }

    /// Reads all processes. If `swap_in_use` is `true`, their swap usage is refreshed too. Fails if `/proc`
    /// cannot be listed.
    pub fn read(&mut self, proc: &mut Proc, groups: &mut Groups, pass: u64, swaps: bool) -> io::Result<()> {
        let pids = proc.pids()?;
        let units = self.units;
        let buffer = &mut self.buffer;
        // The limit budgets three descriptors per process. Use a fourth only if there are enough to spare.
        let has_fourth = 4 * pids.len() <= 3 * self.most;
        // Check every tracked process, even those missing from `pids`, because listing `/proc` is not atomic.
        let (mut gone, missed) = (BTreeMap::new(), &mut self.missed);
        self.tracked.retain(|pid, tracked| {
            let is_due = (pass + u64::from(*pid)) % ASLEEP == 0;
            let has_slept = tracked.has_slept(buffer);
            tracked.has_run |= !has_slept;
            tracked.look_for_exec(proc, has_slept, has_fourth, buffer);
            tracked.is_same = tracked.is_in_exec || (has_slept && !is_due);
            let before = ended::of_children(&tracked.process);
            let lives = tracked.is_same || tracked.read(buffer, units).is_some();
            if lives {
                missed.lives(&tracked.process, before);
            } else {
                missed.ends(&tracked.process);
                gone.insert(*pid, (tracked.process.ppid, tracked.with_children));
            }
            lives
        });
        for &(parent, bytes) in gone.values() {
            // Credit the nearest surviving ancestor. For example, a job and its shell exit together, and cron
            // inherits the I/O of both.
            let above = std::iter::successors(Some(parent), |pid| Some(gone.get(pid)?.0));
            let parent = above.take(gone.len() + 1).last().unwrap_or(parent);
            let sums = self
                .tracked
                .get_mut(&parent)
                .into_iter()
                .flat_map(|parent| &mut parent.of_children);
            sums.zip(bytes)
                .for_each(|(sum, bytes)| *sum = sum.saturating_add(bytes));
        }
        self.begin(proc, pids);
        for (pid, tracked) in &mut self.tracked {
            tracked.passes += 1;
            let is_turn = (pass + u64::from(*pid)) % SLOW == 0;
            tracked.is_fresh &= !tracked.is_same;
            tracked.is_fresh |= tracked.passes <= YOUNG || is_turn;
            tracked.settle_bytes();
            tracked.details(proc, groups, pass, swaps);
        }
        Ok(())
    }

    /// Starts tracking the processes in `pids` that are new.
    fn begin(&mut self, proc: &mut Proc, pids: Vec<u32>) {
        self.unseen = 0;
        self.unread.clear();
        for pid in pids {
            if self.tracked.contains_key(&pid) {
                continue;
            }
            if self.tracked.len() >= self.most {
                self.unseen += 1;
                continue;
            }
            let Some(mut new) = Tracked::open(proc, pid) else {
                continue;
            };
            if new.sizes.is_in_exec(proc, pid, false, &mut self.buffer) {
                self.unread.extend(exec::state(proc, pid));
            } else if new.read(&mut self.buffer, self.units).is_some() {
                self.missed.begins(&new.process);
                self.tracked.insert(pid, new);
            }
        }
    }

    /// Requests the command line and environment from the helper process for all processes whose details were
    /// just refreshed.
    pub fn ask(&mut self, helper: &mut Helper) {
        for tracked in self.tracked.values_mut().filter(|one| !one.is_kernel) {
            let (pause, until) = tracked.silence;
            let is_due = match pause {
                0 => tracked.is_fresh && tracked.has_run,
                _ => tracked.passes >= until,
            };
            if is_due && !tracked.is_asked && !tracked.is_in_exec {
                (tracked.is_asked, tracked.has_run) = (true, false);
                let Process {
                    pid,
                    start_time,
                    state,
                    ..
                } = tracked.process;
                helper.ask(
                    Question::Program(Program { pid, start_time }),
                    pause > 0 || state == 'D',
                );
            }
        }
    }

    /// Stores the command line returned by the helper process, or backs off after an error. Returns `None` if
    /// the process has exited.
    pub fn take(&mut self, program: Program, line: Result<&[u8], &io::Error>) -> Option<&Process> {
        let tracked = self.tracked.get_mut(&program.pid);
        let tracked = tracked.filter(|one| one.process.start_time == program.start_time)?;
        let pause = match line {
            Err(e) if e.kind() != io::ErrorKind::NotFound => longer_pause(tracked.silence.0),
            _ => 0,
        };
        (tracked.is_asked, tracked.silence) = (false, (pause, tracked.passes + pause));
        if let Some(line) = line.ok().filter(|_| !self.is_hidden) {
            tracked.process.cmdline = String::from_utf8_lossy(line).into_owned();
        }
        Some(&tracked.process)
    }

    /// Records the process counts by state, and the series of all long-lived processes.
    pub fn record(&mut self, history: &mut History) {
        let mut states: BTreeMap<char, i64> = BTreeMap::new();
        // Avoid `/proc/uptime`. Under lxcfs it shows the age of the container, but process start times are
        // relative to the boot of the host.
        let uptime = monotonic::millis_with_sleep();
        self.missed.settle(uptime, self.units.ticks);
        for Tracked { process, passes, .. } in self.tracked.values_mut() {
            *states.entry(process.state).or_default() += 1;
            // Provide a fallback until the process has the two samples needed for a rate.
            let age = (*passes <= LASTING).then(|| uptime.saturating_sub(process.start_time));
            let used = (process.user_time + process.system_time) * 1000 / self.units.ticks.max(1);
            // A process cannot use more CPUs than it has threads.
            process.young_percent = age.map(|age| (100 * used / age.max(1)).min(100 * process.num_threads));
        }
        for state in &self.unread {
            *states.entry(*state).or_default() += 1;
        }
        history.record(
            &[("metric", "processes.count")],
            Value::Integer(states.values().sum()),
        );
        for (state, count) in states {
            history.record(
                &[("kind", &*state.to_string()), ("metric", "processes.state")],
                Value::Integer(count),
            );
        }
        for tracked in self
            .tracked
            .values_mut()
            .filter(|tracked| tracked.passes >= LASTING)
        {
            tracked.record(history);
        }
    }
}
