//! From the init of the container to the service: a child that gives up what is left and executes the
//! program.
//!
//! Everything here runs inside the container; nothing of the host can be reached any more.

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

/// Longest message of a child that failed, bytes.
const LONGEST: u64 = 4096;
/// Time a process that was held has to execute its program.
const PATIENCE: Duration = Duration::from_secs(10);

/// Descriptors that the process gets.
#[derive(Debug)]
pub struct Descriptors<'a> {
    /// What becomes standard output and standard error; `None` = the process keeps that of the knot.
    pub output: [Option<BorrowedFd<'a>>; 2],
    /// Sockets and the numbers they get; 0 is standard input.
    pub sockets: &'a [(OwnedFd, i32)],
    /// The process stays in the session of its caller, so that it has the caller's terminal.
    pub terminal: bool,
}

/// Starts the process; returns once it is executed.
///
/// Errors: the step that failed, and why.
pub fn start(process: &Process, ids: &Ids, descriptors: &Descriptors<'_>) -> io::Result<Child> {
    // The child has our memory: what it executes is put here, to be freed by us.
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

/// The same beside other processes of its user, which may stop this one before it has executed its program:
/// then it is killed.
///
/// Errors: as for [`start`]; it took more than ten seconds.
pub fn start_beside(process: &Process, ids: &Ids, descriptors: &Descriptors<'_>) -> io::Result<Child> {
    let (ours, theirs) = UnixStream::pair()?;
    match process::fork(Namespaces::empty())? {
        Fork::Child => {
            drop(ours);
            // Above all numbers that the process gets, so that none of them covers it.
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

/// Waits until the other end is closed by execve(2), or says why not.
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

/// Returns only when something failed. `answer` stays open until the program is executed.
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

/// The file that takes the place of the output log.
fn own_output(process: &Process) -> Result<Option<OwnedFd>, Failed> {
    let path = process.output.as_ref().filter(|_| !process.interactive);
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
        // kill(2) of one's own process group knows no namespaces: it would reach the tree and all its
        // containers.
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
    // The kernel may have made our memory, which is the init's, visible with the change of ids.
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
    // Its number may belong to a socket now.
    std::mem::forget(file);
    arranged
}

/// As the user of the process and beneath the container's root; a link that leads nowhere, or a device, is
/// refused.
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
