//! Running one program inside the root being built.
//!
//! The builder forks *init*, PID 1 of a PID and a mount namespace of its own: it enters the root, forks the
//! *command* and waits for it. When the command ends, init ends, and the kernel kills whatever is left over.
//! Nothing of the host can be reached from inside: the root is pivoted into, init keeps no descriptor and its
//! memory cannot be read.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::{fcntl, FcntlArg, OFlag};

use super::command::GuestCommand;
use super::progress::Progress;
use crate::container::{dev, Base, Op, Plan, Source};
use crate::sys::namespace;
use crate::sys::poll;
use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};
use crate::sys::seccomp;
use crate::vagga::config::Project;
use crate::vagga::cover::{self, Cover};
use crate::vagga::failure::Failure;
use crate::vagga::ids::{command, fix_mounts, IdMaps, Ids};
use crate::vagga::repository::Repository;
use crate::vagga::sandbox;
use crate::vagga::session;

/// Exit code of init when the command could not be started; the reason comes through a pipe.
const NOT_STARTED: i32 = 127;

/// Exit codes after HUP, INT, QUIT and TERM: when a build is interrupted the command may have ended before init
/// has the signal, too.
const ENDED_BY_REQUEST: [i32; 4] = [129, 130, 131, 143];

/// What [`GuestCommand::skip_sync`] makes succeed at once.
const SYNC_CALLS: [i64; 5] = [
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_sync,
    libc::SYS_syncfs,
    libc::SYS_sync_file_range,
];

/// A command with everything it needs.
pub(super) struct Guest<'a> {
    pub command: &'a GuestCommand,
    /// Path of the program inside.
    pub program: PathBuf,
    /// The complete environment.
    pub environ: Vec<(OsString, OsString)>,
    /// The root.
    pub plan: Plan,
    /// The project, whose repository may be elsewhere.
    pub project: &'a Project,
    /// Id maps of the container.
    pub ids: &'a IdMaps,
    /// Network namespace to move to.
    pub network: Option<BorrowedFd<'a>>,
}

/// How the command ended and what it wrote to its stdout, if that was asked for.
pub(super) struct Outcome {
    pub code: u8,
    pub output: Vec<u8>,
}

