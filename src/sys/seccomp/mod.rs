//! System call filters (see seccomp(2)) that make calls return an errno, or success, without executing them.
//!
//! Filters are inherited by all descendants and cannot be removed. Installing one fails with `EACCES` if the
//! process has no `CAP_SYS_ADMIN` and cannot set `no_new_privs`, and with `EINVAL` if the kernel lacks
//! seccomp.

mod program;
pub mod refuse_syscalls;

use std::io;
use std::ptr;

use crate::process::check_errno;
use program::{ForeignArchPolicy, allowlist_filter, denylist_filter};
pub use program::{SeccompRule, SyscallArgCondition};

/// Operation code from `linux/seccomp.h`.
const SECCOMP_SET_MODE_FILTER: u32 = 1;

/// System calls added since Linux 5.1 for which this project has a fallback. Older kernels and some container
/// runtimes reject them.
pub const RECENT_SYSCALLS: &[(&str, i64)] = &[
    ("openat2", libc::SYS_openat2),
    ("clone3", libc::SYS_clone3),
    ("close_range", libc::SYS_close_range),
    ("mount_setattr", libc::SYS_mount_setattr),
    ("open_tree", libc::SYS_open_tree),
    ("move_mount", libc::SYS_move_mount),
    ("fsopen", libc::SYS_fsopen),
    ("fsconfig", libc::SYS_fsconfig),
    ("fsmount", libc::SYS_fsmount),
    ("fspick", libc::SYS_fspick),
    ("pidfd_open", libc::SYS_pidfd_open),
    ("pidfd_getfd", libc::SYS_pidfd_getfd),
    ("pidfd_send_signal", libc::SYS_pidfd_send_signal),
    ("faccessat2", libc::SYS_faccessat2),
    ("epoll_pwait2", libc::SYS_epoll_pwait2),
];

/// Legacy `chown` system calls that exist on x86-64.
#[cfg(target_arch = "x86_64")]
const OLD_CHOWN: &[i64] = &[libc::SYS_chown, libc::SYS_lchown];
/// Empty, because other architectures have no legacy `chown` system calls.
#[cfg(not(target_arch = "x86_64"))]
const OLD_CHOWN: &[i64] = &[];

/// System calls that change file ownership or process credentials and exist on every architecture.
const OWNERSHIP_SYSCALLS: &[i64] = &[
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_setgroups,
    libc::SYS_setuid,
    libc::SYS_setgid,
    libc::SYS_setreuid,
    libc::SYS_setregid,
    libc::SYS_setresuid,
    libc::SYS_setresgid,
    libc::SYS_setfsuid,
    libc::SYS_setfsgid,
];

/// System call number of `ioctl` on 32-bit x86 and ARM. On x86-64, the same number means `setsockopt`.
/// Applying the `ioctl` filter to `setsockopt` is harmless, because its second argument never equals one of
/// the blocked requests in `TTY_INJECTION_IOCTLS`.
const IOCTL_32: i64 = 54;
/// System call number of `ioctl` in the x32 ABI, without [`X32_BIT`].
const IOCTL_X32: i64 = 514;
/// Bit that is set in all system call numbers of the x32 ABI.
const X32_BIT: i64 = 0x4000_0000;
/// Matches the `ioctl` requests that inject terminal input. `TIOCSTI` pushes characters into the input queue,
/// and `TIOCLINUX` pastes the selection of a virtual console.
pub const TTY_INJECTION_IOCTLS: [SyscallArgCondition; 2] = [
    SyscallArgCondition::equals(1, libc::TIOCSTI as u32),
    SyscallArgCondition::equals(1, 0x541c),
];

/// Installs a filter that allows only the system calls in `calls`. The rules in `exceptions` take precedence,
/// whether or not their system call is in `calls`.
///
/// Other system calls fail with `EPERM`. Those with a higher number than every call in `calls` fail with
/// `ENOSYS` instead, so that programs assume an older kernel. Calls from other ABIs (32-bit, x32) also fail
/// with `ENOSYS`.
pub fn allow_only(calls: &[&[i64]], exceptions: &[SeccompRule]) -> io::Result<()> {
    install(&allowlist_filter(calls, exceptions))
}

