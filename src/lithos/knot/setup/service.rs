//! Starts a container's service process: a child of the init process that drops its remaining privileges and
//! executes the program.
//!
//! All code in this module runs inside the container and has no access to the host.
//!
//! A service receives only descriptors 0, 1 and 2 and its configured sockets. It has its own session, so signals to
//! a process group stay inside the container. Only a command that runs from a terminal keeps that terminal.
//!
//! Root in a container has the capabilities `chown`, `dac_override`, `fowner`, `fsetid`, `kill`, `setgid`,
//! `setuid`, `setpcap`, `net_bind_service` and `sys_chroot`, unless the container file limits them. The bounding set
//! is the same, and the inheritable set is empty. `no_new_privs` is always set.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use common::container::{program, replace_procfs, show_descriptors_as_pid1};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat;
use sys::descriptors::{dup_at_least, remap_for_exec, set_non_dumpable};
use sys::handover::inheritable;
use sys::path::ConfinedRootDir;
use sys::process::{self, ChildProcess, ForkParentOrChild, NamespaceFlags};
use sys::{capability, tty};

use crate::knot::planning::compose::MASKED_PATHS;
use crate::knot::planning::seccomp_profile;
use crate::knot::planning::spec::{ContainerProcessSpec, ContainerUidGidSettings};
use crate::knot::setup::rlimits;

/// Maximum length of the error message that a failed child sends.
pub const MAX_ERROR_BYTES: u64 = 4096;
/// Maximum time for a restarted process to reach `execve`.
const EXEC_TIMEOUT: Duration = Duration::from_secs(10);

/// The file descriptors to pass to a container's service process.
#[derive(Debug)]
pub struct ServiceFileDescriptors<'a> {
    /// The descriptors for stdout and stderr. `None` keeps the stream inherited from `lithos_knot`.
    pub output: [Option<BorrowedFd<'a>>; 2],
    /// Sockets and their descriptor numbers in the process. Number 0 is stdin.
    pub sockets: &'a [(OwnedFd, i32)],
    pub terminal: ServiceTerminalMode,
}

/// The controlling terminal of a container's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceTerminalMode {
    /// The process starts a new session without a terminal.
    None,
    /// The process stays in the caller's session and keeps its terminal.
    Inherited,
    /// The process starts a new session whose terminal is the process's stdin.
    FromStdin,
}

/// Starts the service and returns once its program has been executed.
///
/// An error names the step that failed and the cause.
pub fn start(
    process: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
    descriptors: &ServiceFileDescriptors<'_>,
) -> io::Result<ChildProcess> {
    let (child, errors) = start_in_background(process, ids, descriptors)?;
    wait_for_exec(child, errors, None)
}

fn reap_failed_child(child: &ChildProcess, reason: String) -> io::Error {
    let _ = child.wait();
    io::Error::other(reason)
}

/// Starts the service like [`start`], but is safe while other processes of the service's user are running in
/// the container. Such a process could suspend the forked child before its `execve`. The child is therefore
/// killed if it has not reached `execve` after `EXEC_TIMEOUT`.
pub fn start_with_timeout(
    process: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
    descriptors: &ServiceFileDescriptors<'_>,
) -> io::Result<ChildProcess> {
    let (child, errors) = start_in_background(process, ids, descriptors)?;
    wait_for_exec(child, errors, Some(EXEC_TIMEOUT))
}

/// Starts a process like [`start`], but returns without waiting for `execve`. If the start fails, the child
/// sends its error message on the returned socket and exits with code 1, or with 126 or 127 as a shell does.
pub fn start_in_background(
    process: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
    descriptors: &ServiceFileDescriptors<'_>,
) -> io::Result<(ChildProcess, UnixStream)> {
    let (parent_end, child_end) = UnixStream::pair()?;
    // Move the error socket off the descriptor numbers that the process gets, so that none of them overwrites
    // it.
    let mut child_end = OwnedFd::from(child_end);
    while descriptors
        .sockets
        .iter()
        .any(|(_, fd)| *fd == child_end.as_raw_fd())
    {
        child_end = dup_at_least(child_end.as_fd(), child_end.as_raw_fd() + 1)?;
    }
    let namespaces = if process.is_pid1 {
        NamespaceFlags::PID | NamespaceFlags::MOUNT
    } else {
        NamespaceFlags::empty()
    };
    match process::fork(namespaces)? {
        ForkParentOrChild::Child => {
            drop(parent_end);
            let (code, reason) = exec_service(process, ids, descriptors, child_end.as_fd());
            let _ = write!(File::from(child_end), "{reason}");
            process::exit_now(code.into())
        }
        ForkParentOrChild::Parent(child) => Ok((child, parent_end)),
    }
}

