//! The init process (PID 1) of a container. It builds the root file system, starts the command and executes
//! the actions of the `pid1` state machine.
//!
//! The launcher forks this process into new namespaces without an exec. When the first program from the image
//! starts, the only host file descriptors still open here are the standard streams, the channel to the
//! launcher and the terminal. Programs in the container cannot inspect this process.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::container::enter::in_memory;
use crate::container::{Op, OpError, Plan};
use crate::sys::namespace;
use crate::sys::path::Root;
use crate::sys::poll::{self, Signals};
use crate::sys::process::{self, Child, Fork, Namespaces, Status, WaitOptions};
use crate::sys::{descriptors, loopback, mount};
use crate::vagga::config::command::Pid1Mode;
use crate::vagga::failure::{exit, Failure};
use crate::vagga::ids::{command, fix_mounts, vfork_fixed};
use crate::vagga::repository::Repository;
use crate::vagga::sandbox::{hint_for, Stage};

use super::console;
use super::overlong;
use crate::vagga::program::{Program, Variables};
use crate::vagga::run::decide::environ_file;
use crate::vagga::run::decide::home;
use crate::vagga::run::decide::spec::ProcessSpec;
use crate::vagga::run::decide::terminal_name;
use crate::vagga::run::watch::link::{Link, Order, Report};
use crate::vagga::run::watch::pid1::{Action, Event, Pid1};
use crate::vagga::run::watch::prober;
use crate::vagga::run::watch::terminal::{Terminal, SIGNALS};

/// Maximum number of bytes read from `environ-file`.
const MAX_ENVIRON_FILE: u64 = 1 << 20;
/// The environment variable that names the terminal type.
const TERM: &str = "TERM";
/// The file descriptor number on which the command receives `pass-tcp-socket`.
const SOCKET: i32 = 3;

/// Runs the init process and returns its exit code. Errors are printed to stderr.
pub fn run(process: &ProcessSpec, link: Link, terminal: &Terminal) -> u8 {
    match live(process, link, terminal) {
        Ok(code) => code,
        Err(failure) => {
            crate::tell!("vagga: {}", failure.report());
            failure.exit
        }
    }
}

fn live(process: &ProcessSpec, link: Link, terminal: &Terminal) -> Result<u8, Failure> {
    become_first(process, &link, terminal).map_err(|e| {
        fail(format!(
            "cannot start the container: {e}; check the process and open file limits (`ulimit -a`), or \
         run `vagga _doctor`"
        ))
    })?;
    match link.next_order() {
        Ok(Some(Order::Begin)) => {}
        // The launcher has exited or aborted the start, and has already printed the error.
        _ => return Ok(exit::SETUP),
    }
    for chore in &process.chores {
        chore.run()?;
    }
    build_root(process, terminal)?;
    close_others(process, &link, terminal).map_err(not_started)?;
    let mut environ = environment(process, terminal)?;
    // If no other process has to share the command's namespaces, the command can enter them by itself.
    let is_alone = process.probe.is_none() && !process.isolate && process.pid1 != Pid1Mode::exec;
    if process.enclosure.is_none() && !is_alone {
        fix_mounts(&process.maps, !process.fixed_mounts).map_err(not_started)?;
    }
    if process.isolate {
        // Create the network namespace only now, so that it is owned by the command's user namespace.
        namespace::unshare(Namespaces::NET)
            .and_then(|()| loopback::up())
            .map_err(|e| {
                fail(format!(
                    "cannot create an isolated network with a loopback interface: {e}; run \
                         `vagga _doctor` to check this host's network support"
                ))
            })?;
    }
    let reader = overlong::read_by_shell(&process.program, &mut environ)?;
    let program = reader.as_ref().unwrap_or(&process.program);
    let prober = start_prober(process, &environ, &link, terminal)?;
    let signals = if process.pid1 == Pid1Mode::exec {
        None
    } else {
        Some(Signals::new(&SIGNALS).map_err(|e| {
            fail(format!(
                "cannot set up signal handling, so the command was not started: {e}; check the open \
                 file limit (`ulimit -n`)"
            ))
        })?)
    };
    terminal.reconsider();
    match signals {
        Some(signals) => Init {
            command: match process.enclosure.is_none() && is_alone {
                true => start_alone(process, program, &environ, terminal)?,
                false => start(process, program, &environ, terminal)?,
            },
            prober,
            link,
            terminal,
        }
        .attend(&signals, process),
        None => Err(become_command(process, program, &environ, terminal)),
    }
}

