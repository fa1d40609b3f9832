//! Finds containers that are already running, so that a new `lithos_tree` can adopt them.
//!
//! Containers are identified by their records. A record is missing if the previous `lithos_tree` died between
//! starting a container and writing the record. Such a container is identified by its command line. A process
//! that cannot be adopted either way is a stray: it is reported and left running.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use super::knots::{knot_like, KnotLike, Role};
use crate::lithos::instance::origin::Origin;
use crate::lithos::instance::{InstanceName, Place};
use crate::lithos::knot::message::{INSTANCE, START_FD};
use crate::lithos::tree::containers::records::{Record, Records};
use crate::lithos::tree::lifecycle::Found;
use crate::sys::proc::{self, Proc};
use crate::sys::{pidfd, poll};

/// Time to wait for containers that were still being set up when the previous `lithos_tree` died.
///
/// A setup process that takes longer is killed, because it would create a duplicate instance if it resumed
/// later.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// Maximum time to wait for a killed setup process to exit.
const END: Duration = Duration::from_secs(1);

/// Number of consecutive `/proc` scans that must return the same result. A scan can miss a process that is
/// just being forked, and container startup has two such processes: `lithos_knot` and the container's init
/// process.
const AGREEING: u32 = 3;

/// Maximum interval between two scans while a container is being set up.
const PAUSE: Duration = Duration::from_millis(50);

/// A running container that `lithos_tree` adopts at startup.
#[derive(Debug)]
pub struct Adopted {
    /// The description of the container that is passed to the lifecycle state machine.
    pub found: Found,
    /// Becomes readable when the container exits.
    pub pidfd: OwnedFd,
    /// Whether the container is a child of this process, which makes its exit status available.
    pub ours: bool,
    /// Whether the container has a record on disk.
    pub recorded: bool,
    /// The origin of the container according to its record.
    pub origin: Option<Origin>,
}

/// The result of scanning for running containers.
#[derive(Debug, Default)]
pub struct Findings {
    /// Running containers that can be adopted.
    pub adopted: Vec<Adopted>,
    /// PID and name of each `lithos_knot` process that uses this master config but cannot be adopted.
    pub strays: Vec<(i32, String)>,
    /// Name and JSON configuration of each container that is still being set up. Both are empty while the
    /// process has no `lithos_knot` command line yet.
    pub made: Vec<(String, String)>,
    /// Names of the containers that have a record but are no longer running.
    pub stale: Vec<String>,
    /// Messages for the caller to log.
    pub remarks: Vec<String>,
    /// The reason why the scan may have missed containers, such as a permission error.
    pub hidden: Option<String>,
}

/// Scans for running containers that belong to the master config `master`.
///
/// A `lithos_tree` that adopts the containers passes [`SETUP_TIMEOUT`] as `setup_timeout`. Read-only callers
/// pass `None`, because a running `lithos_tree` may be setting up a container at any time.
pub fn find(records: &Records, master: &Path, knot: &Path, patience: Option<Duration>) -> Findings {
    let mut findings = Findings::default();
    let all = records.read_all();
    (findings.remarks, findings.hidden) = (all.wrong, all.hidden);
    let boot = proc::boot_id();
    for record in all.records {
        match verify(&record, &boot) {
            Some(pidfd) => findings.adopted.push(Adopted {
                origin: record.origin,
                ..adopted(found(&record), pidfd, true)
            }),
            None => findings.stale.push(record.name),
        }
    }
    let seen = match patience {
        Some(patience) => settled(master, knot, patience, &mut findings.remarks),
        None => knots(master, knot),
    };
    add_unrecorded(&mut findings, seen);
    for one in &mut findings.adopted {
        one.found.ready = readiness(records, &one.found.name);
    }
    findings
}

/// Returns the readiness that a container has reported so far. A container is assumed to be ready if its
/// `lithos_knot` version does not record readiness.
fn readiness(records: &Records, name: &str) -> Option<bool> {
    records.living(name).map_or(Some(true), |living| living.ready)
}

/// Opens a pidfd for the process in `record`. Returns `None` if that process has exited or its PID has been
/// reused.
fn verify(record: &Record, boot: &str) -> Option<OwnedFd> {
    let same = || {
        proc::start_time(record.pid) == Some(record.start_time)
            && proc::is_alive(record.pid)
            && (record.cgroup.is_empty() || proc::is_in_group(record.pid, &record.cgroup))
    };
    if record.boot_id != boot || !same() {
        return None;
    }
    let fd = pidfd::open(record.pid).ok()?;
    // Check again, because the PID may have been reused just before the pidfd was opened.
    same().then_some(fd)
}

fn found(record: &Record) -> Found {
    Found {
        name: record.name.clone(),
        pid: record.pid,
        json: record.instance.clone(),
        image: record.origin.and_then(|origin| origin.image),
        started: Some(record.started_at),
        ends: record.throttle.ends,
        ready: None,
        claims: record.claims.clone(),
    }
}

