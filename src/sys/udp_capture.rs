//! Observes incoming UDP packets with a raw socket (see raw(7)).

use std::io;
use std::net::{IpAddr, UdpSocket};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// Opens a non-blocking socket that receives a copy of each UDP packet from `source` that passes the firewall.
/// A packet includes its UDP header, and with IPv4 also its IP header.
///
/// Fails with `EPERM` without `CAP_NET_RAW`.
pub fn open(source: IpAddr) -> io::Result<UdpSocket> {
    let family = match source {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let capture = UdpSocket::from(socket(family, SockType::Raw, flags, SockProtocol::Udp)?);
    capture.connect((source, 0))?;
    // Packets from other sources may have arrived before the socket was connected.
    while capture.recv(&mut [0]).is_ok() {}
    Ok(capture)
}
