//! Captures the output of the services in a service group and forwards it to vagga's stdout and stderr. On a
//! terminal, each line is prefixed with its service's name. The lines are also stored for `vagga logs`.
//!
//! A service writes to a pseudo-terminal if vagga's corresponding stream is a terminal, and to a pipe
//! otherwise. vagga reads a service's output only when it can forward that output. A slow reader therefore
//! blocks the service, as it would without vagga. The output of the service that owns the terminal is not
//! prefixed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use sys::{poll, process, tty};

use super::line_prefix::ServiceLinePrefixer;
use super::log::ServiceGroupLog;
use super::relay::{ForwardedOutputStream, ReplacementOutputStreams, create_streams, create_tty_streams};

/// Number of bytes that a writable pipe accepts without blocking (`PIPE_BUF`).
const CHUNK_BYTES: usize = 4096;
/// Maximum time to read the remaining output of a service that has exited. The service's own output is
/// available immediately, so a longer wait means that other processes still hold the stream open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const STDOUT_FD: i32 = 1;

/// The source of a service's stdin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceStdinSource {
    /// vagga's own stdin.
    Inherited,
    Null,
    /// A pipe that stays open and empty.
    OpenPipe,
    /// A pseudo-terminal without input, which is also the service's stdout and stderr.
    Tty,
}

/// Forwards and stores the output of all services in a service group.
#[derive(Debug)]
pub struct ServiceOutputForwarder {
    sources: Vec<(usize, ForwardedOutputStream)>,
    /// Indices of the services that have changed the settings of their pseudo-terminal.
    changed_termios: BTreeSet<usize>,
    prefixer: ServiceLinePrefixer,
    stdin_sources: Vec<ServiceStdinSource>,
    /// The write ends of the stdin pipes, by service index.
    open_stdins: BTreeMap<usize, OwnedFd>,
    /// Whether a service has left an unfinished line on stdout. Only tracked if stdout is not a terminal.
    stdout_mid_line: bool,
    /// Indices of the services whose output goes only to the log.
    pub hidden: BTreeSet<usize>,
    /// The stored output of the services.
    pub log: ServiceGroupLog,
}

impl ServiceOutputForwarder {
    /// Creates a forwarder for the services with the given names.
    pub fn new(children: &[&str], stdin_sources: Vec<ServiceStdinSource>) -> ServiceOutputForwarder {
        ServiceOutputForwarder {
            sources: Vec::new(),
            stdin_sources,
            open_stdins: BTreeMap::new(),
            changed_termios: BTreeSet::new(),
            prefixer: ServiceLinePrefixer::new(children, true),
            stdout_mid_line: false,
            hidden: BTreeSet::new(),
            log: ServiceGroupLog::new(children),
        }
    }

    /// Applies a changed configuration, in which the existing services have kept their indices.
    pub fn set_services(&mut self, children: &[&str], stdin_sources: Vec<ServiceStdinSource>) {
        self.stdin_sources = stdin_sources;
        self.prefixer = ServiceLinePrefixer::new(children, true);
        self.log.extend(children);
    }

    /// Creates the standard streams for a service that is about to start.
    pub fn open(&mut self, child: usize) -> io::Result<ReplacementOutputStreams> {
        self.finish(child, None);
        self.changed_termios.remove(&child);
        let stdin = self.stdin_sources.get(child);
        let (mut streams, sources) = match stdin {
            Some(ServiceStdinSource::Tty) => create_tty_streams()?,
            _ => create_streams(true)?,
        };
        match stdin {
            Some(ServiceStdinSource::Null) => streams.push((File::open("/dev/null")?.into(), vec![0])),
            Some(ServiceStdinSource::OpenPipe) => {
                let (reader, writer) = process::pipe()?;
                streams.push((reader, vec![0]));
                self.open_stdins.insert(child, writer);
            }
            _ => {}
        }
        for source in sources.iter().filter(|source| source.is_terminal) {
            tty::watch_settings(source.from.as_fd())?;
        }
        self.sources
            .extend(sources.into_iter().map(|source| (child, source)));
        Ok(streams)
    }

