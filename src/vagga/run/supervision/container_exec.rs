//! Implements `vagga exec`, which starts a program in a running container. The program joins the namespaces
//! of the container's command. It gets the user, environment and working directory with which that command was
//! started, but uses the caller's terminal.
//!
//! The program has the same restrictions as the container's command. It cannot mount file systems unless
//! the command can. It gets no host file descriptors, no access to the user's keyring and no way to inject
//! terminal input.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::container::program::failure_exit_code;
use common::lithos_config::hook::ServiceHook;
use nix::fcntl::OFlag;
use sys::namespace::{self, is_current, owner, setns};
use sys::path::ConfinedRootDir;
use sys::proc::{ProcPidStatFields, ProcfsReader, find_field, parse_numbers};
use sys::process::{self, ChildProcess, ForkParentOrChild, NamespaceFlags};
use sys::{at, capability, deadline, descriptors};
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::privileges;
use vagga_project::config::CommandScriptOrArgv;
use vagga_project::container::account::ImageUserAccount;
use vagga_project::container::program::ProgramInvocation;

use super::group::{LauncherSupervisionMode, ServiceGroupStateMachine, ServiceSupervisionRules};
use super::launcher::{ContainerProcessHandle, RunningCommandEventLoop, ServiceProcessTable};
use super::terminal::HANDLED_SIGNALS;
use crate::detach;
use crate::planning::terminal_name;
use crate::session::{CommandStartSettings, InteractiveDefaults, ServiceSettingOverrides};
use crate::setup::spawner;

/// Maximum time to wait for a container's setup, which may copy an image or fill a volume.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
const SETUP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of the capability that allows mounting.
const CAP_SYS_ADMIN: u32 = 21;
/// The number of the capability that bypasses file permissions.
const CAP_DAC_OVERRIDE: u32 = 1;
/// The ID shown for users and groups that are not mapped in a user namespace
/// (`/proc/sys/kernel/overflowuid`).
const OVERFLOW_ID: u32 = 65534;
/// The namespaces to enter, with their file names in `/proc/PID/ns`.
const NAMESPACE_KINDS: [(&str, NamespaceFlags); 5] = [
    ("net", NamespaceFlags::NET),
    ("uts", NamespaceFlags::UTS),
    ("ipc", NamespaceFlags::IPC),
    ("pid", NamespaceFlags::PID),
    ("mnt", NamespaceFlags::MOUNT),
];

/// The namespaces and attributes of the process whose container `vagga exec` enters. All of them are opened
/// or read before any namespace is entered.
struct ProcessNamespacesToJoin {
    /// The namespaces to enter, in order.
    namespaces: Vec<(OwnedFd, NamespaceFlags)>,
    /// The directory `/proc/PID` of the process.
    proc_dir: OwnedFd,
    /// Whether the target process has the capabilities of `privileges::keep_file_access`.
    has_file_access: bool,
    /// Whether the target process is forbidden to mount file systems.
    forbid_mounts: bool,
}

/// Runs `argv` in the container whose init process is `init_pid`, and returns its exit code.
pub fn run(init_pid: i32, argv: &[String], overrides: &ServiceSettingOverrides) -> Result<u8, VaggaError> {
    supervise(init_pid, argv, overrides, false)
}

/// Like [`run`], but returns once the program starts, and discards its output.
pub fn run_detached(
    init_pid: i32,
    argv: &[String],
    overrides: &ServiceSettingOverrides,
) -> Result<u8, VaggaError> {
    Ok(detach::spawn(|| supervise(init_pid, argv, overrides, true))?.unwrap_or(0))
}

