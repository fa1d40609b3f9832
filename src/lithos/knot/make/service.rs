//! Starts a container's service process: a child of the init process that drops its remaining privileges and
//! executes the program.
//!
//! All code in this module runs inside the container and has no access to the host.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{fcntl, FcntlArg, OFlag};

use crate::lithos::knot::decide::design::{Ids, Process};
use crate::lithos::knot::decide::profile;
use crate::lithos::knot::make::rlimits;
use crate::sys::capability;
use crate::sys::descriptors::{arrange, copy_above, hide};
use crate::sys::handover::keep;
use crate::sys::path::Root;
use crate::sys::process::{self, Child, Fork, Namespaces, Program};

/// Maximum length of the error message that a failed child sends.
const LONGEST: u64 = 4096;
/// Maximum time for a restarted process to reach `execve`.
const PATIENCE: Duration = Duration::from_secs(10);

/// The file descriptors to pass to a container's service process.
#[derive(Debug)]
pub struct Descriptors<'a> {
    /// The descriptors for stdout and stderr. `None` keeps the stream inherited from `lithos_knot`.
    pub output: [Option<BorrowedFd<'a>>; 2],
    /// Sockets and their descriptor numbers in the process. Number 0 is stdin.
    pub sockets: &'a [(OwnedFd, i32)],
    /// Whether the process stays in the caller's session, so that it keeps the controlling terminal.
    pub terminal: bool,
}

/// Starts the service and returns once its program has been executed.
///
/// An error names the step that failed and the cause.
pub fn start(process: &Process, ids: &Ids, descriptors: &Descriptors<'_>) -> io::Result<Child> {
    // The child shares our memory, so it stores its `execve` arguments here for the parent to free.
    let mut program = None;
    let (child, failed) = process::vfork(|| become_service(process, ids, descriptors, None, &mut program))?;
    match failed {
        None => Ok(child),
        Some((step, error)) => Err(failed_child(&child, describe(&step, &error))),
    }
}

fn describe(step: &str, error: &io::Error) -> String {
    let hint = match error.raw_os_error() {
        Some(libc::ENOEXEC) => format!("; check that the image is built for {}", std::env::consts::ARCH),
        _ => String::new(),
    };
    format!("{step}: {error}{hint}")
}

fn failed_child(child: &Child, why: String) -> io::Error {
    let _ = process::wait(Some(child.pid), process::WaitOptions::default());
    io::Error::other(why)
}

/// Like [`start`], but safe while other processes of the same user are running. Those could suspend the child
/// before `execve`, so the child is killed after `EXEC_TIMEOUT`.
pub fn start_beside(process: &Process, ids: &Ids, descriptors: &Descriptors<'_>) -> io::Result<Child> {
    let (ours, theirs) = UnixStream::pair()?;
    match process::fork(Namespaces::empty())? {
        Fork::Child => {
            drop(ours);
            // Move the error socket above all descriptor numbers that the process gets, so that none of them
            // overwrites it.
            let above = descriptors.sockets.iter().map(|(_, fd)| fd + 1).fold(3, i32::max);
            if let Ok(answer) = copy_above(theirs.as_fd(), above) {
                drop(theirs);
                let (step, error) =
                    become_service(process, ids, descriptors, Some(answer.as_fd()), &mut None);
                let _ = write!(File::from(answer), "{}", describe(&step, &error));
            }
            process::exit_now(1)
        }
        Fork::Parent(child) => {
            drop(theirs);
            executed(child, ours, PATIENCE)
        }
    }
}

/// Waits until execve(2) closes the child's end of `channel`, or returns the error that the child sent.
fn executed(child: Child, channel: UnixStream, patience: Duration) -> io::Result<Child> {
    channel.set_read_timeout(Some(patience))?;
    let mut message = Vec::new();
    let read = channel.take(LONGEST).read_to_end(&mut message);
    match (message.as_slice(), read) {
        (b"", Ok(_)) => Ok(child),
        (b"", Err(e)) => {
            let _ = child.signal(libc::SIGKILL);
            Err(failed_child(
                &child,
                format!(
                    "timed out waiting for the program to start ({e}); check for an unresponsive \
                     file system or an overloaded host"
                ),
            ))
        }
        (text, _) => Err(failed_child(&child, String::from_utf8_lossy(text).into())),
    }
}

type Failed = (String, io::Error);

fn step(what: impl Into<String>) -> impl FnOnce(io::Error) -> Failed {
    |e| (what.into(), e)
}

