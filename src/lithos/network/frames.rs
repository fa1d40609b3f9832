//! Builds and parses the Ethernet frames that probe for and announce an IP address: ARP (RFC 826, RFC 5227)
//! and IPv6 neighbour discovery (RFC 4861).
//!
//! This module performs no I/O. Received frames are untrusted and may contain arbitrary bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub type Mac = [u8; 6];

/// The EtherType of ARP (`ETH_P_ARP`).
const ARP: u16 = 0x0806;
/// The EtherType of IPv6 (`ETH_P_IPV6`).
const IPV6: u16 = 0x86dd;
/// The start of an ARP header: hardware type (Ethernet), protocol type (IPv4) and the two address lengths.
const ARP_KINDS: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ICMP_V6: u8 = 58;
/// The hop limit of neighbour discovery packets. A packet with any other value has crossed a router and is
/// invalid.
const OWN_LINK: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The neighbour advertisement flag that makes receivers replace their cached MAC address.
const OVERRIDE: u8 = 0x20;
/// The type and length (in units of 8 bytes) of the "target link-layer address" option.
const TARGET_ADDRESS: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Returns the EtherType of the frames that probe for or announce `ip`.
pub fn kind(ip: IpAddr) -> u16 {
    match ip {
        IpAddr::V4(_) => ARP,
        IpAddr::V6(_) => IPV6,
    }
}

/// Builds a probe that detects whether `ip` is already in use.
///
/// The source IP address is unspecified, so neighbours do not update their caches (RFC 5227, 2.1.1; RFC 4862,
/// 5.4.2).
pub fn question(ip: IpAddr, from: Mac) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp(from, Ipv4Addr::UNSPECIFIED, ip),
        IpAddr::V6(ip) => {
            let [.., a, b, c] = ip.octets();
            let to = Ipv6Addr::new(
                0xff02,
                0,
                0,
                0,
                0,
                1,
                0xff00 | u16::from(a),
                u16::from_be_bytes([b, c]),
            );
            discovery(from, (Ipv6Addr::UNSPECIFIED, to), (SOLICITATION, 0), ip, &[])
        }
    }
}

/// Builds a gratuitous ARP request or an unsolicited neighbour advertisement for `ip` (RFC 5227, 3; RFC 4861,
/// 7.2.6).
pub fn announcement(ip: IpAddr, own: Mac) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp(own, ip, ip),
        IpAddr::V6(ip) => {
            let option = [&TARGET_ADDRESS[..], &own].concat();
            discovery(own, (ip, ALL_NODES), (ADVERTISEMENT, OVERRIDE), ip, &option)
        }
    }
}

/// Returns the sender's MAC address if `frame` is a reply to an `address_probe` for `ip`.
pub fn holder(frame: &[u8], ip: IpAddr, asker: Mac) -> Option<Mac> {
    let source: Mac = frame.get(6..12)?.try_into().ok()?;
    let body = frame.get(14..)?;
    let is_answer = frame.get(12..14)? == kind(ip).to_be_bytes()
        && match ip {
            // Accept only ARP replies. If the network echoes broadcasts, our own requests and announcements
            // would otherwise look like an address conflict.
            IpAddr::V4(ip) => {
                body.get(..6)? == ARP_KINDS
                    && body.get(6..8)? == [0, ARP_REPLY]
                    && body.get(14..18)? == ip.octets()
                    && body.get(18..24)? == asker
            }
            // The checksum is not verified, because the kernel omits it between containers on the same host.
            IpAddr::V6(ip) => {
                body.first()? >> 4 == 6
                    && body.get(6..8)? == [ICMP_V6, OWN_LINK]
                    && body.get(40..42)? == [ADVERTISEMENT, 0]
                    && body.get(48..64)? == ip.octets()
            }
        };
    is_answer.then_some(source)
}

/// Builds a broadcast ARP request.
fn arp(from: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut frame = ethernet([0xff; 6], from, ARP);
    frame.extend(ARP_KINDS);
    frame.extend([0, ARP_REQUEST]);
    frame.extend(from);
    frame.extend(sender.octets());
    frame.extend([0; 6]);
    frame.extend(target.octets());
    frame
}