fn adopted(found: Found, pidfd: OwnedFd, recorded: bool) -> Adopted {
    let ours = proc::children(std::process::id() as i32).contains(&found.pid);
    Adopted {
        found,
        pidfd,
        ours,
        recorded,
        origin: None,
    }
}

fn add_unrecorded(findings: &mut Findings, seen: Vec<KnotLike>) {
    let mut names: BTreeSet<String> = findings
        .adopted
        .iter()
        .map(|one| one.found.name.clone())
        .collect();
    let pids: BTreeSet<i32> = findings.adopted.iter().map(|one| one.found.pid).collect();
    for like in seen {
        if like.role == Role::Setup {
            findings.made.push((like.name, like.json));
            continue;
        }
        if pids.contains(&like.pid) {
            continue;
        }
        let pidfd = pidfd::open(like.pid).ok().filter(|_| !names.contains(&like.name));
        let Some(pidfd) = pidfd else {
            findings.strays.push((like.pid, like.name));
            continue;
        };
        names.insert(like.name.clone());
        findings.remarks.push(format!(
            "found running container {} (pid {}) without a container record; it was identified \
                 from its process instead",
            like.name, like.pid
        ));
        let found = Found {
            name: like.name,
            pid: like.pid,
            json: proc::variable_of(like.pid, INSTANCE).unwrap_or(like.json),
            image: None,
            started: None,
            ends: 0,
            ready: None,
            claims: None,
        };
        findings.adopted.push(adopted(found, pidfd, false));
    }
}

/// Returns the `lithos_knot` processes after all container setups have finished. Setups that exceed
/// `setup_timeout` are killed.
fn settled(master: &Path, knot: &Path, patience: Duration, remarks: &mut Vec<String>) -> Vec<KnotLike> {
    let deadline = Instant::now() + patience;
    let look = || knots(master, knot);
    let seen = settle(deadline, look, |busy| wait(busy, deadline));
    let stuck = seen.iter().filter(|like| like.role == Role::Setup);
    let ended: Vec<&KnotLike> = stuck.filter(|like| end(like, look)).collect();
    if ended.is_empty() {
        return seen;
    }
    remarks.extend(ended.iter().map(|KnotLike { name, pid, .. }| {
        format!(
            "{name} (pid {pid}) was killed because its setup took more than {patience:?}; check that \
             the file systems of its image and volumes respond"
        )
    }));
    // Scan again, because a killed setup process may already have started its container.
    look()
}

/// Kills a `lithos_knot` that is setting up a container for a `lithos_tree` that has exited. No service code
/// runs in that process. Returns `false` if the process was not killed.
fn end(stuck: &KnotLike, look: impl Fn() -> Vec<KnotLike>) -> bool {
    let Ok(fd) = pidfd::open(stuck.pid) else {
        return false;
    };
    // A manually started `lithos_knot` is not killed, because its caller is waiting for it.
    let is_ours = proc::variable_of(stuck.pid, START_FD).is_some() && look().contains(stuck);
    let killed = is_ours && pidfd::send_signal(fd.as_fd(), libc::SIGKILL).is_ok();
    // A process that is blocked on disk I/O only exits when the I/O completes, but it runs no code until
    // then.
    killed && poll::wait(&[fd.as_fd()], Some(Instant::now() + END)).is_ok()
}

/// Scans until [`REQUIRED_MATCHING_SCANS`] consecutive scans match and no container is being set up.
///
/// One scan is not enough: between listing `/proc` and reading its entries, a process can exit after forking
/// a child that is not in the listing. `wait` blocks until the next scan is due, and returns `false` at the
/// deadline.
fn settle(
    deadline: Instant,
    mut look: impl FnMut() -> Vec<KnotLike>,
    mut wait: impl FnMut(&KnotLike) -> bool,
) -> Vec<KnotLike> {
    let mut seen = look();
    let mut agreed = 1;
    loop {
        let busy = seen.iter().find(|knot| knot.role == Role::Setup);
        if busy.is_some_and(|knot| !wait(knot)) {
            return seen;
        }
        let now = look();
        agreed = match busy.is_none() && now == seen {
            true => agreed + 1,
            false => 1,
        };
        if agreed == AGREEING || Instant::now() >= deadline {
            return now;
        }
        seen = now;
    }
}

/// Waits briefly for a setup process to exit. Returns `false` once `deadline` has passed.
///
/// An exited child is reaped later by the main loop. Until then it is a zombie without a command line, so
/// scans ignore it.
fn wait(knot: &KnotLike, deadline: Instant) -> bool {
    let soon = deadline.min(Instant::now() + PAUSE);
    match pidfd::open(knot.pid) {
        Ok(fd) => drop(poll::wait(&[fd.as_fd()], Some(soon))),
        // The process has exited or the kernel has no pidfd support, so fall back to polling.
        Err(_) => std::thread::sleep(Duration::from_millis(1)),
    }
    Instant::now() < deadline
}