impl Guest<'_> {
    /// Runs the command to its end; `capture` collects its stdout, and `progress` hears the rest.
    pub(super) fn run(&self, capture: bool, progress: &mut Progress) -> Result<Outcome, Failure> {
        let (errors, error_end) = process::pipe()?;
        let pipe_if = |wanted: bool| match wanted {
            true => process::pipe().map(|(r, w)| (Some(r), Some(w))),
            false => Ok((None, None)),
        };
        let (output, output_end) = pipe_if(capture)?;
        let (said, said_end) = pipe_if(!progress.is_verbose())?;
        match process::fork(Namespaces::MOUNT | Namespaces::PID)? {
            Fork::Child => {
                let streams = Streams {
                    output: output_end.as_ref().map(AsFd::as_fd),
                    errors: said_end.as_ref().map(AsFd::as_fd),
                };
                let reason = self.init(streams, &error_end);
                let _ = File::from(error_end).write_all(reason.as_bytes());
                process::exit_now(NOT_STARTED)
            }
            Fork::Parent(child) => {
                drop((error_end, output_end, said_end));
                let output = listen(output, said, progress)?;
                let mut reason = Vec::new();
                File::from(errors).read_to_end(&mut reason)?;
                let ended = process::wait(Some(child.pid), WaitOptions::default())?;
                if !reason.is_empty() {
                    return Err(Failure::new(String::from_utf8_lossy(&reason).into_owned()));
                }
                let code = ended.map_or(0, |(_, status)| status.exit_code());
                Ok(Outcome { code, output })
            }
        }
    }

    /// PID 1: enters the root, starts the command, ends with its status. Returns only the reason of a
    /// failure.
    fn init(&self, streams: Streams, errors: &OwnedFd) -> String {
        match self.enter_and_start(streams, errors) {
            Ok(command) => {
                // From here on only waiting is done, so the descriptors (which lead to the host) can go.
                let _ = process::close_from(3);
                let code = wait_for(command);
                if sandbox::is_interrupted() || ENDED_BY_REQUEST.contains(&code) {
                    let_others_end();
                }
                process::exit_now(code)
            }
            Err(reason) => reason,
        }
    }

    fn enter_and_start(&self, streams: Streams, errors: &OwnedFd) -> Result<i32, String> {
        let what = |what: &'static str| move |e: io::Error| format!("{what}: {e}");
        process::set_parent_death_signal(libc::SIGKILL).map_err(what(
            "cannot make the build command exit together with vagga (PR_SET_PDEATHSIG)",
        ))?;
        if let Some(fd) = self.network {
            namespace::setns(fd, Namespaces::NET).map_err(what(
                "cannot enter the isolated network for this build command (`vagga _doctor` checks \
                 network namespace support)",
            ))?;
        }
        let mut plan = self.plan.clone();
        // The descriptors of the repository are mounted: it has to live until then.
        let (ops, repository) = match self.command.alone {
            true => {
                session::add_certificates(&mut plan.ops);
                (Vec::new(), None)
            }
            false => (self.cover(), Repository::of(&self.project.root)),
        };
        plan.ops.extend(ops);
        plan.ops.extend(repository.iter().flat_map(Repository::ops));
        plan.enter().map_err(|e| e.to_string())?;
        fix_mounts(self.ids, true).map_err(what(
            "cannot lock the mounts for the command (`vagga _doctor` checks whether this host can \
             run containers)",
        ))?;
        match command::fork().map_err(what("cannot fork"))? {
            Fork::Child => {
                let reason = self.exec(streams);
                let _ = errors
                    .try_clone()
                    .map(|fd| File::from(fd).write_all(reason.as_bytes()));
                process::exit_now(NOT_STARTED)
            }
            Fork::Parent(child) => Ok(child.pid),
        }
    }

    /// What the command must not see of the project.
    fn cover(&self) -> Vec<Op> {
        let (command, work) = (self.command, Path::new("/work"));
        let read = command.argv.iter().any(|word| cover::is_named(word))
            || command.work_dir.starts_with("/work/.vagga");
        Cover::of(self.project).ops(&self.project.root, work, read)
    }

    /// The command's process up to exec. Returns only the reason of a failure.
    fn exec(&self, streams: Streams) -> String {
        if let Err(reason) = self.become_command(streams) {
            return reason;
        }
        let error = process::exec(&self.program, &self.command.argv, &self.environ);
        format!("cannot run {:?}: {error}", self.program)
    }

    fn become_command(&self, streams: Streams) -> Result<(), String> {
        let c = self.command;
        if c.skip_sync {
            seccomp::refuse(&SYNC_CALLS, 0).map_err(|e| {
                format!(
                    "cannot install the seccomp filter: {e}; vagga uses it to skip disk syncs \
                 (`eatmydata`), which needs a kernel with CONFIG_SECCOMP_FILTER"
                )
            })?;
        }
        let unprepared = |e: io::Error| {
            format!(
                "cannot redirect the input and output of the build command: {e}; check the open file \
             limit (`ulimit -n`)"
            )
        };
        let inherited = io::stderr();
        let errors = streams.errors.unwrap_or(inherited.as_fd());
        let output = streams.output.unwrap_or(errors);
        process::dup_to(output, 1).map_err(unprepared)?;
        process::dup_to(if c.capture_errors { output } else { errors }, 2).map_err(unprepared)?;
        let ids = Ids {
            uid: c.user_id,
            external: c.external_user_id,
            gid: c.group_id,
            groups: c.supplementary_gids.clone(),
        };
        ids.take(self.ids, &c.work_dir, has_terminal(), 3)
            .map_err(|failure| failure.message)
    }
}

/// Whether there is a terminal that a shell outside may read: standard streams may be others.
fn has_terminal() -> bool {
    let mut options = File::options();
    let terminal = options
        .read(true)
        .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK)
        .open("/dev/tty");
    !terminal.is_err_and(|e| e.raw_os_error() == Some(libc::ENXIO))
}

