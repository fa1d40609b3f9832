//! The default seccomp profile: an allowlist of the system calls that ordinary services need, modeled on the
//! profiles of common container engines.
//!
//! The list excludes calls that load kernel code, change the clock or the host, mount file systems, or create
//! or join namespaces. It also excludes `keyctl` (keyrings are not namespaced), kernel tracing (`bpf`,
//! `perf_event_open`), `userfaultfd`, and io_uring (its operations bypass seccomp). A sandbox can disable the
//! filter with `seccomp: off`.
//!
//! Only Unix, IPv4, IPv6 and netlink sockets are allowed, because a request for another family could load a kernel
//! module. The caller's keyring is inaccessible even without the filter.

use std::io;

use sys::seccomp::{SeccompRule, SyscallArgCondition, TTY_INJECTION_IOCTLS, allow_only};

/// The clone(2) flags that create namespaces. They would let a service become root in its own namespace and
/// reach privileged kernel code.
///
/// `CLONE_NEWTIME` is not listed, because clone(2) uses that bit for the exit signal. A time namespace can be
/// created only with `clone3` or `unshare`, and the filter blocks both.
const NEW_NAMESPACES: u32 = (libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET) as u32;
/// Allowed system calls that exist on every architecture.
///
/// `adjtimex` and `clock_adjtime` are allowed for reading the clock's status. Changing the clock needs a
/// capability that no container has.
#[rustfmt::skip]
const COMMON_SYSCALLS: &[i64] = &[
    libc::SYS_accept, libc::SYS_accept4, libc::SYS_adjtimex, libc::SYS_bind, libc::SYS_brk, libc::SYS_capget, libc::SYS_capset,
    libc::SYS_chdir, libc::SYS_chroot, libc::SYS_clock_adjtime, libc::SYS_clock_getres, libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep, libc::SYS_clone, libc::SYS_close, libc::SYS_close_range, libc::SYS_connect,
    libc::SYS_copy_file_range, libc::SYS_dup, libc::SYS_dup3, libc::SYS_epoll_create1, libc::SYS_epoll_ctl,
    libc::SYS_epoll_pwait, libc::SYS_epoll_pwait2, libc::SYS_eventfd2, libc::SYS_execve, libc::SYS_execveat,
    libc::SYS_exit, libc::SYS_exit_group, libc::SYS_faccessat, libc::SYS_faccessat2, libc::SYS_fadvise64,
    libc::SYS_fallocate, libc::SYS_fchdir, libc::SYS_fchmod, libc::SYS_fchmodat, libc::SYS_fchown,
    libc::SYS_fchownat, libc::SYS_fcntl, libc::SYS_fdatasync, libc::SYS_fgetxattr, libc::SYS_flistxattr,
    libc::SYS_flock, libc::SYS_fremovexattr, libc::SYS_fsetxattr, libc::SYS_fstat, libc::SYS_fstatfs,
    libc::SYS_fsync, libc::SYS_ftruncate, libc::SYS_futex, libc::SYS_futex_waitv, libc::SYS_get_robust_list,
    libc::SYS_getcpu, libc::SYS_getcwd, libc::SYS_getdents64, libc::SYS_getegid, libc::SYS_geteuid,
    libc::SYS_getgid, libc::SYS_getgroups, libc::SYS_getitimer, libc::SYS_getpeername, libc::SYS_getpgid,
    libc::SYS_getpid, libc::SYS_getppid, libc::SYS_getpriority, libc::SYS_getrandom, libc::SYS_getresgid,
    libc::SYS_getresuid, libc::SYS_getrlimit, libc::SYS_getrusage, libc::SYS_getsid, libc::SYS_getsockname,
    libc::SYS_getsockopt, libc::SYS_gettid, libc::SYS_gettimeofday, libc::SYS_getuid, libc::SYS_getxattr,
    libc::SYS_inotify_add_watch, libc::SYS_inotify_init1, libc::SYS_inotify_rm_watch, libc::SYS_io_cancel,
    libc::SYS_io_destroy, libc::SYS_io_getevents, IO_PGETEVENTS, libc::SYS_io_setup,
    libc::SYS_io_submit, libc::SYS_ioctl, libc::SYS_ioprio_get, libc::SYS_ioprio_set, libc::SYS_kill,
    libc::SYS_landlock_add_rule, libc::SYS_landlock_create_ruleset, libc::SYS_landlock_restrict_self,
    libc::SYS_lgetxattr, libc::SYS_linkat, libc::SYS_listen, libc::SYS_listxattr, libc::SYS_llistxattr,
    libc::SYS_lremovexattr, libc::SYS_lseek, libc::SYS_lsetxattr, libc::SYS_madvise, libc::SYS_membarrier,
    libc::SYS_memfd_create, libc::SYS_memfd_secret, libc::SYS_mincore, libc::SYS_mkdirat, libc::SYS_mknodat,
    libc::SYS_mlock, libc::SYS_mlock2, libc::SYS_mlockall, libc::SYS_mmap, libc::SYS_mprotect,
    libc::SYS_mq_getsetattr, libc::SYS_mq_notify, libc::SYS_mq_open, libc::SYS_mq_timedreceive,
    libc::SYS_mq_timedsend, libc::SYS_mq_unlink, libc::SYS_mremap, libc::SYS_msgctl, libc::SYS_msgget,
    libc::SYS_msgrcv, libc::SYS_msgsnd, libc::SYS_msync, libc::SYS_munlock, libc::SYS_munlockall,
    libc::SYS_munmap, libc::SYS_name_to_handle_at, libc::SYS_nanosleep, libc::SYS_openat, libc::SYS_openat2,
    libc::SYS_personality, libc::SYS_pidfd_open, libc::SYS_pidfd_send_signal, libc::SYS_pipe2,
    libc::SYS_pkey_alloc, libc::SYS_pkey_free, libc::SYS_pkey_mprotect, libc::SYS_ppoll, libc::SYS_prctl,
    libc::SYS_pread64, libc::SYS_preadv, libc::SYS_preadv2, libc::SYS_prlimit64, libc::SYS_process_mrelease,
    libc::SYS_process_vm_readv, libc::SYS_process_vm_writev, libc::SYS_pselect6, libc::SYS_ptrace,
    libc::SYS_pwrite64, libc::SYS_pwritev, libc::SYS_pwritev2, libc::SYS_read, libc::SYS_readahead,
    libc::SYS_readlinkat, libc::SYS_readv, libc::SYS_recvfrom, libc::SYS_recvmmsg, libc::SYS_recvmsg,
    libc::SYS_remap_file_pages, libc::SYS_removexattr, libc::SYS_renameat2, libc::SYS_restart_syscall,
    libc::SYS_rseq, libc::SYS_rt_sigaction, libc::SYS_rt_sigpending, libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigqueueinfo, libc::SYS_rt_sigreturn, libc::SYS_rt_sigsuspend, libc::SYS_rt_sigtimedwait,
    libc::SYS_rt_tgsigqueueinfo, libc::SYS_sched_get_priority_max, libc::SYS_sched_get_priority_min,
    libc::SYS_sched_getaffinity, libc::SYS_sched_getattr, libc::SYS_sched_getparam,
    libc::SYS_sched_getscheduler, libc::SYS_sched_rr_get_interval, libc::SYS_sched_setaffinity,
    libc::SYS_sched_setattr, libc::SYS_sched_setparam, libc::SYS_sched_setscheduler, libc::SYS_sched_yield,
    libc::SYS_seccomp, libc::SYS_semctl, libc::SYS_semget, libc::SYS_semop, libc::SYS_semtimedop,
    libc::SYS_sendfile, libc::SYS_sendmmsg, libc::SYS_sendmsg, libc::SYS_sendto, libc::SYS_set_robust_list,
    libc::SYS_set_tid_address, libc::SYS_setfsgid, libc::SYS_setfsuid, libc::SYS_setgid,
    libc::SYS_setgroups, libc::SYS_setitimer, libc::SYS_setpgid, libc::SYS_setpriority, libc::SYS_setregid,
    libc::SYS_setresgid, libc::SYS_setresuid, libc::SYS_setreuid, libc::SYS_setrlimit, libc::SYS_setsid,
    libc::SYS_setsockopt, libc::SYS_setuid, libc::SYS_setxattr, libc::SYS_shmat, libc::SYS_shmctl,
    libc::SYS_shmdt, libc::SYS_shmget, libc::SYS_shutdown, libc::SYS_sigaltstack, libc::SYS_signalfd4,
    libc::SYS_socket, libc::SYS_socketpair, libc::SYS_splice, libc::SYS_statfs, libc::SYS_statx,
    libc::SYS_symlinkat, libc::SYS_sync, libc::SYS_sync_file_range, libc::SYS_syncfs, libc::SYS_sysinfo,
    libc::SYS_tee, libc::SYS_tgkill, libc::SYS_timer_create, libc::SYS_timer_delete,
    libc::SYS_timer_getoverrun, libc::SYS_timer_gettime, libc::SYS_timer_settime, libc::SYS_timerfd_create,
    libc::SYS_timerfd_gettime, libc::SYS_timerfd_settime, libc::SYS_times, libc::SYS_tkill,
    libc::SYS_truncate, libc::SYS_umask, libc::SYS_uname, libc::SYS_unlinkat, libc::SYS_utimensat,
    libc::SYS_vmsplice, libc::SYS_wait4, libc::SYS_waitid, libc::SYS_write, libc::SYS_writev,
    // NUMA placement of the caller's own memory, used by MySQL, PyTorch and numactl.
    libc::SYS_get_mempolicy, libc::SYS_mbind, libc::SYS_set_mempolicy,
];

