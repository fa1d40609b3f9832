//! Runs one command inside the root filesystem being built.
//!
//! The builder forks an init process, which is PID 1 in new PID and mount namespaces. The init process enters
//! the root filesystem, forks the command and waits for it. When the command exits, the init process exits
//! too, and the kernel kills any remaining processes.
//!
//! The command cannot reach the host through the init process. That process calls `pivot_root`, holds no host
//! file descriptors, and does not allow the command to read its memory.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use common::container::{BindMountSource, MountOperation, MountPlan, RootfsBaseFilesystem, dev, program};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use sys::{loopback, namespace, poll, seccomp, tty};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::{CommandUidAndGids, ContainerIdMaps, lock_mounts, privileges};
use vagga_base::sandbox;

use super::command::InContainerBuildCommand;
use super::progress::BuildProgressReporter;
use crate::config::VaggaProject;
use crate::container::host_integration;
use crate::container::repository::GitRepositoryMounts;
use crate::storage::ProjectStorage;
use crate::storage::masking::{self, MaskedProjectDirs};

/// Exit code of the container's init process if the build command could not be started. The error message is
/// sent through a pipe.
const EXIT_NOT_STARTED: i32 = 127;

/// The exit codes of a command that was killed by SIGHUP, SIGINT, SIGQUIT or SIGTERM. They identify an
/// interrupted build, because the command may exit before the container's init process receives the signal
/// itself.
const INTERRUPT_EXIT_CODES: [i32; 4] = [129, 130, 131, 143];

/// System calls that `InContainerBuildCommand::skip_sync` turns into successful no-ops.
const SYNC_CALLS: [i64; 5] = [
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_sync,
    libc::SYS_syncfs,
    libc::SYS_sync_file_range,
];

/// A build command together with the environment and mounts needed to start it.
pub(super) struct BuildCommandLauncher<'a> {
    pub command: &'a InContainerBuildCommand,
    /// Path of the program inside the container.
    pub program: PathBuf,
    /// The command's complete set of environment variables.
    pub environ: Vec<(OsString, OsString)>,
    /// The list of mounts that make up the command's root filesystem.
    pub plan: MountPlan,
    /// The project being built. Its version control repository may be outside the project directory.
    pub project: &'a VaggaProject,
    pub storage: &'a ProjectStorage,
    /// Whether `/work` is a copy, which has neither `.vagga` nor the project's own `.git`.
    pub has_release_checkout: bool,
    /// The container's UID and GID maps.
    pub ids: &'a ContainerIdMaps,
    /// The network namespace to join, if the command's network is isolated.
    pub network: Option<BorrowedFd<'a>>,
}

/// The exit code of a build command, and its stdout if that was captured.
pub(super) struct BuildCommandOutput {
    pub code: u8,
    pub output: Vec<u8>,
}

