//! Relays the standard streams of `lithos exec` through pipes or a pseudo-terminal.
//!
//! The container never gets the caller's own descriptors. With them, it could reopen the host's files through
//! `/proc/self/fd`, or keep reading from the operator's terminal.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Instant;

use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use sys::descriptors::{close_all_but, share_pipe};
use sys::path::ConfinedRootDir;
use sys::process::{self, ForkParentOrChild, NamespaceFlags};
use sys::{poll, tty};

const CHUNK_BYTES: usize = 64 << 10;

/// The host's ends of a program's standard streams. Dropping it restores the settings of the caller's terminal.
pub struct ExecStreamRelay {
    input: Option<File>,
    /// The open output streams of the program, each with the caller's stream that receives it.
    outputs: Vec<(File, File)>,
    /// The original settings of the caller's terminal, if the program has a terminal.
    terminal_settings: Option<Termios>,
}

impl ExecStreamRelay {
    /// Returns a relay and the program's stdin, stdout and stderr, which are pipes.
    pub fn with_pipes() -> io::Result<(ExecStreamRelay, [OwnedFd; 3])> {
        let ((stdin, input), (output, stdout), (errors, stderr)) =
            (process::pipe()?, process::pipe()?, process::pipe()?);
        let streams = [stdin, stdout, stderr];
        streams.iter().try_for_each(|pipe| share_pipe(pipe.as_fd()))?;
        let relay = ExecStreamRelay {
            input: Some(input.into()),
            outputs: vec![
                (output.into(), duplicate(io::stdout())?),
                (errors.into(), duplicate(io::stderr())?),
            ],
            terminal_settings: None,
        };
        Ok((relay, streams))
    }

    /// Like `with_pipes`, with a new terminal that belongs to the host user `uid`. The terminal is created in
    /// the container of `init_pid`, so that the program finds it in `/dev/pts`.
    pub fn with_terminal(init_pid: i32, uid: u32) -> io::Result<(ExecStreamRelay, [OwnedFd; 3])> {
        let root = ConfinedRootDir::open(format!("/proc/{init_pid}/root"));
        let (master, slave) = root.and_then(|root| tty::open_in(&root)).map_err(|e| {
            io::Error::other(format!(
                "cannot create a terminal in the container's /dev/pts: {e}; redirect standard input to run without one"
            ))
        })?;
        std::os::unix::fs::fchown(&slave, Some(uid), None)?;
        let mut settings = tcgetattr(io::stdin())?;
        tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
        let relay = ExecStreamRelay {
            input: Some(duplicate(&master)?),
            outputs: vec![(master.into(), duplicate(io::stdout())?)],
            terminal_settings: Some(settings.clone()),
        };
        relay.copy_window_size();
        cfmakeraw(&mut settings);
        tcsetattr(io::stdin(), SetArg::TCSANOW, &settings)?;
        Ok((relay, [slave.try_clone()?, slave.try_clone()?, slave]))
    }

    /// Copies the caller's stdin in a child process, so that a program that does not read it cannot block the
    /// output.
    pub fn start_input(&mut self) -> io::Result<()> {
        let Some(mut input) = self.input.take() else {
            return Ok(());
        };
        if let ForkParentOrChild::Child = process::fork(NamespaceFlags::empty())? {
            let mut copy = || {
                process::set_parent_death_signal(libc::SIGKILL)?;
                close_all_but(1, &[input.as_fd()])?;
                // The cast prevents splice(2), which would lock the pipe while it waits for input.
                io::copy(&mut io::stdin(), &mut input as &mut dyn Write)
            };
            // The exit closes the program's stdin. An error usually means that the program has closed it first.
            let _ = copy();
            process::exit_now(0);
        }
        Ok(())
    }

    pub fn output_fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.outputs.iter().map(|(source, _)| source.as_fd())
    }

    /// Copies one chunk from each readable output stream. Returns `false` if none was readable.
    pub fn copy_output(&mut self) -> io::Result<bool> {
        let readable = poll::wait(&Vec::from_iter(self.output_fds()), Some(Instant::now()))?;
        let mut chunk = [0; CHUNK_BYTES];
        for index in (0..readable.len()).rev().filter(|index| readable[*index]) {
            let (source, target) = &mut self.outputs[index];
            // Reading a terminal fails once the program has closed it.
            let length = source.read(&mut chunk).unwrap_or(0);
            match target.write_all(&chunk[..length]) {
                Ok(()) if length > 0 => {}
                Err(e) if e.kind() != io::ErrorKind::BrokenPipe => {
                    return Err(io::Error::other(format!(
                        "cannot write the program's output: {e}"
                    )));
                }
                // If the reader has exited, closing the stream gives the program SIGPIPE.
                _ => drop(self.outputs.remove(index)),
            }
        }
        Ok(readable.contains(&true))
    }

    pub fn copy_window_size(&self) {
        if let Some((master, size)) = self.output_fds().next().zip(tty::size(io::stdout().as_fd())) {
            // This fails only if the program has pipes instead of a terminal.
            let _ = tty::set_size(master, size);
        }
    }
}

impl Drop for ExecStreamRelay {
    fn drop(&mut self) {
        if let Some(settings) = &self.terminal_settings {
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, settings);
        }
    }
}

fn duplicate(fd: impl AsFd) -> io::Result<File> {
    Ok(fd.as_fd().try_clone_to_owned()?.into())
}
