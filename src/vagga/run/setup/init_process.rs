//! The init process (PID 1) of a container. It builds the root file system, starts the command and executes
//! the actions of the `pid1` state machine.
//!
//! The launcher (the main vagga process) forks this process into new namespaces without an exec. When the
//! first program from the image starts, the only host file descriptors still open here are the standard
//! streams, the channel to the launcher and the terminal. Programs in the container cannot inspect this
//! process.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::Instant;

use common::container::enter::overlay_in_memory;
use common::container::sysctl::SysctlNamespace;
use common::container::{MountOpError, MountOperation, MountPlan, show_descriptors_as_pid1};
use common::service::Pid1Mode;
use sys::path::ConfinedRootDir;
use sys::poll::{self, SignalReceiver};
use sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ExecPlan, ExecPlanError, ForkParentOrChild,
    NamespaceFlags,
};
use sys::{descriptors, loopback, mount, namespace};
use vagga_base::environ_file;
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids::{lock_mounts, privileges, start_with_locked_mounts};
use vagga_base::sandbox::{ContainerSetupStage, hint_for};
use vagga_project::container::program::ProgramInvocation;
use vagga_project::container::repository::GitRepositoryMounts;

use super::hooks::ServiceHooks;
use super::{console, exec_report, oversized_variables, private_files};
use crate::planning::spec::VaggaProcessSpec;
use crate::planning::sysctls;
use crate::planning::{home, terminal_name};
use crate::session;
use crate::supervision::init_channel::{InitProcessChannel, InitToLauncherMessage, LauncherToInitMessage};
use crate::supervision::pid1::{ContainerInitStateMachine, InitProcessAction, InitProcessEvent};
use crate::supervision::prober;
use crate::supervision::terminal::{ControllingTerminal, HANDLED_SIGNALS};

/// The environment variable that names the terminal type.
const TERM_VARIABLE: &str = "TERM";
/// The file descriptor number on which the command receives the listening socket that its `pass-tcp-socket`
/// key requests.
const PASSED_SOCKET_FD: i32 = 3;

/// Runs the init process and returns its exit code. Errors are printed to stderr. `captured_streams`
/// lists the standard streams that the launcher created for this container.
pub fn run(
    process: &VaggaProcessSpec,
    channel: InitProcessChannel,
    terminal: &ControllingTerminal,
    captured_streams: &[i32],
) -> u8 {
    match try_run(process, channel, terminal, captured_streams) {
        Ok(code) => code,
        Err(failure) => {
            common::report!("vagga: {}", failure.report());
            failure.exit
        }
    }
}