fn supervise(
    init_pid: i32,
    argv: &[String],
    overrides: &ServiceSettingOverrides,
    detaches: bool,
) -> Result<u8, VaggaError> {
    let fail = |e: io::Error| {
        VaggaError::new(format!(
            "cannot enter the container of process {init_pid}: {e}; check with `vagga ps` that it is \
         still running"
        ))
    };
    let target = wait_for_command(init_pid.unsigned_abs())
        .and_then(ProcessNamespacesToJoin::open)
        .map_err(fail)?;
    let program = ProgramInvocation::new(&CommandScriptOrArgv::Command(argv.to_vec()), &[], &[]);
    let interactive = InteractiveDefaults::detect();
    let exec_program = |environ: &EnvironmentVariableMap| {
        let failure = program.exec(environ);
        failure.with_exit(failure_exit_code(
            &program.candidate_paths(environ).unwrap_or_default(),
        ))
    };
    let exec = || match prepare_exec(&target, overrides, interactive.as_ref()) {
        // The error about a missing program must still reach the caller.
        Ok(environ) if detaches && is_executable(&program, &environ) => detach::release_caller()
            .err()
            .unwrap_or_else(|| exec_program(&environ)),
        Ok(environ) => exec_program(&environ),
        Err(e) => e.with_context("cannot start the program").with_exit(exit::SETUP),
    };
    let mut launcher = RunningCommandEventLoop::new(None, None)?;
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Single);
    group.add("command", ServiceSupervisionRules::default());
    let mut starter = |_: &RunningCommandEventLoop, _: usize| {
        let program = spawner::fork_through_helper(|| spawn(&target, &exec));
        program.map(ContainerProcessHandle::without_init).map_err(fail)
    };
    launcher.supervise(&mut group, &mut ServiceProcessTable::new(1, &mut starter))
}

/// Starts `hook` as a child of this process, which is the init process of the container that runs `command_pid`.
pub fn spawn_hook(command_pid: i32, hook: &ServiceHook) -> io::Result<i32> {
    let target = ProcessNamespacesToJoin::open(command_pid.unsigned_abs())?;
    if let ForkParentOrChild::Parent(child) = privileges::fork()? {
        return Ok(child.pid);
    }
    let program = ProgramInvocation::new(&CommandScriptOrArgv::Command(hook.command.clone()), &[], &[]);
    let environ = target
        .enter()
        .with_action("join the service's namespaces")
        .and_then(|()| prepare_exec(&target, &hook.overrides(), None));
    let failure = environ.map_or_else(|failure| failure, |environ| program.exec(&environ));
    common::report!("vagga: {}", failure.report());
    process::exit_now(failure.exit.into())
}

fn is_executable(program: &ProgramInvocation, environ: &EnvironmentVariableMap) -> bool {
    let paths = program.candidate_paths(environ).unwrap_or_default();
    let mut files = paths.iter().filter_map(|path| path.metadata().ok());
    files.any(|file| file.is_file() && file.mode() & 0o111 != 0)
}

/// Enters the user namespace of the container whose init process is `init_pid`, and opens its root directory. The
/// caller cannot leave that namespace again.
pub fn enter_root(init_pid: i32) -> io::Result<ConfinedRootDir> {
    let target = ProcessNamespacesToJoin::open(wait_for_command(init_pid.unsigned_abs())?)?;
    for (namespace, kind) in target
        .namespaces
        .iter()
        .filter(|(_, kind)| *kind == NamespaceFlags::USER)
    {
        setns(namespace.as_fd(), *kind)?;
    }
    let root = nix::fcntl::openat(
        &target.proc_dir,
        "root",
        OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
        nix::sys::stat::Mode::empty(),
    )?;
    Ok(ConfinedRootDir::from_fd(root, "/".into()))
}

/// Waits until the container has executed its command, and returns the command's PID. Before that, the
/// container's processes may still see the host's files and have all capabilities.
fn wait_for_command(init_pid: u32) -> io::Result<u32> {
    let mut proc = ProcfsReader::open(Path::new("/proc"))?;
    deadline::wait_for(SETUP_TIMEOUT, SETUP_POLL_INTERVAL, || {
        find_command_pid(&mut proc, init_pid)
    })?
    .ok_or_else(|| io::Error::other("its command has not started yet"))
}

