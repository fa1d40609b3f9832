//! Creates listening TCP sockets with configurable socket options (tcp(7), socket(7)).

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage};
use nix::sys::socket::{bind, getsockname, getsockopt, setsockopt, socket, sockopt};
use nix::unistd::{setfsgid, setfsuid};

use crate::process::check_errno;

/// Socket options for a listening TCP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde_derive::Serialize, serde_derive::Deserialize)]
pub struct TcpListenOptions {
    /// Sets `SO_REUSEADDR`, so that connections left over from a previous listener do not block the bind.
    pub reuse_addr: bool,
    /// Sets `SO_REUSEPORT`, so that several sockets of the same user can bind the address.
    pub reuse_port: bool,
    /// Sets `O_NONBLOCK` on the socket.
    pub non_block: bool,
    /// Clears `IPV6_V6ONLY`, so that a socket bound to `::` also accepts IPv4 connections.
    #[serde(default)]
    pub dual_stack: bool,
    /// Maximum number of connections waiting for accept(2).
    pub backlog: i32,
}

/// Creates a close-on-exec TCP socket that listens on `address`. The host's `net.ipv6.bindv6only` setting has
/// no effect.
///
/// Fails with `EADDRINUSE`, `EACCES` (ports below 1024) or `EADDRNOTAVAIL`.
pub fn tcp(address: SocketAddr, options: &TcpListenOptions) -> io::Result<OwnedFd> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let mut flags = SockFlag::SOCK_CLOEXEC;
    flags.set(SockFlag::SOCK_NONBLOCK, options.non_block);
    let fd = socket(family, SockType::Stream, flags, None)?;
    if address.is_ipv6() {
        setsockopt(&fd, sockopt::Ipv6V6Only, &!options.dual_stack)?;
    }
    if options.reuse_addr {
        setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    }
    if options.reuse_port {
        setsockopt(&fd, sockopt::ReusePort, &true)?;
    }
    bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::listen(fd.as_raw_fd(), options.backlog) })?;
    Ok(fd)
}

/// Takes ownership of the inherited descriptor `number` if it is a socket bound to `address`. Otherwise
/// returns `None` and leaves the descriptor open.
///
/// This function calls listen(2) again, because another process that shared the socket may have called
/// shutdown(2) on it.
pub fn take_inherited(number: i32, address: SocketAddr, options: &TcpListenOptions) -> Option<OwnedFd> {
    let fd = crate::descriptors::take_inherited(number)?;
    // SAFETY: the call takes only integer arguments. It fails harmlessly if the descriptor is not a socket.
    unsafe { libc::listen(number, options.backlog) };
    if listening_address(fd.as_fd()) == Some(address) {
        return Some(fd);
    }
    std::mem::forget(fd);
    None
}

/// Sets or clears `O_NONBLOCK` on `socket`. All processes that share a socket also share this flag, so a
/// process that used the socket earlier may have changed it (fcntl(2)). Fails with `EBADF` if the descriptor
/// is not open.
pub fn set_non_block(socket: BorrowedFd<'_>, enabled: bool) -> io::Result<()> {
    let flags = if enabled {
        OFlag::O_NONBLOCK
    } else {
        OFlag::empty()
    };
    fcntl(socket, FcntlArg::F_SETFL(flags))?;
    Ok(())
}

/// Returns the address that `fd` listens on, or `None` if it is not a listening TCP socket.
pub fn listening_address(fd: BorrowedFd<'_>) -> Option<SocketAddr> {
    let is_listening = getsockopt(&fd.as_fd(), sockopt::AcceptConn).ok()?;
    let address: SockaddrStorage = getsockname(fd.as_raw_fd()).ok()?;
    let v4 = address
        .as_sockaddr_in()
        .map(|a| SocketAddr::from((a.ip(), a.port())));
    let v6 = address
        .as_sockaddr_in6()
        .map(|a| SocketAddr::from((a.ip(), a.port())));
    if is_listening { v4.or(v6) } else { None }
}