/// Makes this process die with the launcher, moves it to its own process group and closes the file
/// descriptors inherited from the launcher.
fn become_first(process: &ProcessSpec, link: &Link, terminal: &Terminal) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    process::set_process_group(0, 0)?;
    close_others(process, link, terminal)
}

/// Closes all file descriptors that neither this process nor the command needs.
fn close_others(process: &ProcessSpec, link: &Link, terminal: &Terminal) -> io::Result<()> {
    let mut keep: Vec<BorrowedFd<'_>> = vec![link.fd()];
    keep.extend(terminal.fd());
    keep.extend(process.socket.as_ref().map(|s| s.as_fd()));
    keep.extend(process.enclosure.as_ref().map(|s| s.as_fd()));
    keep.extend(process.mounted.iter().map(|s| s.as_fd()));
    descriptors::close_all_but(3, &keep)
}

/// Builds and enters the root file system. If a transient root cannot be mounted as an overlay, falls back to
/// a copy of the image.
fn build_root(process: &ProcessSpec, terminal: &Terminal) -> Result<(), Failure> {
    let overlay = process.transient.as_ref().filter(|t| t.is_overlay());
    // These mount sources must be resolved here, because mounts of another mount namespace cannot be
    // bind-mounted.
    let repository = process.project.as_deref().and_then(Repository::of);
    let console = if terminal.exists() { console::mount() } else { None };
    let mut plan = Cow::Borrowed(&process.plan);
    if repository.is_some() || console.is_some() {
        let ops = repository.iter().flat_map(Repository::ops);
        plan.to_mut().ops.extend(ops.chain(console));
    }
    match (plan.enter(), overlay) {
        (Err(e), Some(transient)) if e.is_base => {
            log::info!("cannot mount an overlay ({e}); copying the image instead");
            copied(plan.into_owned(), transient)
        }
        (result, _) => result.map_err(setup_error),
    }
}

fn copied(mut plan: Plan, transient: &super::transient::Transient) -> Result<(), Failure> {
    transient.fill_copy()?;
    plan.base = transient.copied_base();
    plan.enter().map_err(setup_error)
}

fn setup_error(e: OpError) -> Failure {
    let failure = fail(e.to_string());
    // If mounting is forbidden altogether, the first mount is the one that fails.
    let forbidden = if e.is_base {
        hint_for(Stage::Mount, &e.error)
    } else {
        None
    };
    match e.hint.or(forbidden) {
        Some(hint) => failure.with_hint(hint),
        None => failure,
    }
}

/// Returns the command's final environment. It includes the variables from `environ-file`, a `HOME`, and a
/// `TERM` that the image supports.
fn environment(process: &ProcessSpec, terminal: &Terminal) -> Result<Variables, Failure> {
    let mut all = configured(process)?;
    let ours = process.environ.below.get(OsStr::new(TERM));
    if let Some(name) = ours.filter(|name| terminal.exists() && all.get(OsStr::new(TERM)) == Some(name)) {
        if let Some(other) = terminal_name::instead_of(name) {
            all.insert(TERM.into(), other.into());
        }
    }
    let is_there = |op: &Op| op.target() == Path::new(home::CACHE);
    let home = all.entry("HOME".into()).or_insert_with(|| home(process).into());
    if home == home::OTHERWISE && process.plan.ops.iter().any(is_there) {
        for (name, dir) in home::CACHES_OF_PROGRAMS {
            all.entry(name.into()).or_insert_with(|| dir.into());
        }
    }
    Ok(all)
}