/// Allowed system calls from Linux 6.5 to 6.13, which have the same numbers on every architecture: cachestat,
/// fchmodat2, map_shadow_stack, futex_wake, futex_wait, futex_requeue, statmount, listmount, mseal,
/// setxattrat, getxattrat, listxattrat and removexattrat.
const RECENT_SYSCALLS: &[i64] = &[451, 452, 453, 454, 455, 456, 457, 458, 462, 463, 464, 465, 466];
/// `lsm_get_self_attr` and related system calls. They fail with `ENOSYS`, as if the kernel lacked them.
const LSM_SYSCALLS: [i64; 3] = [459, 460, 461];

/// System call number of io_pgetevents(2), added in Linux 4.18.
#[cfg(target_arch = "x86_64")]
const IO_PGETEVENTS: i64 = 333;
#[cfg(not(target_arch = "x86_64"))]
const IO_PGETEVENTS: i64 = 292;

/// Allowed legacy system calls, which differ between architectures.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const ARCH_SPECIFIC_SYSCALLS: &[i64] = &[
    libc::SYS_access, libc::SYS_alarm, libc::SYS_arch_prctl, libc::SYS_chmod, libc::SYS_chown,
    libc::SYS_creat, libc::SYS_dup2, libc::SYS_epoll_create, libc::SYS_epoll_wait, libc::SYS_eventfd,
    libc::SYS_fork, libc::SYS_futimesat, libc::SYS_getdents, libc::SYS_getpgrp, libc::SYS_inotify_init,
    libc::SYS_lchown, libc::SYS_link, libc::SYS_lstat, libc::SYS_mkdir, libc::SYS_mknod,
    libc::SYS_modify_ldt, libc::SYS_newfstatat, libc::SYS_open, libc::SYS_pause, libc::SYS_pipe,
    libc::SYS_poll, libc::SYS_readlink, libc::SYS_rename, libc::SYS_renameat, libc::SYS_rmdir,
    libc::SYS_select, libc::SYS_signalfd, libc::SYS_stat, libc::SYS_symlink, libc::SYS_time,
    libc::SYS_unlink, libc::SYS_utime, libc::SYS_utimes, libc::SYS_vfork,
];
#[cfg(not(target_arch = "x86_64"))]
const ARCH_SPECIFIC_SYSCALLS: &[i64] = &[libc::SYS_newfstatat, libc::SYS_renameat];

