//! Kernel network configuration over netlink(7), without external programs: links, addresses and routes (see
//! rtnetlink(7)) and packet filters ([`nftables`]).
//!
//! A socket stays attached to the network namespace in which it was opened, even if the process later changes
//! namespaces. Changes require `CAP_NET_ADMIN` in the user namespace that owns the network namespace. Root in
//! a user namespace has that capability for the network namespaces that it creates.
//!
//! Every error names the attempted operation and includes the kernel's extended error message. The error kind
//! is `NotFound` for a missing link, `AlreadyExists`, `PermissionDenied`, or `Unsupported` if the kernel
//! lacks the feature.

mod address;
mod link;
mod message;
mod neighbor;
pub mod nftables;
mod route;
pub mod tcp_sockets;

#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use crate::listen::set_option;
use crate::process::check_errno;
use message::{
    MESSAGE_HEADER_BYTES, NetlinkMessageBuilder, ReceivedNetlinkMessage, attribute, messages, read_string,
    read_u32,
};

pub use address::CidrAddress;
pub use link::{Ipv4DeviceSetting, NetworkDeviceKind};
pub use route::NetworkRoute;

/// Timeout for receiving a netlink response. Its exact value is unimportant, because the kernel responds
/// either immediately or never.
const RECEIVE_TIMEOUT_SECS: i64 = 10;
/// Maximum number of attempts to read a netlink dump (a listing such as all links). A dump is retried if the
/// listed data changes while it is being read.
const MAX_DUMP_ATTEMPTS: u32 = 20;
/// Buffer size for one response datagram. The kernel sends at most 32 KiB per datagram.
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;
/// Message flag that marks a dump as inconsistent because the data changed during the dump.
const NLM_F_DUMP_INTR: i32 = 0x10;
/// Attribute that holds the kernel's error message in an extended acknowledgement.
const NLMSGERR_ATTR_MSG: u16 = 1;

/// A netlink socket attached to one network namespace.
#[derive(Debug)]
pub struct NetlinkSocket {
    fd: OwnedFd,
    sequence: u32,
}

/// A failed netlink operation and its cause. This is the payload of the `io::Error`s that this module
/// returns.
#[derive(Debug)]
struct NetlinkError {
    operation: String,
    error: io::Error,
    kernel_message: String,
}

impl fmt::Display for NetlinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.operation, self.error)?;
        match self.kernel_message.as_str() {
            "" => Ok(()),
            kernel_message => write!(f, " ({kernel_message})"),
        }
    }
}

impl std::error::Error for NetlinkError {}

/// Returns the errno of an error that was returned by this module.
pub fn errno(error: &io::Error) -> Option<i32> {
    let inner = error.get_ref().and_then(|e| e.downcast_ref::<NetlinkError>());
    inner
        .map_or(error, |netlink_error| &netlink_error.error)
        .raw_os_error()
}

/// Wraps `error` with the name of the failed operation and maps its errno to an `io::ErrorKind`.
fn operation_error(operation: &str, error: io::Error, kernel_message: String) -> io::Error {
    let kind = match error.raw_os_error() {
        Some(libc::ENODEV | libc::ENXIO) => io::ErrorKind::NotFound,
        Some(libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::EOPNOTSUPP) => io::ErrorKind::Unsupported,
        _ => error.kind(),
    };
    let operation = operation.to_string();
    io::Error::new(
        kind,
        NetlinkError {
            operation,
            error,
            kernel_message,
        },
    )
}

impl NetlinkSocket {
    /// Opens an rtnetlink socket for configuring links, addresses and routes in the current network
    /// namespace.
    pub fn route() -> io::Result<NetlinkSocket> {
        NetlinkSocket::open(libc::NETLINK_ROUTE).map_err(|e| operation_error("netlink", e, String::new()))
    }

    /// Opens an nfnetlink socket for configuring packet filters in the current network namespace. Fails with
    /// `Unsupported` if the kernel lacks nfnetlink.
    pub fn netfilter() -> io::Result<NetlinkSocket> {
        NetlinkSocket::open(libc::NETLINK_NETFILTER)
            .map_err(|e| operation_error("nftables", e, String::new()))
    }