/// Reaps everything until the command ends; its exit code, 128 + n for signal n.
fn wait_for(command: i32) -> i32 {
    loop {
        match process::wait(None, WaitOptions::default()) {
            Ok(Some((pid, Status::Exited(_) | Status::Signaled(_)))) if pid != command => {}
            Ok(Some((_, status))) => return status.exit_code().into(),
            Ok(None) => {}
            Err(_) => return NOT_STARTED,
        }
    }
}

/// All processes of an interrupted build are asked to end, and a shell does so before what it has started: that
/// may still have a lock to remove, or a file in a cache that is half written.
fn let_others_end() {
    let deadline = Instant::now() + sandbox::GRACE;
    let nohang = || WaitOptions {
        nohang: true,
        ..WaitOptions::default()
    };
    while Instant::now() < deadline {
        match process::wait(None, nohang()) {
            Ok(Some(_)) => {}
            Ok(None) => thread::sleep(Duration::from_millis(10)),
            Err(_) => return,
        }
    }
}

/// Where the command writes to; `None`: where the builder does.
#[derive(Clone, Copy)]
struct Streams<'a> {
    output: Option<BorrowedFd<'a>>,
    errors: Option<BorrowedFd<'a>>,
}

/// Collects `output`, and lets `progress` hear what else is said, until both have ended.
fn listen(output: Option<OwnedFd>, said: Option<OwnedFd>, progress: &mut Progress) -> io::Result<Vec<u8>> {
    let (mut output, mut said) = (output.map(File::from), said.map(File::from));
    let (mut collected, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    while output.is_some() || said.is_some() {
        let open: Vec<BorrowedFd> = [&output, &said].into_iter().flatten().map(AsFd::as_fd).collect();
        let ready = poll::wait(&open, progress.next_wake())?;
        if ready.iter().all(|ready| !ready) {
            progress.wake();
            continue;
        }
        let mut ready = ready.into_iter();
        for (stream, is_output) in [(&mut output, true), (&mut said, false)] {
            let Some(file) = stream.as_mut().filter(|_| ready.next() == Some(true)) else {
                continue;
            };
            let read = file.read(&mut buffer)?;
            let data = buffer.get(..read).unwrap_or_default();
            match (read, is_output) {
                (0, _) => *stream = None,
                (_, true) => collected.extend_from_slice(data),
                (_, false) => progress.hear(data),
            }
        }
    }
    Ok(collected)
}

/// The root of a guest: the tree being built with everything mounted in it, writable, and the kernel's file
/// systems.
pub(super) fn plan(root: &Path) -> Plan {
    let mut ops = dev::minimal();
    ops.push(Op::Proc {
        target: "/proc".into(),
        guard: true,
    });
    ops.push(Op::read_only("/sys", "/sys"));
    Plan {
        base: Base::Bind {
            source: Source::Host(root.to_path_buf()),
            write: true,
        },
        ops,
    }
}

/// Clears O_NONBLOCK of stdout and stderr: they are shared with the caller's shell, and programs leave it
/// set.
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

/// Finds a program like execvp(3) would, but in the root: a path as it is, a bare name in `PATH`.
pub(super) fn find_program(
    root: &crate::sys::path::Root,
    name: &Path,
    search: &str,
) -> Result<PathBuf, Failure> {
    if name.as_os_str().as_encoded_bytes().contains(&b'/') {
        return Ok(name.to_path_buf());
    }
    search
        .split(':')
        .filter(|dir| !dir.is_empty())
        .map(|dir| Path::new(dir).join(name))
        .find(|path| {
            root.stat(path)
                .is_ok_and(|s| s.kind() == crate::sys::fs::Kind::File && s.mode & 0o111 != 0)
        })
        .ok_or_else(|| {
            Failure::new(format!(
                "command {:?} not found in the search path {search:?}; install it in an earlier \
                     step, or use its absolute path",
                name.to_string_lossy()
            ))
        })
}
