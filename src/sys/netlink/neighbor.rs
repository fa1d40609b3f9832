//! Adds entries to the neighbor (ARP) table with `RTM_NEWNEIGH`.

use std::io;
use std::net::IpAddr;

use super::NetlinkSocket;
use super::address::{family, octets};
use super::message::NetlinkMessageBuilder;

impl NetlinkSocket {
    /// Permanently resolves `ip` on `device` to the hardware address `mac`.
    pub fn add_neighbor(&mut self, device: &str, ip: IpAddr, mac: &[u8]) -> io::Result<()> {
        let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
        // The layout of `struct ndmsg`: the family with padding, the device, the state, the flags and the type.
        let header = [
            &[family(ip), 0, 0, 0][..],
            &self.index(device)?.to_ne_bytes(),
            &libc::NUD_PERMANENT.to_ne_bytes(),
            &[0, 0],
        ];
        let mut message = NetlinkMessageBuilder::new(libc::RTM_NEWNEIGH, flags as u16, &header.concat());
        message.put(libc::NDA_DST, &octets(ip)).put(libc::NDA_LLADDR, mac);
        self.request(&format!("add neighbor {ip} on {device}"), message)
    }
}
