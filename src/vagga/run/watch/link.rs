//! The protocol between the launcher and a container's init process. It runs over a socket pair, so each side
//! notices when the other exits.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use crate::sys::process::Status;

/// Size of every message: one byte for the kind and one for the argument.
const SIZE: usize = 2;

/// A message from the launcher to a container's init process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The ID maps have been written, so the container setup can start.
    Begin,
    /// Give the terminal to the command and resume it.
    GrantTerminal,
    /// Kill the command, because its grace period has expired.
    Kill,
}

/// A message from a container's init process to the launcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// The command passed its readiness check.
    Ready,
    /// Another program on the host is listening on the port of the readiness check.
    Taken,
    /// The command was suspended by this signal.
    Stopped(i32),
    /// The command exited with this status.
    Ended(Status),
}

/// One end of the socket pair between the launcher and a container's init process.
#[derive(Debug)]
pub struct Link(UnixStream);

impl Link {
    /// Creates both ends of a channel, with close-on-exec set.
    pub fn pair() -> io::Result<(Link, Link)> {
        let (a, b) = UnixStream::pair()?;
        Ok((Link(a), Link(b)))
    }

    /// Returns the socket, which becomes readable when a message arrives or the peer exits.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Sends a message to the init process. Fails with `EPIPE` if that process has exited. SIGPIPE must be
    /// ignored, which is Rust's default.
    pub fn order(&self, order: Order) -> io::Result<()> {
        let kind = match order {
            Order::Begin => b'b',
            Order::GrantTerminal => b't',
            Order::Kill => b'k',
        };
        self.send([kind, 0])
    }

    /// Sends a message to the launcher.
    pub fn report(&self, report: Report) -> io::Result<()> {
        self.send(match report {
            Report::Ready => [b'r', 0],
            Report::Taken => [b'o', 0],
            Report::Stopped(signal) => [b's', signal as u8],
            Report::Ended(Status::Exited(code)) => [b'e', code],
            Report::Ended(other) => [b'k', other.exit_code().saturating_sub(128)],
        })
    }

    /// Waits for a message from the launcher. Returns `None` if the launcher has exited.
    pub fn next_order(&self) -> io::Result<Option<Order>> {
        match self.receive()? {
            None => Ok(None),
            Some([b'b', _]) => Ok(Some(Order::Begin)),
            Some([b't', _]) => Ok(Some(Order::GrantTerminal)),
            Some([b'k', _]) => Ok(Some(Order::Kill)),
            Some(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Waits for a message from the init process. Returns `None` if that process has exited.
    pub fn next_report(&self) -> io::Result<Option<Report>> {
        match self.receive()? {
            None => Ok(None),
            Some([b'r', _]) => Ok(Some(Report::Ready)),
            Some([b'o', _]) => Ok(Some(Report::Taken)),
            Some([b's', signal]) => Ok(Some(Report::Stopped(signal.into()))),
            Some([b'e', code]) => Ok(Some(Report::Ended(Status::Exited(code)))),
            Some([b'k', signal]) => Ok(Some(Report::Ended(Status::Signaled(signal.into())))),
            Some(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn send(&self, message: [u8; SIZE]) -> io::Result<()> {
        (&self.0).write_all(&message)
    }

    fn receive(&self) -> io::Result<Option<[u8; SIZE]>> {
        let mut message = [0; SIZE];
        match (&self.0).read_exact(&mut message) {
            Ok(()) => Ok(Some(message)),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(e) if e.kind() == io::ErrorKind::ConnectionReset => Ok(None),
            Err(e) => Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_as_sent() {
        let (a, b) = Link::pair().unwrap();
        for order in [Order::Begin, Order::GrantTerminal, Order::Kill] {
            a.order(order).unwrap();
            assert_eq!(b.next_order().unwrap(), Some(order));
        }
        for report in [
            Report::Ready,
            Report::Taken,
            Report::Stopped(20),
            Report::Ended(Status::Exited(200)),
            Report::Ended(Status::Signaled(64)),
        ] {
            b.report(report).unwrap();
            assert_eq!(a.next_report().unwrap(), Some(report));
        }
        drop(a);
        assert_eq!(b.next_order().unwrap(), None);
    }
}
