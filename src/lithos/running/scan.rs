//! Reading `/proc` (proc(5)): every process with its parent, name and times; memory and command line only
//! where lithos is concerned.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use crate::sys::monotonic;
use crate::sys::proc::{kilobytes, Proc, Stat};

/// Kernel names of the programs.
pub const TREE: &str = "lithos_tree";
/// Name of a knot.
pub const KNOT: &str = "lithos_knot";

/// A process that has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    /// PID of its parent.
    pub parent: u32,
    /// Name the kernel has for it, at most 15 bytes.
    pub name: String,
    /// Number of threads.
    pub threads: u64,
    /// When it started: clock ticks since boot.
    pub start: u64,
    /// Clock ticks spent: in programs, in the kernel, and both by children that it has waited for.
    pub times: [u64; 4],
    /// Resident memory, bytes; 0 outside of containers.
    pub rss: u64,
    /// Memory on swap, bytes; 0 outside of containers.
    pub swap: u64,
    /// Words of the command line; empty but for trees and knots.
    pub words: Vec<String>,
}

/// Everything that runs at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Processes by PID.
    pub processes: BTreeMap<u32, Process>,
    /// When the machine booted, Unix seconds.
    pub boot: u64,
    /// Seconds since then, in clock ticks.
    pub uptime: u64,
}

/// Reads a `/proc`.
///
/// Errors: it cannot be listed, or it hides processes of others.
pub fn scan(path: &Path) -> io::Result<Snapshot> {
    let mut proc = Proc::open(path)?;
    let mut snapshot = Snapshot {
        boot: proc.boot_time().unwrap_or_default(),
        // Not `/proc/uptime`: lxcfs has the age of the container there, while processes count from the start of the machine.
        uptime: monotonic::millis_with_sleep() * super::TICKS / 1000,
        ..Snapshot::default()
    };
    for pid in proc.pids()? {
        let stat = proc.read(pid, "stat").ok().and_then(Stat::parse);
        if let Some(stat) = stat.filter(Stat::is_alive) {
            snapshot.processes.insert(pid, Process::new(&stat));
        }
    }
    if !snapshot.processes.contains_key(&1) {
        let text = "/proc hides other users' processes (hidepid, see proc(5)); run this command as root";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    details(&mut proc, &mut snapshot.processes);
    Ok(snapshot)
}

/// Reads what costs more, only where it is shown.
fn details(proc: &mut Proc, processes: &mut BTreeMap<u32, Process>) {
    let inside = below_knots(processes);
    for (pid, process) in processes.iter_mut() {
        if [TREE, KNOT].contains(&process.name.as_str()) {
            let line = proc.read(*pid, "cmdline").unwrap_or_default();
            let line = String::from_utf8_lossy(line);
            process.words = line.split_terminator('\0').map(String::from).collect();
        }
        if inside.contains(pid) {
            let status = proc.read(*pid, "status").unwrap_or_default();
            // Missing for threads of the kernel.
            process.rss = kilobytes(status, "VmRSS").unwrap_or_default();
            process.swap = kilobytes(status, "VmSwap").unwrap_or_default();
        }
    }
}

fn below_knots(processes: &BTreeMap<u32, Process>) -> BTreeSet<u32> {
    let is_knot = |pid: &u32| processes.get(pid).is_some_and(|p| p.name == KNOT);
    let inside = |pid: &&u32| ancestors(processes, **pid).iter().any(is_knot);
    processes.keys().filter(inside).copied().collect()
}

/// Parents of a process up to the first, nearest first. Ends where PIDs that were used again make a circle.
fn ancestors(processes: &BTreeMap<u32, Process>, pid: u32) -> Vec<u32> {
    let mut found: Vec<u32> = Vec::new();
    let mut at = pid;
    while let Some(parent) = processes.get(&at).map(|p| p.parent) {
        if parent == 0 || parent == pid || found.contains(&parent) {
            break;
        }
        found.push(parent);
        at = parent;
    }
    found
}

impl Process {
    fn new(stat: &Stat<'_>) -> Process {
        Process {
            parent: stat.parent,
            name: String::from_utf8_lossy(stat.name).into_owned(),
            threads: stat.threads,
            start: stat.start,
            times: [
                stat.times[0],
                stat.times[1],
                stat.child_times[0],
                stat.child_times[1],
            ],
            ..Process::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_container_is_not_that_of_the_machine() {
        let t = crate::sys::fs::tests::Temp::new();
        std::fs::write(t.0.join("uptime"), "0.01 0.01\n").unwrap();
        std::os::unix::fs::symlink("/proc/self", t.0.join("1")).unwrap();
        let snapshot = scan(&t.0).unwrap();
        assert!(snapshot.uptime >= snapshot.processes[&1].start);
    }

    #[test]
    fn circles_end() {
        let process = |parent| Process {
            parent,
            ..Process::default()
        };
        let processes = BTreeMap::from([(1, process(2)), (2, process(3)), (3, process(2))]);
        assert_eq!(ancestors(&processes, 1), [2, 3]);
    }

    #[test]
    fn where_others_are_hidden_nobody_says_that_nothing_runs() {
        let t = crate::sys::fs::tests::Temp::new();
        std::fs::write(t.0.join("stat"), "btime 5\n").unwrap();
        assert!(scan(&t.0).unwrap_err().to_string().contains("hidepid"));
    }

    #[test]
    fn our_own_machine_can_be_read() {
        let snapshot = scan(Path::new("/proc")).unwrap();
        assert!(snapshot.processes.contains_key(&std::process::id()));
        assert!(snapshot.boot > 0 && snapshot.uptime > 0);
    }
}
