//! Receives a service's status notifications over the sd_notify(3) protocol.
//!
//! `WATCHDOG=trigger` fails the liveness check immediately. `WATCHDOG_USEC=N` changes the interval, and 0 disables
//! the watchdog. `EXTEND_TIMEOUT_USEC=N` extends a start or a stop, the latter to at most one day.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, UnixCredentials, recvmsg, setsockopt, sockopt};
use nix::unistd::close;

/// Maximum size of a notification message.
const MAX_MESSAGE_BYTES: usize = 4096;
/// Maximum length of the container name within the socket address.
const MAX_NAME_BYTES: usize = 70;
/// Maximum number of descriptors in one message (the kernel's `SCM_MAX_FD`).
const MAX_FDS_PER_MESSAGE: usize = 253;
/// Maximum duration that a service can request. Equals the upper limit of `kill-timeout`.
pub const MAX_REQUESTED_TIMEOUT: Duration = Duration::from_secs(86_400);
/// Maximum number of notifications to read per event loop iteration.
const MAX_MESSAGES_PER_POLL: usize = 64;

/// The combined contents of a batch of sd_notify(3) messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SdNotifyBatch {
    /// The service sent `READY=1`.
    pub ready: bool,
    /// The service sent `WATCHDOG=1`.
    pub heartbeat: bool,
    /// The service sent `WATCHDOG=trigger` to report itself as unhealthy.
    pub watchdog_triggered: bool,
    /// The new watchdog interval from `WATCHDOG_USEC`. Zero disables the watchdog.
    pub interval: Option<Duration>,
    /// The additional time to start or stop that the service requested with `EXTEND_TIMEOUT_USEC`.
    pub timeout_extension: Option<Duration>,
}

/// The socket that receives a service's sd_notify(3) messages.
#[derive(Debug)]
pub struct SdNotifySocket {
    socket: UnixDatagram,
    address: String,
}

impl SdNotifySocket {
    /// Opens the sd_notify(3) socket for the container `name`. The socket is in the abstract Unix socket
    /// namespace, so it needs no writable directory. Such a socket has no file permissions, so `receive`
    /// verifies each sender.
    pub fn listen(name: &str) -> io::Result<SdNotifySocket> {
        let nanos = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |d| d.as_nanos());
        // Truncate the container name, because a Unix socket address is limited to 107 bytes (see unix(7)).
        // The address also contains a timestamp, which keeps it unique.
        let name = &name[..name.floor_char_boundary(MAX_NAME_BYTES)];
        let name = format!("lithos/{name}/{nanos:x}");
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name.as_bytes())?)?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::PassCred, &true)?;
        let address = format!("@{name}");
        Ok(SdNotifySocket { socket, address })
    }

    /// Returns the value for `NOTIFY_SOCKET`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the descriptor of the sd_notify(3) socket. The caller must keep reading from it for as long as
    /// the service runs, because a full queue would block the service's next message.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Reads up to `MAX_MESSAGES_PER_POLL` pending sd_notify(3) messages. Messages from outside the container
    /// are ignored. A sender is outside the container if it has no PID in the container's PID namespace.
    #[inline(never)]
    pub fn receive(&self) -> SdNotifyBatch {
        let mut notifications = SdNotifyBatch::default();
        for _ in 0..MAX_MESSAGES_PER_POLL {
            let mut buffer = [0; MAX_MESSAGE_BYTES];
            let mut control = nix::cmsg_space!(UnixCredentials, [RawFd; MAX_FDS_PER_MESSAGE]);
            let mut parts = [io::IoSliceMut::new(&mut buffer)];
            let received = recvmsg::<()>(
                self.socket.as_raw_fd(),
                &mut parts,
                Some(&mut control),
                MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC,
            );
            let Ok(received) = received else { break };
            let length = received.bytes;
            let mut is_from_container = false;
            for cmsg in received.cmsgs().into_iter().flatten() {
                match cmsg {
                    ControlMessageOwned::ScmCredentials(sender) => is_from_container |= sender.pid() > 0,
                    // The file descriptor store (`FDSTORE=1`) is not supported, so close any passed
                    // descriptors.
                    ControlMessageOwned::ScmRights(all) => all.into_iter().for_each(|fd| {
                        let _ = close(fd);
                    }),
                    _ => {}
                }
            }
            if is_from_container {
                notifications.merge(buffer.get(..length).unwrap_or_default());
            }
        }
        notifications
    }
}