/// Creates a listening socket like [`tcp`], whose inode is owned by the user `uid` and the group `gid`. Both
/// are IDs in the host's user namespace.
pub fn tcp_owned(address: SocketAddr, options: &TcpListenOptions, uid: u32, gid: u32) -> io::Result<OwnedFd> {
    let user = setfsuid(uid.into());
    let group = setfsgid(gid.into());
    let result = tcp(address, options);
    setfsuid(user);
    setfsgid(group);
    result
}

/// Sets a socket option with setsockopt(2).
pub(super) fn set_option<T: Copy>(fd: BorrowedFd<'_>, level: i32, option: i32, value: T) -> io::Result<()> {
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the pointer refers to `value`, which is `size` bytes long.
    check_errno(unsafe { libc::setsockopt(fd.as_raw_fd(), level, option, (&raw const value).cast(), size) })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn listener_accepts_connections_and_shares_port() {
        let options = TcpListenOptions {
            reuse_addr: true,
            reuse_port: true,
            non_block: false,
            dual_stack: false,
            backlog: 5,
        };
        for host in ["127.0.0.1:0", "[::1]:0"] {
            // The host may not support IPv6.
            let Ok(fd) = tcp(host.parse().unwrap(), &options) else {
                assert!(host.starts_with('['));
                continue;
            };
            let address = TcpListener::from(fd.try_clone().unwrap()).local_addr().unwrap();
            TcpStream::connect(address).unwrap();
            let second = tcp(address, &options).unwrap();
            drop(fd);
            drop(second);
        }
    }

    #[test]
    fn takes_over_only_matching_socket_and_listens_again() {
        let options = TcpListenOptions {
            reuse_addr: true,
            reuse_port: false,
            non_block: false,
            dual_stack: false,
            backlog: 5,
        };
        let free = tcp("127.0.0.1:0".parse().unwrap(), &options).unwrap();
        let address = listening_address(free.as_fd()).unwrap();
        drop(free);
        // Bind to an explicit port number. The socket then keeps its port after shutdown(2), unlike with a
        // port that the kernel chose.
        let fd = tcp(address, &options).unwrap();
        let number = fd.as_raw_fd();
        let other = "127.0.0.1:1".parse().unwrap();
        assert!(take_inherited(number, other, &options).is_none());
        // `take_inherited` returned `None` and must have left the descriptor open, so the socket can still be
        // shut down here.
        nix::sys::socket::shutdown(number, nix::sys::socket::Shutdown::Both).unwrap();
        assert!(TcpStream::connect(address).is_err());
        std::mem::forget(fd);
        let taken_over = take_inherited(number, address, &options).unwrap();
        assert!(TcpStream::connect(address).is_ok());
        drop(taken_over);
        let file = std::fs::File::open("/dev/null").unwrap();
        assert!(take_inherited(file.as_raw_fd(), address, &options).is_none());
        assert!(file.metadata().is_ok());
    }

    #[test]
    fn listener_reports_address_and_has_requested_owner() {
        let options = TcpListenOptions {
            reuse_addr: true,
            reuse_port: false,
            non_block: false,
            dual_stack: false,
            backlog: 7,
        };
        let current_uid = nix::unistd::getuid();
        let uid = if current_uid.is_root() {
            4711
        } else {
            current_uid.as_raw()
        };
        let gid = nix::unistd::getgid().as_raw();
        let fd = tcp_owned("127.0.0.1:0".parse().unwrap(), &options, uid, gid).unwrap();
        assert_eq!(nix::sys::stat::fstat(&fd).unwrap().st_uid, uid);
        let address = listening_address(fd.as_fd()).unwrap();
        assert!(address.port() != 0 && address.ip().is_loopback());
        let client = std::net::TcpStream::connect(address).unwrap();
        assert_eq!(listening_address(client.as_fd()), None);
        assert_eq!(
            listening_address(std::fs::File::open("/dev/null").unwrap().as_fd()),
            None
        );
        assert_eq!(
            tcp(address, &options).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }
}
