//! Resets the process attributes that a container would inherit from whatever started lithos, such as a login
//! shell, an init system or cron.
//!
//! The table lists everything that fork(2) and execve(2) preserve, and where it is set.
//!
//! | Attribute | Value in a container |
//! |---|---|
//! | umask, resource limits, timer slack, personality | System defaults, from `reset_attributes`. See `rlimits` for open files and core dumps. |
//! | nice value, scheduling class, I/O priority, CPU affinity, positive OOM score adjustment | Inherited from `lithos_tree` if an init system started it, otherwise the defaults from `reset_scheduling`. A command keeps the effects of `nice`, `ionice` or `taskset` on `lithos_cmd`. |
//! | OOM killer protection | None. See `drop_oom_protection`. The containers of a copy get the highest score, and a low priority. |
//! | ignored and blocked signals | None. See `service`. |
//! | IDs, capabilities, descriptors, session, terminal, directories, keyrings, environment | The container's own. See `service` and `init_setup`. |

use std::fs::{self, File};
use std::io::{self, Read};

use nix::sys::stat::umask as set_umask;
use sys::inheritance::{RlimitResource, raise_limits_to_init, reset_personality, reset_scheduling};
use sys::proc::running_name;

use crate::log::umask;

/// The file that holds this process's OOM score adjustment. See `proc_pid_oom_score_adj(5)`.
const OOM_SCORE_ADJ_PATH: &str = "/proc/self/oom_score_adj";
/// The default timer slack, by which the kernel may delay a wakeup. See PR_SET_TIMERSLACK(2const).
const DEFAULT_TIMER_SLACK_NS: u64 = 50_000;
/// The resource limits to reset: all except those for open files and core dumps.
const LIMITS: &[RlimitResource] = &[
    libc::RLIMIT_AS,
    libc::RLIMIT_CPU,
    libc::RLIMIT_DATA,
    libc::RLIMIT_FSIZE,
    libc::RLIMIT_LOCKS,
    libc::RLIMIT_MEMLOCK,
    libc::RLIMIT_MSGQUEUE,
    libc::RLIMIT_NICE,
    libc::RLIMIT_NPROC,
    libc::RLIMIT_RSS,
    libc::RLIMIT_RTPRIO,
    libc::RLIMIT_RTTIME,
    libc::RLIMIT_SIGPENDING,
    libc::RLIMIT_STACK,
];

/// Process name of OpenRC's `supervise-daemon`, truncated by the kernel to 15 bytes.
const OPENRC_SUPERVISOR_NAME: &str = "supervise-daemo";

/// Resets the umask, resource limits, personality and timer slack. Every program that starts containers calls
/// this first.
///
/// Afterwards, no resource limit is lower than that of the host's PID 1, and new files are world-readable.
/// Log files use a separate umask (see `crate::log::umask`).
pub fn reset_attributes() {
    umask::save_initial(set_umask(umask::DEFAULT_UMASK));
    raise_limits_to_init(LIMITS);
    reset_personality();
    let _ = nix::sys::prctl::set_timerslack(DEFAULT_TIMER_SLACK_NS);
}

/// Resets the scheduling settings and OOM score of `lithos_tree`, unless an init system started it.
///
/// Containers inherit these settings from `lithos_tree`, even after it reloads. If an init system started
/// `lithos_tree`, the operator chose the settings in its unit file, so they are kept. Settings inherited from
/// an operator's shell are accidental.
pub fn replace_schedule() {
    if !is_started_by_init() {
        reset_scheduling();
        reset_oom_score();
    }
}

fn is_started_by_init() -> bool {
    let parent = nix::unistd::getppid().as_raw();
    // The parent PID is 0 if this process is PID 1.
    parent <= 1 || running_name(parent).as_deref() == Some(OPENRC_SUPERVISOR_NAME)
}

/// Resets a positive `oom_score_adj` to 0. Desktop sessions raise the score of their programs, which
/// containers should not inherit.
pub fn reset_oom_score() {
    if read_oom_score().is_ok_and(|score| !score.starts_with(b"-") && score != b"0") {
        // Lowering the score needs a capability that may be missing if lithos itself runs in a container.
        let _ = fs::write(OOM_SCORE_ADJ_PATH, "0");
    }
}

/// Resets a negative `oom_score_adj` to 0. An operator may protect `lithos_tree` from the OOM killer, but a
/// container must not inherit that protection.
pub fn drop_oom_protection() -> io::Result<()> {
    let result = match read_oom_score() {
        Ok(score) if score.starts_with(b"-") => fs::write(OOM_SCORE_ADJ_PATH, "0"),
        read => read.map(drop),
    };
    result.map_err(|e| {
        io::Error::new(
            e.kind(),
            format!("cannot reset the container's OOM score in {OOM_SCORE_ADJ_PATH}: {e}"),
        )
    })
}

fn read_oom_score() -> io::Result<Vec<u8>> {
    let mut score = [0; 16];
    let length = File::open(OOM_SCORE_ADJ_PATH)?.read(&mut score)?;
    Ok(score.get(..length).unwrap_or_default().trim_ascii().to_vec())
}
