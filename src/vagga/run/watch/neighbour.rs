//! Implements `vagga _exec`, which starts a program in a running container. The program has the same
//! namespaces, user, environment and working directory as the container's command, but uses the caller's
//! terminal.
//!
//! The program must not be more privileged than that command. It cannot mount unless the command can. It gets
//! no host file descriptors, no access to the user's keyring and no way to inject terminal input.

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
use crate::sys::proc::{field, numbers, Proc, Stat};
use crate::sys::process::{self, Child, Fork, Namespaces, Status, WaitOptions};
use crate::sys::{at, capability, descriptors, pidfd};
use crate::vagga::config::Run;
use crate::vagga::failure::{exit, Failure};
use crate::vagga::ids::command;
use crate::vagga::program::{Program, Variables};
use crate::vagga::run::decide::terminal_name;

use super::group::{Group, Policy, Rules};
use super::launcher::{Launcher, Roster, Running};
use super::terminal::SIGNALS;

/// The number of the capability that allows mounting.
const SYS_ADMIN: u32 = 21;
/// The ID shown for users and groups that are not mapped in a user namespace
/// (`/proc/sys/kernel/overflowuid`).
const NOBODY: u64 = 65534;
/// The namespaces to enter, with their file names in `/proc/PID/ns`.
const KINDS: [(&str, Namespaces); 5] = [
    ("net", Namespaces::NET),
    ("uts", Namespaces::UTS),
    ("ipc", Namespaces::IPC),
    ("pid", Namespaces::PID),
    ("mnt", Namespaces::MOUNT),
];

/// The namespaces and attributes of the process that `vagga _exec` joins. They are opened before any
/// namespace is entered.
struct Place {
    /// The namespaces to enter, in order.
    entries: Vec<(OwnedFd, Namespaces)>,
    /// The directory `/proc/PID` of the process.
    about: OwnedFd,
    work_dir: OwnedFd,
    environ: Variables,
    /// Whether the process is not allowed to mount.
    fixed_mounts: bool,
}

/// Runs `argv` in the container whose init process is `init_pid`, and returns its exit code.
pub fn run(first: i32, argv: &[String]) -> Result<u8, Failure> {
    let fail = |e: io::Error| {
        Failure::new(format!(
            "cannot enter the container of process {first}: {e}; check with `vagga _ps` that it is \
         still running"
        ))
    };
    let place = command_of(first).and_then(Place::of).map_err(fail)?;
    let program = Program::new(&Run::Command(argv.to_vec()), &[], &[]);
    let mut launcher = Launcher::new(None, None)?;
    let mut group = Group::new(Policy::Single);
    group.add("command", Rules::default());
    let mut starter = |_: &Launcher, _: usize| start(&place, &program).map_err(fail);
    launcher.attend(&mut group, &mut Roster::new(1, &mut starter))
}

/// Returns the PID of the container's command: the oldest child of the init process that leads a process
/// group.
fn command_of(first: i32) -> io::Result<u32> {
    let first = first.unsigned_abs();
    let mut proc = Proc::open(Path::new("/proc"))?;
    let mut found: Option<(u64, u32)> = None;
    for pid in proc.pids()? {
        let Some(stat) = proc.read(pid, "stat").ok().and_then(Stat::parse) else {
            continue;
        };
        let leads = stat.parent == first && stat.group == pid && stat.is_alive();
        if leads && found.is_none_or(|(start, other)| (stat.start, pid) < (start, other)) {
            found = Some((stat.start, pid));
        }
    }
    // With `pid1mode: exec`, the init process is the command.
    Ok(found.map_or(first, |(_, pid)| pid))
}

impl Place {
    fn of(pid: u32) -> io::Result<Place> {
        let open = |name: &str| File::open(format!("/proc/{pid}/{name}"));
        let read = |name: &str| -> io::Result<Vec<u8>> {
            let mut text = Vec::new();
            open(name)?.read_to_end(&mut text)?;
            Ok(text)
        };
        let mut found = Vec::new();
        for (name, kind) in KINDS {
            let namespace = open(&format!("ns/{name}"))?;
            if identity(&namespace)? != identity(&File::open(format!("/proc/self/ns/{name}"))?)? {
                let user = File::from(owner(namespace.as_fd())?);
                found.push((depth(&user)?, user, Some((namespace, kind))));
            }
        }
        let user = open("ns/user")?;
        found.push((depth(&user)?, user, None));
        // Enter the outermost namespaces first. Entering a namespace requires capabilities in the user
        // namespace that owns it, and those are lost on entering a nested user namespace.
        found.sort_by_key(|(depth, ..)| *depth);
        let mut entries: Vec<(OwnedFd, Namespaces)> = Vec::new();
        let mut inside = 0;
        for (depth, user, namespace) in found {
            if depth > inside {
                inside = depth;
                entries.push((user.into(), Namespaces::USER));
            }
            entries.extend(namespace.map(|(file, kind)| (file.into(), kind)));
        }
        let status = read("status")?;
        let bounds = field(&status, "CapBnd").and_then(|text| std::str::from_utf8(text.trim_ascii()).ok());
        let bounds = bounds
            .and_then(|text| u64::from_str_radix(text, 16).ok())
            .unwrap_or(0);
        Ok(Place {
            entries,
            about: File::open(format!("/proc/{pid}"))?.into(),
            work_dir: open("cwd")?.into(),
            environ: variables(&read("environ")?),
            fixed_mounts: bounds & (1 << SYS_ADMIN) == 0,
        })
    }
}