/// Waits until execve(2) closes the child's end of `channel`, or returns the error that the child sent.
fn wait_for_exec(
    child: ChildProcess,
    channel: UnixStream,
    timeout: Option<Duration>,
) -> io::Result<ChildProcess> {
    channel.set_read_timeout(timeout)?;
    let mut message = Vec::new();
    let read = channel.take(MAX_ERROR_BYTES).read_to_end(&mut message);
    match (message.as_slice(), read) {
        (b"", Ok(_)) => Ok(child),
        (b"", Err(e)) => {
            let _ = child.signal(libc::SIGKILL);
            Err(reap_failed_child(
                &child,
                format!(
                    "timed out waiting for the program to start ({e}); check for an unresponsive \
                     file system or an overloaded host"
                ),
            ))
        }
        (text, _) => Err(reap_failed_child(&child, String::from_utf8_lossy(text).into())),
    }
}

fn step(description: impl std::fmt::Display) -> impl FnOnce(io::Error) -> String {
    move |e| format!("{description}: {e}")
}

/// Prepares the child process and executes the program. Returns only on failure, with the exit code and the reason.
/// `error_fd` stays open until `execve`.
fn exec_service(
    process: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
    descriptors: &ServiceFileDescriptors<'_>,
    error_fd: BorrowedFd<'_>,
) -> (u8, String) {
    if let Err(failure) = prepare(process, ids, descriptors, error_fd) {
        return (1, failure);
    }
    let words = std::iter::once(&process.program).chain(&process.arguments);
    let argv: Vec<_> = words.map(Into::into).collect();
    let name = OsStr::new(&process.program);
    let search_path = process.environment.iter().find(|(name, _)| name == "PATH");
    let paths = program::candidates(name, search_path.map_or("", |(_, dirs)| dirs).as_ref());
    let environment = environment(process);
    if process.seccomp
        && let Err(e) = seccomp_profile::install()
    {
        return (
            1,
            format!("cannot install the seccomp filter (the kernel needs CONFIG_SECCOMP_FILTER): {e}"),
        );
    }
    let errors = program::exec(&paths, &argv, &environment);
    let reason = match program::failed_attempt(name, &paths, &errors) {
        None => "not found in the container's PATH".into(),
        Some((path, error)) => match program::failure_hint(path, error) {
            Some(hint) => format!("{error}; {hint}"),
            None => error.to_string(),
        },
    };
    (
        program::failure_exit_code(&paths),
        format!("cannot execute {name:?}: {reason}"),
    )
}

/// As in Docker, the service's user needs no access to the directory. The confined lookup follows no link of procfs,
/// which could lead to a descriptor of the host.
fn enter_workdir_as_root(process: &ContainerProcessSpec) -> io::Result<()> {
    let dir = ConfinedRootDir::open("/")?.open_dir(&process.workdir)?;
    Ok(nix::unistd::fchdir(dir)?)
}

fn enter_workdir(process: &ContainerProcessSpec) -> Result<(), String> {
    let workdir = &process.workdir;
    nix::unistd::chdir(workdir).map_err(|e| {
        step(format!(
            "cannot change to workdir {} inside the container (check `workdir` in the container file)",
            workdir.display()
        ))(e.into())
    })
}

/// Opens the file that the `stdout-stderr-file` setting names, if it is set. The service's output then goes
/// to that file instead of the log file on the host.
fn open_configured_output(process: &ContainerProcessSpec) -> Result<Option<OwnedFd>, String> {
    if process.interactive {
        return Ok(None);
    }
    let path = process.output.as_ref();
    path.map(|path| {
        open_output(path).map_err(step(format!("cannot open the output file {}", path.display())))
    })
    .transpose()
}

