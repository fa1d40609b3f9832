//! All processes: what is new in each pass is read through descriptors that stay open, one system call a
//! file; what seldom changes is read again after an execve(2), while a process is young, and every 16th pass.
//!
//! Most processes sleep. `schedstat`, which costs the kernel least, tells whether the first thread had a turn:
//! if it is the only one and had none, everything is as it was, but for memory that the kernel took away. So
//! those asleep are read every fifth pass.
//!
//! Nothing that is read here needs the lock on the memory of a process; for the rest see `program`, and for another lock `exec`.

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

/// Passes in which everything about a new process is read.
const YOUNG: u64 = 3;
/// … and afterwards every so many passes.
const SLOW: u64 = 16;
/// Those asleep are read every so many passes.
const ASLEEP: u64 = 5;
/// Series begin with this pass of a process: short ones are in the numbers of their group.
const LASTING: u64 = 5;

/// What `all_processes.json` shows. Sizes in bytes, times in clock ticks.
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
    /// Milliseconds since the machine started.
    pub start_time: u64,
    /// Milliseconds since the epoch.
    pub start_timestamp: u64,
    pub user_time: u64,
    pub system_time: u64,
    pub child_user_time: u64,
    pub child_system_time: u64,
    /// Words end with a NUL.
    pub cmdline: String,
    /// From disks; `null` for processes of others, without the rights to see it.
    pub read_bytes: Option<u64>,
    /// To disks.
    pub write_bytes: Option<u64>,
    pub cgroup: Option<String>,
    /// Of one that is too young for series: what it has taken of a processor since it began, percent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub young_percent: Option<u64>,
}

/// Constants of the machine.
#[derive(Debug, Clone, Copy)]
pub struct Units {
    /// Clock ticks of a second.
    pub ticks: u64,
    /// Bytes of a page.
    pub page: u64,
    /// Start of the machine, seconds since the epoch.
    pub boot_time: u64,
}

impl Units {
    /// Milliseconds since the epoch of a time since the start of the machine.
    fn date(&self, since_start: u64) -> u64 {
        self.boot_time.saturating_mul(1000).saturating_add(since_start)
    }
}

/// Those of the C library; the time of the start is 0.
pub fn units() -> Units {
    let ask = |name| nix::unistd::sysconf(name).ok().flatten();
    let ask = |name, usual| ask(name).and_then(|n| u64::try_from(n).ok()).unwrap_or(usual);
    Units {
        ticks: ask(nix::unistd::SysconfVar::CLK_TCK, 100),
        page: ask(nix::unistd::SysconfVar::PAGE_SIZE, 4096),
        boot_time: 0,
    }
}

/// Whether `/proc` hides processes from users whom they do not belong to, by the text of `mountinfo`.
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

/// See the module.
pub struct Processes {
    units: Units,
    most: usize,
    /// Command lines are not kept: users may not see those of others here, and the agent answers all.
    is_hidden: bool,
    /// Processes beyond the limit in the last pass.
    pub unseen: usize,
    pub tracked: BTreeMap<u32, Tracked>,
    /// States of new ones that are in the middle of execve(2): they are only counted.
    unread: Vec<char>,
    pub missed: Missed,
    buffer: Vec<u8>,
}

impl Processes {
    /// The machine was started at another time than it seemed, since its clock was set: in a small one that happens when the network
    /// is there.
    pub fn set_boot_time(&mut self, seconds: u64) {
        self.units.boot_time = seconds;
        for tracked in self.tracked.values_mut() {
            tracked.process.start_timestamp = self.units.date(tracked.process.start_time);
        }
    }

    /// No process yet, and never more than `most`.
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

    /// Whether `/proc` hides processes now: it can be mounted anew at any time.
    pub fn hide(&mut self, is_hidden: bool) {
        if std::mem::replace(&mut self.is_hidden, is_hidden) != is_hidden {
            for tracked in self.tracked.values_mut() {
                tracked.process.cmdline.clear();
                tracked.has_run = true;
            }
        }
    }

    /// Reads all processes. `swaps`: there is memory on swap, so that it can change. Errors: `/proc` cannot
    /// be listed.
    pub fn read(&mut self, proc: &mut Proc, groups: &mut Groups, pass: u64, swaps: bool) -> io::Result<()> {
        let pids = proc.pids()?;
        let units = self.units;
        let buffer = &mut self.buffer;
        // Three descriptors are counted for each.
        let has_fourth = 4 * pids.len() <= 3 * self.most;
        // Also those that the list has missed: it is no picture of one moment.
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
            // A job and its shell end together, and cron gets the bytes of both.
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

    /// Reads those of `pids` that are new.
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

    /// Asks the helper about those that were read anew.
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

    /// Takes its command line from the helper, or why there is none. `None`: it has ended.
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

    /// Records how many there are, and the series of those that last.
    pub fn record(&mut self, history: &mut History) {
        let mut states: BTreeMap<char, i64> = BTreeMap::new();
        // Not `/proc/uptime`: lxcfs has the age of the container there, while processes count from the start of the machine.
        let uptime = monotonic::millis_with_sleep();
        self.missed.settle(uptime, self.units.ticks);
        for Tracked { process, passes, .. } in self.tracked.values_mut() {
            *states.entry(process.state).or_default() += 1;
            // The first rate needs two samples.
            let age = (*passes <= LASTING).then(|| uptime.saturating_sub(process.start_time));
            let used = (process.user_time + process.system_time) * 1000 / self.units.ticks.max(1);
            // It has no more processors than threads.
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
