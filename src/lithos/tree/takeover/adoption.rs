//! Finds containers that are already running, so that a new `lithos_tree` can adopt them.
//!
//! `lithos_tree` writes a record file for each container that it starts, and containers are normally
//! identified by these files. The file is missing if the previous `lithos_tree` died just after starting the
//! container. Such a container is identified by its command line. A process that cannot be adopted either way
//! is called a stray. It is reported and left running.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use sys::proc::{self, ProcfsReader};
use sys::{pidfd, poll};

use super::knots::{LithosKnotProcess, LithosKnotProcessRole, identify_knot};
use crate::instance::origin::ContainerConfigFingerprints;
use crate::instance::{ContainerInstanceName, InstanceNameSuffix};
use crate::knot::message::{ContainerExitStatus, INSTANCE, RunningContainerStatusRecord, START_FD};
use crate::tree::containers::records::{ContainerRecord, ContainerRecordStore};
use crate::tree::lifecycle::DiscoveredContainer;

/// Time to wait for containers that were still being set up when the previous `lithos_tree` died.
///
/// A process that takes longer to set up its container is killed. If it continued later, it would start a
/// duplicate of the container.
pub const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time to wait for a process to exit after it was killed for taking too long to set up a container.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of consecutive `/proc` scans that must return the same result before the result is trusted. A scan
/// can miss a process that is just being forked. Starting a container forks twice: once for `lithos_knot` and
/// once for the container's init process.
const REQUIRED_MATCHING_SCANS: u32 = 3;

/// Maximum interval between two scans of `/proc` while a container is being set up.
const MAX_SCAN_INTERVAL: Duration = Duration::from_millis(50);

/// A running container that `lithos_tree` adopts at startup.
#[derive(Debug)]
pub struct AdoptedContainer {
    /// The description of the container that is passed to the lifecycle state machine.
    pub container: DiscoveredContainer,
    /// Becomes readable when the container exits.
    pub pidfd: OwnedFd,
    /// Whether the container is a child of this process, which makes its exit status available.
    pub is_child: bool,
    /// Whether the container has a record file, which the supervisor writes after starting a container.
    pub has_record: bool,
    /// The fingerprints of the configuration files from which the container was started, as stored in the
    /// container's record file.
    pub origin: Option<ContainerConfigFingerprints>,
}

/// The result of scanning for running containers.
#[derive(Debug, Default)]
pub struct RunningContainerSearchResult {
    /// Running containers that can be adopted.
    pub adopted: Vec<AdoptedContainer>,
    /// The PID and container name of each `lithos_knot` process that uses this supervisor's master
    /// configuration file but cannot be adopted.
    pub strays: Vec<(i32, String)>,
    /// The name and JSON configuration of each container that is still being set up. Both strings are empty
    /// if the setup process is so new that its command line does not contain them yet.
    pub in_setup: Vec<(String, String)>,
    /// Names of the containers that are no longer running but whose record files still exist.
    pub stale: Vec<String>,
    /// Messages for the caller to log.
    pub log_messages: Vec<String>,
    /// The reason why the scan may have missed containers, such as a permission error.
    pub incomplete_reason: Option<String>,
}

/// Scans for running containers that were started with the master configuration file `master`.
///
/// When `lithos_tree` starts and adopts the containers, it passes [`SETUP_TIMEOUT`] as `setup_timeout` to
/// wait for unfinished container setups. Read-only callers pass `None` and do not wait, because a running
/// `lithos_tree` may start another container at any time.
pub fn scan_containers(
    records: &ContainerRecordStore,
    master: &Path,
    knot: &Path,
    setup_timeout: Option<Duration>,
) -> RunningContainerSearchResult {
    let mut result = RunningContainerSearchResult::default();
    let all = records.read_all();
    (result.log_messages, result.incomplete_reason) = (all.errors, all.permission_error);
    let boot = proc::boot_id();
    for record in all.records {
        match open_recorded_process(&record, &boot) {
            Some(pidfd) => result.adopted.push(AdoptedContainer {
                origin: record.origin,
                ..adopt(container_from_record(&record), pidfd, true)
            }),
            None => result.stale.push(record.name),
        }
    }
    let processes = match setup_timeout {
        Some(setup_timeout) => scan_after_setup(master, knot, setup_timeout, &mut result.log_messages),
        None => daemon_knots(master, knot),
    };
    add_unrecorded(&mut result, processes);
    for adopted_container in &mut result.adopted {
        adopted_container.container.ready = readiness(records, &adopted_container.container);
    }
    result
}

