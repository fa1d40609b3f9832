//! Process management tests. They fork real child processes and reap them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use super::dispositions::non_default_signals;
use super::*;

/// Runs `f` in a child process and returns the child's exit status. The exit code is 99 if `f` fails.
fn in_child(ns: NamespaceFlags, f: impl FnOnce() -> io::Result<i32>) -> ChildWaitStatus {
    match fork(ns).unwrap() {
        ForkParentOrChild::Child => exit_now(f().unwrap_or(99)),
        ForkParentOrChild::Parent(child) => {
            wait(Some(child.pid), ChildWaitOptions::default())
                .unwrap()
                .unwrap()
                .1
        }
    }
}

#[test]
fn distinguishes_exit_codes_from_signals() {
    assert_eq!(
        in_child(NamespaceFlags::empty(), || Ok(7)),
        ChildWaitStatus::Exited(7)
    );
    let killed = in_child(NamespaceFlags::empty(), || {
        kill(std::process::id() as i32, libc::SIGKILL)?;
        Ok(0)
    });
    assert_eq!(killed, ChildWaitStatus::Signaled(libc::SIGKILL));
    assert_eq!(killed.exit_code(), 137);
    assert_eq!(
        wait(Some(i32::MAX), ChildWaitOptions::default())
            .unwrap_err()
            .raw_os_error(),
        Some(libc::ECHILD)
    );
}

#[test]
fn clone_fallback_creates_child() {
    let status = match fork::clone(&NamespaceFlags::empty().into()).unwrap() {
        ForkParentOrChild::Child => exit_now(3),
        ForkParentOrChild::Parent(child) => {
            wait(Some(child.pid), ChildWaitOptions::default())
                .unwrap()
                .unwrap()
                .1
        }
    };
    assert_eq!(status, ChildWaitStatus::Exited(3));
}

#[test]
fn pidfd_becomes_ready_when_child_exits() {
    let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
        exit_now(0)
    };
    if let Some(fd) = &child.pidfd {
        let soon = Instant::now() + Duration::from_secs(10);
        assert_eq!(crate::poll::wait(&[fd.as_fd()], Some(soon)).unwrap(), [true]);
    }
    wait(Some(child.pid), ChildWaitOptions::default()).unwrap();
}

#[test]
fn exec_passes_arguments_and_environment() {
    let status = in_child(NamespaceFlags::empty(), || {
        let argv = ["sh", "-c", "test \"$A-$1-$#\" = 'x y-b c-1'", "-", "b c"].map(OsString::from);
        Err(exec(Path::new("/bin/sh"), &argv, &[("A".into(), "x y".into())]))
    });
    assert_eq!(status, ChildWaitStatus::Exited(0));
    assert_eq!(
        exec(Path::new("/no/such"), &[], &[]).raw_os_error(),
        Some(libc::ENOENT)
    );
    assert_eq!(
        exec(Path::new("/a\0b"), &[], &[]).kind(),
        io::ErrorKind::InvalidInput
    );
}

#[test]
fn exec_after_reset_starts_with_clean_signals() {
    let status = in_child(NamespaceFlags::empty(), || {
        change_mask(libc::SIG_BLOCK, u64::MAX)?;
        reset_signals()?;
        let script = "grep -q 'SigIgn:[[:space:]]*0*$' /proc/self/status && grep -q 'SigBlk:[[:space:]]*0*$' /proc/self/status";
        Err(exec(
            Path::new("/bin/sh"),
            &["sh".into(), "-c".into(), script.into()],
            &[],
        ))
    });
    assert_eq!(status, ChildWaitStatus::Exited(0));
}

#[test]
fn init_process_keeps_signals_sent_before_it_is_ready() {
    let status = in_child(NamespaceFlags::empty(), || {
        let (read, write) = pipe()?;
        let ns = NamespaceFlags::USER | NamespaceFlags::PID;
        let first = ForkOptions {
            blocked_signals: &[libc::SIGTERM],
            ..ns.into()
        };
        let ForkParentOrChild::Parent(child) = fork(first)? else {
            drop(write);
            let mut buffer = Vec::new();
            File::from(read).read_to_end(&mut buffer)?;
            let signals = crate::poll::SignalReceiver::new(&[libc::SIGTERM])?.drain()?;
            exit_now(if signals == [libc::SIGTERM] { 0 } else { 3 });
        };
        child.signal(libc::SIGTERM)?;
        drop((read, write));
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())?.ok_or(io::ErrorKind::Other)?;
        Ok(status.exit_code().into())
    });
    assert_eq!(status, ChildWaitStatus::Exited(0));
}

#[test]
fn non_default_signals_include_ignored_and_caught() {
    let status = "Name:\tx\nSigIgn:\t0000000000001000\nSigCgt:\t0000000000000440\n";
    assert_eq!(non_default_signals(status), Some(0x1440));
    assert_eq!(non_default_signals("SigIgn:\tzz\nSigCgt:\t0\n"), None);
}

#[test]
fn close_from_keeps_lower_descriptors() {
    let status = in_child(NamespaceFlags::empty(), || {
        let (read, write) = pipe()?;
        dup_to(write.as_fd(), 1)?;
        let ids = (
            std::os::fd::IntoRawFd::into_raw_fd(read),
            std::os::fd::IntoRawFd::into_raw_fd(write),
        );
        close_from(3)?;
        // SAFETY: integer arguments only.
        let closed = |fd| unsafe { libc::fcntl(fd, libc::F_GETFD) } == -1;
        Ok(i32::from(!(closed(ids.0) && closed(ids.1) && !closed(1))))
    });
    assert_eq!(status, ChildWaitStatus::Exited(0));
}

