//! Relays a service's output from pipes or a pseudo-terminal to the output log.
//!
//! The service writes to a pipe and not directly to the log file, for two reasons. Root owns the log file, so
//! other users could not open it through `/dev/stderr`. Also, a shell's `> /dev/stderr` would truncate the
//! file.
//!
//! The init process always drains the pipes, so the service never blocks on logging. Output that cannot be
//! written, for example on a full disk, is counted and dropped.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use common::output_log::LineSplitter;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat::{Mode, fchmod};
use nix::sys::termios::{OutputFlags, SetArg, tcgetattr, tcsetattr};
use sys::memory::page_size;
use sys::path::ConfinedRootDir;
use sys::process::pipe;
use sys::tty;

use crate::knot::supervision::logger::ContainerLogger;

/// Size of a single read from a pipe.
const CHUNK_BYTES: usize = 16_384;
/// The default capacity of a pipe. See pipe(7).
const PIPE_CAPACITY_PAGES: usize = 16;
/// A read from a terminal returns less than 4 KiB, and the kernel buffers about 64 KiB.
const MAX_TERMINAL_READS: usize = 64;
/// Permissions of the output pipes. Every user in the container may open them, because servers often switch
/// users after starting.
pub const OUTPUT_PIPE_MODE: Mode = Mode::from_bits_truncate(0o666);

/// The pipes that carry a service's stdout and stderr to the output log.
#[derive(Debug)]
pub struct ServiceOutputRelay {
    output: ServiceOutputPipe,
    /// A separate pipe for stderr, if the log format distinguishes the streams.
    error: Option<ServiceOutputPipe>,
}

#[derive(Debug)]
struct ServiceOutputPipe {
    /// The non-blocking read end.
    read: File,
    /// The write end, which is reused when the service restarts in the same container.
    write: OwnedFd,
    name: &'static str,
    lines: LineSplitter,
    /// Whether the two ends are the master and the slave of a pseudo-terminal.
    is_terminal: bool,
}

impl ServiceOutputPipe {
    fn new(name: &'static str, (read, write): (OwnedFd, OwnedFd)) -> io::Result<ServiceOutputPipe> {
        // Allow programs to open `/dev/stdout`.
        fchmod(&write, OUTPUT_PIPE_MODE)?;
        fcntl(&read, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(ServiceOutputPipe {
            is_terminal: tty::is_terminal(write.as_fd()),
            read: read.into(),
            write,
            name,
            lines: LineSplitter::default(),
        })
    }

    /// Copies pending output to the log and returns `true` if there was any. Reads at most one pipe's
    /// capacity, because the service may write faster than the relay reads.
    ///
    /// Not inlined, so that `memory::trim_stack` can release the stack pages of this function's read buffer.
    #[inline(never)]
    fn drain(&mut self, report: &mut ContainerLogger) -> bool {
        let mut chunk = [0; CHUNK_BYTES];
        let max_reads = match self.is_terminal {
            true => MAX_TERMINAL_READS,
            false => PIPE_CAPACITY_PAGES * page_size() / CHUNK_BYTES,
        };
        for round in 0..max_reads {
            // Treat `EAGAIN` and read errors as no data.
            let count = self.read.read(&mut chunk).unwrap_or(0);
            if let Some(bytes) = chunk.get(..count).filter(|bytes| !bytes.is_empty()) {
                report.relay(self.name, &mut self.lines, bytes);
            }
            if count == 0 || count < CHUNK_BYTES && !self.is_terminal {
                return round > 0 || count > 0;
            }
        }
        true
    }
}

impl ServiceOutputRelay {
    /// Creates one pipe per stream if `separate_streams` is set. Otherwise both streams share a pipe, which
    /// preserves their order.
    pub fn new(separate_streams: bool) -> io::Result<ServiceOutputRelay> {
        Ok(ServiceOutputRelay {
            output: ServiceOutputPipe::new("stdout", pipe()?)?,
            error: if separate_streams {
                Some(ServiceOutputPipe::new("stderr", pipe()?)?)
            } else {
                None
            },
        })
    }

    /// Creates one pseudo-terminal for both streams. The caller must be in the container's root.
    pub fn with_terminal() -> io::Result<ServiceOutputRelay> {
        let (master, slave) = tty::open_in(&ConfinedRootDir::open("/")?)?;
        let mut settings = tcgetattr(&slave)?;
        // Log lines must not end with a carriage return.
        settings.output_flags.remove(OutputFlags::OPOST);
        tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
        Ok(ServiceOutputRelay {
            output: ServiceOutputPipe::new("stdout", (master, slave))?,
            error: None,
        })
    }

    pub fn is_terminal(&self) -> bool {
        self.output.is_terminal
    }

    /// Returns the write ends for the service's stdout and stderr.
    pub fn outputs(&self) -> [BorrowedFd<'_>; 2] {
        let error = self.error.as_ref().unwrap_or(&self.output);
        [self.output.write.as_fd(), error.write.as_fd()]
    }

    /// Resets the write ends to blocking mode for a restarted service. The previous process may have set
    /// `O_NONBLOCK`, which all writers share.
    pub fn reset_blocking(&self) -> io::Result<()> {
        for output in self.outputs() {
            fcntl(output, FcntlArg::F_SETFL(OFlag::empty()))?;
        }
        Ok(())
    }

    /// Returns the read ends, which become readable when there is output to drain.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let streams = [&self.output].into_iter().chain(&self.error);
        streams.map(|stream| stream.read.as_fd())
    }

    fn streams(&mut self) -> impl Iterator<Item = &mut ServiceOutputPipe> {
        [&mut self.output].into_iter().chain(&mut self.error)
    }

    /// Copies pending output to the log. Returns `true` if there was any.
    pub fn drain(&mut self, report: &mut ContainerLogger) -> bool {
        let mut moved = false;
        for stream in self.streams() {
            moved |= stream.drain(report);
        }
        moved
    }

    /// Writes the output that remains after the service exits, including an unterminated last line. Reads at
    /// most the pipes' capacity, because other processes may still be writing.
    pub fn flush(&mut self, report: &mut ContainerLogger) {
        for stream in self.streams() {
            stream.drain(report);
            report.flush_partial_line(stream.name, &mut stream.lines);
        }
    }
}