fn try_run(
    process: &VaggaProcessSpec,
    channel: InitProcessChannel,
    terminal: &ControllingTerminal,
    captured_streams: &[i32],
) -> Result<u8, VaggaError> {
    detach_from_launcher(process, &channel, terminal).map_err(|e| {
        setup_failure(format!(
            "cannot start the container: {e}; check the process and open file limits (`ulimit -a`)"
        ))
    })?;
    match channel.receive_from_launcher() {
        Ok(Some(LauncherToInitMessage::Begin)) => {}
        // The parent vagga process has exited or aborted the container's start, and has already printed the
        // error.
        _ => return Ok(exit::SETUP),
    }
    sysctls::apply(&process.ids.limits, SysctlNamespace::Ipc).map_err(|e| setup_failure(e.to_string()))?;
    for task in &process.setup_tasks {
        task.run()?;
    }
    console::give_terminals_to(process.ids.external.unwrap_or(process.ids.uid), captured_streams);
    if let Some(root) = process
        .transient
        .as_ref()
        .filter(|_| process.service.reports_exec)
    {
        root.finish_rebase()?;
        root.remove_mount_points(&process.plan);
    }
    build_root(process, terminal)?;
    private_files::set_permissions(process)?;
    if expects_to_be_pid1(process) {
        private_files::give_to_user(process)?;
    }
    if process.creates_work_dir {
        // A failure is reported when the command enters the directory.
        let _ = ConfinedRootDir::open("/").and_then(|root| root.mkdir_all(&process.work_dir, 0o755));
    }
    close_unneeded_fds(process, &channel, terminal).map_err(start_error)?;
    let mut environ = environment(process, terminal)?;
    // The command can create its own namespaces if no other process, such as a readiness check, has to share
    // them. An external user ID needs a helper process, which an `ExecPlan` cannot start.
    let uses_exec_plan = process.user_namespace.is_none()
        && process.probe.is_none()
        && !expects_to_be_pid1(process)
        && !process.isolate_network
        && process.pid1 != Pid1Mode::exec
        && process.ids.limits == Default::default()
        && process.ids.external.is_none();
    if process.user_namespace.is_none() && !uses_exec_plan {
        lock_mounts(&process.maps, !process.forbid_mounts).map_err(start_error)?;
    }
    if process.isolate_network {
        // Create the network namespace only now, so that it is owned by the command's user namespace.
        namespace::unshare(NamespaceFlags::NET)
            .and_then(|()| loopback::up())
            .map_err(|e| {
                setup_failure(format!(
                    "cannot create an isolated network with a loopback interface: {e}; run \
                         `vagga doctor` to check this host's network support"
                ))
            })?;
    }
    let wrapped_program = oversized_variables::move_to_file(&process.program, &mut environ)?;
    let program = wrapped_program.as_ref().unwrap_or(&process.program);
    session::prepare(process, &mut environ);
    let prober = start_prober(process, &environ, &channel, terminal)?;
    let signals = if process.pid1 == Pid1Mode::exec {
        None
    } else {
        Some(SignalReceiver::new(&HANDLED_SIGNALS).map_err(|e| {
            setup_failure(format!(
                "cannot set up signal handling, so the command was not started: {e}; check the open \
                 file limit (`ulimit -n`)"
            ))
        })?)
    };
    terminal.cancel_lend_if_suspended();
    match signals {
        Some(signals) => RunningContainerInit {
            command: if uses_exec_plan {
                spawn_program(process, program, &environ, terminal)?
            } else {
                fork_command(process, program, &environ, terminal)?
            },
            prober,
            channel,
            terminal,
        }
        .supervise(&signals, process),
        None => {
            exec_report::send(process, &channel, None);
            Err(exec_command(process, program, &environ, terminal))
        }
    }
}

/// Makes the kernel kill this process when its parent, the launcher, exits. Also moves this process to its
/// own process group and closes the file descriptors inherited from the launcher.
fn detach_from_launcher(
    process: &VaggaProcessSpec,
    channel: &InitProcessChannel,
    terminal: &ControllingTerminal,
) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    if process.service.has_own_session {
        nix::unistd::setsid()?;
    } else {
        process::set_process_group(0, 0)?;
    }
    close_unneeded_fds(process, channel, terminal)
}

/// Closes all file descriptors that neither this process nor the command needs.
fn close_unneeded_fds(
    process: &VaggaProcessSpec,
    channel: &InitProcessChannel,
    terminal: &ControllingTerminal,
) -> io::Result<()> {
    let mut keep: Vec<BorrowedFd<'_>> = vec![channel.fd()];
    keep.extend(terminal.fd());
    keep.extend(process.socket.as_ref().map(|s| s.as_fd()));
    keep.extend(process.user_namespace.as_ref().map(|s| s.as_fd()));
    keep.extend(process.mount_fds.iter().map(|s| s.as_fd()));
    descriptors::close_all_but(3, &keep)
}