impl BuildCommandLauncher<'_> {
    /// Runs the command to completion. Collects its stdout if `capture` is set, and passes all other output
    /// to `progress`.
    pub(super) fn run(
        &self,
        capture: bool,
        progress: &mut BuildProgressReporter,
    ) -> Result<BuildCommandOutput, VaggaError> {
        let (errors, error_end) = process::pipe().with_action("create a pipe for the build command")?;
        let pipe_if = |enabled: bool| {
            if enabled {
                process::pipe().map(|(r, w)| (Some(r), Some(w)))
            } else {
                Ok((None, None))
            }
        };
        let (output, output_end) = pipe_if(capture).with_action("create a pipe for the build command")?;
        let (log_pipe, log_pipe_end) = pipe_if(self.command.without_terminal || !progress.is_verbose())
            .with_action("create a pipe for the build command")?;
        match process::fork(NamespaceFlags::MOUNT | NamespaceFlags::PID).map_err(|e| {
            sandbox::namespaces_refused(
                "cannot start the build command in new mount and PID namespaces",
                &e,
            )
        })? {
            ForkParentOrChild::Child => {
                let streams = BuildCommandOutputStreams {
                    output: output_end.as_ref().map(AsFd::as_fd),
                    errors: log_pipe_end.as_ref().map(AsFd::as_fd),
                };
                let reason = self.init(streams, &error_end);
                let _ = File::from(error_end).write_all(reason.as_bytes());
                process::exit_now(EXIT_NOT_STARTED)
            }
            ForkParentOrChild::Parent(child) => {
                drop((error_end, output_end, log_pipe_end));
                let output = read_output_pipes(output, log_pipe, progress)
                    .with_action("read the output of the build command")?;
                let mut reason = Vec::new();
                File::from(errors)
                    .read_to_end(&mut reason)
                    .with_action("read the output of the build command")?;
                let status = child.wait().with_action("wait for the build command")?;
                if !reason.is_empty() {
                    return Err(VaggaError::new(String::from_utf8_lossy(&reason).into_owned()));
                }
                let code = status.exit_code();
                Ok(BuildCommandOutput { code, output })
            }
        }
    }

    /// Runs as PID 1. Enters the root filesystem, starts the command and exits with the command's exit code.
    /// Returns only on failure, with the error message.
    fn init(&self, streams: BuildCommandOutputStreams, errors: &OwnedFd) -> String {
        match self.enter_and_start(streams, errors) {
            Ok(command) => {
                // Close the file descriptors, because they give access to the host. From here on, the init
                // process only waits for the command.
                let _ = process::close_from(3);
                let code = wait_for(command);
                if sandbox::is_interrupted() || INTERRUPT_EXIT_CODES.contains(&code) {
                    wait_for_remaining_processes();
                }
                process::exit_now(code)
            }
            Err(reason) => reason,
        }
    }

    fn enter_and_start(&self, streams: BuildCommandOutputStreams, errors: &OwnedFd) -> Result<i32, String> {
        let what =
            |what: &'static str, advice: &'static str| move |e: io::Error| format!("{what}: {e}; {advice}");
        const RUN_DOCTOR: &str = "run `vagga doctor` to check whether this host can run containers";
        process::set_parent_death_signal(libc::SIGKILL).map_err(what(
            "cannot make the build command exit together with vagga",
            "if vagga runs under a seccomp policy, allow prctl(2) in that policy",
        ))?;
        if let Some(fd) = self.network {
            namespace::setns(fd, NamespaceFlags::NET).map_err(what(
                "cannot enter the isolated network for this build command",
                RUN_DOCTOR,
            ))?;
        }
        let mut plan = self.plan.clone();
        // Keep `repository` alive until the mounts are made. It owns the file descriptors through which the
        // project's Git repository is mounted.
        let (ops, repository) = if self.command.without_project {
            host_integration::add_certificates(&mut plan.ops);
            (Vec::new(), None)
        } else if self.has_release_checkout {
            (Vec::new(), None)
        } else {
            (
                self.masking_ops(),
                GitRepositoryMounts::detect(&self.project.root),
            )
        };
        plan.ops.extend(ops);
        plan.ops
            .extend(repository.iter().flat_map(GitRepositoryMounts::ops));
        plan.enter()
            .map_err(|e| format!("{e}; check that path, or {RUN_DOCTOR}"))?;
        lock_mounts(self.ids, true).map_err(what(
            "cannot protect the mounts from changes by the build command",
            RUN_DOCTOR,
        ))?;
        match privileges::fork().map_err(what(
            "cannot start the build command",
            "check the process limit (`ulimit -u`) and free memory",
        ))? {
            ForkParentOrChild::Child => {
                let reason = self.exec(streams);
                let _ = errors
                    .try_clone()
                    .map(|fd| File::from(fd).write_all(reason.as_bytes()));
                process::exit_now(EXIT_NOT_STARTED)
            }
            ForkParentOrChild::Parent(child) => Ok(child.pid),
        }
    }

    /// Returns the mount operations that hide protected directories of the project, such as `.vagga`, from
    /// the build command.
    fn masking_ops(&self) -> Vec<MountOperation> {
        let (command, work) = (self.command, Path::new("/work"));
        let allow_reading = command.argv.iter().any(|word| masking::mentions_vagga_dir(word))
            || command.work_dir.starts_with("/work/.vagga");
        MaskedProjectDirs::for_project(self.project, self.storage).mount_ops(
            &self.project.root,
            work,
            allow_reading,
        )
    }

    /// Sets up the command's process and calls `exec`. Returns only on failure, with the error message.
    fn exec(&self, streams: BuildCommandOutputStreams) -> String {
        if let Err(reason) = self.prepare_process(streams) {
            return reason;
        }
        let error = process::exec(&self.program, &self.command.argv, &self.environ);
        let hint = program::failure_hint(&self.program, &error).map(|hint| format!("; {hint}"));
        format!(
            "cannot run {:?}: {error}{}",
            self.program,
            hint.unwrap_or_default()
        )
    }

    fn prepare_process(&self, streams: BuildCommandOutputStreams) -> Result<(), String> {
        let c = self.command;
        if c.skip_sync {
            seccomp::deny_syscalls(&SYNC_CALLS, 0).map_err(|e| {
                format!(
                    "cannot install the seccomp filter that skips fsync during the build: {e}; use a \
                     kernel with CONFIG_SECCOMP_FILTER"
                )
            })?;
        }
        let redirect_error = |e: io::Error| {
            format!(
                "cannot redirect the input and output of the build command: {e}; check the open file \
             limit (`ulimit -n`)"
            )
        };
        let inherited = io::stderr();
        let errors = streams.errors.unwrap_or(inherited.as_fd());
        let output = streams.output.unwrap_or(errors);
        process::dup_to(output, 1).map_err(redirect_error)?;
        process::dup_to(if c.capture_stderr { output } else { errors }, 2).map_err(redirect_error)?;
        if let (true, Ok(terminal)) = (c.without_terminal, open_terminal()) {
            // A new session would also leave the process group that receives Ctrl-C.
            tty::give_up_controlling(terminal.as_fd())
                .map_err(|e| format!("cannot detach the build command from the terminal: {e}"))?;
        }
        let ids = CommandUidAndGids {
            uid: c.user_id,
            external: c.external_user_id,
            swaps_with_root: false,
            gid: c.group_id,
            groups: c.supplementary_gids.clone(),
            limits: Default::default(),
        };
        ids.apply(self.ids, &c.work_dir, has_terminal(), 3)
            .map_err(|failure| failure.message)
    }
}

