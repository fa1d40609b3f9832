//! Non-blocking TCP connections that are started first and checked later (see `EINPROGRESS` in connect(2)).

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, socket};

/// Starts connecting to `address` without blocking. The socket becomes writable when the attempt completes
/// (see `poll::wait_with_conditions`).
///
/// Fails with `ECONNREFUSED`, `EADDRNOTAVAIL` (no free local port), `ENETUNREACH` or `EMFILE`.
pub fn begin(address: SocketAddr) -> io::Result<TcpStream> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(family, SockType::Stream, flags, None)?;
    match connect(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(fd.into()),
        Err(e) => Err(e.into()),
    }
}

/// Returns `true` if the connection is established and `false` if it is still in progress.
///
/// Fails with `ECONNREFUSED`, `ECONNRESET` (the peer accepted and then reset), `ETIMEDOUT` or `EHOSTUNREACH`.
pub fn is_connected(stream: &TcpStream) -> io::Result<bool> {
    if let Some(e) = stream.take_error()? {
        return Err(e);
    }
    match stream.peer_addr() {
        Err(e) if e.kind() == io::ErrorKind::NotConnected => Ok(false),
        // If nothing listens on a port in the ephemeral range, the kernel may assign that same port to this
        // socket, which then connects to itself (RFC 9293, figure 8).
        Ok(peer) if stream.local_addr()? == peer => Err(Errno::ECONNREFUSED.into()),
        other => other.map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::poll::{FdPollCondition, wait_with_conditions};

    #[test]
    fn treats_self_connection_as_refused() {
        let fd = socket(
            AddressFamily::Inet,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC,
            None,
        )
        .unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        nix::sys::socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(any)).unwrap();
        let stream = TcpStream::from(fd);
        let local_address = stream.local_addr().unwrap();
        connect(stream.as_raw_fd(), &SockaddrStorage::from(local_address)).unwrap();
        assert_eq!(
            is_connected(&stream).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
    }

    #[test]
    fn reports_connection_result_after_polling() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let deadline = || Some(Instant::now() + Duration::from_secs(5));
        let stream = begin(address).unwrap();
        assert_eq!(
            wait_with_conditions(&[], [FdPollCondition::Connected(stream.as_fd())], deadline()).unwrap(),
            [true]
        );
        assert!(is_connected(&stream).unwrap());
        drop(listener);
        let refused = begin(address).and_then(|stream| {
            wait_with_conditions(&[], [FdPollCondition::Connected(stream.as_fd())], deadline())?;
            is_connected(&stream)
        });
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