/// Builds and enters the container's root file system. If the command needs a temporary writable root and
/// overlayfs cannot be mounted, falls back to a copy of the image.
fn build_root(process: &VaggaProcessSpec, terminal: &ControllingTerminal) -> Result<(), VaggaError> {
    let overlay = process.transient.as_ref().filter(|t| t.is_overlay());
    // The Git repository and the terminal must be looked up here, in the container's mount namespace, because
    // mounts of another mount namespace cannot be bind-mounted.
    let repository = process.project.as_deref().and_then(GitRepositoryMounts::detect);
    let console = if terminal.exists() { console::mount() } else { None };
    let mut plan = Cow::Borrowed(&process.plan);
    if repository.is_some() || console.is_some() {
        let ops = repository.iter().flat_map(GitRepositoryMounts::ops);
        plan.to_mut().ops.extend(ops.chain(console));
    }
    if let (Some(transient), None) = (&process.transient, overlay) {
        return build_root_from_copy(plan.into_owned(), transient);
    }
    match (plan.enter(), overlay) {
        (Err(e), Some(transient)) if e.is_base_failure => {
            log::info!("cannot mount an overlay ({e}); copying the image instead");
            build_root_from_copy(plan.into_owned(), transient)
        }
        (result, _) => result.map_err(mount_error),
    }
}

fn build_root_from_copy(
    mut plan: MountPlan,
    transient: &super::transient::TransientRootfs,
) -> Result<(), VaggaError> {
    transient.copy_image()?;
    plan.base = transient.copied_base();
    plan.enter().map_err(mount_error)
}

fn mount_error(e: MountOpError) -> VaggaError {
    let failure = setup_failure(e.to_string());
    // If the host forbids mounting altogether, the first mount (the base of the root file system) fails. Add
    // a hint only in that case.
    let permission_hint = if e.is_base_failure {
        hint_for(ContainerSetupStage::Mount, &e.error)
    } else {
        None
    };
    match e.hint.or(permission_hint) {
        Some(hint) => failure.with_hint(hint),
        None => failure.with_hint(
            "if this path belongs to a volume, check its entry under `volumes`; otherwise run `vagga doctor` to \
             check this host",
        ),
    }
}

/// Returns the command's final environment. It includes the variables from `environ-file`, a `HOME`, and a
/// `TERM` that the image supports.
fn environment(
    process: &VaggaProcessSpec,
    terminal: &ControllingTerminal,
) -> Result<EnvironmentVariableMap, VaggaError> {
    let file = process
        .environ
        .file
        .as_ref()
        .map(|path| environ_file::read(Path::new("/"), path));
    let mut all = process.environ.merge(file.transpose()?.unwrap_or_default());
    let inherited_term = process.environ.defaults.get(OsStr::new(TERM_VARIABLE));
    if let Some(name) =
        inherited_term.filter(|name| terminal.exists() && all.get(OsStr::new(TERM_VARIABLE)) == Some(name))
        && let Some(fallback) = terminal_name::fallback_for(name)
    {
        all.insert(TERM_VARIABLE.into(), fallback.into());
    }
    let mounts_home_cache = |op: &MountOperation| op.target() == Path::new(home::HOME_CACHE_DIR);
    let home = all
        .entry("HOME".into())
        .or_insert_with(|| prepare_home(process).into());
    if home == home::FALLBACK_HOME && process.plan.ops.iter().any(mounts_home_cache) {
        for (name, dir) in home::TOOL_CACHE_VARIABLES {
            all.entry(name.into()).or_insert_with(|| dir.into());
        }
    }
    Ok(all)
}

/// Returns the command's home directory. If that directory is read-only, it is made writable with an
/// in-memory mount, so changes to it are lost on exit.
fn prepare_home(process: &VaggaProcessSpec) -> PathBuf {
    if expects_to_be_pid1(process) && process.transient.is_some() {
        return home::as_in_docker(process.ids.uid);
    }
    let home = home::for_user(process.ids.uid, expects_to_be_pid1(process));
    if home.is_read_only {
        let mut submounts: Vec<&Path> = Vec::new();
        for target in process.plan.ops.iter().map(MountOperation::target) {
            let is_covered = target == home.path || submounts.iter().any(|known| target.starts_with(known));
            if target.starts_with(&home.path) && !is_covered {
                submounts.push(target);
            }
        }
        let result =
            ConfinedRootDir::open("/").and_then(|root| overlay_in_memory(&root, &home.path, &submounts));
        if let Err(e) = result {
            log::info!("cannot make {} writable: {e}", home.path.display());
        }
    }
    home.path
}