/// Prepares the child process and executes the program. Returns only on failure. `error_fd` stays open until
/// `execve`.
fn become_service(
    process: &Process,
    ids: &Ids,
    given: &Descriptors<'_>,
    answer: Option<BorrowedFd<'_>>,
    program: &mut Option<Program>,
) -> Failed {
    match prepare(process, ids, given, answer).and_then(|()| words(process)) {
        Err(failed) => failed,
        Ok(words) => {
            let program = program.insert(words);
            if process.seccomp {
                if let Err(e) = profile::install() {
                    return (
                        "cannot install the seccomp filter (the kernel needs CONFIG_SECCOMP_FILTER)".into(),
                        e,
                    );
                }
            }
            (format!("cannot execute {:?}", process.program), program.exec())
        }
    }
}

fn enter_workdir(process: &Process) -> Result<(), Failed> {
    let workdir = &process.workdir;
    nix::unistd::chdir(workdir)
        .map_err(|e| step(format!("cannot change to workdir {}", workdir.display()))(e.into()))
}

/// Opens `stdout-stderr-file`, if it is configured as a replacement for the output log.
fn own_output(process: &Process) -> Result<Option<OwnedFd>, Failed> {
    if process.interactive {
        return Ok(None);
    }
    let path = process.output.as_ref();
    path.map(|path| open_output(path).map_err(step(format!("cannot open {}", path.display()))))
        .transpose()
}

fn words(process: &Process) -> Result<Program, Failed> {
    let words = std::iter::once(&process.program).chain(&process.arguments);
    let argv: Vec<_> = words.map(Into::into).collect();
    Program::new(Path::new(&process.program), &argv, &environment(process))
        .map_err(step(format!("cannot execute {:?}", process.program)))
}

fn prepare(
    process: &Process,
    ids: &Ids,
    given: &Descriptors<'_>,
    answer: Option<BorrowedFd<'_>>,
) -> Result<(), Failed> {
    if !given.terminal {
        // Start a new session. kill(2) on the own process group ignores namespaces, and would otherwise reach
        // `lithos_tree` and all its containers.
        nix::unistd::setsid().map_err(|e| {
            step(
                "cannot create a session for the container's process (setsid; check for a seccomp filter or \
             security module that blocks it)",
            )(e.into())
        })?;
    }
    let (uid, gid) = (ids.uid, ids.gid);
    if process.ambient {
        capability::keep_over_user_change().map_err(step("cannot keep capabilities"))?;
    }
    rlimits::set(process).map_err(step("cannot set resource limits"))?;
    process::set_ids(uid, gid, Some(&[])).map_err(step(format!(
        "cannot switch to user {uid} and group {gid} (check user-id and group-id against uid-map \
             and gid-map)"
    )))?;
    capability::reduce(process.capabilities, process.ambient).map_err(step("cannot drop capabilities"))?;
    // The ID change may have made this process dumpable, which would expose the memory that it shares with
    // init.
    hide().map_err(step(
        "cannot hide the memory of the process from other processes (check that prctl(2) is allowed)",
    ))?;
    enter_workdir(process)?;
    let file = own_output(process)?;
    let own = file.as_ref().map(AsFd::as_fd);
    let output = given.output.map(|given| own.or(given));
    let mut wanted: Vec<_> = given.sockets.iter().map(|(fd, n)| (fd.as_fd(), *n)).collect();
    wanted.extend(
        output
            .into_iter()
            .zip([1, 2])
            .filter_map(|(fd, n)| Some((fd?, n))),
    );
    process::reset_signals().map_err(step("cannot reset signal handlers"))?;
    wanted.extend(answer.map(|fd| (fd, fd.as_raw_fd())));
    let arranged = arrange(&wanted).and_then(|()| answer.map_or(Ok(()), |fd| keep(fd, false)));
    let arranged = arranged.map_err(step(
        "cannot set up file descriptors (check fileno-limit and the `fd` numbers in tcp-ports)",
    ));
    // Do not close the file, because its descriptor number may have been reassigned to a socket.
    std::mem::forget(file);
    arranged
}

/// Opens the output file as the container's user, beneath the container's root. Dangling symlinks and devices
/// are rejected.
fn open_output(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlag::O_WRONLY | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let fd = Root::open("/")?.open_with(path, flags, 0o644)?;
    fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_APPEND))?;
    Ok(fd)
}

fn environment(process: &Process) -> Vec<(std::ffi::OsString, std::ffi::OsString)> {
    let pid = std::process::id().to_string();
    let fixed = process.environment.iter().map(|(name, value)| (name, value));
    let own = process.pid_variables.iter().map(|name| (name, &pid));
    fixed
        .chain(own)
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_was_stopped_before_its_program_is_given_up() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let Fork::Parent(child) = process::fork(Namespaces::empty()).unwrap() else {
            drop(ours);
            let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGSTOP);
            process::exit_now(0)
        };
        drop(theirs);
        let pid = child.pid;
        assert!(executed(child, ours, Duration::from_millis(50)).is_err());
        assert!(process::kill(pid, 0).is_err(), "it is still there");
    }
}
