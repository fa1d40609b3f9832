//! Implements `vagga _exec`, which starts a program in a running container. The program has the same
//! namespaces, user, environment and working directory as the container's command, but uses the caller's
//! terminal.
//!
//! The program must not be more privileged than the container's command. It cannot mount file systems unless
//! the command can. It gets no host file descriptors, no access to the user's keyring and no way to inject
//! terminal input.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::fcntl::OFlag;

use crate::sys::namespace::{owner, setns};
use crate::sys::proc::{find_field, parse_numbers, ProcPidStatFields, ProcfsReader};
use crate::sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};
use crate::sys::{at, capability, descriptors, pidfd};
use crate::vagga::config::CommandScriptOrArgv;
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};
use crate::vagga::ids::privileges;
use crate::vagga::program::{EnvironmentVariableMap, ProgramInvocation};
use crate::vagga::run::planning::terminal_name;

use super::group::{LauncherSupervisionMode, ServiceGroupStateMachine, ServiceSupervisionRules};
use super::launcher::{ContainerProcessHandle, RunningCommandEventLoop, ServiceProcessTable};
use super::terminal::HANDLED_SIGNALS;

/// The number of the capability that allows mounting.
const CAP_SYS_ADMIN: u32 = 21;
/// The ID shown for users and groups that are not mapped in a user namespace
/// (`/proc/sys/kernel/overflowuid`).
const OVERFLOW_ID: u64 = 65534;
/// The namespaces to enter, with their file names in `/proc/PID/ns`.
const NAMESPACE_KINDS: [(&str, NamespaceFlags); 5] = [
    ("net", NamespaceFlags::NET),
    ("uts", NamespaceFlags::UTS),
    ("ipc", NamespaceFlags::IPC),
    ("pid", NamespaceFlags::PID),
    ("mnt", NamespaceFlags::MOUNT),
];

/// The namespaces and attributes of the process whose container `vagga _exec` enters. All of them are opened
/// or read before any namespace is entered.
struct ProcessNamespacesToJoin {
    /// The namespaces to enter, in order.
    namespaces: Vec<(OwnedFd, NamespaceFlags)>,
    /// The directory `/proc/PID` of the process.
    proc_dir: OwnedFd,
    work_dir: OwnedFd,
    environ: EnvironmentVariableMap,
    /// Whether the target process is forbidden to mount file systems.
    forbid_mounts: bool,
}

/// Runs `argv` in the container whose init process is `init_pid`, and returns its exit code.
pub fn run(init_pid: i32, argv: &[String]) -> Result<u8, VaggaError> {
    let fail = |e: io::Error| {
        VaggaError::new(format!(
            "cannot enter the container of process {init_pid}: {e}; check with `vagga _ps` that it is \
         still running"
        ))
    };
    let target = find_command_pid(init_pid)
        .and_then(ProcessNamespacesToJoin::open)
        .map_err(fail)?;
    let program = ProgramInvocation::new(&CommandScriptOrArgv::Command(argv.to_vec()), &[], &[]);
    let mut launcher = RunningCommandEventLoop::new(None, None)?;
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Single);
    group.add("command", ServiceSupervisionRules::default());
    let mut starter = |_: &RunningCommandEventLoop, _: usize| start(&target, &program).map_err(fail);
    launcher.supervise(&mut group, &mut ServiceProcessTable::new(1, &mut starter))
}

/// Returns the PID of the container's command: the oldest child of the init process that leads a process
/// group.
fn find_command_pid(init_pid: i32) -> io::Result<u32> {
    let init_pid = init_pid.unsigned_abs();
    let mut proc = ProcfsReader::open(Path::new("/proc"))?;
    let mut oldest: Option<(u64, u32)> = None;
    for pid in proc.pids()? {
        let Some(stat) = proc.read(pid, "stat").ok().and_then(ProcPidStatFields::parse) else {
            continue;
        };
        let is_group_leader = stat.parent_pid == init_pid && stat.process_group == pid && stat.is_alive();
        if is_group_leader && oldest.is_none_or(|(start, other)| (stat.start_ticks, pid) < (start, other)) {
            oldest = Some((stat.start_ticks, pid));
        }
    }
    // With `pid1mode: exec`, the init process is the command.
    Ok(oldest.map_or(init_pid, |(_, pid)| pid))
}