/// Tests `set_parent_death_signal` in a process whose parent has already exited. A child of the test runs
/// `prepare`, forks and exits. The orphaned grandchild then calls `set_parent_death_signal`.
///
/// Returns the grandchild's output, or `None` if the namespaces `ns` cannot be created.
fn orphan_output(ns: NamespaceFlags, prepare: impl FnOnce() -> io::Result<()>) -> Option<String> {
    let (read, write) = pipe().unwrap();
    let (resume_read, resume_write) = pipe().unwrap();
    let status = in_child(NamespaceFlags::empty(), || {
        prepare()?;
        match fork(ns)? {
            ForkParentOrChild::Parent(_) => Ok(0),
            ForkParentOrChild::Child => {
                nix::unistd::read(&resume_read, &mut [0])?;
                set_parent_death_signal(libc::SIGKILL)?;
                File::from(write.try_clone()?).write_all(b"survived")?;
                Ok(0)
            }
        }
    });
    // The child has been reaped, so the grandchild is an orphan now.
    nix::unistd::write(&resume_write, &[0]).unwrap();
    drop(write);
    let mut text = String::new();
    File::from(read).read_to_string(&mut text).unwrap();
    (status == ChildWaitStatus::Exited(0)).then_some(text)
}

#[test]
fn orphan_exits_even_in_another_pid_namespace() {
    assert_eq!(
        orphan_output(NamespaceFlags::empty(), || Ok(())),
        Some(String::new())
    );
    let text = orphan_output(NamespaceFlags::USER | NamespaceFlags::PID, || Ok(()));
    assert_eq!(text.unwrap_or_default(), "");
}

#[test]
fn detects_parent_death_without_pidfds() {
    let text = orphan_output(NamespaceFlags::USER | NamespaceFlags::PID, || {
        crate::seccomp::deny_syscalls(&[libc::SYS_pidfd_open, libc::SYS_clone3], libc::ENOSYS)
    });
    assert_eq!(text.unwrap_or_default(), "");
}

#[test]
fn child_of_live_parent_keeps_running() {
    let status = in_child(NamespaceFlags::empty(), || {
        set_parent_death_signal(libc::SIGKILL)?;
        Ok(5)
    });
    assert_eq!(status, ChildWaitStatus::Exited(5));
}

#[test]
fn kill_group_rejects_special_group_ids() {
    for group in [-1, 0, 1] {
        assert_eq!(
            kill_group(group, 0).unwrap_err().raw_os_error(),
            Some(libc::EINVAL)
        );
    }
}

#[test]
fn kill_rejects_pids_that_target_multiple_processes() {
    for pid in [0, -1, -5, i32::MIN] {
        assert_eq!(
            kill(pid, 0).unwrap_err().raw_os_error(),
            Some(libc::EINVAL),
            "{pid}"
        );
    }
    assert_eq!(kill_namespace(0).unwrap_err().raw_os_error(), Some(libc::EPERM));
    let status = in_child(NamespaceFlags::USER | NamespaceFlags::PID, || {
        // The new PID namespace contains no other process.
        Ok(kill_namespace(0)
            .is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH))
            .into())
    });
    assert_eq!(status, ChildWaitStatus::Exited(1));
}

#[test]
fn rejects_truncated_signal_mask() {
    let line = "SigIgn:\t0000000000001000\nSigCgt:\t0000000000000001\n";
    assert_eq!(non_default_signals(line), Some(0x1001));
    assert_eq!(non_default_signals(&line[..line.len() - 3]), None);
}

#[test]
fn clone_parent_child_is_reaped_by_callers_parent() {
    // Run the test in a separate process. It waits for any child, so it could otherwise reap the children of
    // tests that run in parallel.
    let ForkParentOrChild::Parent(outer) = fork(NamespaceFlags::empty()).unwrap() else {
        let Ok(ForkParentOrChild::Parent(_)) = fork(NamespaceFlags::empty()).inspect(|side| {
            if matches!(side, ForkParentOrChild::Child) {
                let sibling = ForkOptions {
                    clone_parent: true,
                    ..NamespaceFlags::empty().into()
                };
                match fork(sibling) {
                    Ok(ForkParentOrChild::Child) => {
                        let result = set_parent_death_signal(libc::SIGKILL);
                        exit_now(if result.is_ok() { 7 } else { 1 })
                    }
                    Ok(ForkParentOrChild::Parent(_)) => exit_now(5),
                    Err(_) => exit_now(1),
                }
            }
        }) else {
            exit_now(1)
        };
        let statuses: Vec<_> = (0..2).map(|_| wait(None, ChildWaitOptions::default())).collect();
        let mut codes: Vec<_> = statuses
            .iter()
            .flatten()
            .flatten()
            .map(|(_, s)| s.exit_code())
            .collect();
        codes.sort_unstable();
        exit_now(if codes == [5, 7] { 0 } else { 1 })
    };
    let (_, status) = wait(Some(outer.pid), ChildWaitOptions::default())
        .unwrap()
        .unwrap();
    assert_eq!(status, ChildWaitStatus::Exited(0));
}
