//! Captures the output of a group's services and forwards it to vagga's stdout and stderr. On a terminal,
//! each line is prefixed with its service's name. Recent lines are buffered for `vagga _logs`.
//!
//! A service gets a pseudo-terminal if vagga's stream is a terminal, and a pipe otherwise. Output is only
//! read when it can be written, so a slow reader blocks the service as it would without vagga. Output of the
//! service that owns the terminal is not prefixed.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use crate::sys::{poll, tty};

use super::log::Log;
use super::names::Names;
use super::relay::{streams, Source, Streams};

/// Number of bytes that a writable pipe accepts without blocking (`PIPE_BUF`).
const PART: usize = 4096;
/// Maximum time to drain the output of an exited service. Its own output is available immediately, so a
/// longer wait means that other processes still hold the stream open.
const PATIENCE: Duration = Duration::from_secs(1);
const STDOUT: i32 = 1;

/// Forwards and buffers the output of all services in a group.
#[derive(Debug)]
pub struct Output {
    sources: Vec<(usize, Source)>,
    /// Indices of the services that have changed the settings of their pseudo-terminal.
    changed: BTreeSet<usize>,
    names: Names,
    /// Whether a service has left an unfinished line on stdout. Only tracked if stdout is not a terminal.
    begun: bool,
    /// The recent output lines of the services.
    pub log: Log,
}

impl Output {
    /// Creates a forwarder for the services with the given names.
    pub fn new(children: &[&str]) -> Output {
        Output {
            sources: Vec::new(),
            changed: BTreeSet::new(),
            names: Names::new(children, true),
            begun: false,
            log: Log::new(children),
        }
    }

    /// Creates the stdout and stderr streams for a service that is about to start.
    pub fn open(&mut self, child: usize) -> io::Result<Streams> {
        self.finish(child, None);
        self.changed.remove(&child);
        let (streams, sources) = streams(true)?;
        for source in sources.iter().filter(|source| source.is_terminal) {
            tty::watch_settings(source.from.as_fd())?;
        }
        self.sources
            .extend(sources.into_iter().map(|source| (child, source)));
        Ok(streams)
    }

    /// Returns the service streams to poll for reading, which are those whose destination is writable.
    pub fn readable(&self) -> Vec<BorrowedFd<'_>> {
        let free = self
            .sources
            .iter()
            .filter(|(_, s)| poll::is_writable(s.to.as_fd()));
        free.map(|(_, s)| s.from.as_fd()).collect()
    }

    /// Returns the destination streams that are currently not writable.
    pub fn blocked(&self) -> Vec<BorrowedFd<'_>> {
        let to = self.sources.iter().map(|(_, s)| s.to.as_fd());
        to.filter(|to| !poll::is_writable(*to)).collect()
    }

    /// Prepares for giving the terminal to `child`. Full-screen programs configure their pseudo-terminal, so
    /// its settings are copied to the real terminal.
    pub fn lend_terminal(&mut self, child: usize) {
        self.carry(None);
        for (_, source) in self.sources.iter().filter(|(index, _)| *index == child) {
            if self.changed.contains(&child) {
                adopt(source);
            }
        }
    }

    /// Returns the newline to write before vagga's own message if a service has left an unfinished line on
    /// `to`, or else an empty string.
    pub fn line_end(&mut self, to: BorrowedFd<'_>) -> &'static str {
        let begun = match tty::is_terminal(to) {
            true => self.names.end_line(),
            false => to.as_raw_fd() == STDOUT && std::mem::take(&mut self.begun),
        };
        if begun {
            "\n"
        } else {
            ""
        }
    }

    /// Copies the size of the real terminal to the services' pseudo-terminals.
    pub fn resize(&self) {
        for (_, source) in &self.sources {
            if let Some(size) = tty::size(source.to.as_fd()) {
                // This fails for pipes, which have no size.
                let _ = tty::set_size(source.from.as_fd(), size);
            }
        }
    }

    /// Forwards the available output without blocking. `terminal_owner` is the service that owns the
    /// terminal.
    pub fn carry(&mut self, user: Option<usize>) {
        let mut sources = std::mem::take(&mut self.sources);
        sources.retain_mut(|(child, source)| {
            let waits =
                !is_ready(source.from.as_fd(), Instant::now()) || !poll::is_writable(source.to.as_fd());
            waits || self.pass(*child, source, user)
        });
        self.sources = sources;
    }

    /// Forwards the remaining output of a service that has exited.
    pub fn finish(&mut self, child: usize, user: Option<usize>) {
        let sources = std::mem::take(&mut self.sources);
        let (ended, others) = sources.into_iter().partition(|(index, _)| *index == child);
        self.sources = others;
        for (_, mut source) in ended {
            let deadline = Instant::now() + PATIENCE;
            while is_ready(source.from.as_fd(), deadline) && self.pass(child, &mut source, user) {}
            self.log.end_line(child, source.number);
        }
    }

    /// Forwards one chunk of output. Returns `false` at EOF or if the destination is closed. The caller must
    /// then close the source, so that the service's writes fail.
    fn pass(&mut self, child: usize, source: &mut Source, user: Option<usize>) -> bool {
        let mut part = [0; PART];
        let text = match source.from.read(&mut part) {
            Ok(length @ 1..) if source.is_terminal => match part.get(..length) {
                Some([0, text @ ..]) => text,
                Some([signs, ..]) if signs & tty::SETTINGS != 0 => {
                    self.changed.insert(child);
                    if user == Some(child) {
                        adopt(source);
                    }
                    return true;
                }
                _ => return true,
            },
            Ok(length @ 1..) => part.get(..length).unwrap_or_default(),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => return true,
            // Reading a pseudo-terminal fails when all writers have closed it, so treat errors as EOF.
            _ => return false,
        };
        self.log.add(child, source.number, text);
        let written = match tty::is_terminal(source.to.as_fd()) {
            true if user == Some(child) => {
                self.names.pass(child, text);
                source.to.write_all(text)
            }
            true => source.to.write_all(&self.names.put(child, text)),
            false => {
                if source.number == STDOUT {
                    self.begun = !text.ends_with(b"\n");
                }
                source.to.write_all(text)
            }
        };
        written.is_ok()
    }
}

/// Copies the settings of a service's pseudo-terminal to the real terminal. If this fails, the real terminal
/// keeps echoing input.
fn adopt(source: &Source) {
    let _ = tty::adopt_settings(source.from.as_fd(), source.to.as_fd());
}

fn is_ready(fd: BorrowedFd<'_>, deadline: Instant) -> bool {
    poll::wait(&[fd], Some(deadline)).is_ok_and(|ready| ready == [true])
}