/// Creates the network namespace that all `!RunAs` steps with `isolate-network` share. It has only a loopback
/// interface.
pub(super) fn create_isolated_network() -> Result<OwnedFd, VaggaError> {
    let [net] = namespace::create(NamespaceFlags::NET, &["net"], loopback::up)
        .and_then(|mut helper| helper.receive())
        .with_action("create an isolated network")
        .map_err(|e| e.or_hint("run `vagga doctor` to check this host's network support"))?;
    Ok(net)
}

/// Returns whether this process has a controlling terminal, which a shell on the host may also read from.
/// Checks `/dev/tty` because the standard streams may be redirected.
fn has_terminal() -> bool {
    !open_terminal().is_err_and(|e| e.raw_os_error() == Some(libc::ENXIO))
}

fn open_terminal() -> io::Result<File> {
    File::options()
        .read(true)
        .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK)
        .open("/dev/tty")
}

/// Reaps child processes until `command` exits. Returns its exit code, or 128 + n if it was killed by signal
/// n.
fn wait_for(command: i32) -> i32 {
    loop {
        match process::wait(None, ChildWaitOptions::default()) {
            Ok(Some((pid, ChildWaitStatus::Exited(_) | ChildWaitStatus::Signaled(_)))) if pid != command => {}
            Ok(Some((_, status))) => return status.exit_code().into(),
            Ok(None) => {}
            Err(_) => return EXIT_NOT_STARTED,
        }
    }
}