/// Returns all PIDs, or none if `/proc` cannot be read.
fn all_pids() -> impl Iterator<Item = i32> {
    let pids = Proc::open(Path::new("/proc")).and_then(|mut proc| proc.pids());
    let pids = pids.unwrap_or_default().into_iter();
    pids.filter_map(|pid| pid.try_into().ok())
}

/// Returns the `lithos_knot` processes of daemons, excluding those started by `lithos_cmd`.
fn knots(master: &Path, knot: &Path) -> Vec<KnotLike> {
    let all = all_pids().filter_map(|pid| knot_like(pid, master, knot));
    all.filter(|like| command_pid(&like.name).is_none()).collect()
}

/// Extracts the PID of `lithos_cmd` from an instance name of the form `SANDBOX/cmd.COMMAND.PID`.
///
/// Returns `None` for daemon instances. For example, `SANDBOX/cmd.0` is a daemon named `cmd`.
pub fn command_pid(name: &str) -> Option<i32> {
    match InstanceName::parse(name)?.place {
        Place::Command(pid) => i32::try_from(pid).ok(),
        Place::Index(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::knot::message::Living;
    use crate::lithos::tree::containers::records::Throttle;

    fn record(pid: i32, start_time: u64) -> Record {
        Record {
            name: "app/web.0".into(),
            instance: "{}".into(),
            master: "/m".into(),
            pid,
            start_time,
            boot_id: proc::boot_id(),
            cgroup: String::new(),
            started_at: 3,
            throttle: Throttle { ends: 4 },
            origin: None,
            claims: None,
        }
    }

    fn knot(pid: i32, role: Role) -> KnotLike {
        KnotLike {
            pid,
            name: format!("app/web.{pid}"),
            json: "{}".into(),
            role,
        }
    }

    #[test]
    fn a_container_whose_set_up_ended_during_the_look_is_found() {
        let later = Instant::now() + PATIENCE;
        let old = knot(5, Role::Init);
        // `lithos_knot` was listed but exited before it was read, and the container started after the
        // listing.
        let mut looks = vec![vec![old.clone()]; 2];
        looks.extend(vec![vec![old.clone(), knot(9, Role::Init)]; 3]);
        let mut looks = looks.into_iter();
        let found = settle(later, || looks.next().unwrap(), |_| panic!("nobody sets up"));
        assert_eq!(found, [old.clone(), knot(9, Role::Init)]);
        // The scan waits for a setup in progress and then finds the new container.
        let after = vec![old.clone(), knot(9, Role::Init)];
        let mut looks = vec![
            vec![old.clone(), knot(8, Role::Setup)],
            after.clone(),
            after.clone(),
            after.clone(),
        ]
        .into_iter();
        assert_eq!(
            settle(later, || looks.next().unwrap(), |knot| knot.pid == 8),
            after
        );
        // The scan stops at the deadline.
        let stuck = vec![knot(8, Role::Setup)];
        assert_eq!(settle(later, || stuck.clone(), |_| false), stuck);
        let mut number = 0;
        let restless = || {
            number += 1;
            vec![knot(number, Role::Init)]
        };
        assert_eq!(settle(Instant::now(), restless, |_| true), [knot(2, Role::Init)]);
    }

    #[test]
    fn a_record_counts_only_for_the_process_it_is_about() {
        let t = crate::sys::fs::tests::Temp::new();
        let records = Records::new(&t.0);
        records.prepare("app/web.0").unwrap();
        let me = std::process::id() as i32;
        let start = proc::start_time(me).unwrap();
        let find = |record: &Record| {
            records.write(record).unwrap();
            super::find(&records, &t.0.join("m"), &t.0.join("lithos_knot"), None)
        };
        let found = find(&record(me, start));
        assert_eq!(found.adopted.len(), 1);
        assert_eq!(
            (found.adopted[0].found.ends, found.adopted[0].found.started),
            (4, Some(3))
        );
        let exit = t.0.join("knots/app/web.0.exit");
        let living = |ready| Living {
            kill_timeout: 5000,
            stops_until: None,
            logs: None,
            earlier_oom_kills: None,
            ready,
        };
        for (text, ready) in [
            (living(None).to_line(), None),
            (living(Some(false)).to_line(), Some(false)),
            (living(Some(true)).to_line(), Some(true)),
            (String::new(), Some(true)),
        ] {
            std::fs::write(&exit, &text).unwrap();
            let found = find(&record(me, start));
            assert_eq!(found.adopted[0].found.ready, ready, "{text}");
        }
        for bad in [
            record(me, start + 1),
            record(i32::MAX, start),
            Record {
                boot_id: "another".into(),
                ..record(me, start)
            },
            Record {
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
