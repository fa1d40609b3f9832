//! Listening TCP sockets with the options that services want (tcp(7), socket(7)).

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use nix::fcntl::{fcntl, FcntlArg, OFlag};
use nix::sys::socket::{bind, getsockname, getsockopt, sockopt, SockaddrStorage};

use super::process::check;

/// How to listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// `SO_REUSEADDR`: connections of a former listener do not prevent this one.
    pub reuse_addr: bool,
    /// `SO_REUSEPORT`: several sockets of the same user share the address.
    pub reuse_port: bool,
    /// `O_NONBLOCK`.
    pub non_block: bool,
    /// Not `IPV6_V6ONLY`: a socket at `::` takes connections of IPv4, too.
    pub dual_stack: bool,
    /// Connections that wait for accept(2).
    pub backlog: i32,
}

/// Opens, binds and listens; close-on-exec. `net.ipv6.bindv6only` of the machine does not matter.
///
/// Errors: EADDRINUSE, EACCES (ports below 1024), EADDRNOTAVAIL.
pub fn tcp(address: SocketAddr, options: &Options) -> io::Result<OwnedFd> {
    let family = match address {
        SocketAddr::V4(_) => libc::AF_INET,
        SocketAddr::V6(_) => libc::AF_INET6,
    };
    let block = if options.non_block { libc::SOCK_NONBLOCK } else { 0 };
    // SAFETY: integer arguments only.
    let fd = unsafe { libc::socket(family, libc::SOCK_STREAM | libc::SOCK_CLOEXEC | block, 0) };
    check(fd)?;
    // SAFETY: the kernel has just given us this descriptor.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    if address.is_ipv6() {
        set(&fd, libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, !options.dual_stack)?;
    }
    if options.reuse_addr {
        set(&fd, libc::SOL_SOCKET, libc::SO_REUSEADDR, true)?;
    }
    if options.reuse_port {
        set(&fd, libc::SOL_SOCKET, libc::SO_REUSEPORT, true)?;
    }
    bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
    // SAFETY: integer arguments only.
    check(unsafe { libc::listen(fd.as_raw_fd(), options.backlog) })?;
    Ok(fd)
}

/// Takes over the socket of an address that was inherited under a known number. `None`: there is something
/// else, which stays whose it is, or nothing. It listens again, should another process that shared it have
/// shut it down.
pub fn inherited(number: i32, address: SocketAddr, options: &Options) -> Option<OwnedFd> {
    let fd = super::descriptors::inherited(number)?;
    // SAFETY: integer arguments only; anything but a bound socket refuses it.
    unsafe { libc::listen(number, options.backlog) };
    if listens_at(fd.as_fd()) == Some(address) {
        return Some(fd);
    }
    std::mem::forget(fd);
    None
}

/// Makes a socket wait or not, as it was made. This belongs to all who share it, and a former holder may have
/// changed it (fcntl(2)).
///
/// Errors: EBADF.
pub fn set_non_block(socket: BorrowedFd<'_>, on: bool) -> io::Result<()> {
    let flags = if on { OFlag::O_NONBLOCK } else { OFlag::empty() };
    fcntl(socket, FcntlArg::F_SETFL(flags))?;
    Ok(())
}

/// Where a descriptor listens; `None`: it is no listening TCP socket.
pub fn listens_at(fd: BorrowedFd<'_>) -> Option<SocketAddr> {
    let listens = getsockopt(&fd.as_fd(), sockopt::AcceptConn).ok()?;
    let address: SockaddrStorage = getsockname(fd.as_raw_fd()).ok()?;
    let v4 = address
        .as_sockaddr_in()
        .map(|a| SocketAddr::from((a.ip(), a.port())));
    let v6 = address
        .as_sockaddr_in6()
        .map(|a| SocketAddr::from((a.ip(), a.port())));
    v4.or(v6).filter(|_| listens)
}

