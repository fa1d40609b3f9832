//! The daemon's handle to the scheduler worker process: spawning, non-blocking messaging and termination.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use sys::poller::{EpollInterest, EpollPoller};
use sys::process::{ChildProcess, ChildWaitOptions, ProcessSpawnOptions, pipe, spawn, wait};

use super::frame::{SchedulerWorkerMessage, SchedulerWorkerMessageKind};
use super::worker::{
    BUILTIN_SCHEDULER_ENV_VAR, INHERITED_FDS, METADATA_CACHE_ENV_VAR, SchedulerResourceLimits,
    WORKER_PROCESS_NAME,
};
use crate::scheduler::runtime::cache;

/// The number of bytes requested per read from the worker.
const READ_CHUNK_BYTES: usize = 64 << 10;
/// The value of `GLIBC_TUNABLES` that makes floating-point results identical on all CPUs of an architecture.
/// The value disables fused multiply-add, which changes the last digit of some results of Lua's `math`
/// functions. Each CPU feature is listed twice: under its name in glibc 2.33, and under its name in older
/// versions.
const DETERMINISTIC_MATH_TUNABLES: &str =
    "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX2,-FMA_Usable,-FMA4_Usable,-AVX2_Usable";

/// The command line and environment for starting a scheduler worker.
#[derive(Debug, Clone)]
pub struct SchedulerWorkerCommand {
    /// The path of the executable.
    pub program: PathBuf,
    /// The arguments, including `argv[0]`.
    pub argv: Vec<OsString>,
    /// The complete environment. Nothing is inherited from the daemon.
    pub env: Vec<(OsString, OsString)>,
}

impl SchedulerWorkerCommand {
    /// Creates a command that runs the current executable, even if the file on disk has been replaced.
    pub fn current_exe(config: &Path, limits: SchedulerResourceLimits) -> SchedulerWorkerCommand {
        let time = limits.time.as_millis().to_string();
        SchedulerWorkerCommand {
            program: "/proc/self/exe".into(),
            argv: vec![
                WORKER_PROCESS_NAME.into(),
                config.into(),
                limits.memory.to_string().into(),
                time.into(),
            ],
            env: vec![("GLIBC_TUNABLES".into(), DETERMINISTIC_MATH_TUNABLES.into())],
        }
    }

    /// Makes the worker process cache the application metadata from `runtime/` in the directory `storage`.
    pub fn with_metadata_cache(mut self, storage: &Path) -> SchedulerWorkerCommand {
        self.env
            .push((METADATA_CACHE_ENV_VAR.into(), cache::path(storage).into()));
        self
    }

    /// Sets whether the worker loads the built-in scheduler in place of a missing `main.lua`. Returns whether the
    /// setting has changed.
    pub fn allow_builtin(&mut self, is_allowed: bool) -> bool {
        let position = self
            .env
            .iter()
            .position(|(name, _)| name == BUILTIN_SCHEDULER_ENV_VAR);
        match (position, is_allowed) {
            (None, true) => self.env.push((BUILTIN_SCHEDULER_ENV_VAR.into(), "1".into())),
            (Some(position), false) => drop(self.env.remove(position)),
            _ => return false,
        }
        true
    }
}

/// A running scheduler worker process. Dropping it kills the process.
#[derive(Debug)]
pub struct SchedulerWorkerProcess {
    child: ChildProcess,
    input: File,
    output: File,
    /// Outgoing bytes. The first `written` bytes have already been sent.
    write_buffer: Vec<u8>,
    written: usize,
    read_buffer: Vec<u8>,
    poller: EpollPoller,
    token: u64,
    /// True if the worker's input pipe is registered with the poller for writability.
    awaits_writable: bool,
    /// True if the process has been reaped, so that its PID may have been reused.
    is_reaped: bool,
}