/// Returns the PID of the container's command: the oldest child of the init process that has executed a
/// program. With `pid1mode: exec`, the init process is the command.
fn find_command_pid(proc: &mut ProcfsReader, init_pid: u32) -> io::Result<Option<u32>> {
    let init = ProcPidStatFields::parse(proc.read(init_pid, "stat")?).ok_or(io::ErrorKind::InvalidData)?;
    if init.has_executed {
        return Ok(Some(init_pid));
    }
    let init_name = init.name.to_vec();
    let children = proc.pids()?.into_iter().filter_map(|pid| {
        let stat = ProcPidStatFields::parse(proc.read(pid, "stat").ok()?)?;
        // A daemon that outlives the command has only forked, but it has inherited the command's name.
        let is_program = stat.has_executed || stat.name != init_name;
        (stat.parent_pid == init_pid && stat.is_alive() && is_program).then_some((stat.start_ticks, pid))
    });
    Ok(children.min().map(|(_, pid)| pid))
}

impl ProcessNamespacesToJoin {
    fn enter(&self) -> io::Result<()> {
        // From here on, processes in the container can see this process, so block their access to it through
        // `/proc` and ptrace.
        descriptors::set_non_dumpable()?;
        for (namespace, kind) in &self.namespaces {
            setns(namespace.as_fd(), *kind)?;
        }
        Ok(())
    }

    fn open(pid: u32) -> io::Result<ProcessNamespacesToJoin> {
        let mut by_depth = Vec::new();
        for (name, kind) in NAMESPACE_KINDS {
            let namespace = namespace::open(pid, name)?;
            if !is_current(namespace.as_fd(), name)? {
                let user = owner(namespace.as_fd())?;
                by_depth.push((nesting_depth(user.as_fd())?, user, Some((namespace, kind))));
            }
        }
        let user = namespace::open(pid, "user")?;
        by_depth.push((nesting_depth(user.as_fd())?, user, None));
        // Enter the outermost namespaces first. Entering a namespace requires capabilities in the user
        // namespace that owns it. A process loses those capabilities when it enters a nested user namespace.
        by_depth.sort_by_key(|(depth, ..)| *depth);
        let mut namespaces: Vec<(OwnedFd, NamespaceFlags)> = Vec::new();
        let mut current_depth = 0;
        for (depth, user, namespace) in by_depth {
            if depth > current_depth {
                current_depth = depth;
                namespaces.push((user, NamespaceFlags::USER));
            }
            namespaces.extend(namespace);
        }
        let status = std::fs::read(format!("/proc/{pid}/status"))?;
        let capabilities = |set| {
            let text = String::from_utf8_lossy(find_field(&status, set).unwrap_or_default());
            u64::from_str_radix(text.trim(), 16).unwrap_or(0)
        };
        Ok(ProcessNamespacesToJoin {
            namespaces,
            proc_dir: File::open(format!("/proc/{pid}"))?.into(),
            has_file_access: capabilities("CapAmb") & (1 << CAP_DAC_OVERRIDE) != 0,
            forbid_mounts: capabilities("CapBnd") & (1 << CAP_SYS_ADMIN) == 0,
        })
    }
}

/// Returns how many levels the user namespace `user` is nested below this process's user namespace.
fn nesting_depth(user: BorrowedFd<'_>) -> io::Result<usize> {
    if is_current(user, "user")? {
        return Ok(0);
    }
    Ok(nesting_depth(owner(user)?.as_fd())? + 1)
}

fn parse_environ(text: &[u8]) -> Vec<(OsString, OsString)> {
    let pair = |line: &[u8]| {
        let at = line.iter().position(|b| *b == b'=')?;
        let (name, value) = (line.get(..at)?, line.get(at + 1..)?);
        Some((OsStr::from_bytes(name).into(), OsStr::from_bytes(value).into()))
    };
    text.split(|b| *b == 0).filter_map(pair).collect()
}

/// Enters the namespaces of `target`, calls `exec` in a new sibling process, and returns that sibling's PID.
fn spawn(target: &ProcessNamespacesToJoin, exec: &dyn Fn() -> VaggaError) -> io::Result<i32> {
    target.enter()?;
    let options = process::ForkOptions {
        blocked_signals: &HANDLED_SIGNALS,
        clone_parent: true,
        in_joined_pid_namespace: true,
        ..NamespaceFlags::empty().into()
    };
    match process::fork(options)? {
        ForkParentOrChild::Parent(ChildProcess { pid, .. }) => Ok(pid),
        ForkParentOrChild::Child => {
            let failure = exec();
            common::report!("vagga: {}", failure.report());
            process::exit_now(failure.exit.into())
        }
    }
}

