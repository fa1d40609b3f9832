//! Process management tests. They fork real child processes and reap them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use super::dispositions::changed_signals;
use super::*;

/// Runs `f` in a child process and returns the child's exit status. The exit code is 99 if `f` fails.
fn in_child(ns: Namespaces, f: impl FnOnce() -> io::Result<i32>) -> Status {
    match fork(ns).unwrap() {
        Fork::Child => exit_now(f().unwrap_or(99)),
        Fork::Parent(child) => wait(Some(child.pid), WaitOptions::default()).unwrap().unwrap().1,
    }
}

#[test]
fn exit_codes_and_signals_are_told_apart() {
    assert_eq!(in_child(Namespaces::empty(), || Ok(7)), Status::Exited(7));
    let killed = in_child(Namespaces::empty(), || {
        kill(std::process::id() as i32, libc::SIGKILL)?;
        Ok(0)
    });
    assert_eq!(killed, Status::Signaled(libc::SIGKILL));
    assert_eq!(killed.exit_code(), 137);
    assert_eq!(
        wait(Some(i32::MAX), WaitOptions::default())
            .unwrap_err()
            .raw_os_error(),
        Some(libc::ECHILD)
    );
}

#[test]
fn clone_does_what_clone3_does() {
    let status = match fork::clone(&Namespaces::empty().into()).unwrap() {
        Fork::Child => exit_now(3),
        Fork::Parent(child) => wait(Some(child.pid), WaitOptions::default()).unwrap().unwrap().1,
    };
    assert_eq!(status, Status::Exited(3));
}

#[test]
fn pidfd_becomes_ready_when_the_child_ends() {
    let Fork::Parent(child) = fork(Namespaces::empty()).unwrap() else {
        exit_now(0)
    };
    if let Some(fd) = &child.pidfd {
        let soon = Instant::now() + Duration::from_secs(10);
        assert_eq!(
            super::super::poll::wait(&[fd.as_fd()], Some(soon)).unwrap(),
            [true]
        );
    }
    wait(Some(child.pid), WaitOptions::default()).unwrap();
}

#[test]
fn exec_passes_arguments_and_environment() {
    let status = in_child(Namespaces::empty(), || {
        let argv = ["sh", "-c", "test \"$A-$1-$#\" = 'x y-b c-1'", "-", "b c"].map(OsString::from);
        Err(exec(Path::new("/bin/sh"), &argv, &[("A".into(), "x y".into())]))
    });
    assert_eq!(status, Status::Exited(0));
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
    let status = in_child(Namespaces::empty(), || {
        change_mask(libc::SIG_BLOCK, u64::MAX)?;
        reset_signals()?;
        let script = "grep -q 'SigIgn:[[:space:]]*0*$' /proc/self/status && grep -q 'SigBlk:[[:space:]]*0*$' /proc/self/status";
        Err(exec(
            Path::new("/bin/sh"),
            &["sh".into(), "-c".into(), script.into()],
            &[],
        ))
    });
    assert_eq!(status, Status::Exited(0));
}

#[test]
fn a_first_process_loses_no_signal_before_it_collects_them() {
    let status = in_child(Namespaces::empty(), || {
        let (read, write) = pipe()?;
        let ns = Namespaces::USER | Namespaces::PID;
        let first = Options {
            blocked: &[libc::SIGTERM],
            ..ns.into()
        };
        let Fork::Parent(child) = fork(first)? else {
            drop(write);
            let mut told = Vec::new();
            File::from(read).read_to_end(&mut told)?;
            let signals = crate::sys::poll::Signals::new(&[libc::SIGTERM])?.drain()?;
            exit_now(if signals == [libc::SIGTERM] { 0 } else { 3 });
        };
        child.signal(libc::SIGTERM)?;
        drop((read, write));
        let (_, status) = wait(Some(child.pid), WaitOptions::default())?.ok_or(io::ErrorKind::Other)?;
        Ok(status.exit_code().into())
    });
    assert_eq!(status, Status::Exited(0));
}

#[test]
fn changed_signals_are_ignored_or_caught_ones() {
    let status = "Name:\tx\nSigIgn:\t0000000000001000\nSigCgt:\t0000000000000440\n";
    assert_eq!(changed_signals(status), Some(0x1440));
    assert_eq!(changed_signals("SigIgn:\tzz\nSigCgt:\t0\n"), None);
}

