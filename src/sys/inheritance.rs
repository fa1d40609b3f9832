//! Sets or resets the attributes that a process inherits across fork(2) and execve(2): scheduling,
//! personality and resource limits.

use std::io;
use std::ptr;

use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::process::check_errno;

/// The `which` argument of ioprio_set(2) that selects a single process.
const IOPRIO_WHO_PROCESS: libc::c_int = 1;
/// The default I/O scheduling class, whose priority is derived from the nice value.
const IOPRIO_NONE: libc::c_int = 0;
const DEFAULT_NICE: libc::c_int = 0;

/// Resets this process to default scheduling: nice value 0, the default CPU and I/O scheduling classes, and
/// the CPU affinity of PID 1. Changes that the process lacks permission for are skipped.
pub fn reset_scheduling() {
    // SAFETY: `sched_param` is a plain C struct for which all zeros is a valid value.
    let parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: the arguments are integers and a valid pointer to `parameters`.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_OTHER, &parameters);
        libc::setpriority(libc::PRIO_PROCESS, 0, DEFAULT_NICE);
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IOPRIO_NONE);
    }
    if let Ok(cpus) = sched_getaffinity(Pid::from_raw(1)) {
        let _ = sched_setaffinity(Pid::from_raw(0), &cpus);
    }
}

/// Lowers this process's priority to nice value 10 and the lowest best-effort I/O priority, and makes it the OOM
/// killer's first choice. Failures are ignored.
pub fn lower_priority() {
    const BACKGROUND_NICE: libc::c_int = 10;
    // In the idle class, mq-deadline holds each request for up to ten seconds while the disk is busy.
    const IOPRIO_LOWEST_BEST_EFFORT: libc::c_int = (2 << 13) | 7;
    // SAFETY: the calls take only integer arguments.
    unsafe {
        libc::setpriority(libc::PRIO_PROCESS, 0, BACKGROUND_NICE);
        libc::syscall(
            libc::SYS_ioprio_set,
            IOPRIO_WHO_PROCESS,
            0,
            IOPRIO_LOWEST_BEST_EFFORT,
        );
    }
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Resets the personality(2), so that executed programs get address space randomization and see the real
/// architecture (see setarch(8)).
pub fn reset_personality() {
    // SAFETY: the call takes only an integer argument.
    unsafe { libc::personality(0) };
}

/// The resource argument of getrlimit(2).
#[cfg(target_env = "gnu")]
pub type RlimitResource = libc::__rlimit_resource_t;
/// The resource argument of getrlimit(2).
#[cfg(not(target_env = "gnu"))]
pub type RlimitResource = libc::c_int;

/// Raises this process's limits for `resources` to at least those of PID 1. If a hard limit cannot be raised,
/// the soft limit is raised as far as the hard limit allows.
pub fn raise_limits_to_init(resources: &[RlimitResource]) {
    for resource in resources {
        let (Ok(init_limit), Ok(current)) = (get_limit(1, *resource), get_limit(0, *resource)) else {
            continue;
        };
        // `RLIM_INFINITY` is the largest value, so `max` handles it correctly.
        let target = libc::rlimit {
            rlim_cur: init_limit.rlim_cur.max(current.rlim_cur),
            rlim_max: init_limit.rlim_max.max(current.rlim_max),
        };
        if set_limit(*resource, &target).is_err() {
            let capped = libc::rlimit {
                rlim_cur: target.rlim_cur.min(current.rlim_max),
                rlim_max: current.rlim_max,
            };
            let _ = set_limit(*resource, &capped);
        }
    }
}

fn get_limit(pid: libc::pid_t, resource: RlimitResource) -> io::Result<libc::rlimit> {
    let mut value = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the new limit is null, so nothing is set, and `value` is valid for writes.
    check_errno(unsafe { libc::prlimit(pid, resource, ptr::null(), &mut value) })?;
    Ok(value)
}

fn set_limit(resource: RlimitResource, limit: &libc::rlimit) -> io::Result<()> {
    // SAFETY: `limit` is a valid reference.
    check_errno(unsafe { libc::setrlimit(resource, limit) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};

    /// Returns whether this process has the scheduling settings that `reset_scheduling` applies.
    fn has_default_scheduling() -> bool {
        // SAFETY: the calls take only integer arguments.
        let (policy, nice, io_priority) = unsafe {
            (
                libc::sched_getscheduler(0),
                libc::getpriority(libc::PRIO_PROCESS, 0),
                libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, 0),
            )
        };
        let affinity = |pid| sched_getaffinity(Pid::from_raw(pid)).ok();
        let ordinary = policy == libc::SCHED_OTHER
            && nice == DEFAULT_NICE
            && io_priority == libc::c_long::from(IOPRIO_NONE);
        ordinary && affinity(0) == affinity(1)
    }

    /// Runs in a child process, so that the limits of the test process do not change.
    #[test]
    fn restores_lowered_limits_and_priority() {
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).unwrap() else {
            let lowered = |resource| {
                let previous = get_limit(0, resource).unwrap();
                let low = libc::rlimit {
                    rlim_cur: 1 << 20,
                    ..previous
                };
                set_limit(resource, &low).unwrap();
                previous
            };
            let original = lowered(libc::RLIMIT_STACK);
            // SAFETY: the call takes only integer arguments.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 5) };
            raise_limits_to_init(&[libc::RLIMIT_STACK]);
            reset_scheduling();
            // SAFETY: the call takes only integer arguments.
            let nice = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
            let usual = get_limit(1, libc::RLIMIT_STACK)
                .map_or(1 << 20, |usual| usual.rlim_cur.min(original.rlim_max));
            let raised = get_limit(0, libc::RLIMIT_STACK).unwrap().rlim_cur >= usual;
            let usual = nice == 0 && has_default_scheduling();
            let is_root = nix::unistd::geteuid().is_root();
            process::exit_now(i32::from(!(raised && (usual || !is_root))));
        };
        let (_, status) = process::wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }
}