/// Builds a neighbour discovery frame about `target` with the given ICMPv6 type and flags.
fn discovery(
    from: Mac,
    (source, to): (Ipv6Addr, Ipv6Addr),
    (kind, flags): (u8, u8),
    target: Ipv6Addr,
    option: &[u8],
) -> Vec<u8> {
    let mut message = vec![kind, 0, 0, 0, flags, 0, 0, 0];
    message.extend(target.octets());
    message.extend(option);
    let addresses = [source.octets(), to.octets()].concat();
    // The checksum includes a pseudo-header of addresses, length and protocol (RFC 8200, 8.1).
    let sum = checksum(
        &[
            &addresses[..],
            &[0, 0, 0, message.len() as u8, 0, 0, 0, ICMP_V6],
            &message,
        ]
        .concat(),
    );
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let [.., a, b, c, d] = to.octets();
    let mut frame = ethernet([0x33, 0x33, a, b, c, d], from, IPV6);
    frame.extend([6 << 4, 0, 0, 0, 0, message.len() as u8, ICMP_V6, OWN_LINK]);
    frame.extend(addresses);
    frame.extend(message);
    frame
}

fn ethernet(to: Mac, from: Mac, kind: u16) -> Vec<u8> {
    [&to[..], &from, &kind.to_be_bytes()].concat()
}

/// Computes the Internet checksum (RFC 1071). `bytes` must have an even length.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes
        .chunks_exact(2)
        .map(|w| u32::from(u16::from_be_bytes([w[0], w[1]])));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ASKER: Mac = [6, 1, 2, 3, 4, 5];
    const OTHER: Mac = [2, 9, 9, 9, 9, 9];

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Builds the reply that the owner of the address sends to a probe.
    fn answer(to: IpAddr) -> Vec<u8> {
        match to {
            IpAddr::V6(_) => announcement(to, OTHER),
            IpAddr::V4(v4) => {
                let mut frame = arp(OTHER, v4, Ipv4Addr::UNSPECIFIED);
                frame[21] = ARP_REPLY;
                frame[32..38].copy_from_slice(&ASKER);
                frame
            }
        }
    }

    #[test]
    fn frames_are_those_of_the_standards() {
        let probe = question(ip("10.0.0.5"), ASKER);
        let expected = b"\xff\xff\xff\xff\xff\xff\x06\x01\x02\x03\x04\x05\x08\x06\0\x01\x08\0\x06\x04\0\x01\
            \x06\x01\x02\x03\x04\x05\0\0\0\0\0\0\0\0\0\0\x0a\0\0\x05";
        assert_eq!(probe, expected);
        assert_eq!(announcement(ip("10.0.0.5"), ASKER)[28..32], [10, 0, 0, 5]);
        let probe = question(ip("fd00::12:3456"), ASKER);
        assert_eq!(probe[..6], [0x33, 0x33, 0xff, 0x12, 0x34, 0x56]);
        assert_eq!((probe.len(), probe[19], probe[54]), (78, 24, SOLICITATION));
        // The checksum of a message that includes its own checksum field is zero.
        for frame in [probe, announcement(ip("fd00::1"), OTHER)] {
            let message = &frame[54..];
            let length = [0, 0, 0, message.len() as u8, 0, 0, 0, ICMP_V6];
            assert_eq!(checksum(&[&frame[22..54], &length, message].concat()), 0);
        }
    }

    #[test]
    fn only_answers_about_the_address_count() {
        for (own, another) in [("10.0.0.5", "10.0.0.6"), ("fd00::5", "fd00::6")] {
            let (own, another) = (ip(own), ip(another));
            let mut frame = answer(own);
            assert_eq!(holder(&frame, own, ASKER), Some(OTHER));
            assert_eq!(holder(&answer(another), own, ASKER), None);
            assert_eq!(
                holder(&question(own, OTHER), own, ASKER),
                None,
                "somebody asks, too"
            );
            for length in 0..frame.len() - 8 {
                assert_eq!(holder(&frame[..length], own, ASKER).filter(|_| length < 42), None);
            }
            frame.extend([0; 20]);
            assert_eq!(holder(&frame, own, ASKER), Some(OTHER), "padding");
        }
        let own = ip("10.0.0.5");
        assert_eq!(
            holder(&announcement(own, ASKER), own, ASKER),
            None,
            "it comes back"
        );
        assert_eq!(holder(&answer(own), own, OTHER), None, "somebody else has asked");
        let mut routed = answer(ip("fd00::5"));
        routed[21] = 64;
        assert_eq!(
            holder(&routed, ip("fd00::5"), ASKER),
            None,
            "from another network"
        );
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100), damaged in 0usize..80, with: u8) {
            for own in [ip("10.0.0.5"), ip("fd00::5")] {
                holder(&bytes, own, ASKER);
                let mut frame = answer(own);
                if let Some(byte) = frame.get_mut(damaged) {
                    *byte = with;
                }
                holder(&frame, own, ASKER);
            }
        }
    }
}
