//! Sets or resets the attributes that a process inherits across fork(2) and execve(2): scheduling,
//! personality and resource limits.

use std::io;
use std::ptr;

use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use super::process::check;

/// The `which` argument of ioprio_set(2) that selects a single process.
const IOPRIO_WHO_PROCESS: libc::c_int = 1;
/// The default I/O scheduling class, whose priority is derived from the nice value.
const IOPRIO_NONE: libc::c_int = 0;
const USUAL: libc::c_int = 0;

/// Resets this process to default scheduling: nice value 0, the default CPU and I/O scheduling classes, and
/// the CPU affinity of PID 1. Changes that the process lacks permission for are skipped.
pub fn schedule_as_usual() {
    // SAFETY: `sched_param` is a plain C struct for which all zeros is a valid value.
    let parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: the arguments are integers and a valid pointer to `parameters`.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_OTHER, &parameters);
        libc::setpriority(libc::PRIO_PROCESS, 0, USUAL);
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IOPRIO_NONE);
    }
    if let Ok(processors) = sched_getaffinity(Pid::from_raw(1)) {
        let _ = sched_setaffinity(Pid::from_raw(0), &processors);
    }
}

/// Lowers this process's priority to nice value 10 and the idle I/O class. Failures are ignored.
pub fn schedule_behind_others() {
    const BEHIND: libc::c_int = 10;
    const IDLE: libc::c_int = 3 << 13;
    // SAFETY: the calls take only integer arguments.
    unsafe {
        libc::setpriority(libc::PRIO_PROCESS, 0, BEHIND);
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IDLE);
    }
}

/// Resets the personality(2), so that executed programs get address space randomization and see the real
/// architecture (see setarch(8)).
pub fn usual_personality() {
    // SAFETY: the call takes only an integer argument.
    unsafe { libc::personality(0) };
}

/// The resource argument of getrlimit(2).
#[cfg(target_env = "gnu")]
pub type Resource = libc::__rlimit_resource_t;
/// The resource argument of getrlimit(2).
#[cfg(not(target_env = "gnu"))]
pub type Resource = libc::c_int;

/// Raises this process's limits for `resources` to at least those of PID 1. If a hard limit cannot be raised,
/// the soft limit is raised as far as the hard limit allows.
pub fn limits_as_usual(resources: &[Resource]) {
    for resource in resources {
        let (Ok(usual), Ok(own)) = (limit(1, *resource), limit(0, *resource)) else {
            continue;
        };
        // `RLIM_INFINITY` is the largest value, so `max` handles it correctly.
        let wanted = libc::rlimit {
            rlim_cur: usual.rlim_cur.max(own.rlim_cur),
            rlim_max: usual.rlim_max.max(own.rlim_max),
        };
        if set_limit(*resource, &wanted).is_err() {
            let within = libc::rlimit {
                rlim_cur: wanted.rlim_cur.min(own.rlim_max),
                rlim_max: own.rlim_max,
            };
            let _ = set_limit(*resource, &within);
        }
    }
}

fn limit(pid: libc::pid_t, resource: Resource) -> io::Result<libc::rlimit> {
    let mut found = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the new limit is null, so nothing is set, and `value` is valid for writes.
    check(unsafe { libc::prlimit(pid, resource, ptr::null(), &mut found) })?;
    Ok(found)
}

fn set_limit(resource: Resource, limit: &libc::rlimit) -> io::Result<()> {
    // SAFETY: `limit` is a valid reference.
    check(unsafe { libc::setrlimit(resource, limit) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};

    /// Returns whether this process has the scheduling settings that `reset_scheduling` applies.
    fn is_scheduled_as_usual() -> bool {
        // SAFETY: the calls take only integer arguments.
        let (policy, nice, disks) = unsafe {
            (
                libc::sched_getscheduler(0),
                libc::getpriority(libc::PRIO_PROCESS, 0),
                libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, 0),
            )
        };
        let processors = |pid| sched_getaffinity(Pid::from_raw(pid)).ok();
        let ordinary =
            policy == libc::SCHED_OTHER && nice == USUAL && disks == libc::c_long::from(IOPRIO_NONE);
        ordinary && processors(0) == processors(1)
    }

    /// Runs in a child process, so that the limits of the test process do not change.
    #[test]
    fn what_was_lowered_is_as_usual_again() {
        let Fork::Parent(child) = process::fork(Namespaces::empty()).unwrap() else {
            let lowered = |resource| {
                let own = limit(0, resource).unwrap();
                let low = libc::rlimit {
                    rlim_cur: 1 << 20,
                    ..own
                };
                set_limit(resource, &low).unwrap();
                own
            };
            let own = lowered(libc::RLIMIT_STACK);
            // SAFETY: the call takes only integer arguments.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 5) };
            limits_as_usual(&[libc::RLIMIT_STACK]);
            schedule_as_usual();
            // SAFETY: the call takes only integer arguments.
            let nice = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
            let usual =
                limit(1, libc::RLIMIT_STACK).map_or(1 << 20, |usual| usual.rlim_cur.min(own.rlim_max));
            let raised = limit(0, libc::RLIMIT_STACK).unwrap().rlim_cur >= usual;
            let usual = nice == 0 && is_scheduled_as_usual();
            let may = nix::unistd::geteuid().is_root();
            process::exit_now(i32::from(!(raised && (usual || !may))));
        };
        let (_, status) = process::wait(Some(child.pid), WaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, Status::Exited(0));
    }
}