/// Forks the process that runs the health checks, if the command has any.
fn start_prober(
    process: &VaggaProcessSpec,
    environ: &EnvironmentVariableMap,
    channel: &InitProcessChannel,
    terminal: &ControllingTerminal,
) -> Result<Option<ChildProcess>, VaggaError> {
    let Some(probe) = &process.probe else {
        return Ok(None);
    };
    let start = |program: &ProgramInvocation| fork_program(process, program, environ, terminal);
    prober::start(probe, channel, &start)
        .map(Some)
        .map_err(start_error)
}

/// Returns whether the command has `run: !Image` and `hide-project`, as a Compose service does. Other commands keep
/// an unchanged `/proc`, because a mount there prevents nested containers from mounting their own procfs.
fn expects_to_be_pid1(process: &VaggaProcessSpec) -> bool {
    process.creates_work_dir && process.project.is_none()
}

/// Forks and executes the container's main program.
fn fork_command(
    process: &VaggaProcessSpec,
    program: &ProgramInvocation,
    environ: &EnvironmentVariableMap,
    terminal: &ControllingTerminal,
) -> Result<i32, VaggaError> {
    if let ForkParentOrChild::Parent(child) = privileges::fork().map_err(start_error)? {
        return Ok(make_group_leader(child.pid));
    }
    if expects_to_be_pid1(process)
        && let Err(e) = show_descriptors_as_pid1()
    {
        log::info!("cannot provide /proc/1/fd: {e}");
    }
    exit_with_failure(&exec_command(process, program, environ, terminal))
}

/// Forks and executes the `program` of a health check with the command's settings.
fn fork_program(
    process: &VaggaProcessSpec,
    program: &ProgramInvocation,
    environ: &EnvironmentVariableMap,
    terminal: &ControllingTerminal,
) -> Result<i32, VaggaError> {
    match privileges::fork().map_err(start_error)? {
        ForkParentOrChild::Child => exit_with_failure(&exec_command(process, program, environ, terminal)),
        ForkParentOrChild::Parent(child) => Ok(make_group_leader(child.pid)),
    }
}

/// Starts the command in its own user and mount namespaces, which lock its mounts. Unlike `fork_command`,
/// this does not copy our address space, which would take a tenth of the total startup time.
///
/// The result must match `prepare_command`. This process makes the changes that a child inherits, and the
/// `ExecPlan` describes the others.
fn spawn_program(
    process: &VaggaProcessSpec,
    program: &ProgramInvocation,
    environ: &EnvironmentVariableMap,
    terminal: &ControllingTerminal,
) -> Result<i32, VaggaError> {
    reopen_console(terminal);
    process.ids.prepare_files(&process.work_dir)?;
    privileges::isolate_from_session(terminal.exists())?;
    let ids = process.ids.ids(&process.maps);
    let paths = program.candidate_paths(environ)?;
    let socket = process
        .socket
        .as_ref()
        .map(|socket| (socket.as_fd(), PASSED_SOCKET_FD));
    let plan = ExecPlan {
        paths: &paths,
        argv: &program.argv,
        env: &environ.clone().into_iter().collect::<Vec<_>>(),
        new_process_group: true,
        foreground_terminal: terminal.lent_fd(),
        descriptors: socket.as_slice(),
        signals_to_reset: u64::MAX,
        ids: Some(ids),
        dies_with_parent: true,
    };
    match start_with_locked_mounts(&process.maps, !process.forbid_mounts, &plan) {
        Ok(child) => Ok(child.pid),
        Err(ExecPlanError::Clone(e) | ExecPlanError::Descriptors(e)) => Err(start_error(e)),
        Err(ExecPlanError::Signals(e)) => Err(privileges::signals_error(e)),
        Err(ExecPlanError::Ids(e)) => Err(privileges::ids_error(ids, e)),
        Err(ExecPlanError::ParentDeathSignal(e)) => Err(privileges::parent_death_error(e)),
        Err(ExecPlanError::Exec(errors)) => Err(program.explain_failure(environ, &paths, &errors)),
    }
}

