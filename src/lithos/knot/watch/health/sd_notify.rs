//! Receives a service's status notifications over the sd_notify(3) protocol.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use nix::sys::socket::{recvmsg, setsockopt, sockopt, ControlMessageOwned, MsgFlags, UnixCredentials};
use nix::unistd::close;

/// Maximum size of a notification message.
const LONGEST: usize = 4096;
/// Maximum length of the container name within the socket address.
const LONGEST_NAME: usize = 70;
/// Maximum number of descriptors in one message (the kernel's `SCM_MAX_FD`).
const MOST_DESCRIPTORS: usize = 253;
/// Maximum duration that a service can request. Equals the upper limit of `kill-timeout`.
pub const LONGEST_TIME: Duration = Duration::from_secs(86_400);
/// Maximum number of notifications to read per event loop iteration.
const AT_ONCE: usize = 64;

/// The combined contents of a batch of sd_notify(3) messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Said {
    /// The service sent `READY=1`.
    pub ready: bool,
    /// The service sent `WATCHDOG=1`.
    pub alive: bool,
    /// The service sent `WATCHDOG=trigger` to report itself as unhealthy.
    pub sick: bool,
    /// The new watchdog interval from `WATCHDOG_USEC`. Zero disables the watchdog.
    pub interval: Option<Duration>,
    /// The additional time to start or stop that the service requested with `EXTEND_TIMEOUT_USEC`.
    pub more: Option<Duration>,
}

/// The socket that receives a service's sd_notify(3) messages.
#[derive(Debug)]
pub struct Notices {
    socket: UnixDatagram,
    address: String,
}

impl Notices {
    /// Opens the socket for the container `name`. It uses the abstract namespace, which needs no writable
    /// directory. `receive` verifies each sender.
    pub fn listen(name: &str) -> io::Result<Notices> {
        let nanos = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |d| d.as_nanos());
        // Truncate the name, because an address is limited to 107 bytes (see unix(7)). The timestamp keeps
        // the address unique.
        let mut length = name.len().min(LONGEST_NAME);
        while !name.is_char_boundary(length) {
            length -= 1;
        }
        let name = format!("lithos/{}/{nanos:x}", name.get(..length).unwrap_or_default());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name.as_bytes())?)?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::PassCred, &true)?;
        let address = format!("@{name}");
        Ok(Notices { socket, address })
    }

    /// Returns the value for `NOTIFY_SOCKET`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the socket's descriptor. It must be drained for as long as the service runs, because a full
    /// queue would block the service's next message.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Reads up to `MAX_MESSAGES_PER_POLL` pending messages. Messages from outside the container are ignored.
    /// Their senders have no PID in its namespace.
    #[inline(never)]
    pub fn hear(&self) -> Said {
        let mut said = Said::default();
        for _ in 0..AT_ONCE {
            let mut buffer = [0; LONGEST];
            let mut control = nix::cmsg_space!(UnixCredentials, [RawFd; MOST_DESCRIPTORS]);
            let mut parts = [io::IoSliceMut::new(&mut buffer)];
            let got = recvmsg::<()>(
                self.socket.as_raw_fd(),
                &mut parts,
                Some(&mut control),
                MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC,
            );
            let Ok(got) = got else { break };
            let length = got.bytes;
            let mut ours = false;
            for more in got.cmsgs().into_iter().flatten() {
                match more {
                    ControlMessageOwned::ScmCredentials(sender) => ours |= sender.pid() > 0,
                    // The file descriptor store (`FDSTORE=1`) is not supported, so close any passed
                    // descriptors.
                    ControlMessageOwned::ScmRights(all) => all.into_iter().for_each(|fd| {
                        let _ = close(fd);
                    }),
                    _ => {}
                }
            }
            if ours {
                said.take(buffer.get(..length).unwrap_or_default());
            }
        }
        said
    }
}

impl Said {
    fn take(&mut self, message: &[u8]) {
        for line in message.split(|b| *b == b'\n') {
            match line {
                b"READY=1" => self.ready = true,
                b"WATCHDOG=1" => self.alive = true,
                b"WATCHDOG=trigger" => self.sick = true,
                line => {
                    self.interval = time(line, "WATCHDOG_USEC=").or(self.interval);
                    self.more = time(line, "EXTEND_TIMEOUT_USEC=").or(self.more);
                }
            }
        }
    }
}

/// Parses the microseconds that follow the prefix `name` in `line`. The result is capped at
/// `MAX_REQUESTED_TIMEOUT`.
fn time(line: &[u8], name: &str) -> Option<Duration> {
    let number = std::str::from_utf8(line.strip_prefix(name.as_bytes())?).ok()?;
    Some(Duration::from_micros(number.parse().ok()?).min(LONGEST_TIME))
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Sends the notification `text` to `address`, as a service would.
    pub fn say(address: &str, text: &str) {
        let name = address.strip_prefix('@').unwrap();
        let to = SocketAddr::from_abstract_name(name.as_bytes()).unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to_addr(text.as_bytes(), &to).unwrap();
    }

    #[test]
    fn messages_of_the_documented_form_count() {
        let notices = Notices::listen("a/b.0").unwrap();
        let heard = |text: &str| {
            say(notices.address(), text);
            let Said {
                ready, alive, sick, ..
            } = notices.hear();
            (ready, alive, sick)
        };
        assert_eq!(heard("STATUS=READY=1"), (false, false, false));
        assert_eq!(heard("STATUS=x\nREADY=1\n"), (true, false, false));
        assert_eq!(heard("WATCHDOG=1"), (false, true, false));
        assert_eq!(heard("READY=1\nWATCHDOG=trigger"), (true, false, true));
        assert_eq!(heard("WATCHDOG=10"), (false, false, false));
        say(
            notices.address(),
            "EXTEND_TIMEOUT_USEC=5000000\nWATCHDOG_USEC=-1\nWATCHDOG_USEC=20000000",
        );
        let said = notices.hear();
        assert_eq!(said.more, Some(Duration::from_secs(5)));
        assert_eq!(said.interval, Some(Duration::from_secs(20)));
    }
    #[test]
    fn a_descriptor_that_comes_along_is_closed_and_a_name_may_be_long() {
        use nix::sys::socket::{sendmsg, ControlMessage, UnixAddr};
        let notices = Notices::listen(&format!("a/{}.0", "é".repeat(60))).unwrap();
        let (read, write) = crate::sys::process::pipe().unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        let to = UnixAddr::new_abstract(&notices.address().as_bytes()[1..]).unwrap();
        let own = [write.as_raw_fd(); 3];
        let text = [io::IoSlice::new(b"READY=1\nFDSTORE=1")];
        let with = [ControlMessage::ScmRights(&own)];
        sendmsg(sender.as_raw_fd(), &text, &with, MsgFlags::empty(), Some(&to)).unwrap();
        drop(write);
        assert!(notices.hear().ready);
        // The pipe reports EOF only if every copy of its write end was closed.
        let soon = std::time::Instant::now() + Duration::from_secs(5);
        assert_eq!(
            crate::sys::poll::wait(&[read.as_fd()], Some(soon)).unwrap(),
            [true]
        );
    }
}
