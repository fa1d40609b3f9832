//! TCP helpers for event loops: non-blocking accept with accept4(2), and file transfer with sendfile(2).

use std::fs::File;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;

use nix::sys::socket::{SockFlag, accept4, setsockopt, sockopt};

/// Sets `TCP_NODELAY` so that small responses are sent immediately. Connections accepted afterwards inherit
/// the option.
pub fn set_nodelay(listener: &TcpListener) -> io::Result<()> {
    Ok(setsockopt(listener, sockopt::TcpNoDelay, &true)?)
}

/// Configures `listener` for sending large responses. The settings apply to connections that are accepted
/// afterwards.
///
/// Packets are marked with DSCP AF11, so that QoS-aware queues let other traffic go first. The amount of
/// unsent data in the kernel is limited, so that the program can see which transfers are still in progress.
pub fn configure_bulk_transfer(listener: &TcpListener) -> io::Result<()> {
    const AF11: i32 = 0x28;
    const MAX_UNSENT_BYTES: i32 = 64 << 10;
    let class = if listener.local_addr()?.is_ipv6() {
        (libc::IPPROTO_IPV6, libc::IPV6_TCLASS, AF11)
    } else {
        (libc::IPPROTO_IP, libc::IP_TOS, AF11)
    };
    for (level, name, value) in [
        class,
        (libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, MAX_UNSENT_BYTES),
    ] {
        crate::listen::set_option(std::os::fd::AsFd::as_fd(listener), level, name, value)?;
    }
    Ok(())
}

/// Accepts a connection as a non-blocking, close-on-exec socket.
///
/// Fails with `EAGAIN` if no connection is pending, or with `ECONNABORTED`, `EMFILE`, `ENFILE`, `ENOBUFS` or
/// `ENOMEM`.
pub fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    Ok(accept4(listener, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC)?.into())
}

/// Sends up to `count` bytes of `file` from `offset`, as far as the socket buffer allows. Returns the number
/// of bytes sent, which is 0 at the end of the file.
///
/// Fails with `EAGAIN` if the socket buffer is full, with `EINVAL` if the file is not backed by pages (as in
/// `/proc`), or with `EPIPE` or `ECONNRESET`.
pub fn send_file(stream: &TcpStream, file: &File, offset: u64, count: u64) -> io::Result<u64> {
    let mut offset = offset as libc::off_t;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    // SAFETY: both descriptors are open, and `offset` is valid during the call.
    let sent = unsafe { libc::sendfile(stream.as_raw_fd(), file.as_raw_fd(), &mut offset, count) };
    u64::try_from(sent).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn accepts_without_blocking_and_sends_files() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        set_nodelay(&listener).unwrap();
        assert_eq!(accept(&listener).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut server = accept(&listener).unwrap();
        assert!(server.nodelay().unwrap(), "inherited");
        assert_eq!(
            server.read(&mut [0]).unwrap_err().kind(),
            io::ErrorKind::WouldBlock
        );

        let dir = crate::testing::TestTempDir::new();
        let path = dir.0.join("file");
        std::fs::write(&path, "0123456789").unwrap();
        let file = File::open(path).unwrap();
        assert_eq!(send_file(&server, &file, 2, 3).unwrap(), 3);
        assert_eq!(send_file(&server, &file, 10, 3).unwrap(), 0);
        server.write_all(b"x").unwrap();
        drop(server);
        let mut text = String::new();
        client.read_to_string(&mut text).unwrap();
        assert_eq!(text, "234x");
    }
}