/// Returns the nesting depth of the user namespace `user`, relative to our own.
fn depth(user: &File) -> io::Result<usize> {
    let own = identity(&File::open("/proc/self/ns/user")?)?;
    let mut above = user.try_clone()?;
    let mut depth = 0;
    while identity(&above)? != own {
        above = owner(above.as_fd())?.into();
        depth += 1;
    }
    Ok(depth)
}

/// Returns the inode number that identifies `namespace`.
fn identity(namespace: &File) -> io::Result<u64> {
    Ok(namespace.metadata()?.ino())
}

fn variables(text: &[u8]) -> Variables {
    let pair = |line: &[u8]| {
        let at = line.iter().position(|b| *b == b'=')?;
        let (name, value) = (line.get(..at)?, line.get(at + 1..)?);
        Some((OsStr::from_bytes(name).into(), OsStr::from_bytes(value).into()))
    };
    let all: BTreeMap<OsString, OsString> = text.split(|b| *b == 0).filter_map(pair).collect();
    all
}

/// Forks a short-lived spawner process that enters the namespaces and starts `program` as a child of this
/// process.
fn start(place: &Place, program: &Program) -> io::Result<Running> {
    let (pid, report) = process::pipe()?;
    match process::fork(Namespaces::empty())? {
        Fork::Child => {
            drop(pid);
            let result = spawn(place, program, File::from(report));
            if let Err(e) = &result {
                crate::tell!(
                    "vagga: cannot enter the container: {e}; check with `vagga _ps` that it is still \
                     running"
                );
            }
            process::exit_now(if result.is_ok() { 0 } else { exit::LAUNCHER.into() })
        }
        Fork::Parent(spawner) => {
            drop(report);
            let mut number = [0; 4];
            let told = File::from(pid).read_exact(&mut number);
            match process::wait(Some(spawner.pid), WaitOptions::default())? {
                Some((_, Status::Exited(0))) => told?,
                _ => return Err(io::Error::other("see the error above")),
            }
            let pid = i32::from_ne_bytes(number);
            let pidfd = pidfd::open(pid).ok();
            Ok(Running::direct(Child { pid, pidfd }))
        }
    }
}

fn spawn(place: &Place, program: &Program, mut report: File) -> io::Result<()> {
    // From here on, processes in the container can see this process, so block their access to it through
    // `/proc` and ptrace.
    descriptors::hide()?;
    for (namespace, kind) in &place.entries {
        setns(namespace.as_fd(), *kind)?;
    }
    let options = process::Options {
        blocked: &SIGNALS,
        clone_parent: true,
        in_entered_pids: true,
        ..Namespaces::empty().into()
    };
    match process::fork(options)? {
        Fork::Parent(Child { pid, .. }) => report.write_all(&pid.to_ne_bytes()),
        Fork::Child => {
            drop(report);
            let failure = match become_neighbour(place) {
                Ok(()) => program.exec(&environment(place)),
                Err(e) => e.about("cannot start the program").with_exit(exit::SETUP),
            };
            crate::tell!("vagga: {}", failure.report());
            process::exit_now(failure.exit.into())
        }
    }
}

/// Adopts the working directory, IDs and restrictions of the target process before the exec.
fn become_neighbour(place: &Place) -> Result<(), Failure> {
    process::set_process_group(0, 0)?;
    nix::unistd::fchdir(place.work_dir.as_fd()).map_err(io::Error::from)?;
    // Read the status inside the user namespace, so that it shows the container's IDs.
    let status = at::open(place.about.as_fd(), "status".as_ref(), OFlag::O_RDONLY, 0)?;
    let mut text = Vec::new();
    File::from(status).read_to_end(&mut text)?;
    let ids = |name| field(&text, name).into_iter().flat_map(numbers);
    let id = |name| ids(name).next().and_then(|id| u32::try_from(id).ok());
    let missing = || io::Error::from(io::ErrorKind::NotFound);
    let (uid, gid) = (id("Uid").ok_or_else(missing)?, id("Gid").ok_or_else(missing)?);
    let groups = ids("Groups").filter(|id| *id != NOBODY);
    let groups: Vec<u32> = groups.filter_map(|id| u32::try_from(id).ok()).collect();
    // Unmapped groups are host groups that this process already has, so root keeps its current groups.
    let keeps = uid == 0 && groups.is_empty();
    if place.fixed_mounts {
        capability::forbid_mounting()?;
    }
    if uid != 0 {
        command::share_streams();
    }
    command::leave((uid, gid, (!keeps).then_some(groups.as_slice())), true, 3)
}

/// Returns the environment of the target process, with `TERM` set for the caller's terminal.
fn environment(place: &Place) -> Variables {
    let mut environ = place.environ.clone();
    if let Some(name) = std::env::var_os("TERM") {
        let known = terminal_name::instead_of(&name).map_or(name, OsString::from);
        environ.insert("TERM".into(), known);
    }
    environ
}
