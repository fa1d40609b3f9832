//! Reads the parent, name and CPU times of every process from `/proc` (see proc(5)).
//!
//! Memory usage is read only for processes in containers, and command lines only for `lithos_tree` and
//! `lithos_knot`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use crate::sys::monotonic;
use crate::sys::proc::{kilobytes, Proc, Stat};

/// The kernel process name (`comm`) of the node's supervisor.
pub const TREE: &str = "lithos_tree";
/// The kernel process name (`comm`) of the per-container supervisor.
pub const KNOT: &str = "lithos_knot";

/// A live process, as read from `/proc`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    /// The parent's PID.
    pub parent: u32,
    /// The kernel process name (`comm`), at most 15 bytes.
    pub name: String,
    /// The number of threads.
    pub threads: u64,
    /// The start time in clock ticks since boot.
    pub start: u64,
    /// CPU times in clock ticks: user, system, user time of reaped children, and system time of reaped
    /// children.
    pub times: [u64; 4],
    /// Resident memory in bytes. Always 0 for processes outside containers.
    pub rss: u64,
    /// Swapped-out memory in bytes. Always 0 for processes outside containers.
    pub swap: u64,
    /// The command-line arguments. Empty except for `lithos_tree` and `lithos_knot`.
    pub words: Vec<String>,
}

/// All processes on the host at one point in time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The live processes, keyed by PID.
    pub processes: BTreeMap<u32, Process>,
    /// The host's boot time as a Unix timestamp in seconds.
    pub boot: u64,
    /// The host's uptime in clock ticks.
    pub uptime: u64,
}

/// Takes a snapshot of the proc file system mounted at `path`.
///
/// Fails if the directory cannot be listed or if it hides the processes of other users.
pub fn scan(path: &Path) -> io::Result<Snapshot> {
    let mut proc = Proc::open(path)?;
    let mut snapshot = Snapshot {
        boot: proc.boot_time().unwrap_or_default(),
        // Avoid `/proc/uptime`: under lxcfs it reports the container's age, whereas process start times count
        // from the host's boot.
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

/// Reads command lines and memory usage. These reads are expensive, so they are limited to the processes that
/// need them.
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
            // Kernel threads have no memory fields.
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

/// Returns the ancestors of `pid`, nearest first. Stops at a cycle, which PID reuse during the scan can
/// cause.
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