    /// Returns the service output streams to poll for reading. A stream is included only if its destination
    /// (vagga's stdout or stderr) is writable.
    pub fn readable(&self) -> Vec<BorrowedFd<'_>> {
        let unblocked = self
            .sources
            .iter()
            .filter(|(_, s)| poll::is_writable(s.to.as_fd()));
        unblocked.map(|(_, s)| s.from.as_fd()).collect()
    }

    /// Returns whichever of vagga's stdout and stderr cannot accept more service output at the moment.
    pub fn blocked(&self) -> Vec<BorrowedFd<'_>> {
        let to = self.sources.iter().map(|(_, s)| s.to.as_fd());
        to.filter(|to| !poll::is_writable(*to)).collect()
    }

    /// Prepares for giving the terminal to the service `child`. Full-screen programs change the settings of
    /// their pseudo-terminal, so those settings are copied to the real terminal.
    pub fn lend_terminal(&mut self, child: usize) {
        self.forward(None);
        for (_, source) in self.sources.iter().filter(|(index, _)| *index == child) {
            if self.changed_termios.contains(&child) {
                copy_terminal_settings(source);
            }
        }
    }

    /// Returns a newline if a service has left an unfinished line on the stream `to`, and otherwise an empty
    /// string. vagga writes the result before its own messages.
    pub fn pending_newline(&mut self, to: BorrowedFd<'_>) -> &'static str {
        let mid_line = if tty::is_terminal(to) {
            self.prefixer.end_line()
        } else {
            to.as_raw_fd() == STDOUT_FD && std::mem::take(&mut self.stdout_mid_line)
        };
        if mid_line { "\n" } else { "" }
    }

    /// Copies the size of the real terminal to the services' pseudo-terminals.
    pub fn resize(&self) {
        for (_, source) in &self.sources {
            if let Some(size) = tty::size(source.to.as_fd()) {
                // Ignore errors, because setting the window size fails for pipes.
                let _ = tty::set_size(source.from.as_fd(), size);
            }
        }
    }

    /// Forwards the available output without blocking. `terminal_owner` is the service that owns the
    /// terminal.
    pub fn forward(&mut self, terminal_owner: Option<usize>) {
        let mut sources = std::mem::take(&mut self.sources);
        sources.retain_mut(|(child, source)| {
            let would_block =
                !is_readable(source.from.as_fd(), Instant::now()) || !poll::is_writable(source.to.as_fd());
            let is_open = would_block || self.forward_chunk(*child, source, terminal_owner);
            if !is_open {
                self.log.end_line(*child, source.fd_number);
            }
            is_open
        });
        self.sources = sources;
    }

    /// Forwards the remaining output of a service that has exited.
    pub fn finish(&mut self, child: usize, terminal_owner: Option<usize>) {
        let sources = std::mem::take(&mut self.sources);
        let (ended, others) = sources.into_iter().partition(|(index, _)| *index == child);
        self.sources = others;
        for (_, mut source) in ended {
            let deadline = Instant::now() + DRAIN_TIMEOUT;
            while is_readable(source.from.as_fd(), deadline)
                && self.forward_chunk(child, &mut source, terminal_owner)
            {}
            self.log.end_line(child, source.fd_number);
        }
    }

    /// Forwards one chunk of output. Returns `false` at EOF or if the destination is closed. The caller must
    /// then close the source, so that the service's writes fail.
    fn forward_chunk(
        &mut self,
        child: usize,
        source: &mut ForwardedOutputStream,
        terminal_owner: Option<usize>,
    ) -> bool {
        let mut buffer = [0; CHUNK_BYTES];
        let text = match source.from.read(&mut buffer) {
            Ok(length @ 1..) if source.is_terminal => match buffer.get(..length) {
                Some([0, text @ ..]) => text,
                Some([packet_flags, ..]) if packet_flags & tty::TIOCPKT_IOCTL != 0 => {
                    self.changed_termios.insert(child);
                    if terminal_owner == Some(child) {
                        copy_terminal_settings(source);
                    }
                    return true;
                }
                _ => return true,
            },
            Ok(length @ 1..) => buffer.get(..length).unwrap_or_default(),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => return true,
            // Reading a pseudo-terminal fails when all writers have closed it, so treat errors as EOF.
            _ => return false,
        };
        self.log.add(child, source.fd_number, text);
        if self.hidden.contains(&child) {
            return true;
        }
        let written = match tty::is_terminal(source.to.as_fd()) {
            true if terminal_owner == Some(child) => {
                self.prefixer.track_unprefixed(child, text);
                source.to.write_all(text)
            }
            true => source.to.write_all(&self.prefixer.prefix_lines(child, text)),
            false => {
                if source.fd_number == STDOUT_FD {
                    self.stdout_mid_line = !text.ends_with(b"\n");
                }
                source.to.write_all(text)
            }
        };
        written.is_ok()
    }
}

/// Copies the settings of a service's pseudo-terminal to the real terminal. If this fails, the real terminal
/// keeps echoing input.
fn copy_terminal_settings(source: &ForwardedOutputStream) {
    let _ = tty::copy_settings(source.from.as_fd(), source.to.as_fd());
}

fn is_readable(fd: BorrowedFd<'_>, deadline: Instant) -> bool {
    poll::wait(&[fd], Some(deadline)).is_ok_and(|ready| ready == [true])
}