impl SchedulerWorkerProcess {
    /// Starts a scheduler worker process. The process adds a watch to the inotify descriptor `watch` for each
    /// directory that it reads. `poller` reports `token` when `next_message` has work to do.
    pub fn start(
        command: &SchedulerWorkerCommand,
        watch: BorrowedFd<'_>,
        poller: &EpollPoller,
        token: u64,
    ) -> io::Result<SchedulerWorkerProcess> {
        let (child_input, input) = pipe()?;
        let (output, child_output) = pipe()?;
        let [input_fd, output_fd, watch_fd] = INHERITED_FDS;
        let descriptors = [
            (child_input.as_fd(), input_fd),
            (child_output.as_fd(), output_fd),
            (watch, watch_fd),
        ];
        let child = spawn(&ProcessSpawnOptions {
            program: &command.program,
            argv: &command.argv,
            env: &command.env,
            descriptors: &descriptors,
            signals_to_reset: 0,
        })?;
        let process = SchedulerWorkerProcess {
            child,
            input: set_nonblocking(input)?,
            output: set_nonblocking(output)?,
            write_buffer: Vec::new(),
            written: 0,
            read_buffer: Vec::new(),
            poller: poller.clone(),
            token,
            awaits_writable: false,
            is_reaped: false,
        };
        poller.add(&process.output, token, EpollInterest::Read)?;
        Ok(process)
    }

    /// Returns the PID of the worker.
    #[cfg(test)]
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Queues a message and writes as much as fits into the pipe. Fails if the message is too long.
    pub fn send(&mut self, kind: SchedulerWorkerMessageKind, text: &str) -> io::Result<()> {
        self.write_buffer.drain(..self.written);
        self.written = 0;
        self.write_buffer
            .extend(SchedulerWorkerMessage::encode(kind, text)?);
        // Ignore a write error here. It is reported later, when the exit of the worker process is detected.
        let _ = self.write();
        Ok(())
    }

    /// Performs pending I/O without blocking and returns the next message. Call this repeatedly until it
    /// returns `None`.
    ///
    /// Fails if the worker has exited or sent a malformed frame.
    pub fn next_message(&mut self) -> Result<Option<SchedulerWorkerMessage>, String> {
        let written = self.write();
        loop {
            if let Some(frame) =
                SchedulerWorkerMessage::decode_next(&mut self.read_buffer).map_err(|e| e.to_string())?
            {
                return Ok(Some(frame));
            }
            let mut chunk = [0; READ_CHUNK_BYTES];
            match self.output.read(&mut chunk) {
                Ok(0) => return Err(self.describe_exit()),
                Ok(n) => self.read_buffer.extend(chunk.iter().take(n)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e.to_string()),
            }
        }
        // Ignore a broken pipe. The exit of the worker is detected as EOF on its output pipe.
        match written {
            Err(e) if e.kind() != ErrorKind::BrokenPipe => Err(e.to_string()),
            _ => Ok(None),
        }
    }

    fn write(&mut self) -> io::Result<()> {
        while let Some(rest) = self
            .write_buffer
            .get(self.written..)
            .filter(|rest| !rest.is_empty())
        {
            match self.input.write(rest) {
                Ok(n) => self.written += n,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return self.set_write_interest(true),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => {
                    self.written = self.write_buffer.len();
                    return Err(e);
                }
            }
        }
        // Free the buffer, because the scheduler input can be large.
        self.write_buffer = Vec::new();
        self.written = 0;
        self.set_write_interest(false)
    }

    fn set_write_interest(&mut self, enabled: bool) -> io::Result<()> {
        match (std::mem::replace(&mut self.awaits_writable, enabled), enabled) {
            (false, true) => self.poller.add(&self.input, self.token, EpollInterest::Write),
            (true, false) => self.poller.remove(&self.input),
            _ => Ok(()),
        }
    }

    /// Reaps the worker process and describes its exit status. Called at EOF on the worker's output pipe,
    /// because the worker closes that pipe only when it exits.
    fn describe_exit(&mut self) -> String {
        let code = self.kill();
        match code.checked_sub(128) {
            Some(signal) => format!(
                "the scheduler process was killed by signal {signal}; it crashed or ran out of memory"
            ),
            None => format!(
                "the scheduler process exited with code {code}; see the log of verwalter for the cause"
            ),
        }
    }

    /// Kills and reaps the worker, unless it has already been reaped. Returns its exit code, or 128 plus the
    /// signal number as a shell would.
    fn kill(&mut self) -> u8 {
        if std::mem::replace(&mut self.is_reaped, true) {
            return 0;
        }
        let _ = self.child.signal(libc::SIGKILL);
        match wait(Some(self.child.pid), ChildWaitOptions::default()) {
            Ok(Some((_, status))) => status.exit_code(),
            _ => 0,
        }
    }
}

impl Drop for SchedulerWorkerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

fn set_nonblocking(fd: OwnedFd) -> io::Result<File> {
    fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok(fd.into())
}
