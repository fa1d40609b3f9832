//! A program beside one that runs in a container, as `vagga _exec` starts it: in the same namespaces, as the same
//! user, with the same environment and directory, but on our terminal.
//!
//! It must not get more than the one it joins: neither mounts, if that may not mount, nor descriptors of the host,
//! nor keys of the user, nor a way to type into the terminal.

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

/// The capability that mounts.
const SYS_ADMIN: u32 = 21;
/// An id that means nothing in a user namespace (`/proc/sys/kernel/overflowuid`).
const NOBODY: u64 = 65534;
/// Namespaces by their names in `/proc/PID/ns`.
const KINDS: [(&str, Namespaces); 5] = [
    ("net", Namespaces::NET),
    ("uts", Namespaces::UTS),
    ("ipc", Namespaces::IPC),
    ("pid", Namespaces::PID),
    ("mnt", Namespaces::MOUNT),
];

/// Everything about the process that is joined, opened before we go there.
struct Place {
    /// What to enter, in this order.
    entries: Vec<(OwnedFd, Namespaces)>,
    /// Its directory in `/proc`.
    about: OwnedFd,
    work_dir: OwnedFd,
    environ: Variables,
    /// It may not mount.
    fixed_mounts: bool,
}

/// Runs a program beside the command of the container with this first process. The result is its status for the
/// shell.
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

/// The process that a container is there for: it leads a group, and was started before all others that do.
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
    // With `pid1mode: exec` it is the first process itself.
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
        // Who enters a namespace needs all rights in the user namespace that it belongs to, and loses them by going on
        // into one inside of that.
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

/// How many user namespaces there are from ours to this one.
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

/// Stands for a namespace.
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

/// Forks a spawner that enters the namespaces, makes the program a child of ours, and ends.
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
    // From here on we can be seen from inside.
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

/// Everything but the program.
fn become_neighbour(place: &Place) -> Result<(), Failure> {
    process::set_process_group(0, 0)?;
    nix::unistd::fchdir(place.work_dir.as_fd()).map_err(io::Error::from)?;
    // Read from here the ids are those of the container.
    let status = at::open(place.about.as_fd(), "status".as_ref(), OFlag::O_RDONLY, 0)?;
    let mut text = Vec::new();
    File::from(status).read_to_end(&mut text)?;
    let ids = |name| field(&text, name).into_iter().flat_map(numbers);
    let id = |name| ids(name).next().and_then(|id| u32::try_from(id).ok());
    let missing = || io::Error::from(io::ErrorKind::NotFound);
    let (uid, gid) = (id("Uid").ok_or_else(missing)?, id("Gid").ok_or_else(missing)?);
    let groups = ids("Groups").filter(|id| *id != NOBODY);
    let groups: Vec<u32> = groups.filter_map(|id| u32::try_from(id).ok()).collect();
    // Groups of the host are those that we have ourselves.
    let keeps = uid == 0 && groups.is_empty();
    if place.fixed_mounts {
        capability::forbid_mounting()?;
    }
    if uid != 0 {
        command::share_streams();
    }
    command::leave((uid, gid, (!keeps).then_some(groups.as_slice())), true, 3)
}

/// The environment of the process, but for the name of the terminal, which is ours.
fn environment(place: &Place) -> Variables {
    let mut environ = place.environ.clone();
    if let Some(name) = std::env::var_os("TERM") {
        let known = terminal_name::instead_of(&name).map_or(name, OsString::from);
        environ.insert("TERM".into(), known);
    }
    environ
}
