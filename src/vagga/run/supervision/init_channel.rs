//! The protocol between the launcher (the vagga process that supervises containers) and a container's init
//! process. It runs over a socket pair, so each side detects when the other exits.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use sys::process::ChildWaitStatus;

/// Size of a message: one byte for the message type and one for its argument. Only `CheckFailed` continues, with a
/// length of two bytes and a text.
const MESSAGE_BYTES: usize = 2;

/// A message from the launcher (the supervising vagga process) to a container's init process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LauncherToInitMessage {
    /// The container's UID and GID maps have been written, so the container setup can start.
    Begin,
    /// Give the terminal to the command and resume it.
    GrantTerminal,
    /// Kill the command, because its grace period has expired.
    Kill,
    /// Send this signal to the command, for `vagga kill`.
    Signal(i32),
}

/// A message from a container's init process to the launcher (the supervising vagga process).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InitToLauncherMessage {
    /// The container has been set up, and the command's program is running.
    Executed,
    /// The command passed its readiness check, or became healthy.
    Ready,
    /// The command's `healthcheck` failed too often in a row.
    Unhealthy,
    /// The result and output of the latest check of an unhealthy command. It also precedes `Unhealthy`.
    CheckFailed(String),
    /// Another program on the host is listening on the port of the readiness check.
    PortInUse,
    /// The command was suspended by this signal.
    Stopped(i32),
    /// The command exited with this status.
    Exited(ChildWaitStatus),
}

/// One end of the socket pair between the launcher (the supervising vagga process) and a container's init
/// process.
#[derive(Debug)]
pub struct InitProcessChannel(UnixStream);

impl InitProcessChannel {
    /// Creates both ends of a channel, with close-on-exec set.
    pub fn pair() -> io::Result<(InitProcessChannel, InitProcessChannel)> {
        let (a, b) = UnixStream::pair()?;
        Ok((InitProcessChannel(a), InitProcessChannel(b)))
    }

    /// Returns the socket, which becomes readable when a message arrives or the peer exits.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Sends a message to the init process. Fails with `EPIPE` if that process has exited. SIGPIPE must be
    /// ignored, which is Rust's default.
    pub fn message(&self, message: LauncherToInitMessage) -> io::Result<()> {
        let kind = match message {
            LauncherToInitMessage::Begin => b'b',
            LauncherToInitMessage::GrantTerminal => b't',
            LauncherToInitMessage::Kill => b'k',
            LauncherToInitMessage::Signal(signal) => return self.send([b's', signal as u8]),
        };
        self.send([kind, 0])
    }

    /// Sends a message from the container's init process to the launcher (the supervising vagga process).
    pub fn send_to_launcher(&self, send_to_launcher: InitToLauncherMessage) -> io::Result<()> {
        self.send(match send_to_launcher {
            InitToLauncherMessage::Executed => [b'x', 0],
            InitToLauncherMessage::Unhealthy => [b'u', 0],
            InitToLauncherMessage::CheckFailed(text) => {
                let length = u16::try_from(text.len()).map_err(io::Error::other)?;
                // The init process shares the socket with the prober, so the message is written at once.
                return (&self.0).write_all(&[&[b'c', 0], &length.to_le_bytes(), text.as_bytes()].concat());
            }
            InitToLauncherMessage::Ready => [b'r', 0],
            InitToLauncherMessage::PortInUse => [b'o', 0],
            InitToLauncherMessage::Stopped(signal) => [b's', signal as u8],
            InitToLauncherMessage::Exited(ChildWaitStatus::Exited(code)) => [b'e', code],
            InitToLauncherMessage::Exited(other) => [b'k', other.exit_code().saturating_sub(128)],
        })
    }

    /// Waits for a message from the launcher (the supervising vagga process). Returns `None` if the launcher
    /// has exited.
    pub fn receive_from_launcher(&self) -> io::Result<Option<LauncherToInitMessage>> {
        match self.receive()? {
            None => Ok(None),
            Some([b'b', _]) => Ok(Some(LauncherToInitMessage::Begin)),
            Some([b't', _]) => Ok(Some(LauncherToInitMessage::GrantTerminal)),
            Some([b'k', _]) => Ok(Some(LauncherToInitMessage::Kill)),
            Some([b's', signal]) => Ok(Some(LauncherToInitMessage::Signal(signal.into()))),
            Some(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Waits for a message from the init process. Returns `None` if that process has exited.
    pub fn receive_from_init(&self) -> io::Result<Option<InitToLauncherMessage>> {
        match self.receive()? {
            None => Ok(None),
            Some([b'x', _]) => Ok(Some(InitToLauncherMessage::Executed)),
            Some([b'u', _]) => Ok(Some(InitToLauncherMessage::Unhealthy)),
            Some([b'c', _]) => {
                let length = self.receive()?.ok_or(io::ErrorKind::UnexpectedEof)?;
                let mut text = vec![0; u16::from_le_bytes(length).into()];
                (&self.0).read_exact(&mut text)?;
                Ok(Some(InitToLauncherMessage::CheckFailed(
                    String::from_utf8_lossy(&text).into(),
                )))
            }
            Some([b'r', _]) => Ok(Some(InitToLauncherMessage::Ready)),
            Some([b'o', _]) => Ok(Some(InitToLauncherMessage::PortInUse)),
            Some([b's', signal]) => Ok(Some(InitToLauncherMessage::Stopped(signal.into()))),
            Some([b'e', code]) => Ok(Some(InitToLauncherMessage::Exited(ChildWaitStatus::Exited(code)))),
            Some([b'k', signal]) => Ok(Some(InitToLauncherMessage::Exited(ChildWaitStatus::Signaled(
                signal.into(),
            )))),
            Some(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn send(&self, message: [u8; MESSAGE_BYTES]) -> io::Result<()> {
        (&self.0).write_all(&message)
    }

    fn receive(&self) -> io::Result<Option<[u8; MESSAGE_BYTES]>> {
        let mut message = [0; MESSAGE_BYTES];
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
    fn messages_round_trip() {
        let (a, b) = InitProcessChannel::pair().unwrap();
        for order in [
            LauncherToInitMessage::Begin,
            LauncherToInitMessage::GrantTerminal,
            LauncherToInitMessage::Kill,
            LauncherToInitMessage::Signal(10),
        ] {
            a.message(order).unwrap();
            assert_eq!(b.receive_from_launcher().unwrap(), Some(order));
        }
        for report in [
            InitToLauncherMessage::Ready,
            InitToLauncherMessage::CheckFailed("é".repeat(300)),
            InitToLauncherMessage::PortInUse,
            InitToLauncherMessage::Stopped(20),
            InitToLauncherMessage::Exited(ChildWaitStatus::Exited(200)),
            InitToLauncherMessage::Exited(ChildWaitStatus::Signaled(64)),
        ] {
            b.send_to_launcher(report.clone()).unwrap();
            assert_eq!(a.receive_from_init().unwrap(), Some(report));
        }
        drop(a);
        assert_eq!(b.receive_from_launcher().unwrap(), None);
    }
}