fn prepare(
    process: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
    descriptors: &ServiceFileDescriptors<'_>,
    error_fd: BorrowedFd<'_>,
) -> Result<(), String> {
    if descriptors.terminal != ServiceTerminalMode::Inherited {
        // Start a new session and process group. A kill(2) that targets the caller's own process group
        // reaches processes in other PID namespaces too. Without a new session, the service could use that to
        // signal `lithos_tree` and all its containers.
        nix::unistd::setsid().map_err(|e| {
            step(
                "cannot create a session for the container's process (a seccomp filter on the host may \
                 block setsid)",
            )(e.into())
        })?;
    }
    if process.is_pid1 {
        replace_procfs(&MASKED_PATHS).map_err(step("cannot mount /proc for `pid1`"))?;
    }
    if process.covers_init_descriptors {
        // Few services use this path, so a kernel that refuses the mount must not prevent the start.
        let _ = show_descriptors_as_pid1();
    }
    let may_be_closed = process.workdir != Path::new("/");
    let is_in_workdir = may_be_closed && ids.is_mapped() && enter_workdir_as_root(process).is_ok();
    let (uid, gid) = (ids.uid, ids.gid);
    if process.ambient {
        capability::keep_across_setuid().map_err(step(
            "cannot keep capabilities (check that lithos runs as root, and that no security module \
             restricts it)",
        ))?;
    }
    rlimits::apply_before_setup(process).map_err(step(
        "cannot set resource limits (lower this value in the container file)",
    ))?;
    // As in Docker and after a login, the primary group is also a supplementary one.
    let mut groups = ids.groups.clone();
    if !groups.contains(&gid) {
        groups.push(gid);
    }
    process::set_ids(uid, gid, Some(&groups)).map_err(step(format!(
        "cannot switch to user {uid} and group {gid} (`uid-map` and `gid-map` in the sandbox or container \
         file must include these container IDs)"
    )))?;
    capability::restrict_to(process.capabilities, process.ambient).map_err(step(
        "cannot drop capabilities (check that lithos runs as root with all capabilities)",
    ))?;
    // Changing the user and group IDs may have made this process dumpable. That would expose its copy of the
    // memory of the container's init process.
    set_non_dumpable().map_err(step(
        "cannot protect the container's process from debuggers (a seccomp filter on the host may block \
         prctl(PR_SET_DUMPABLE))",
    ))?;
    if !is_in_workdir {
        enter_workdir(process)?;
    }
    let file = open_configured_output(process)?;
    let file_fd = file.as_ref().map(AsFd::as_fd);
    let output = descriptors.output.map(|inherited| file_fd.or(inherited));
    let mut fd_map: Vec<_> = descriptors
        .sockets
        .iter()
        .map(|(fd, n)| (fd.as_fd(), *n))
        .collect();
    fd_map.extend(
        output
            .into_iter()
            .zip([1, 2])
            .filter_map(|(fd, n)| Some((fd?, n))),
    );
    process::reset_signals().map_err(step(
        "cannot reset signal handlers (this is probably a bug, please report it)",
    ))?;
    fd_map.push((error_fd, error_fd.as_raw_fd()));
    let arranged = remap_for_exec(&fd_map).and_then(|()| inheritable(error_fd, false));
    let arranged = arranged.map_err(step(
        "cannot set up file descriptors (in the container file, each `fd` in `tcp-ports` must be lower than \
         `fileno-limit`)",
    ));
    // Do not close the output file. The descriptors have just been renumbered, so its old number may now
    // refer to a socket.
    std::mem::forget(file);
    arranged?;
    if descriptors.terminal == ServiceTerminalMode::FromStdin {
        tty::make_controlling(io::stdin().as_fd()).map_err(step("cannot set the controlling terminal"))?;
    }
    if let Some(mask) = process.umask {
        stat::umask(stat::Mode::from_bits_truncate(mask));
    }
    rlimits::apply(process).map_err(step(
        "cannot set resource limits (lower this value in the container file)",
    ))
}

/// Opens the output file as the container's user, beneath the container's root. Dangling symlinks and devices
/// are rejected.
fn open_output(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlag::O_WRONLY | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let fd = ConfinedRootDir::open("/")?.open_with(path, flags, 0o644)?;
    fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_APPEND))?;
    Ok(fd)
}

fn environment(process: &ContainerProcessSpec) -> Vec<(std::ffi::OsString, std::ffi::OsString)> {
    let pid = std::process::id().to_string();
    let fixed = process.environment.iter().map(|(name, value)| (name, value));
    let pid_entries = process.pid_variables.iter().map(|name| (name, &pid));
    fixed
        .chain(pid_entries)
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_process_that_is_suspended_before_exec() {
        let (parent_end, child_end) = UnixStream::pair().unwrap();
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).unwrap() else {
            drop(parent_end);
            let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGSTOP);
            process::exit_now(0)
        };
        drop(child_end);
        let pid = child.pid;
        assert!(wait_for_exec(child, parent_end, Some(Duration::from_millis(50))).is_err());
        assert!(process::kill(pid, 0).is_err(), "it is still there");
    }
}