/// Adopts the working directory, IDs and restrictions of the container's command, and returns the program's
/// environment. Must be called in the container's namespaces.
fn prepare_exec(
    target: &ProcessNamespacesToJoin,
    overrides: &ServiceSettingOverrides,
    interactive: Option<&InteractiveDefaults>,
) -> Result<EnvironmentVariableMap, VaggaError> {
    process::set_process_group(0, 0).with_action("create a process group")?;
    let root = ConfinedRootDir::open("/").with_action("open the container's root directory")?;
    let mut settings = CommandStartSettings::load(&root)
        .or_else(|_| current_settings(target))
        .with_action("read the settings of the service's process")?;
    let service_uid = settings.uid;
    let account = overrides
        .user
        .as_ref()
        .map(|user| ImageUserAccount::find(&root, user));
    let account = account.transpose().map_err(VaggaError::new)?;
    let variables = overrides.variables(account.as_ref(), service_uid);
    if let Some(account) = account.filter(|account| overrides.replaces_ids(account, service_uid)) {
        settings.uid = account.uid;
        settings.gid = account.gid;
        settings.groups = Some(account.groups);
    }
    let mut work_dir = PathBuf::from(settings.work_dir);
    work_dir.extend(&overrides.work_dir);
    root.open_dir(&work_dir)
        .and_then(|dir| Ok(nix::unistd::fchdir(dir)?))
        .with_path("change to the working directory", &work_dir)
        .map_err(|e| e.or_hint("select an existing directory with --workdir"))?;
    let mut environ: EnvironmentVariableMap = settings.environ.into_iter().collect();
    if let Some(name) = std::env::var_os("TERM") {
        let term = terminal_name::fallback_for(&name).map_or(name, OsString::from);
        environ.insert("TERM".into(), term);
    }
    environ.extend(
        variables
            .into_iter()
            .map(|(name, value)| (name.into(), value.into())),
    );
    if let Some(defaults) = interactive {
        defaults.apply(settings.uid, &mut environ);
    }
    if target.forbid_mounts {
        capability::forbid_mounting()
            .with_action("drop the capability to mount file systems, which the service also runs without")?;
    }
    if target.has_file_access && settings.uid == service_uid {
        privileges::keep_file_access()?;
    }
    privileges::restrict(&settings.limits)?;
    if settings.uid != 0 {
        privileges::share_streams();
    }
    privileges::drop_privileges((settings.uid, settings.gid, settings.groups.as_deref()), true, 3)?;
    Ok(environ)
}

/// Returns the current settings of the target process, for a container without stored settings. Must be called
/// in the container's namespaces, where `/proc` shows the container's IDs and grants access to all its users.
fn current_settings(target: &ProcessNamespacesToJoin) -> io::Result<CommandStartSettings> {
    let read = |name: &str| -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        File::from(at::open(
            target.proc_dir.as_fd(),
            name.as_ref(),
            OFlag::O_RDONLY,
            0,
        )?)
        .read_to_end(&mut text)?;
        Ok(text)
    };
    let status = read("status")?;
    let ids = |name| {
        let numbers = find_field(&status, name).into_iter().flat_map(parse_numbers);
        numbers.filter_map(|id| u32::try_from(id).ok())
    };
    let uid = ids("Uid").next().ok_or(io::ErrorKind::InvalidData)?;
    let gid = ids("Gid").next().ok_or(io::ErrorKind::InvalidData)?;
    let groups: Vec<u32> = ids("Groups").filter(|id| *id != OVERFLOW_ID).collect();
    Ok(CommandStartSettings {
        uid,
        gid,
        // The unmapped groups of a root process are host groups, which this process already has.
        groups: (uid != 0 || !groups.is_empty()).then_some(groups),
        limits: Default::default(),
        work_dir: nix::fcntl::readlinkat(&target.proc_dir, "cwd")?,
        environ: parse_environ(&read("environ")?),
    })
}