/// Returns the command's home directory. A read-only home is made writable in memory, so changes to it are
/// lost on exit.
fn home(process: &ProcessSpec) -> PathBuf {
    let home = home::of(process.ids.uid);
    if home.is_fixed {
        let mut below: Vec<&Path> = Vec::new();
        for target in process.plan.ops.iter().map(Op::target) {
            let is_known = target == home.path || below.iter().any(|known| target.starts_with(known));
            if target.starts_with(&home.path) && !is_known {
                below.push(target);
            }
        }
        let changed = Root::open("/").and_then(|root| in_memory(&root, &home.path, &below));
        if let Err(e) = changed {
            log::info!("cannot make {} writable: {e}", home.path.display());
        }
    }
    home.path
}

fn configured(process: &ProcessSpec) -> Result<Variables, Failure> {
    let Some(path) = &process.environ.file else {
        return Ok(process.environ.merge(Variables::new()));
    };
    let error = |why: String| fail(format!("cannot read the environment file {path:?}: {why}"));
    let mut text = Vec::new();
    Root::open("/")
        .and_then(|root| root.open_read(path))
        .and_then(|file| file.take(MAX_ENVIRON_FILE).read_to_end(&mut text))
        .map_err(|e| error(e.to_string()))?;
    let variables = environ_file::parse(&text).map_err(|(line, why)| error(format!("line {line}: {why}")))?;
    Ok(process.environ.merge(variables))
}

/// Forks the process that runs the readiness check, if the command has one.
fn start_prober(
    process: &ProcessSpec,
    environ: &Variables,
    link: &Link,
    terminal: &Terminal,
) -> Result<Option<Child>, Failure> {
    let Some(probe) = &process.probe else {
        return Ok(None);
    };
    let start = |program: &Program| start(process, program, environ, terminal);
    prober::start(probe, link, &start).map(Some).map_err(not_started)
}

/// Forks and executes `program` with the command's settings. Used for the command and for readiness check
/// programs.
fn start(
    process: &ProcessSpec,
    program: &Program,
    environ: &Variables,
    terminal: &Terminal,
) -> Result<i32, Failure> {
    match command::fork().map_err(not_started)? {
        Fork::Child => end_with(&become_command(process, program, environ, terminal)),
        Fork::Parent(child) => Ok(lead_group(child.pid)),
    }
}

/// Starts the command with vfork, and lets the child lock its own mounts. This avoids copying our address
/// space, which would take a tenth of the total startup time.
fn start_alone(
    process: &ProcessSpec,
    program: &Program,
    environ: &Variables,
    terminal: &Terminal,
) -> Result<i32, Failure> {
    let work = || become_command(process, program, environ, terminal);
    match vfork_fixed(&process.maps, !process.fixed_mounts, &work).map_err(not_started)? {
        (_, Some(failure)) => Err(failure),
        (child, None) => Ok(child.pid),
    }
}

/// Makes `pid` a process group leader. Both parent and child do this, because either may run first.
fn lead_group(pid: i32) -> i32 {
    let _ = process::set_process_group(pid, pid);
    pid
}

/// Prints `failure` and exits a forked child that could not execute the command.
fn end_with(failure: &Failure) -> ! {
    crate::tell!("vagga: {}", failure.report());
    process::exit_now(failure.exit.into())
}

fn not_started(e: io::Error) -> Failure {
    fail(format!(
        "cannot start the command: {e}; check the process and open file limits (`ulimit -a`), or \
         run `vagga _doctor`"
    ))
}

/// Executes the command in this process. Returns only on failure.
fn become_command(
    process: &ProcessSpec,
    program: &Program,
    environ: &Variables,
    terminal: &Terminal,
) -> Failure {
    match prepare_command(process, terminal) {
        Ok(()) => program.exec(environ),
        Err(failure) => failure,
    }
}

fn prepare_command(process: &ProcessSpec, terminal: &Terminal) -> Result<(), Failure> {
    // This may fail if the command is PID 1, which already leads its process group.
    let _ = process::set_process_group(0, 0);
    terminal.take_lent();
    if terminal.exists() {
        if let Err(e) = console::open_anew() {
            log::info!("cannot create a terminal device in the container: {e}");
        }
    }
    let first_closed = match &process.socket {
        Some(socket) => {
            process::dup_to(socket.as_fd(), SOCKET).map_err(not_started)?;
            SOCKET + 1
        }
        None => SOCKET,
    };
    if let Some(user) = &process.enclosure {
        mount::lock_in(user.as_fd()).map_err(not_started)?;
    }
    let (ids, maps) = (&process.ids, &process.maps);
    ids.take(maps, &process.work_dir, terminal.exists(), first_closed)
}