#[test]
fn close_from_leaves_the_lower_ones() {
    let status = in_child(Namespaces::empty(), || {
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
    assert_eq!(status, Status::Exited(0));
}

/// Returns the output of a process that calls `set_parent_death_signal` after its parent (a child of the
/// test) has exited. `prepare` runs in that parent. Returns `None` if the namespaces cannot be created.
fn orphan_says(ns: Namespaces, prepare: impl FnOnce() -> io::Result<()>) -> Option<String> {
    let (read, write) = pipe().unwrap();
    let status = in_child(Namespaces::empty(), || {
        prepare()?;
        match fork(ns)? {
            Fork::Parent(_) => Ok(0),
            Fork::Child => {
                std::thread::sleep(Duration::from_millis(100));
                set_parent_death_signal(libc::SIGKILL)?;
                File::from(write.try_clone()?).write_all(b"survived")?;
                Ok(0)
            }
        }
    });
    drop(write);
    let mut text = String::new();
    File::from(read).read_to_string(&mut text).unwrap();
    (status == Status::Exited(0)).then_some(text)
}

#[test]
fn child_of_a_dead_parent_ends_even_in_another_pid_namespace() {
    assert_eq!(orphan_says(Namespaces::empty(), || Ok(())), Some(String::new()));
    let text = orphan_says(Namespaces::USER | Namespaces::PID, || Ok(()));
    assert_eq!(text.unwrap_or_default(), "");
}

#[test]
fn death_of_the_parent_is_noticed_without_pidfds() {
    let text = orphan_says(Namespaces::USER | Namespaces::PID, || {
        super::super::seccomp::refuse(&[libc::SYS_pidfd_open, libc::SYS_clone3], libc::ENOSYS)
    });
    assert_eq!(text.unwrap_or_default(), "");
}

#[test]
fn child_of_a_living_parent_goes_on() {
    let status = in_child(Namespaces::empty(), || {
        set_parent_death_signal(libc::SIGKILL)?;
        Ok(5)
    });
    assert_eq!(status, Status::Exited(5));
}

#[test]
fn groups_that_mean_everybody_are_refused() {
    for group in [-1, 0, 1] {
        assert_eq!(
            kill_group(group, 0).unwrap_err().raw_os_error(),
            Some(libc::EINVAL)
        );
    }
}

#[test]
fn numbers_that_mean_many_processes_are_refused() {
    for pid in [0, -1, -5, i32::MIN] {
        assert_eq!(
            kill(pid, 0).unwrap_err().raw_os_error(),
            Some(libc::EINVAL),
            "{pid}"
        );
    }
    assert_eq!(kill_namespace(0).unwrap_err().raw_os_error(), Some(libc::EPERM));
    let status = in_child(Namespaces::USER | Namespaces::PID, || {
        // The new PID namespace contains no other process.
        Ok(kill_namespace(0)
            .is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH))
            .into())
    });
    assert_eq!(status, Status::Exited(1));
}

#[test]
fn a_mask_cut_off_is_not_believed() {
    let line = "SigIgn:\t0000000000001000\nSigCgt:\t0000000000000001\n";
    assert_eq!(changed_signals(line), Some(0x1001));
    assert_eq!(changed_signals(&line[..line.len() - 3]), None);
}

#[test]
fn the_parent_waits_for_the_sibling() {
    // Use a separate process, because this test waits for any child and other tests run in parallel.
    let Fork::Parent(outer) = fork(Namespaces::empty()).unwrap() else {
        let Ok(Fork::Parent(_)) = fork(Namespaces::empty()).inspect(|side| {
            if matches!(side, Fork::Child) {
                let sibling = Options {
                    clone_parent: true,
                    ..Namespaces::empty().into()
                };
                match fork(sibling) {
                    Ok(Fork::Child) => {
                        let asked = set_parent_death_signal(libc::SIGKILL);
                        exit_now(if asked.is_ok() { 7 } else { 1 })
                    }
                    Ok(Fork::Parent(_)) => exit_now(5),
                    Err(_) => exit_now(1),
                }
            }
        }) else {
            exit_now(1)
        };
        let ends: Vec<_> = (0..2).map(|_| wait(None, WaitOptions::default())).collect();
        let mut codes: Vec<_> = ends
            .iter()
            .flatten()
            .flatten()
            .map(|(_, s)| s.exit_code())
            .collect();
        codes.sort_unstable();
        exit_now(if codes == [5, 7] { 0 } else { 1 })
    };
    let (_, status) = wait(Some(outer.pid), WaitOptions::default()).unwrap().unwrap();
    assert_eq!(status, Status::Exited(0));
}
