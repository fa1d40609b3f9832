//! The daemon's handle to the scheduler worker process: spawning, non-blocking messaging and termination.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{fcntl, FcntlArg, OFlag};

use super::frame::{Frame, Kind};
use super::worker::{Limits, DESCRIPTORS, KNOWN, NAME};
use crate::sys::poller::{Interest, Poller};
use crate::sys::process::{pipe, spawn, wait, Child, Start, WaitOptions};
use crate::verwalter::runtime::known;

/// The number of bytes requested per read from the worker.
const PIECE: usize = 64 << 10;
/// A glibc tunable that makes math results identical on all CPUs of an architecture. With fused multiply-add,
/// some `math` functions differ in the last digit. The value lists the feature names of both glibc 2.33 and
/// older versions.
const SAME_MATH: &str = "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX2,-FMA_Usable,-FMA4_Usable,-AVX2_Usable";

/// The command line and environment for starting a scheduler worker.
#[derive(Debug, Clone)]
pub struct Command {
    /// The path of the executable.
    pub program: PathBuf,
    /// The arguments, including `argv[0]`.
    pub argv: Vec<OsString>,
    /// The complete environment. Nothing is inherited from the daemon.
    pub env: Vec<(OsString, OsString)>,
}

impl Command {
    /// Creates a command that runs the current executable, even if the file on disk has been replaced.
    pub fn this(config: &Path, limits: Limits) -> Command {
        let time = limits.time.as_millis().to_string();
        Command {
            program: "/proc/self/exe".into(),
            argv: vec![
                NAME.into(),
                config.into(),
                limits.memory.to_string().into(),
                time.into(),
            ],
            env: vec![("GLIBC_TUNABLES".into(), SAME_MATH.into())],
        }
    }

    /// Makes the worker cache the runtime metadata in the directory `storage`.
    pub fn remembering(mut self, storage: &Path) -> Command {
        self.env.push((KNOWN.into(), known::path(storage).into()));
        self
    }
}

/// A running scheduler worker process. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    input: File,
    output: File,
    /// Outgoing bytes. The first `written` bytes have already been sent.
    writing: Vec<u8>,
    written: usize,
    reading: Vec<u8>,
    poller: Poller,
    token: u64,
    /// True if the worker's input pipe is registered with the poller for writability.
    awaits_room: bool,
    /// True if the process has been reaped, so that its PID may have been reused.
    ended: bool,
}

impl Process {
    /// Starts a worker. The worker adds the directories that it reads to the inotify descriptor `watch`.
    /// `poller` reports `token` when `next_message` has work to do.
    pub fn start(
        command: &Command,
        watch: BorrowedFd<'_>,
        poller: &Poller,
        token: u64,
    ) -> io::Result<Process> {
        let (its_input, input) = pipe()?;
        let (output, its_output) = pipe()?;
        let [first, second, third] = DESCRIPTORS;
        let descriptors = [
            (its_input.as_fd(), first),
            (its_output.as_fd(), second),
            (watch, third),
        ];
        let child = spawn(&Start {
            program: &command.program,
            argv: &command.argv,
            env: &command.env,
            descriptors: &descriptors,
            ignored: 0,
        })?;
        let process = Process {
            child,
            input: without_waiting(input)?,
            output: without_waiting(output)?,
            writing: Vec::new(),
            written: 0,
            reading: Vec::new(),
            poller: poller.clone(),
            token,
            awaits_room: false,
            ended: false,
        };
        poller.add(&process.output, token, Interest::Read)?;
        Ok(process)
    }

    /// Returns the PID of the worker.
    #[cfg(test)]
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Queues a message and writes as much as fits into the pipe. Fails if the message is too long.
    pub fn send(&mut self, kind: Kind, text: &str) -> io::Result<()> {
        self.writing.drain(..self.written);
        self.written = 0;
        self.writing.extend(Frame::encode(kind, text)?);
        // A write error is reported later, when the exit of the worker is detected.
        let _ = self.write();
        Ok(())
    }

    /// Performs pending I/O without blocking and returns the next message. Call this repeatedly until it
    /// returns `None`.
    ///
    /// Fails if the worker has exited or sent a malformed frame.
    pub fn next(&mut self) -> Result<Option<Frame>, String> {
        let written = self.write();
        loop {
            if let Some(frame) = Frame::take(&mut self.reading).map_err(|e| e.to_string())? {
                return Ok(Some(frame));
            }
            let mut piece = [0; PIECE];
            match self.output.read(&mut piece) {
                Ok(0) => return Err(self.end()),
                Ok(n) => self.reading.extend(piece.iter().take(n)),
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
        while let Some(rest) = self.writing.get(self.written..).filter(|rest| !rest.is_empty()) {
            match self.input.write(rest) {
                Ok(n) => self.written += n,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return self.await_room(true),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => {
                    self.written = self.writing.len();
                    return Err(e);
                }
            }
        }
        // Free the buffer, because the scheduler input can be large.
        self.writing = Vec::new();
        self.written = 0;
        self.await_room(false)
    }

    fn await_room(&mut self, awaits: bool) -> io::Result<()> {
        match (std::mem::replace(&mut self.awaits_room, awaits), awaits) {
            (false, true) => self.poller.add(&self.input, self.token, Interest::Write),
            (true, false) => self.poller.remove(&self.input),
            _ => Ok(()),
        }
    }

    /// Reaps the worker and describes its exit. Called at EOF, because the worker closes its output only when
    /// it exits.
    fn end(&mut self) -> String {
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
        if std::mem::replace(&mut self.ended, true) {
            return 0;
        }
        let _ = self.child.signal(libc::SIGKILL);
        match wait(Some(self.child.pid), WaitOptions::default()) {
            Ok(Some((_, status))) => status.exit_code(),
            _ => 0,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn without_waiting(fd: OwnedFd) -> io::Result<File> {
    fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok(fd.into())
}