    fn open(protocol: i32) -> io::Result<NetlinkSocket> {
        // SAFETY: integer arguments only.
        let fd = unsafe { libc::socket(libc::AF_NETLINK, libc::SOCK_RAW | libc::SOCK_CLOEXEC, protocol) };
        check_errno(fd)?;
        // SAFETY: `socket` has just returned this descriptor, so nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        let timeout = libc::timeval {
            tv_sec: RECEIVE_TIMEOUT_SECS,
            tv_usec: 0,
        };
        set_option(fd.as_fd(), libc::SOL_SOCKET, libc::SO_RCVTIMEO, timeout)?;
        // Enable detailed error messages from the kernel, and stop it from echoing the request in error
        // responses. Failures are ignored, because older kernels work without these options and only report
        // less detail.
        let _ = set_option(fd.as_fd(), libc::SOL_NETLINK, libc::NETLINK_EXT_ACK, 1i32);
        let _ = set_option(fd.as_fd(), libc::SOL_NETLINK, libc::NETLINK_CAP_ACK, 1i32);
        Ok(NetlinkSocket { fd, sequence: 0 })
    }

    /// Sends one request and waits for its acknowledgement. `operation` describes the request in error
    /// messages.
    fn request(&mut self, operation: &str, message: NetlinkMessageBuilder) -> io::Result<()> {
        self.sequence += 1;
        let bytes = message.finish(self.sequence);
        self.send(&bytes)
            .and_then(|()| self.wait_for_ack(self.sequence, self.sequence))
            .map_err(|(e, kernel_message)| operation_error(operation, e, kernel_message))
    }

    /// Sends the messages in `batch` in one datagram as an nfnetlink transaction. The last message must be
    /// the end-of-batch marker. The second to last message must request an acknowledgement, which the kernel
    /// sends once all messages have succeeded.
    fn transact(&mut self, operation: &str, batch: Vec<NetlinkMessageBuilder>) -> io::Result<()> {
        let first = self.sequence + 1;
        let mut bytes = Vec::new();
        for message in batch {
            self.sequence += 1;
            bytes.extend(message.finish(self.sequence));
        }
        let last = self.sequence - 1;
        self.send(&bytes)
            .and_then(|()| self.wait_for_ack(first, last))
            .map_err(|(e, kernel_message)| operation_error(operation, e, kernel_message))
    }

    /// Sends a request and parses the whole response, which is either a single message or a dump (a
    /// multi-message listing). Retries if the data changed during a dump, because entries may then be
    /// missing.
    fn query<T>(
        &mut self,
        operation: &str,
        message: NetlinkMessageBuilder,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        for _ in 0..MAX_DUMP_ATTEMPTS {
            self.sequence += 1;
            let bytes = message.clone().finish(self.sequence);
            let response = self.send(&bytes).and_then(|()| self.read_dump(&parse));
            if let Some(items) =
                response.map_err(|(e, kernel_message)| operation_error(operation, e, kernel_message))?
            {
                return Ok(items);
            }
        }
        let error = io::Error::from_raw_os_error(libc::EINTR);
        Err(operation_error(
            operation,
            error,
            "the list kept changing while it was being read; try again".into(),
        ))
    }

    fn send(&self, bytes: &[u8]) -> Result<(), (io::Error, String)> {
        // SAFETY: the buffer is valid for the given length. Netlink needs no destination address to reach the
        // kernel.
        let n = unsafe { libc::send(self.fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), 0) };
        match n {
            -1 => Err(without_kernel_message(io::Error::last_os_error())),
            _ => Ok(()),
        }
    }

    /// Reads responses until the request with sequence number `last` is acknowledged, or until any request
    /// with a sequence number in `first..=last` fails.
    fn wait_for_ack(&self, first: u32, last: u32) -> Result<(), (io::Error, String)> {
        let mut buffer = Vec::with_capacity(RECEIVE_BUFFER_BYTES);
        loop {
            for m in messages(self.receive(&mut buffer)?) {
                // Skip leftover responses to earlier requests.
                if !(first..=last).contains(&m.sequence) || i32::from(m.kind) != libc::NLMSG_ERROR {
                    continue;
                }
                parse_ack(&m)?;
                if m.sequence == last {
                    return Ok(());
                }
            }
        }
    }

    /// Reads all responses to the current request. Returns `None` if the kernel reports that the listed data
    /// changed while it was being read.
    fn read_dump<T>(
        &self,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Option<Vec<T>>, (io::Error, String)> {
        let mut buffer = Vec::with_capacity(RECEIVE_BUFFER_BYTES);
        let mut dump = NetlinkResponseCollector::new(self.sequence);
        while !dump.add_datagram(self.receive(&mut buffer)?, &parse)? {}
        Ok((!dump.interrupted).then_some(dump.items))
    }

    /// Fills the capacity of `buffer`. Only the received bytes are written, so the rest occupies no memory.
    fn receive<'a>(&self, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], (io::Error, String)> {
        loop {
            // SAFETY: the buffer is valid for its capacity.
            let n = unsafe {
                libc::recv(
                    self.fd.as_raw_fd(),
                    buffer.as_mut_ptr().cast(),
                    buffer.capacity(),
                    0,
                )
            };
            if n >= 0 {
                // SAFETY: `recv` has initialized `n` bytes, which is at most the capacity.
                unsafe { buffer.set_len(n as usize) };
                return Ok(buffer);
            }
            let e = io::Error::last_os_error();
            match e.raw_os_error() {
                Some(libc::EINTR) => {}
                Some(libc::EAGAIN) => {
                    return Err((
                        io::ErrorKind::TimedOut.into(),
                        "the kernel did not respond".into(),
                    ));
                }
                _ => return Err(without_kernel_message(e)),
            }
        }
    }
}