/// Exceptions to the system call allowlist. Each rule either blocks certain arguments of an allowed call, or
/// makes a call fail with a specific error that programs can handle.
const EXCEPTIONS: &[SeccompRule] = &[
    SeccompRule::deny_if(libc::SYS_clone, SyscallArgCondition::any_bits(0, NEW_NAMESPACES)),
    // seccomp cannot inspect the arguments of `clone3`. On `ENOSYS`, the C library falls back to `clone`.
    SeccompRule::always(libc::SYS_clone3, libc::ENOSYS),
    SeccompRule::always(LSM_SYSCALLS[0], libc::ENOSYS),
    SeccompRule::always(LSM_SYSCALLS[1], libc::ENOSYS),
    SeccompRule::always(LSM_SYSCALLS[2], libc::ENOSYS),
    block_socket_families(libc::SYS_socket, 0),
    block_socket_families(libc::SYS_socket, 1),
    block_socket_families(libc::SYS_socket, 2),
    block_socket_families(libc::SYS_socketpair, 0),
    block_socket_families(libc::SYS_socketpair, 1),
    block_socket_families(libc::SYS_socketpair, 2),
    SeccompRule::deny_if(libc::SYS_ioctl, TTY_INJECTION_IOCTLS[0]),
    SeccompRule::deny_if(libc::SYS_ioctl, TTY_INJECTION_IOCTLS[1]),
];