/// [`tcp`] with the socket's inode belonging to a user and group of the host.
pub fn tcp_owned(address: SocketAddr, options: &Options, uid: u32, gid: u32) -> io::Result<OwnedFd> {
    let (user, group) = (filesystem_user(uid), filesystem_group(gid));
    let result = tcp(address, options);
    filesystem_user(user);
    filesystem_group(group);
    result
}

/// setfsuid(2), of this thread; returns what it was.
fn filesystem_user(uid: u32) -> u32 {
    // SAFETY: integer arguments only; it never fails, at most it has no effect.
    unsafe { libc::syscall(libc::SYS_setfsuid, uid) as u32 }
}

/// setfsgid(2), of this thread; returns what it was.
fn filesystem_group(gid: u32) -> u32 {
    // SAFETY: as above.
    unsafe { libc::syscall(libc::SYS_setfsgid, gid) as u32 }
}

fn set(fd: &OwnedFd, level: i32, option: i32, on: bool) -> io::Result<()> {
    set_option(fd.as_fd(), level, option, on.into())
}

/// setsockopt(2) for an option that is an integer.
pub(super) fn set_option(fd: BorrowedFd<'_>, level: i32, option: i32, value: libc::c_int) -> io::Result<()> {
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: a readable integer of the size told.
    check(unsafe { libc::setsockopt(fd.as_raw_fd(), level, option, (&raw const value).cast(), size) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_listener_is_reached_and_can_share_its_port() {
        let options = Options {
            reuse_addr: true,
            reuse_port: true,
            non_block: false,
            dual_stack: false,
            backlog: 5,
        };
        for host in ["127.0.0.1:0", "[::1]:0"] {
            // A machine may have no IPv6.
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
    fn only_the_socket_itself_is_taken_over_and_it_listens_again() {
        let options = Options {
            reuse_addr: true,
            reuse_port: false,
            non_block: false,
            dual_stack: false,
            backlog: 5,
        };
        let free = tcp("127.0.0.1:0".parse().unwrap(), &options).unwrap();
        let address = listens_at(free.as_fd()).unwrap();
        drop(free);
        // With a port that was asked for, which is kept over a shutdown.
        let fd = tcp(address, &options).unwrap();
        let number = fd.as_raw_fd();
        let other = "127.0.0.1:1".parse().unwrap();
        assert!(inherited(number, other, &options).is_none());
        // What is not taken stays open, and belongs to whom it did.
        nix::sys::socket::shutdown(number, nix::sys::socket::Shutdown::Both).unwrap();
        assert!(TcpStream::connect(address).is_err());
        std::mem::forget(fd);
        let again = inherited(number, address, &options).unwrap();
        assert!(TcpStream::connect(address).is_ok());
        drop(again);
        let file = std::fs::File::open("/dev/null").unwrap();
        assert!(inherited(file.as_raw_fd(), address, &options).is_none());
        assert!(file.metadata().is_ok());
    }

    #[test]
    fn listening_sockets_tell_their_address_and_belong_to_their_user() {
        let options = Options {
            reuse_addr: true,
            reuse_port: false,
            non_block: false,
            dual_stack: false,
            backlog: 7,
        };
        let mine = nix::unistd::getuid();
        let uid = if mine.is_root() { 4711 } else { mine.as_raw() };
        let gid = nix::unistd::getgid().as_raw();
        let fd = tcp_owned("127.0.0.1:0".parse().unwrap(), &options, uid, gid).unwrap();
        assert_eq!(nix::sys::stat::fstat(&fd).unwrap().st_uid, uid);
        let address = listens_at(fd.as_fd()).unwrap();
        assert!(address.port() != 0 && address.ip().is_loopback());
        let client = std::net::TcpStream::connect(address).unwrap();
        assert_eq!(listens_at(client.as_fd()), None);
        assert_eq!(
            listens_at(std::fs::File::open("/dev/null").unwrap().as_fd()),
            None
        );
        assert_eq!(
            tcp(address, &options).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }
}
