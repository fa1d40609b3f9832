//! Resource limits and the seccomp filter of the scheduler worker. They supplement the interpreter's own
//! limits.

use std::io;

use nix::sys::resource::{Resource, setrlimit};
use sys::seccomp::{SeccompRule, SyscallArgCondition, allow_only};

use super::outcome::SchedulerResourceLimits;

/// The address space that the scheduler worker process may use for its executable and message buffers. The
/// process's address space limit is this amount plus twice the interpreter's memory limit.
const EXTRA_ADDRESS_SPACE_BYTES: u64 = 1 << 30;

/// The system calls that the scheduler worker process may use. They allow it to manage memory, read the time,
/// use its two pipes to the daemon, and fork a child for each scheduler run.
const ALLOWED_SYSCALLS: &[i64] = &[
    libc::SYS_brk,
    libc::SYS_clock_gettime,
    libc::SYS_clone,
    libc::SYS_clone3,
    libc::SYS_close,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getpid,
    libc::SYS_getppid,
    libc::SYS_getrandom,
    libc::SYS_gettid,
    libc::SYS_madvise,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_pidfd_open,
    libc::SYS_prctl,
    libc::SYS_read,
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_tgkill,
    libc::SYS_waitid,
    libc::SYS_write,
    libc::SYS_writev,
];

/// Rules that forbid new executable memory mappings.
const NO_EXEC_MAPPING_RULES: &[SeccompRule] = &[
    SeccompRule::deny_if(
        libc::SYS_mmap,
        SyscallArgCondition::any_bits(2, libc::PROT_EXEC as u32),
    ),
    SeccompRule::deny_if(
        libc::SYS_mprotect,
        SyscallArgCondition::any_bits(2, libc::PROT_EXEC as u32),
    ),
];

/// Limits the worker's address space, disables core dumps and makes the worker the first target of the OOM
/// killer.
///
/// The interpreter enforces its own memory limit. The address space limit also covers memory that is
/// allocated outside the interpreter. Errors are ignored, because these limits are only a second line of
/// defence.
pub fn limit_resources(limits: SchedulerResourceLimits) {
    let space = (limits.memory as u64)
        .saturating_mul(2)
        .saturating_add(EXTRA_ADDRESS_SPACE_BYTES);
    let _ = setrlimit(Resource::RLIMIT_AS, space, space);
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Installs a seccomp filter that denies access to files, the network and other programs.
///
/// If the kernel does not support seccomp, this function succeeds without installing a filter. This is
/// acceptable because the scheduler's Lua environment has no functions for such access.
pub fn install_seccomp_filter() -> io::Result<()> {
    nix::sys::prctl::set_no_new_privs()?;
    match allow_only(&[ALLOWED_SYSCALLS], NO_EXEC_MAPPING_RULES) {
        Err(e) if matches!(e.raw_os_error(), Some(libc::EINVAL | libc::ENOSYS | libc::EPERM)) => Ok(()),
        result => result,
    }
}