/// The state of a container's init process while the command runs.
struct Init<'a> {
    command: i32,
    prober: Option<Child>,
    link: Link,
    terminal: &'a Terminal,
}

impl Init<'_> {
    fn attend(&self, signals: &Signals, process: &ProcessSpec) -> Result<u8, Failure> {
        let mut state = Pid1::new(process.pid1 == Pid1Mode::wait_all_children);
        let mut deadline = None;
        loop {
            let mut events = Vec::new();
            let ready = poll::wait(&[signals.fd(), self.link.fd()], deadline).map_err(|e| {
                fail(format!(
                    "cannot wait for the command, so the container is stopping: {e}; check free memory, \
                     then run the command again"
                ))
            })?;
            if ready.get(1) == Some(&true) {
                match self.link.next_order() {
                    Ok(Some(Order::GrantTerminal)) => events.push(Event::TerminalGranted),
                    Ok(Some(Order::Kill)) => events.push(Event::Condemned),
                    Ok(Some(Order::Begin)) => {}
                    // The launcher has exited, so the kernel is about to kill this process.
                    _ => return Ok(exit::SETUP),
                }
            }
            let received = signals.drain().unwrap_or_default();
            let children = received.contains(&libc::SIGCHLD);
            events.extend(received.into_iter().map(Event::Signal));
            if children {
                self.reap(&mut events);
            }
            if deadline.is_some_and(|at| at <= Instant::now()) {
                events.push(Event::Deadline);
            }
            for event in events {
                for action in state.step(event) {
                    if action == Action::AskRest {
                        deadline = Some(Instant::now() + process.grace);
                    }
                    if let Some(code) = self.execute(action) {
                        return Ok(code);
                    }
                }
            }
        }
    }

    /// Reaps all exited processes, including orphans, which are reparented to PID 1.
    fn reap(&self, events: &mut Vec<Event>) {
        let options = WaitOptions {
            nohang: true,
            stopped: true,
            continued: false,
        };
        loop {
            match process::wait(None, options) {
                Ok(Some((pid, Status::Stopped(signal)))) if pid == self.command => {
                    events.push(Event::Stopped(signal));
                }
                Ok(Some((pid, status @ (Status::Exited(_) | Status::Signaled(_)))))
                    if pid == self.command =>
                {
                    events.push(Event::Ended(status));
                }
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(_) => {
                    events.push(Event::NoneLeft);
                    return;
                }
            }
        }
    }

    fn execute(&self, action: Action) -> Option<u8> {
        // Errors are ignored: a failed kill means that the target has just exited, and a failed report means
        // that the launcher has exited.
        match action {
            Action::SignalGroup(signal) => drop(process::kill_group(self.command, signal)),
            Action::SignalCommand(signal) => drop(process::kill(self.command, signal)),
            Action::SignalAll(signal) => drop(process::kill_namespace(signal)),
            // Also send SIGCONT, because a stopped process cannot handle SIGTERM.
            Action::AskRest => drop(
                process::kill_namespace(libc::SIGTERM).and_then(|()| process::kill_namespace(libc::SIGCONT)),
            ),
            Action::TakeTerminal => self.terminal.give(self.command),
            Action::ReportStop(signal) => drop(self.link.report(Report::Stopped(signal))),
            Action::ReportEnd(status) => {
                if let Some(prober) = &self.prober {
                    // Kill the readiness checker so that it does not delay the container's exit. It may have
                    // exited already.
                    let _ = prober.signal(libc::SIGKILL);
                }
                let _ = self.link.report(Report::Ended(status));
            }
            Action::Exit(code) => return Some(code),
        }
        None
    }
}

fn fail(message: String) -> Failure {
    Failure::new(message).with_exit(exit::SETUP)
}