/// Makes `pid` a process group leader. Both parent and child do this, because either may run first.
fn make_group_leader(pid: i32) -> i32 {
    let _ = process::set_process_group(pid, pid);
    pid
}

/// Prints `failure` and exits a forked child that could not execute the command.
fn exit_with_failure(failure: &VaggaError) -> ! {
    common::report!("vagga: {}", failure.report());
    process::exit_now(failure.exit.into())
}

fn start_error(e: io::Error) -> VaggaError {
    setup_failure(format!(
        "cannot start the command: {e}; check the process and open file limits (`ulimit -a`)"
    ))
}

/// Executes the command in this process. Returns only on failure.
fn exec_command(
    process: &VaggaProcessSpec,
    program: &ProgramInvocation,
    environ: &EnvironmentVariableMap,
    terminal: &ControllingTerminal,
) -> VaggaError {
    match prepare_command(process, terminal) {
        Ok(()) => program.exec(environ),
        Err(failure) => failure,
    }
}

fn prepare_command(process: &VaggaProcessSpec, terminal: &ControllingTerminal) -> Result<(), VaggaError> {
    // This may fail if the command is PID 1, which already leads its process group.
    let _ = process::set_process_group(0, 0);
    terminal.take_lent();
    reopen_console(terminal);
    let first_closed = match &process.socket {
        Some(socket) => {
            process::dup_to(socket.as_fd(), PASSED_SOCKET_FD).map_err(start_error)?;
            PASSED_SOCKET_FD + 1
        }
        None => PASSED_SOCKET_FD,
    };
    if let Some(user) = &process.user_namespace {
        mount::lock_in(user.as_fd()).map_err(start_error)?;
    }
    let (ids, maps) = (&process.ids, &process.maps);
    ids.apply(maps, &process.work_dir, terminal.exists(), first_closed)
}

fn reopen_console(terminal: &ControllingTerminal) {
    if terminal.exists()
        && let Err(e) = console::reopen_streams()
    {
        log::info!("cannot create a terminal device in the container: {e}");
    }
}

/// The state of a container's init process while the command runs.
struct RunningContainerInit<'a> {
    command: i32,
    prober: Option<ChildProcess>,
    channel: InitProcessChannel,
    terminal: &'a ControllingTerminal,
}