/// Returns the readiness that `container` has reported so far in its status file. On a full disk the file
/// is empty, and the container is assumed to be ready while it runs.
fn readiness(records: &ContainerRecordStore, container: &DiscoveredContainer) -> Option<bool> {
    let text = records.exit_text(&container.name).unwrap_or_default();
    if let Some(status) = RunningContainerStatusRecord::parse(&text) {
        return status.ready;
    }
    // The status is also missing if the container has exited since the scan found it. The exit status replaces
    // it first, and then `lithos_tree` removes the file.
    let has_exited = ContainerExitStatus::parse(&text).is_some_and(|exit| !exit.restarts);
    (!has_exited && proc::is_alive(container.pid)).then_some(true)
}

/// Opens a pidfd for the process in `record`. Returns `None` if that process has exited or its PID has been
/// reused.
fn open_recorded_process(record: &ContainerRecord, boot: &str) -> Option<OwnedFd> {
    let is_same_process = || {
        proc::start_time(record.pid) == Some(record.start_time)
            && proc::is_alive(record.pid)
            && (record.cgroup.is_empty() || proc::is_in_cgroup(record.pid, &record.cgroup))
    };
    if record.boot_id != boot || !is_same_process() {
        return None;
    }
    let fd = pidfd::open(record.pid).ok()?;
    // Verify the identity of the process again, because its PID may have been reused just before the pidfd
    // was opened.
    is_same_process().then_some(fd)
}

fn container_from_record(record: &ContainerRecord) -> DiscoveredContainer {
    DiscoveredContainer {
        name: record.name.clone(),
        pid: record.pid,
        json: record.instance.clone(),
        image: record.origin.and_then(|origin| origin.image),
        started: Some(record.started_at),
        counts: record.counts,
        ready: None,
        claims: record.claims.clone(),
    }
}

fn adopt(container: DiscoveredContainer, pidfd: OwnedFd, has_record: bool) -> AdoptedContainer {
    let is_child = proc::children(std::process::id() as i32).contains(&container.pid);
    AdoptedContainer {
        container,
        pidfd,
        is_child,
        has_record,
        origin: None,
    }
}

fn add_unrecorded(result: &mut RunningContainerSearchResult, processes: Vec<LithosKnotProcess>) {
    let mut names: BTreeSet<String> = result
        .adopted
        .iter()
        .map(|one| one.container.name.clone())
        .collect();
    let pids: BTreeSet<i32> = result.adopted.iter().map(|one| one.container.pid).collect();
    for process in processes {
        if process.role == LithosKnotProcessRole::Setup {
            result.in_setup.push((process.name, process.json));
            continue;
        }
        if pids.contains(&process.pid) {
            continue;
        }
        let pidfd = pidfd::open(process.pid)
            .ok()
            .filter(|_| !names.contains(&process.name));
        let Some(pidfd) = pidfd else {
            result.strays.push((process.pid, process.name));
            continue;
        };
        names.insert(process.name.clone());
        result.log_messages.push(format!(
            "found running container {} (pid {}) without a container record; it was identified \
                 from its process instead",
            process.name, process.pid
        ));
        let container = DiscoveredContainer {
            name: process.name,
            pid: process.pid,
            json: proc::env_var(process.pid, INSTANCE).unwrap_or(process.json),
            image: None,
            started: None,
            counts: Default::default(),
            ready: None,
            claims: None,
        };
        result.adopted.push(adopt(container, pidfd, false));
    }
}

/// Waits until no container is being set up, and then returns the running `lithos_knot` processes. A process
/// that is still setting up a container after `setup_timeout` is killed.
fn scan_after_setup(
    master: &Path,
    knot: &Path,
    setup_timeout: Duration,
    log_messages: &mut Vec<String>,
) -> Vec<LithosKnotProcess> {
    let deadline = Instant::now() + setup_timeout;
    let scan = || daemon_knots(master, knot);
    let processes = scan_until_stable(deadline, scan, |busy| wait_for_setup(busy, deadline));
    let stuck = processes
        .iter()
        .filter(|process| process.role == LithosKnotProcessRole::Setup);
    let killed: Vec<&LithosKnotProcess> = stuck.filter(|process| kill_stuck_setup(process, scan)).collect();
    if killed.is_empty() {
        return processes;
    }
    log_messages.extend(killed.iter().map(|LithosKnotProcess { name, pid, .. }| {
        format!(
            "{name} (pid {pid}) was killed because its setup took more than {setup_timeout:?}; check that \
             the file systems of its image and volumes respond"
        )
    }));
    // Scan `/proc` again, because a process that was killed during container setup may already have started
    // its container.
    scan()
}