/// Collects the response messages for one netlink request.
struct NetlinkResponseCollector<T> {
    sequence: u32,
    items: Vec<T>,
    /// True if any response message had the `NLM_F_DUMP_INTR` flag, which means that the listed data changed
    /// while it was being read.
    interrupted: bool,
}

impl<T> NetlinkResponseCollector<T> {
    fn new(sequence: u32) -> NetlinkResponseCollector<T> {
        NetlinkResponseCollector {
            sequence,
            items: Vec::new(),
            interrupted: false,
        }
    }

    /// Parses the messages in `datagram` and adds them to the collected response. Returns `true` if the
    /// response is complete.
    fn add_datagram(
        &mut self,
        datagram: &[u8],
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<bool, (io::Error, String)> {
        for m in messages(datagram).filter(|m| m.sequence == self.sequence) {
            self.interrupted |= i32::from(m.flags) & NLM_F_DUMP_INTR != 0;
            match i32::from(m.kind) {
                // `NLMSG_DONE` and `NLMSG_ERROR` both start with an errno, although `NLMSG_DONE` may omit it.
                libc::NLMSG_DONE | libc::NLMSG_ERROR => return parse_ack(&m).map(|()| true),
                _ => self.items.extend(parse(m.body)),
            }
        }
        Ok(false)
    }
}

impl AsFd for NetlinkSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Wraps a socket that another process opened in its own network namespace.
impl From<OwnedFd> for NetlinkSocket {
    fn from(fd: OwnedFd) -> NetlinkSocket {
        // The process that opened the socket may have left unread responses. Start with a higher sequence
        // number, so that they are not mistaken for responses to our requests.
        let sequence = 1 << 16;
        NetlinkSocket { fd, sequence }
    }
}

fn without_kernel_message(e: io::Error) -> (io::Error, String) {
    (e, String::new())
}

/// Converts an `NLMSG_ERROR` or `NLMSG_DONE` message into a result. An errno of 0 is an acknowledgement.
fn parse_ack(m: &ReceivedNetlinkMessage<'_>) -> Result<(), (io::Error, String)> {
    let errno = read_u32(m.body, 0).unwrap_or_default() as i32;
    if errno == 0 {
        return Ok(());
    }
    let error = io::Error::from_raw_os_error(errno.wrapping_neg());
    if i32::from(m.flags) & libc::NLM_F_ACK_TLVS == 0 {
        return Err(without_kernel_message(error));
    }
    let echoed_len = match i32::from(m.flags) & libc::NLM_F_CAPPED {
        0 => read_u32(m.body, 4).unwrap_or_default() as usize,
        _ => MESSAGE_HEADER_BYTES,
    };
    let ack_attributes = m.body.get(4 + echoed_len..).unwrap_or_default();
    Err((
        error,
        attribute(ack_attributes, NLMSGERR_ATTR_MSG)
            .map(read_string)
            .unwrap_or_default(),
    ))
}
