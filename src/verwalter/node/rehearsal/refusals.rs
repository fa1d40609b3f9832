//! Observes the connections that the containers of a copy are refused. Their seal sends a duplicate of each refused
//! packet to the host.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, BorrowedFd};

use common::application::seal::refused_packet_mac;
use sys::packet::RawPacketSocket;

const ALL_DEVICES: u32 = 0;
const ETHERNET_HEADER_BYTES: usize = 14;
const UDP_HEADER_BYTES: usize = 8;
const DNS_HEADER_BYTES: usize = 12;
const DNS_PORT: u16 = 53;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;
/// These limits keep a container that scans the network from exhausting the observer.
const MAX_DESTINATIONS: usize = 100;
const MAX_FRAMES_PER_READ: usize = 10_000;

pub struct RefusalObserver {
    socket: RawPacketSocket,
    destinations: BTreeSet<String>,
}

impl RefusalObserver {
    /// `network` is any address in the copy's network.
    pub fn open(network: Ipv4Addr) -> Result<RefusalObserver, String> {
        let socket = RawPacketSocket::open().and_then(|socket| {
            socket.receive_only_for(refused_packet_mac(network))?;
            socket.bind(ALL_DEVICES, libc::ETH_P_IP as u16).map(|()| socket)
        });
        Ok(RefusalObserver {
            socket: socket.map_err(|e| format!("cannot open a packet socket: {e}"))?,
            destinations: BTreeSet::new(),
        })
    }

    /// Returns the destinations that were refused since the last call.
    pub fn read(&mut self) -> BTreeSet<String> {
        let (mut buffer, mut found) = ([0; 512], BTreeSet::new());
        for _ in 0..MAX_FRAMES_PER_READ {
            let Ok(frame) = self.socket.receive(&mut buffer) else {
                break;
            };
            let packet = frame
                .get(ETHERNET_HEADER_BYTES..)
                .filter(|_| found.len() < MAX_DESTINATIONS);
            found.extend(packet.and_then(destination));
        }
        let capacity = MAX_DESTINATIONS.saturating_sub(self.destinations.len());
        self.destinations.extend(found.iter().take(capacity).cloned());
        found
    }

    pub fn destinations(&mut self) -> BTreeSet<String> {
        self.read();
        without_search_domains(&self.destinations)
    }
}

impl AsFd for RefusalObserver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// After a failed lookup, a resolver appends each search domain of `resolv.conf` to the name.
pub fn without_search_domains(names: &BTreeSet<String>) -> BTreeSet<String> {
    let is_extended = |name: &String| names.iter().any(|other| name.starts_with(&format!("{other}.")));
    names.iter().filter(|name| !is_extended(name)).cloned().collect()
}

/// Returns the name that an IPv4 packet looks up, or else its address and port. Late packets of closed connections
/// are no attempt to connect.
fn destination(packet: &[u8]) -> Option<String> {
    let address = Ipv4Addr::from(<[u8; 4]>::try_from(packet.get(16..20)?).ok()?);
    let payload = packet.get(usize::from(packet[0] & 0x0f) * 4..)?;
    let port = u16::from_be_bytes(payload.get(2..4)?.try_into().ok()?);
    match i32::from(packet[9]) {
        libc::IPPROTO_UDP if port == DNS_PORT => {
            queried_name(payload.get(UDP_HEADER_BYTES + DNS_HEADER_BYTES..)?)
        }
        libc::IPPROTO_TCP if payload.get(13)? & (TCP_SYN | TCP_ACK) != TCP_SYN => None,
        libc::IPPROTO_TCP | libc::IPPROTO_UDP => Some(SocketAddrV4::new(address, port).to_string()),
        _ => None,
    }
}

/// The container chooses the name, which reaches a terminal, so unusual characters are replaced.
fn queried_name(mut question: &[u8]) -> Option<String> {
    let mut labels = Vec::new();
    while let (length @ 1.., rest) = question.split_first().map(|(length, rest)| (*length, rest))? {
        let (label, rest) = rest.split_at_checked(length.into())?;
        labels.push(String::from_iter(label.iter().map(|byte| match byte {
            b'-' | b'_' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte.to_ascii_lowercase()),
            _ => '?',
        })));
        question = rest;
    }
    // A reverse DNS lookup is no attempt to connect to a destination.
    labels
        .last()
        .is_some_and(|last| last != "arpa")
        .then(|| labels.join("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(protocol: i32, port: u16, rest: &[u8]) -> Vec<u8> {
        let mut header = [0; 20];
        (header[0], header[9]) = (0x45, protocol as u8);
        header[16..].copy_from_slice(&[192, 0, 2, 7]);
        [&header[..], &[0, 0], &port.to_be_bytes(), rest].concat()
    }

    #[test]
    fn a_destination_is_a_queried_name_or_an_address() {
        let tcp = |flags| packet(libc::IPPROTO_TCP, 443, &[0, 0, 0, 0, 0, 0, 0, 0, 0, flags]);
        assert_eq!(destination(&tcp(TCP_SYN)).unwrap(), "192.0.2.7:443");
        assert_eq!(destination(&tcp(TCP_ACK)), None);
        let query = packet(
            libc::IPPROTO_UDP,
            53,
            &[&[0; 16][..], b"\x04Pay\x1b\x04test\0\0\x01"].concat(),
        );
        assert_eq!(destination(&query).unwrap(), "pay?.test");
        assert!((0..query.len() - 2).all(|length| destination(&query[..length]).is_none()));
    }

    #[test]
    fn a_search_domain_adds_no_destination() {
        let names = BTreeSet::from(["pay.test", "pay.test.lan", "pay.testing"].map(String::from));
        assert_eq!(
            Vec::from_iter(without_search_domains(&names)),
            ["pay.test", "pay.testing"]
        );
    }
}