impl ProcessNamespacesToJoin {
    fn open(pid: u32) -> io::Result<ProcessNamespacesToJoin> {
        let open = |name: &str| File::open(format!("/proc/{pid}/{name}"));
        let read = |name: &str| -> io::Result<Vec<u8>> {
            let mut text = Vec::new();
            open(name)?.read_to_end(&mut text)?;
            Ok(text)
        };
        let mut by_depth = Vec::new();
        for (name, kind) in NAMESPACE_KINDS {
            let namespace = open(&format!("ns/{name}"))?;
            if namespace_id(&namespace)? != namespace_id(&File::open(format!("/proc/self/ns/{name}"))?)? {
                let user = File::from(owner(namespace.as_fd())?);
                by_depth.push((nesting_depth(&user)?, user, Some((namespace, kind))));
            }
        }
        let user = open("ns/user")?;
        by_depth.push((nesting_depth(&user)?, user, None));
        // Enter the outermost namespaces first. Entering a namespace requires capabilities in the user
        // namespace that owns it. A process loses those capabilities when it enters a nested user namespace.
        by_depth.sort_by_key(|(depth, ..)| *depth);
        let mut namespaces: Vec<(OwnedFd, NamespaceFlags)> = Vec::new();
        let mut current_depth = 0;
        for (depth, user, namespace) in by_depth {
            if depth > current_depth {
                current_depth = depth;
                namespaces.push((user.into(), NamespaceFlags::USER));
            }
            namespaces.extend(namespace.map(|(file, kind)| (file.into(), kind)));
        }
        let status = read("status")?;
        let bounding_set =
            find_field(&status, "CapBnd").and_then(|text| std::str::from_utf8(text.trim_ascii()).ok());
        let bounding_set = bounding_set
            .and_then(|text| u64::from_str_radix(text, 16).ok())
            .unwrap_or(0);
        Ok(ProcessNamespacesToJoin {
            namespaces,
            proc_dir: File::open(format!("/proc/{pid}"))?.into(),
            work_dir: open("cwd")?.into(),
            environ: parse_environ(&read("environ")?),
            forbid_mounts: bounding_set & (1 << CAP_SYS_ADMIN) == 0,
        })
    }
}

/// Returns how many levels the user namespace `user` is nested below this process's user namespace.
fn nesting_depth(user: &File) -> io::Result<usize> {
    let own = namespace_id(&File::open("/proc/self/ns/user")?)?;
    let mut ancestor = user.try_clone()?;
    let mut depth = 0;
    while namespace_id(&ancestor)? != own {
        ancestor = owner(ancestor.as_fd())?.into();
        depth += 1;
    }
    Ok(depth)
}

/// Returns the inode number that identifies `namespace`.
fn namespace_id(namespace: &File) -> io::Result<u64> {
    Ok(namespace.metadata()?.ino())
}

fn parse_environ(text: &[u8]) -> EnvironmentVariableMap {
    let pair = |line: &[u8]| {
        let at = line.iter().position(|b| *b == b'=')?;
        let (name, value) = (line.get(..at)?, line.get(at + 1..)?);
        Some((OsStr::from_bytes(name).into(), OsStr::from_bytes(value).into()))
    };
    let all: BTreeMap<OsString, OsString> = text.split(|b| *b == 0).filter_map(pair).collect();
    all
}

/// Forks a short-lived helper process that enters the namespaces of `target` and starts `program` as a child
/// of this process.
fn start(
    target: &ProcessNamespacesToJoin,
    program: &ProgramInvocation,
) -> io::Result<ContainerProcessHandle> {
    let (pid_reader, pid_writer) = process::pipe()?;
    match process::fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Child => {
            drop(pid_reader);
            let result = spawn(target, program, File::from(pid_writer));
            if let Err(e) = &result {
                crate::report!(
                    "vagga: cannot enter the container: {e}; check with `vagga _ps` that it is still \
                     running"
                );
            }
            process::exit_now(if result.is_ok() { 0 } else { exit::LAUNCHER.into() })
        }
        ForkParentOrChild::Parent(spawner) => {
            drop(pid_writer);
            let mut pid_bytes = [0; 4];
            let read_result = File::from(pid_reader).read_exact(&mut pid_bytes);
            match process::wait(Some(spawner.pid), ChildWaitOptions::default())? {
                Some((_, ChildWaitStatus::Exited(0))) => read_result?,
                _ => return Err(io::Error::other("see the error above")),
            }
            let pid = i32::from_ne_bytes(pid_bytes);
            let pidfd = pidfd::open(pid).ok();
            Ok(ContainerProcessHandle::without_init(ChildProcess { pid, pidfd }))
        }
    }
}