/// Makes `syscalls` fail with `errno` in this process and its descendants. If `errno` is 0, the calls succeed
/// without doing anything. Programs of another architecture, such as 32-bit programs on a 64-bit kernel, are
/// not filtered.
pub fn deny_syscalls(syscalls: &[i64], errno: i32) -> io::Result<()> {
    let refused: Vec<_> = syscalls
        .iter()
        .map(|call| SeccompRule::always(*call, errno))
        .collect();
    install(&denylist_filter(&refused, ForeignArchPolicy::Allow))
}

/// Makes socket(2) fail for the given domain and protocol in this process and its descendants, as on a kernel
/// without that protocol.
pub fn deny_sockets(domain: i32, protocol: i32) -> io::Result<()> {
    let conditions = [
        SyscallArgCondition::equals(0, domain as u32),
        SyscallArgCondition::equals(2, protocol as u32),
    ];
    let refused = SeccompRule::with_conditions(libc::SYS_socket, conditions, libc::EPROTONOSUPPORT);
    install(&denylist_filter(&[refused], ForeignArchPolicy::Allow))
}

/// Makes system calls that change file ownership, change process credentials or create device nodes succeed
/// without doing anything.
///
/// This is for builds in a user namespace with a single mapped ID, where dpkg, apt, apk and tar would
/// otherwise fail. All files then belong to the invoking user.
pub fn fake_ownership() -> io::Result<()> {
    install(&fake_ownership_filter())
}

/// Blocks terminal input injection (`TIOCSTI`, see ioctl_tty(2)) in this process and its descendants, for all
/// architectures. Otherwise a containerized program that shares a terminal with the user's shell could make
/// that shell run commands outside the container.
pub fn deny_tty_injection() -> io::Result<()> {
    install(&tty_injection_filter())
}

fn fake_ownership_filter() -> Vec<libc::sock_filter> {
    let calls = OWNERSHIP_SYSCALLS.iter().chain(OLD_CHOWN);
    let mut faked: Vec<_> = calls.map(|call| SeccompRule::always(*call, 0)).collect();
    #[cfg(target_arch = "x86_64")]
    faked.extend(fake_mknod_rules(libc::SYS_mknod, 1));
    faked.extend(fake_mknod_rules(libc::SYS_mknodat, 2));
    denylist_filter(&faked, ForeignArchPolicy::Allow)
}

/// Returns seccomp rules that make requests for character and block devices succeed without creating
/// anything. `call` is the number of `mknod` or `mknodat`. Nodes with device number 0 are still created,
/// because that needs no privileges.
///
/// `mode_arg` is the index of the call's mode argument. The device number is the next argument.
fn fake_mknod_rules(call: i64, mode_arg: u32) -> [SeccompRule; 2] {
    [libc::S_IFCHR, libc::S_IFBLK].map(|kind| {
        let kind = SyscallArgCondition::equals(mode_arg, kind).masked(libc::S_IFMT);
        SeccompRule::with_conditions(
            call,
            [kind, SyscallArgCondition::within(mode_arg + 1, 1, u32::MAX)],
            0,
        )
    })
}

fn tty_injection_filter() -> Vec<libc::sock_filter> {
    let numbers = [libc::SYS_ioctl, IOCTL_32, IOCTL_X32];
    let all = numbers.iter().flat_map(|call| [*call, *call | X32_BIT]);
    let refused: Vec<_> = all
        .flat_map(|call| TTY_INJECTION_IOCTLS.map(|request| SeccompRule::deny_if(call, request)))
        .collect();
    denylist_filter(&refused, ForeignArchPolicy::SameRules)
}

/// Installs the seccomp BPF filter `program`. Sets `no_new_privs` only if the kernel requires it, so that
/// setuid programs keep working where possible.
fn install(program: &[libc::sock_filter]) -> io::Result<()> {
    match set_filter(program) {
        Err(e) if e.raw_os_error() == Some(libc::EACCES) => {
            // SAFETY: integer arguments only.
            check_errno(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })?;
            set_filter(program)
        }
        result => result,
    }
}

