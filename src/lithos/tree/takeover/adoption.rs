//! Finding containers that run already: by their records, and by their command lines where a record is
//! missing since the former tree died between the start and the record. What fits neither is a stray,
//! reported and left alone.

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

/// How long containers may take that were being set up when the former tree died. What takes longer is ended:
/// it would be a second one of its name whenever it goes on.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// How long that end may take.
const END: Duration = Duration::from_secs(1);

/// Looks that have to agree: each may miss one of those that make the next, which are the knot and the
/// container.
const AGREEING: u32 = 3;

/// Longest pause between two looks at one that sets up.
const PAUSE: Duration = Duration::from_millis(50);

/// One that is taken over.
#[derive(Debug)]
pub struct Adopted {
    /// For the machine.
    pub found: Found,
    /// Readable when it has ended.
    pub pidfd: OwnedFd,
    /// It is our child: its end comes with a status.
    pub ours: bool,
    /// It has a record.
    pub recorded: bool,
    /// What it was started from, by its record.
    pub origin: Option<Origin>,
}

/// What was found.
#[derive(Debug, Default)]
pub struct Findings {
    /// Taken over.
    pub adopted: Vec<Adopted>,
    /// Knots of this master file that cannot be: pid and name.
    pub strays: Vec<(i32, String)>,
    /// Those that are being set up: name and configuration, or for a moment neither.
    pub made: Vec<(String, String)>,
    /// Records of what runs no more, by name.
    pub stale: Vec<String>,
    /// Lines for the log.
    pub remarks: Vec<String>,
    /// Why there may be more containers than can be seen.
    pub hidden: Option<String>,
}

/// Looks for containers of the trees of this master file. A tree that takes them over has [`PATIENCE`]; a
/// program that only looks has none, since a tree may be running, which always sets something up.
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

/// What a container has said so far. Of one whose knot is of a version that leaves nothing about this, the
/// best is hoped.
fn readiness(records: &Records, name: &str) -> Option<bool> {
    records.living(name).map_or(Some(true), |living| living.ready)
}

/// A pidfd of the process that a record is about, if it is still that process.
fn verify(record: &Record, boot: &str) -> Option<OwnedFd> {
    let same = || {
        proc::start_time(record.pid) == Some(record.start_time)
            && proc::is_alive(record.pid)
            && (record.cgroup.is_empty() || proc::is_in_group(record.pid, &record.cgroup))
    };
    (record.boot_id == boot && same()).then_some(())?;
    let fd = pidfd::open(record.pid).ok()?;
    // The number could have changed hands just before the descriptor was open.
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

/// Knots as they are once none is setting up a container any more.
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
    // A container that one of them has let go is there now.
    look()
}

/// Kills a knot that sets a container up for a tree which is gone; nothing of the service runs in it.
/// `false`: it is none.
fn end(stuck: &KnotLike, look: impl Fn() -> Vec<KnotLike>) -> bool {
    let Ok(fd) = pidfd::open(stuck.pid) else {
        return false;
    };
    // A knot that was started by hand has a caller that waits for it.
    let is_ours = proc::variable_of(stuck.pid, START_FD).is_some() && look().contains(stuck);
    let killed = is_ours && pidfd::send_signal(fd.as_fd(), libc::SIGKILL).is_ok();
    // One that waits for a disk ends when that answers, and does nothing before.
    killed && poll::wait(&[fd.as_fd()], Some(Instant::now() + END)).is_ok()
}

/// Looks until [`AGREEING`] looks agree and no container is being set up: between the listing of `/proc` and
/// the reading of its entries a process may end whose successor is not in the list yet. `wait` returns when
/// looking again makes sense, `false` at the deadline.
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

/// A child that ended is reaped by the loop; as a zombie it has no command line.
fn wait(knot: &KnotLike, deadline: Instant) -> bool {
    let soon = deadline.min(Instant::now() + PAUSE);
    match pidfd::open(knot.pid) {
        Ok(fd) => drop(poll::wait(&[fd.as_fd()], Some(soon))),
        // Gone already, or a kernel without descriptors of processes, where looking again has to do.
        Err(_) => std::thread::sleep(Duration::from_millis(1)),
    }
    Instant::now() < deadline
}

/// Empty where `/proc` cannot be read.
fn all_pids() -> impl Iterator<Item = i32> {
    let pids = Proc::open(Path::new("/proc")).and_then(|mut proc| proc.pids());
    let pids = pids.unwrap_or_default().into_iter();
    pids.filter_map(|pid| pid.try_into().ok())
}

/// Knots of daemons.
fn knots(master: &Path, knot: &Path) -> Vec<KnotLike> {
    let all = all_pids().filter_map(|pid| knot_like(pid, master, knot));
    all.filter(|like| command_pid(&like.name).is_none()).collect()
}

/// `SB/cmd.COMMAND.PID`, which belongs to a `lithos_cmd`; the process id of that. `SB/cmd.0` is a daemon
/// called `cmd`.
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
        // The knot was listed and gone before it was read; the container came after the list.
        let mut looks = vec![vec![old.clone()]; 2];
        looks.extend(vec![vec![old.clone(), knot(9, Role::Init)]; 3]);
        let mut looks = looks.into_iter();
        let found = settle(later, || looks.next().unwrap(), |_| panic!("nobody sets up"));
        assert_eq!(found, [old.clone(), knot(9, Role::Init)]);
        // One that sets up is waited for, and then its container is there.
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
        // Not for ever.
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