/// When a build is interrupted, gives the processes that remain in the container a grace period to exit. A
/// shell exits before its children, which may still need to remove a lock or finish writing a cache file.
fn wait_for_remaining_processes() {
    let deadline = Instant::now() + sandbox::DEFAULT_GRACE_PERIOD;
    while Instant::now() < deadline {
        match process::wait(None, ChildWaitOptions::NONBLOCKING) {
            Ok(Some(_)) => {}
            Ok(None) => thread::sleep(Duration::from_millis(10)),
            Err(_) => return,
        }
    }
}

/// The stdout and stderr of a build command. `None` means that the stream is not redirected to a pipe of its
/// own.
#[derive(Clone, Copy)]
struct BuildCommandOutputStreams<'a> {
    output: Option<BorrowedFd<'a>>,
    errors: Option<BorrowedFd<'a>>,
}

/// Reads both pipes until EOF. Returns the data from `output`, and forwards the data from `log_pipe` to
/// `progress`.
fn read_output_pipes(
    output: Option<OwnedFd>,
    log_pipe: Option<OwnedFd>,
    progress: &mut BuildProgressReporter,
) -> io::Result<Vec<u8>> {
    let (mut output, mut log_pipe) = (output.map(File::from), log_pipe.map(File::from));
    let (mut collected, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    while output.is_some() || log_pipe.is_some() {
        let open: Vec<BorrowedFd> = [&output, &log_pipe]
            .into_iter()
            .flatten()
            .map(AsFd::as_fd)
            .collect();
        let ready = poll::wait(&open, progress.idle_deadline())?;
        if ready.iter().all(|ready| !ready) {
            progress.on_idle();
            continue;
        }
        let mut ready = ready.into_iter();
        for (stream, is_output) in [(&mut output, true), (&mut log_pipe, false)] {
            let Some(file) = stream.as_mut().filter(|_| ready.next() == Some(true)) else {
                continue;
            };
            let read = file.read(&mut buffer)?;
            let data = buffer.get(..read).unwrap_or_default();
            match (read, is_output) {
                (0, _) => *stream = None,
                (_, true) => collected.extend_from_slice(data),
                (_, false) => progress.record_output(data),
            }
        }
    }
    Ok(collected)
}

/// Returns the list of mounts for a build command: the writable root filesystem with its submounts, plus
/// `/dev`, `/proc` and `/sys`.
pub(super) fn plan(root: &Path) -> MountPlan {
    let mut ops = dev::minimal();
    ops.push(MountOperation::Proc {
        target: "/proc".into(),
        guard: true,
    });
    ops.push(MountOperation::read_only("/sys", "/sys"));
    MountPlan {
        base: RootfsBaseFilesystem::Bind {
            source: BindMountSource::Host(root.to_path_buf()),
            write: true,
        },
        ops,
    }
}

/// Clears `O_NONBLOCK` on stdout and stderr. Some programs leave the flag set, which affects the user's shell
/// because it shares these streams.
pub(super) fn make_blocking() {
    for fd in [io::stdout().as_fd(), io::stderr().as_fd()] {
        if let Ok(flags) = fcntl(fd, FcntlArg::F_GETFL) {
            let flags = OFlag::from_bits_retain(flags);
            if flags.contains(OFlag::O_NONBLOCK) {
                let _ = fcntl(fd, FcntlArg::F_SETFL(flags - OFlag::O_NONBLOCK));
            }
        }
    }
}

/// Finds a program in `root` like execvp(3) does. A name with a slash is used as is, and any other name is
/// looked up in `search_path`.
pub(super) fn find_program(
    root: &sys::path::ConfinedRootDir,
    name: &Path,
    search_path: &str,
) -> Result<PathBuf, VaggaError> {
    if name.as_os_str().as_encoded_bytes().contains(&b'/') {
        return Ok(name.to_path_buf());
    }
    program::candidates(name.as_os_str(), search_path.as_ref())
        .into_iter()
        .find(|path| program::is_executable(root, path))
        .ok_or_else(|| {
            VaggaError::new(format!(
                "command {:?} not found in the search path {search_path:?}; install it in an earlier \
                     step, or use its absolute path",
                name.to_string_lossy()
            ))
        })
}