/// Kills a `lithos_knot` process that is still setting up a container although the `lithos_tree` that started
/// it has exited. This is safe because the process runs no application code. Returns `false` if the process
/// was not killed.
fn kill_stuck_setup(stuck: &LithosKnotProcess, scan: impl Fn() -> Vec<LithosKnotProcess>) -> bool {
    let Ok(fd) = pidfd::open(stuck.pid) else {
        return false;
    };
    // A manually started `lithos_knot` is not killed, because its caller is waiting for it.
    let started_by_tree = proc::env_var(stuck.pid, START_FD).is_some() && scan().contains(stuck);
    let killed = started_by_tree && pidfd::send_signal(fd.as_fd(), libc::SIGKILL).is_ok();
    // A killed process that is blocked on disk I/O exits only when the I/O completes, but it runs no more
    // code in the meantime.
    killed && poll::wait(&[fd.as_fd()], Some(Instant::now() + KILL_TIMEOUT)).is_ok()
}

/// Calls `scan` until [`REQUIRED_MATCHING_SCANS`] consecutive calls return the same processes and no
/// container is being set up.
///
/// One scan of `/proc` can miss a container. After the directory is listed, a process can fork a child and
/// exit, and the child is then not in the listing.
///
/// The `wait` callback blocks until the next scan is due, and returns `false` at the deadline.
fn scan_until_stable(
    deadline: Instant,
    mut scan: impl FnMut() -> Vec<LithosKnotProcess>,
    mut wait: impl FnMut(&LithosKnotProcess) -> bool,
) -> Vec<LithosKnotProcess> {
    let mut previous = scan();
    let mut matching_scans = 1;
    loop {
        let busy = previous
            .iter()
            .find(|knot| knot.role == LithosKnotProcessRole::Setup);
        if busy.is_some_and(|knot| !wait(knot)) {
            return previous;
        }
        let current = scan();
        matching_scans = if busy.is_none() && current == previous {
            matching_scans + 1
        } else {
            1
        };
        if matching_scans == REQUIRED_MATCHING_SCANS || Instant::now() >= deadline {
            return current;
        }
        previous = current;
    }
}

/// Waits briefly for `knot`, a process that is setting up a container, to exit. Returns `false` once
/// `deadline` has passed.
///
/// An exited child is reaped later by the supervisor's event loop. Until then it is a zombie without a
/// command line, so scans of `/proc` ignore it.
fn wait_for_setup(knot: &LithosKnotProcess, deadline: Instant) -> bool {
    let next_scan = deadline.min(Instant::now() + MAX_SCAN_INTERVAL);
    match pidfd::open(knot.pid) {
        Ok(fd) => drop(poll::wait(&[fd.as_fd()], Some(next_scan))),
        // The process has exited or the kernel has no pidfd support, so fall back to polling.
        Err(_) => std::thread::sleep(Duration::from_millis(1)),
    }
    Instant::now() < deadline
}

/// Returns the PIDs of all processes in `/proc`, or an empty iterator if `/proc` cannot be read.
fn all_pids() -> impl Iterator<Item = i32> {
    let pids = ProcfsReader::open(Path::new("/proc")).and_then(|mut proc| proc.pids());
    let pids = pids.unwrap_or_default().into_iter();
    pids.filter_map(|pid| pid.try_into().ok())
}

/// Returns the `lithos_knot` processes of long-running services. Those of one-off commands started by
/// `lithos_cmd` are excluded.
fn daemon_knots(master: &Path, knot: &Path) -> Vec<LithosKnotProcess> {
    let all = all_pids().filter_map(|pid| identify_knot(pid, master, knot));
    all.filter(|process| command_pid(&process.name).is_none())
        .collect()
}