impl SdNotifyBatch {
    fn merge(&mut self, message: &[u8]) {
        for line in message.split(|b| *b == b'\n') {
            match line {
                b"READY=1" => self.ready = true,
                b"WATCHDOG=1" => self.heartbeat = true,
                b"WATCHDOG=trigger" => self.watchdog_triggered = true,
                line => {
                    self.interval = parse_microseconds(line, "WATCHDOG_USEC=").or(self.interval);
                    self.timeout_extension =
                        parse_microseconds(line, "EXTEND_TIMEOUT_USEC=").or(self.timeout_extension);
                }
            }
        }
    }
}

/// Parses the microseconds that follow the prefix `name` in `line`. The result is capped at
/// `MAX_REQUESTED_TIMEOUT`.
fn parse_microseconds(line: &[u8], name: &str) -> Option<Duration> {
    let number = std::str::from_utf8(line.strip_prefix(name.as_bytes())?).ok()?;
    Some(Duration::from_micros(number.parse().ok()?).min(MAX_REQUESTED_TIMEOUT))
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Sends the notification `text` to `address`, as a service would.
    pub fn send_notification(address: &str, text: &str) {
        let name = address.strip_prefix('@').unwrap();
        let to = SocketAddr::from_abstract_name(name.as_bytes()).unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to_addr(text.as_bytes(), &to).unwrap();
    }

    #[test]
    fn parses_documented_notifications() {
        let notify_socket = SdNotifySocket::listen("a/b.0").unwrap();
        let round_trip = |text: &str| {
            send_notification(notify_socket.address(), text);
            let SdNotifyBatch {
                ready,
                heartbeat,
                watchdog_triggered,
                ..
            } = notify_socket.receive();
            (ready, heartbeat, watchdog_triggered)
        };
        assert_eq!(round_trip("STATUS=READY=1"), (false, false, false));
        assert_eq!(round_trip("STATUS=x\nREADY=1\n"), (true, false, false));
        assert_eq!(round_trip("WATCHDOG=1"), (false, true, false));
        assert_eq!(round_trip("READY=1\nWATCHDOG=trigger"), (true, false, true));
        assert_eq!(round_trip("WATCHDOG=10"), (false, false, false));
        send_notification(
            notify_socket.address(),
            "EXTEND_TIMEOUT_USEC=5000000\nWATCHDOG_USEC=-1\nWATCHDOG_USEC=20000000",
        );
        let notifications = notify_socket.receive();
        assert_eq!(notifications.timeout_extension, Some(Duration::from_secs(5)));
        assert_eq!(notifications.interval, Some(Duration::from_secs(20)));
    }
    #[test]
    fn closes_passed_descriptors_and_accepts_long_names() {
        use nix::sys::socket::{ControlMessage, UnixAddr, sendmsg};
        let notify_socket = SdNotifySocket::listen(&format!("a/{}.0", "é".repeat(60))).unwrap();
        let (read, write) = sys::process::pipe().unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        let to = UnixAddr::new_abstract(&notify_socket.address().as_bytes()[1..]).unwrap();
        let fds = [write.as_raw_fd(); 3];
        let text = [io::IoSlice::new(b"READY=1\nFDSTORE=1")];
        let cmsgs = [ControlMessage::ScmRights(&fds)];
        sendmsg(sender.as_raw_fd(), &text, &cmsgs, MsgFlags::empty(), Some(&to)).unwrap();
        drop(write);
        assert!(notify_socket.receive().ready);
        // The pipe reports EOF only if every copy of its write end was closed.
        let soon = std::time::Instant::now() + Duration::from_secs(5);
        assert_eq!(sys::poll::wait(&[read.as_fd()], Some(soon)).unwrap(), [true]);
    }
}