fn set_filter(program: &[libc::sock_filter]) -> io::Result<()> {
    let fprog = libc::sock_fprog {
        len: program.len() as u16,
        filter: program.as_ptr().cast_mut(),
    };
    // SAFETY: `program` is valid for the given length during the call, and the kernel only reads it.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            SECCOMP_SET_MODE_FILTER,
            0,
            ptr::from_ref(&fprog),
        )
    } as i32)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, chown};

    use super::program::tests::errno as answer;
    use super::*;
    use crate::process::{
        ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, exit_now, fork, set_ids, wait,
    };

    /// Runs `f` in a child process, because filters cannot be removed. Returns `true` if `f` returned
    /// `Ok(true)`.
    fn in_child(f: impl FnOnce() -> io::Result<bool>) -> bool {
        match fork(NamespaceFlags::empty()).unwrap() {
            ForkParentOrChild::Child => exit_now(if matches!(f(), Ok(true)) { 0 } else { 1 }),
            ForkParentOrChild::Parent(child) => {
                let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
                    .unwrap()
                    .unwrap();
                status == ChildWaitStatus::Exited(0)
            }
        }
    }

    #[test]
    fn denied_syscalls_fail_and_fork_falls_back() {
        assert!(in_child(|| {
            let calls: Vec<i64> = RECENT_SYSCALLS.iter().map(|(_, number)| *number).collect();
            deny_syscalls(&calls, libc::ENOSYS)?;
            let refused = crate::pidfd::open(1).unwrap_err().raw_os_error() == Some(libc::ENOSYS);
            let status = match fork(NamespaceFlags::empty())? {
                ForkParentOrChild::Child => exit_now(6),
                ForkParentOrChild::Parent(child) => {
                    wait(Some(child.pid), ChildWaitOptions::default())?.map(|(_, s)| s)
                }
            };
            crate::process::close_from(1000)?;
            Ok(refused && status == Some(ChildWaitStatus::Exited(6)))
        }));
    }

    #[test]
    fn ownership_is_faked() {
        let file = std::env::temp_dir().join(format!("vagga-seccomp-{}", std::process::id()));
        std::fs::write(&file, "").unwrap();
        let ok = in_child(|| {
            let before = std::fs::metadata(&file)?.uid();
            let me = nix::unistd::getuid();
            fake_ownership()?;
            chown(&file, Some(12345), Some(12345))?;
            set_ids(12345, 12345, Some(&[1, 2]))?;
            let unchanged = std::fs::metadata(&file)?.uid() == before && nix::unistd::getuid() == me;
            let fifo = file.with_extension("fifo");
            nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRUSR)?;
            let device = file.with_extension("dev");
            nix::sys::stat::mknod(
                &device,
                nix::sys::stat::SFlag::S_IFCHR,
                nix::sys::stat::Mode::S_IRUSR,
                0x103,
            )?;
            let none = file.with_extension("none");
            let mode = nix::sys::stat::Mode::S_IRUSR;
            nix::sys::stat::mknod(&none, nix::sys::stat::SFlag::S_IFCHR, mode, 0)?;
            let result = unchanged && fifo.exists() && !device.exists() && none.exists();
            std::fs::remove_file(&fifo)?;
            std::fs::remove_file(&none)?;
            Ok(result)
        });
        std::fs::remove_file(&file).unwrap();
        assert!(ok);
    }

    #[test]
    fn fake_ownership_filter_affects_only_ownership_syscalls() {
        let program = fake_ownership_filter();
        let (file, device) = (libc::S_IFREG, libc::S_IFBLK | 0o644);
        for call in (0..1000).chain([X32_BIT | libc::SYS_fchown]) {
            let is_faked = OWNERSHIP_SYSCALLS.contains(&call) || OLD_CHOWN.contains(&call);
            assert_eq!(
                answer(&program, true, call, [0; 4]),
                is_faked.then_some(0),
                "{call}"
            );
            assert_eq!(answer(&program, false, call, [0; 4]), None, "{call}");
        }
        for (arguments, faked) in [
            ([0, 0, device, 7], Some(0)),
            ([0, 0, libc::S_IFCHR, 7], Some(0)),
            ([0, 0, device, 0], None),
            ([0, 0, file, 7], None),
            ([0, 0, libc::S_IFIFO, 7], None),
            ([0, device, 7, 7], None),
        ] {
            assert_eq!(
                answer(&program, true, libc::SYS_mknodat, arguments),
                faked,
                "{arguments:?}"
            );
        }
        #[cfg(target_arch = "x86_64")]
        assert_eq!(
            answer(&program, true, libc::SYS_mknod, [0, device, 7, 0]),
            Some(0)
        );
    }

    #[test]
    fn tty_injection_is_denied_on_every_architecture() {
        let program = tty_injection_filter();
        let calls = [libc::SYS_ioctl, 54, 514].map(|call| [call, call | X32_BIT]);
        for call in (0..1000).chain(X32_BIT..X32_BIT + 1000) {
            let refused = calls.as_flattened().contains(&call).then_some(libc::EPERM);
            for is_native in [true, false] {
                for (request, expected) in [(0x5412, refused), (0x541c, refused), (0x5413, None)] {
                    let actual = answer(&program, is_native, call, [0, request, 0x5412, 0]);
                    assert_eq!(actual, expected, "{call} {request:x}");
                }
            }
        }
    }

    /// Makes a system call with one dummy argument and returns its errno, or `None` on success.
    fn errno(call: i64, argument: i64) -> Option<i32> {
        // SAFETY: none of the tested system calls takes a pointer or has side effects with these arguments.
        let n = unsafe { libc::syscall(call, argument, 0, 0) };
        (n == -1)
            .then(|| io::Error::last_os_error().raw_os_error())
            .flatten()
    }

    #[test]
    fn allowlist_permits_only_listed_syscalls_and_applies_exceptions() {
        assert!(in_child(|| {
            let list = [
                libc::SYS_exit_group,
                libc::SYS_getpid,
                libc::SYS_dup,
                libc::SYS_close,
                libc::SYS_getpgid,
            ];
            let exceptions = [
                SeccompRule::deny_if(libc::SYS_dup, SyscallArgCondition::equals(0, 77)),
                SeccompRule::deny_if(libc::SYS_getpgid, SyscallArgCondition::any_bits(0, 0x100)),
                SeccompRule::always(libc::SYS_clone3, libc::ENOSYS),
            ];
            allow_only(&[&list], &exceptions)?;
            let checks = [
                errno(libc::SYS_getpid, 0).is_none(),
                errno(libc::SYS_dup, 77) == Some(libc::EPERM),
                errno(libc::SYS_dup, 78) == Some(libc::EBADF),
                errno(libc::SYS_getpgid, 0).is_none(),
                errno(libc::SYS_getpgid, 0x101) == Some(libc::EPERM),
                errno(libc::SYS_clone3, 0) == Some(libc::ENOSYS),
                errno(libc::SYS_getuid, 0) == Some(libc::EPERM),
                errno(5000, 0) == Some(libc::ENOSYS),
            ];
            Ok(checks.iter().all(|r| *r))
        }));
    }

    /// Returns the errno of an `ioctl` on a descriptor that is not open.
    fn ioctl(request: libc::c_ulong) -> Option<i32> {
        // SAFETY: the argument points to a readable byte, and descriptor 1000 is not open.
        unsafe { libc::ioctl(1000, request as _, b"x".as_ptr()) };
        io::Error::last_os_error().raw_os_error()
    }

    #[test]
    fn tty_injection_is_denied_but_other_ioctls_work() {
        assert!(in_child(|| {
            deny_tty_injection()?;
            Ok(ioctl(libc::TIOCSTI) == Some(libc::EPERM)
                && ioctl(0x541c) == Some(libc::EPERM)
                && ioctl(libc::TIOCGWINSZ) == Some(libc::EBADF))
        }));
    }
}
