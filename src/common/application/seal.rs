//! The part of a sealed copy's firewall on which lithos, which enforces it, and verwalter, which observes it, agree.

use std::net::Ipv4Addr;

/// While this file exists, each container of an application starts sealed like those of a copy.
pub const SEALED_NODE_FILE: &str = "/etc/lithos/sealed";

/// Returns the hardware address to which the containers in the /16 network of `address` send a duplicate of each refused
/// packet. No interface has it, so only a packet socket on the host receives the duplicate.
pub fn refused_packet_mac(address: Ipv4Addr) -> [u8; 6] {
    let [first, second, ..] = address.octets();
    [0xfe, 0xff, 0xff, 0xfe, first, second]
}
