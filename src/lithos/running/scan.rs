//! Reads the parent, name and CPU times of every process from `/proc` (see proc(5)).
//!
//! Memory usage is read only for processes in containers, and command lines only for `lithos_tree` and
//! `lithos_knot`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use sys::monotonic;
use sys::proc::{ProcPidStatFields, ProcfsReader, size_field_bytes};

/// The kernel process name (`comm`) of the node's supervisor.
pub const TREE_PROCESS_NAME: &str = "lithos_tree";
/// The kernel process name (`comm`) of the per-container supervisor.
pub const KNOT_PROCESS_NAME: &str = "lithos_knot";

/// A live process, as read from `/proc`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScannedProcess {
    /// The parent's PID.
    pub parent: u32,
    pub process_group: u32,
    /// The kernel process name (`comm`), at most 15 bytes.
    pub name: String,
    /// The number of threads.
    pub threads: u64,
    /// The start time in clock ticks since boot.
    pub start: u64,
    /// CPU times in clock ticks: user, system, user time of reaped children, and system time of reaped
    /// children.
    pub cpu_times: [u64; 4],
    /// Resident memory in bytes. Always 0 for processes outside containers.
    pub rss: u64,
    /// Swapped-out memory in bytes. Always 0 for processes outside containers.
    pub swap: u64,
    /// The command-line arguments. Empty except for `lithos_tree` and `lithos_knot`.
    pub argv: Vec<String>,
}

/// All processes on the host at one point in time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessTableSnapshot {
    /// The live processes, keyed by PID.
    pub processes: BTreeMap<u32, ScannedProcess>,
    /// The host's boot time as a Unix timestamp in seconds.
    pub boot_time: u64,
    /// The host's uptime in clock ticks.
    pub uptime: u64,
}

/// Takes a snapshot of the proc file system mounted at `path`.
///
/// Fails if the directory cannot be listed or if it hides the processes of other users.
pub fn scan(path: &Path) -> io::Result<ProcessTableSnapshot> {
    let mut proc = ProcfsReader::open(path)?;
    let mut snapshot = ProcessTableSnapshot {
        boot_time: proc.boot_time().unwrap_or_default(),
        // Avoid `/proc/uptime`: under lxcfs it reports the container's age, whereas process start times count
        // from the host's boot.
        uptime: monotonic::boot_time_millis() * super::CLOCK_TICKS_PER_SECOND / 1000,
        ..ProcessTableSnapshot::default()
    };
    for pid in proc.pids()? {
        let stat = proc.read(pid, "stat").ok().and_then(ProcPidStatFields::parse);
        if let Some(stat) = stat.filter(ProcPidStatFields::is_alive) {
            snapshot.processes.insert(pid, ScannedProcess::new(&stat));
        }
    }
    if !snapshot.processes.contains_key(&1) {
        let text = "/proc hides other users' processes (hidepid, see proc(5)); run this command as root";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    read_details(&mut proc, &mut snapshot.processes);
    Ok(snapshot)
}

/// Reads command lines and memory usage. These reads are expensive, so they are limited to the processes that
/// need them.
fn read_details(proc: &mut ProcfsReader, processes: &mut BTreeMap<u32, ScannedProcess>) {
    let inside = container_pids(processes);
    for (pid, process) in processes.iter_mut() {
        if [TREE_PROCESS_NAME, KNOT_PROCESS_NAME].contains(&process.name.as_str()) {
            let line = proc.read(*pid, "cmdline").unwrap_or_default();
            let line = String::from_utf8_lossy(line);
            process.argv = line.split_terminator('\0').map(String::from).collect();
        }
        if inside.contains(pid) {
            let status = proc.read(*pid, "status").unwrap_or_default();
            // Kernel threads have no memory fields.
            process.rss = size_field_bytes(status, "VmRSS").unwrap_or_default();
            process.swap = size_field_bytes(status, "VmSwap").unwrap_or_default();
        }
    }
}

fn container_pids(processes: &BTreeMap<u32, ScannedProcess>) -> BTreeSet<u32> {
    let is_knot = |pid: &u32| processes.get(pid).is_some_and(|p| p.name == KNOT_PROCESS_NAME);
    let inside = |pid: &&u32| ancestors(processes, **pid).iter().any(is_knot);
    processes.keys().filter(inside).copied().collect()
}

/// Returns the ancestors of `pid`, nearest first. Stops at a cycle, which PID reuse during the scan can
/// cause.
fn ancestors(processes: &BTreeMap<u32, ScannedProcess>, pid: u32) -> Vec<u32> {
    let mut chain: Vec<u32> = Vec::new();
    let mut current = pid;
    while let Some(parent) = processes.get(&current).map(|p| p.parent) {
        if parent == 0 || parent == pid || chain.contains(&parent) {
            break;
        }
        chain.push(parent);
        current = parent;
    }
    chain
}

impl ScannedProcess {
    fn new(stat: &ProcPidStatFields<'_>) -> ScannedProcess {
        ScannedProcess {
            parent: stat.parent_pid,
            process_group: stat.process_group,
            name: String::from_utf8_lossy(stat.name).into_owned(),
            threads: stat.threads,
            start: stat.start_ticks,
            cpu_times: [
                stat.cpu_ticks[0],
                stat.cpu_ticks[1],
                stat.child_cpu_ticks[0],
                stat.child_cpu_ticks[1],
            ],
            ..ScannedProcess::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_ignores_virtualized_proc_uptime() {
        let t = sys::testing::TestTempDir::new();
        std::fs::write(t.0.join("uptime"), "0.01 0.01\n").unwrap();
        std::os::unix::fs::symlink("/proc/self", t.0.join("1")).unwrap();
        let snapshot = scan(&t.0).unwrap();
        assert!(snapshot.uptime >= snapshot.processes[&1].start);
    }

    #[test]
    fn ancestor_walk_stops_at_cycle() {
        let process = |parent| ScannedProcess {
            parent,
            ..ScannedProcess::default()
        };
        let processes = BTreeMap::from([(1, process(2)), (2, process(3)), (3, process(2))]);
        assert_eq!(ancestors(&processes, 1), [2, 3]);
    }

    #[test]
    fn fails_when_proc_hides_other_users_processes() {
        let t = sys::testing::TestTempDir::new();
        std::fs::write(t.0.join("stat"), "btime 5\n").unwrap();
        assert!(scan(&t.0).unwrap_err().to_string().contains("hidepid"));
    }

    #[test]
    fn scans_the_real_proc() {
        let snapshot = scan(Path::new("/proc")).unwrap();
        assert!(snapshot.processes.contains_key(&std::process::id()));
        assert!(snapshot.boot_time > 0 && snapshot.uptime > 0);
    }
}