/// Returns a seccomp rule that makes the system call `call` fail for one range of socket address families.
/// `range_index` selects one of three numeric ranges. Together they cover all families except unix, inet,
/// inet6, netlink and packet. Packet sockets need no rule, because they require a capability that no
/// container has.
///
/// The blocked families either autoload modules for rare protocols (ax25, rds, tipc, rxrpc), reach outside
/// the container (vsock), or expose kernel interfaces (alg).
const fn block_socket_families(call: i64, range_index: usize) -> SeccompRule {
    const FAMILIES: [(u32, u32); 3] = [(3, 9), (11, 15), (18, u32::MAX)];
    SeccompRule::deny_if(
        call,
        SyscallArgCondition::within(0, FAMILIES[range_index].0, FAMILIES[range_index].1),
    )
}

/// Installs the seccomp filter for this process and all its descendants. `no_new_privs` must already be set.
///
/// See `allow_only` for the possible errors.
pub fn install() -> io::Result<()> {
    allow_only(
        &[COMMON_SYSCALLS, RECENT_SYSCALLS, ARCH_SPECIFIC_SYSCALLS],
        EXCEPTIONS,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dangerous_calls_are_not_listed() {
        let all = [COMMON_SYSCALLS, RECENT_SYSCALLS, ARCH_SPECIFIC_SYSCALLS].concat();
        for call in [
            libc::SYS_mount,
            libc::SYS_umount2,
            libc::SYS_pivot_root,
            libc::SYS_unshare,
            libc::SYS_setns,
            libc::SYS_bpf,
            libc::SYS_keyctl,
            libc::SYS_add_key,
            libc::SYS_init_module,
            libc::SYS_finit_module,
            libc::SYS_kexec_load,
            libc::SYS_reboot,
            libc::SYS_open_by_handle_at,
            libc::SYS_perf_event_open,
            libc::SYS_userfaultfd,
            libc::SYS_io_uring_setup,
            libc::SYS_move_mount,
            libc::SYS_open_tree,
            libc::SYS_fsopen,
            libc::SYS_settimeofday,
            libc::SYS_quotactl,
            libc::SYS_swapon,
            libc::SYS_acct,
            libc::SYS_pidfd_getfd,
            libc::SYS_migrate_pages,
            libc::SYS_move_pages,
        ] {
            assert!(!all.contains(&call), "{call}");
        }
        assert!(all.contains(&libc::SYS_execve) && all.len() > 250);
    }
}
