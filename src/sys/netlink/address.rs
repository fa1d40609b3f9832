//! Assigns IP addresses to network devices with `RTM_NEWADDR`.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use super::NetlinkSocket;
use super::message::NetlinkMessageBuilder;

const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;

/// An IP address with a network prefix length, as in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CidrAddress {
    pub ip: IpAddr,
    /// Length of the network prefix, in bits.
    pub prefix: u8,
}

impl CidrAddress {
    /// Creates an IPv4 address with the given prefix length.
    pub fn v4(ip: Ipv4Addr, prefix: u8) -> CidrAddress {
        CidrAddress {
            ip: IpAddr::V4(ip),
            prefix,
        }
    }
}

impl fmt::Display for CidrAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

impl NetlinkSocket {
    /// Assigns an address to a device. The kernel adds the route to the address's network once the device is
    /// up.
    ///
    /// Fails with `NotFound` if the device does not exist, or with `AlreadyExists`.
    pub fn add_address(&mut self, device: &str, address: CidrAddress) -> io::Result<()> {
        let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
        let m = self.address_message(libc::RTM_NEWADDR, flags, device, address)?;
        self.request(&format!("add address {address} to device {device}"), m)
    }

    fn address_message(
        &mut self,
        kind: u16,
        flags: i32,
        device: &str,
        address: CidrAddress,
    ) -> io::Result<NetlinkMessageBuilder> {
        let index = self.index(device)?;
        // Disable duplicate address detection, which would make an IPv6 address unusable for a second.
        let address_flags = match address.ip {
            IpAddr::V4(_) => 0,
            IpAddr::V6(_) => libc::IFA_F_NODAD as u8,
        };
        let mut family_header = [family(address.ip), address.prefix, address_flags, 0, 0, 0, 0, 0];
        family_header[4..8].copy_from_slice(&index.to_ne_bytes());
        let mut m = NetlinkMessageBuilder::new(kind, flags as u16, &family_header);
        m.put(IFA_LOCAL, &octets(address.ip))
            .put(IFA_ADDRESS, &octets(address.ip));
        Ok(m)
    }
}

/// Returns the address family of `ip`: `AF_INET` or `AF_INET6`.
pub(super) fn family(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(_) => libc::AF_INET as u8,
        IpAddr::V6(_) => libc::AF_INET6 as u8,
    }
}

/// Returns the bytes of `ip` in network byte order.
pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}
