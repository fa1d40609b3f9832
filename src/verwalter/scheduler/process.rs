//! The daemon's side of the scheduler's process: starting it, messages without waiting, its end.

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

/// Bytes read at a time.
const PIECE: usize = 64 << 10;
/// Makes the C library use the same code on all processors of an architecture: with fused multiplication some
/// functions of `math` differ in the last digit. Names of glibc 2.33 and of older ones.
const SAME_MATH: &str = "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX2,-FMA_Usable,-FMA4_Usable,-AVX2_Usable";

/// How to start it.
#[derive(Debug, Clone)]
pub struct Command {
    /// The executable.
    pub program: PathBuf,
    /// With the zeroth argument.
    pub argv: Vec<OsString>,
    /// The whole environment.
    pub env: Vec<(OsString, OsString)>,
}

impl Command {
    /// This same executable, even if another one has taken its place on the disk.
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

    /// What it reads of the metadata is remembered in this storage directory.
    pub fn remembering(mut self, storage: &Path) -> Command {
        self.env.push((KNOWN.into(), known::path(storage).into()));
        self
    }
}

/// A running process. It is killed when this is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    input: File,
    output: File,
    /// On its way to the process; what is before `written` has left.
    writing: Vec<u8>,
    written: usize,
    reading: Vec<u8>,
    poller: Poller,
    token: u64,
    /// The poller tells when there is room in the pipe to it.
    awaits_room: bool,
    /// It has been waited for: its number may belong to another.
    ended: bool,
}

impl Process {
    /// Starts it; `watch` is the inotify descriptor to which it adds the directories it reads. The poller
    /// tells `token` when [`Process::next`] has something to do.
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

    /// Its number.
    #[cfg(test)]
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Sends a message, as much of it as fits into the pipe now. Errors: it is too long.
    pub fn send(&mut self, kind: Kind, text: &str) -> io::Result<()> {
        self.writing.drain(..self.written);
        self.written = 0;
        self.writing.extend(Frame::encode(kind, text)?);
        // An error comes again with the end of the process.
        let _ = self.write();
        Ok(())
    }

    /// Writes and reads what is possible now, and returns the next message. Call it again until there is
    /// none.
    ///
    /// Errors: how the process has ended, or that it writes what it should not.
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
        // Its end is said by the other pipe.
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
        // A state can be large.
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

    /// How it has ended: it has closed its output, which is the last thing it does.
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

    /// Ends it, which changes nothing if it has ended already. Returns its exit code as a shell tells it.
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