/// Extracts the PID of `lithos_cmd` from an instance name of the form `SANDBOX/cmd.COMMAND.PID`.
///
/// Returns `None` for daemon instances. For example, `SANDBOX/cmd.0` is a daemon named `cmd`.
pub fn command_pid(name: &str) -> Option<i32> {
    match ContainerInstanceName::parse(name)?.id {
        InstanceNameSuffix::Command(pid) => i32::try_from(pid).ok(),
        InstanceNameSuffix::Index(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lifecycle::RestartCounts;

    fn record(pid: i32, start_time: u64) -> ContainerRecord {
        ContainerRecord {
            name: "app/web.0".into(),
            instance: "{}".into(),
            master: "/m".into(),
            pid,
            start_time,
            boot_id: proc::boot_id(),
            cgroup: String::new(),
            started_at: sys::time::MonotonicTime::from_millis(3),
            counts: RestartCounts {
                rapid_exits: 4,
                ..RestartCounts::default()
            },
            origin: None,
            claims: None,
        }
    }

    fn knot(pid: i32, role: LithosKnotProcessRole) -> LithosKnotProcess {
        LithosKnotProcess {
            pid,
            name: format!("app/web.{pid}"),
            json: "{}".into(),
            role,
        }
    }

    #[test]
    fn finds_container_whose_setup_finished_during_scan() {
        let later = Instant::now() + SETUP_TIMEOUT;
        let old = knot(5, LithosKnotProcessRole::Init);
        // Simulate scans that miss a starting container: its `lithos_knot` exits before the scan reads it,
        // and its init process appears only after the scan has listed `/proc`.
        let mut scans = vec![vec![old.clone()]; 2];
        scans.extend(vec![vec![old.clone(), knot(9, LithosKnotProcessRole::Init)]; 3]);
        let mut scans = scans.into_iter();
        let found = scan_until_stable(later, || scans.next().unwrap(), |_| panic!("nobody sets up"));
        assert_eq!(found, [old.clone(), knot(9, LithosKnotProcessRole::Init)]);
        // The scan waits for a setup in progress and then finds the new container.
        let after = vec![old.clone(), knot(9, LithosKnotProcessRole::Init)];
        let mut scans = vec![
            vec![old.clone(), knot(8, LithosKnotProcessRole::Setup)],
            after.clone(),
            after.clone(),
            after.clone(),
        ]
        .into_iter();
        assert_eq!(
            scan_until_stable(later, || scans.next().unwrap(), |knot| knot.pid == 8),
            after
        );
        // If a container setup never finishes, the scan gives up at the deadline.
        let stuck = vec![knot(8, LithosKnotProcessRole::Setup)];
        assert_eq!(scan_until_stable(later, || stuck.clone(), |_| false), stuck);
        let mut number = 0;
        let ever_changing_scan = || {
            number += 1;
            vec![knot(number, LithosKnotProcessRole::Init)]
        };
        assert_eq!(
            scan_until_stable(Instant::now(), ever_changing_scan, |_| true),
            [knot(2, LithosKnotProcessRole::Init)]
        );
    }

    #[test]
    fn container_that_exits_during_the_scan_is_not_ready() {
        let t = sys::testing::TestTempDir::new();
        let records = ContainerRecordStore::new(&t.0);
        let without_status_file = |pid| readiness(&records, &container_from_record(&record(pid, 0)));
        assert_eq!(without_status_file(std::process::id() as i32), Some(true));
        assert_eq!(without_status_file(i32::MAX), None);
    }

    #[test]
    fn record_matches_only_its_own_process() {
        let t = sys::testing::TestTempDir::new();
        let records = ContainerRecordStore::new(&t.0);
        records.prepare("app/web.0").unwrap();
        let me = std::process::id() as i32;
        let start = proc::start_time(me).unwrap();
        let find = |record: &ContainerRecord| {
            records.write(record).unwrap();
            super::scan_containers(&records, &t.0.join("m"), &t.0.join("lithos_knot"), None)
        };
        let found = find(&record(me, start));
        assert_eq!(found.adopted.len(), 1);
        assert_eq!(
            (
                found.adopted[0].container.counts.rapid_exits,
                found.adopted[0].container.started
            ),
            (4, Some(sys::time::MonotonicTime::from_millis(3)))
        );
        let exit = t.0.join("knots/app/web.0.exit");
        let living = |ready| RunningContainerStatusRecord {
            kill_timeout: Duration::from_secs(5),
            ready,
            ..RunningContainerStatusRecord::default()
        };
        for (text, ready) in [
            (living(None).to_line(), None),
            (living(Some(false)).to_line(), Some(false)),
            (living(Some(true)).to_line(), Some(true)),
            (String::new(), Some(true)),
            (ContainerExitStatus::INIT_OOM_KILLED.to_line(), None),
        ] {
            std::fs::write(&exit, &text).unwrap();
            let found = find(&record(me, start));
            assert_eq!(found.adopted[0].container.ready, ready, "{text}");
        }
        for bad in [
            record(me, start + 1),
            record(i32::MAX, start),
            ContainerRecord {
                boot_id: "another".into(),
                ..record(me, start)
            },
            ContainerRecord {
                cgroup: "app:web.0.scope".into(),
                ..record(me, start)
            },
        ] {
            let found = find(&bad);
            assert!(
                found.adopted.is_empty() && found.stale == ["app/web.0"],
                "{bad:?}"
            );
        }
    }
}