fn spawn(
    target: &ProcessNamespacesToJoin,
    program: &ProgramInvocation,
    mut pid_writer: File,
) -> io::Result<()> {
    // From here on, processes in the container can see this process, so block their access to it through
    // `/proc` and ptrace.
    descriptors::set_non_dumpable()?;
    for (namespace, kind) in &target.namespaces {
        setns(namespace.as_fd(), *kind)?;
    }
    let options = process::ForkOptions {
        blocked_signals: &HANDLED_SIGNALS,
        clone_parent: true,
        in_joined_pid_namespace: true,
        ..NamespaceFlags::empty().into()
    };
    match process::fork(options)? {
        ForkParentOrChild::Parent(ChildProcess { pid, .. }) => pid_writer.write_all(&pid.to_ne_bytes()),
        ForkParentOrChild::Child => {
            drop(pid_writer);
            let failure = match prepare_exec(target) {
                Ok(()) => program.exec(&environment(target)),
                Err(e) => e.with_context("cannot start the program").with_exit(exit::SETUP),
            };
            crate::report!("vagga: {}", failure.report());
            process::exit_now(failure.exit.into())
        }
    }
}

/// Adopts the working directory, IDs and restrictions of the target process before the exec.
fn prepare_exec(target: &ProcessNamespacesToJoin) -> Result<(), VaggaError> {
    process::set_process_group(0, 0).with_action("create a process group")?;
    nix::unistd::fchdir(target.work_dir.as_fd())
        .map_err(io::Error::from)
        .with_action("enter the service's working directory")
        .map_err(|e| e.or_hint("check the permissions of the service's `work-dir`"))?;
    // Read `/proc/PID/status` from inside the user namespace, so that it shows the UIDs and GIDs that the
    // container sees.
    let status = at::open(target.proc_dir.as_fd(), "status".as_ref(), OFlag::O_RDONLY, 0)
        .with_action("read the status of the service's process")?;
    let mut text = Vec::new();
    File::from(status)
        .read_to_end(&mut text)
        .with_action("read the status of the service's process")?;
    let ids = |name| find_field(&text, name).into_iter().flat_map(parse_numbers);
    let id = |name| ids(name).next().and_then(|id| u32::try_from(id).ok());
    let missing = || {
        VaggaError::new(
            "internal error: /proc/PID/status of the service has no Uid or Gid \
        line; please report this bug",
        )
    };
    let (uid, gid) = (id("Uid").ok_or_else(missing)?, id("Gid").ok_or_else(missing)?);
    let groups = ids("Groups").filter(|id| *id != OVERFLOW_ID);
    let groups: Vec<u32> = groups.filter_map(|id| u32::try_from(id).ok()).collect();
    // If the target process is root and has no supplementary groups that are mapped in the container, keep
    // this process's groups. Any unmapped groups of the target are host groups, which this process already
    // has.
    let keep_groups = uid == 0 && groups.is_empty();
    if target.forbid_mounts {
        capability::forbid_mounting()
            .with_action("drop the capability to mount file systems, which the service also runs without")?;
    }
    if uid != 0 {
        privileges::share_streams();
    }
    privileges::drop_privileges((uid, gid, (!keep_groups).then_some(groups.as_slice())), true, 3)
}

/// Returns the environment of the target process, with `TERM` set for the caller's terminal.
fn environment(target: &ProcessNamespacesToJoin) -> EnvironmentVariableMap {
    let mut environ = target.environ.clone();
    if let Some(name) = std::env::var_os("TERM") {
        let term = terminal_name::fallback_for(&name).map_or(name, OsString::from);
        environ.insert("TERM".into(), term);
    }
    environ
}