impl RunningContainerInit<'_> {
    fn supervise(&self, signals: &SignalReceiver, process: &VaggaProcessSpec) -> Result<u8, VaggaError> {
        let mut state = ContainerInitStateMachine::new(process.pid1 == Pid1Mode::wait_all_children)
            .with_stop_signal(process.service.stop_signal);
        let (mut deadline, mut orphans) = (None, process::OrphanSignaller::new(libc::SIGTERM));
        let mut hooks = ServiceHooks::start(process, &self.channel, self.command);
        loop {
            let mut events = Vec::new();
            let wake_at = hooks.runner.as_ref().map(|runner| runner.deadline()).or(deadline);
            let ready = poll::wait(&[signals.fd(), self.channel.fd()], wake_at).map_err(|e| {
                setup_failure(format!(
                    "cannot wait for the command, so the container is stopping: {e}; check free memory, \
                     then run the command again"
                ))
            })?;
            if ready.get(1) == Some(&true) {
                match self.channel.receive_from_launcher() {
                    Ok(Some(LauncherToInitMessage::GrantTerminal)) => {
                        events.push(InitProcessEvent::TerminalGranted)
                    }
                    Ok(Some(LauncherToInitMessage::Kill)) => events.push(InitProcessEvent::KillRequested),
                    Ok(Some(LauncherToInitMessage::Signal(signal))) => {
                        events.push(InitProcessEvent::SignalRequested(signal))
                    }
                    Ok(Some(LauncherToInitMessage::Begin)) => {}
                    // The parent vagga process has exited, so the kernel is about to kill this process.
                    _ => return Ok(exit::SETUP),
                }
            }
            let received = signals.drain().unwrap_or_default();
            let child_changed = received.contains(&libc::SIGCHLD);
            events.extend(received.into_iter().map(InitProcessEvent::Signal));
            if child_changed {
                self.reap(&mut events, &mut hooks);
            }
            hooks.poll(&mut events);
            if deadline.is_some_and(|at| at <= Instant::now()) {
                events.push(InitProcessEvent::Deadline);
            }
            for event in events {
                for action in state.step(event) {
                    if action == InitProcessAction::TerminateRemaining {
                        deadline = Some(Instant::now() + process.grace);
                    }
                    if let Some(code) = self.execute(action) {
                        return Ok(code);
                    }
                }
            }
            // A container without `/proc` cannot list its processes, so they all get the signal.
            if child_changed && deadline.is_some() && orphans.signal_new_orphans().is_err() {
                let _ = process::kill_namespace(libc::SIGTERM);
            }
        }
    }

    /// Reaps all exited processes, including orphans, which are reparented to PID 1.
    fn reap(&self, events: &mut Vec<InitProcessEvent>, hooks: &mut ServiceHooks) {
        let options = ChildWaitOptions {
            nohang: true,
            stopped: true,
            continued: false,
        };
        loop {
            match process::wait(None, options) {
                Ok(Some((pid, ChildWaitStatus::Stopped(signal)))) if pid == self.command => {
                    events.push(InitProcessEvent::Stopped(signal));
                }
                Ok(Some((pid, status @ (ChildWaitStatus::Exited(_) | ChildWaitStatus::Signaled(_)))))
                    if pid == self.command =>
                {
                    events.push(InitProcessEvent::Exited(status));
                }
                Ok(Some((pid, ChildWaitStatus::Exited(prober::EXIT_UNHEALTHY))))
                    if self.prober.as_ref().is_some_and(|prober| prober.pid == pid) =>
                {
                    events.push(InitProcessEvent::KillRequested);
                }
                Ok(Some((_, ChildWaitStatus::Stopped(_)))) => {}
                Ok(Some((pid, status))) => hooks
                    .runner
                    .iter_mut()
                    .for_each(|runner| runner.on_child_exit(pid, status)),
                Ok(None) => return,
                Err(_) => {
                    events.push(InitProcessEvent::NoProcessesLeft);
                    return;
                }
            }
        }
    }

    fn execute(&self, action: InitProcessAction) -> Option<u8> {
        // Errors are ignored. A failed kill means that the target process has just exited. A failed report
        // means that the parent vagga process has exited.
        match action {
            InitProcessAction::SignalGroup(signal) => drop(process::kill_group(self.command, signal)),
            InitProcessAction::SignalCommand(signal) => drop(process::kill(self.command, signal)),
            InitProcessAction::SignalAll(signal) => drop(process::kill_namespace(signal)),
            // `supervise` signals the orphans after each exit.
            InitProcessAction::TerminateRemaining => {}
            InitProcessAction::TakeTerminal => self.terminal.give(self.command),
            InitProcessAction::ReportStop(signal) => drop(
                self.channel
                    .send_to_launcher(InitToLauncherMessage::Stopped(signal)),
            ),
            InitProcessAction::ReportExit(status) => {
                if let Some(prober) = &self.prober {
                    // Kill the readiness checker so that it does not delay the container's exit. It may have
                    // exited already.
                    let _ = prober.signal(libc::SIGKILL);
                }
                let _ = self
                    .channel
                    .send_to_launcher(InitToLauncherMessage::Exited(status));
            }
            InitProcessAction::Exit(code) => return Some(code),
        }
        None
    }
}

fn setup_failure(message: String) -> VaggaError {
    VaggaError::new(message).with_exit(exit::SETUP)
}
