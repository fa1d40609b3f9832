//! Builds and parses the Ethernet frames that probe for and announce an IP address: ARP (RFC 826, RFC 5227)
//! and IPv6 neighbour discovery (RFC 4861).
//!
//! This module performs no I/O. Received frames are untrusted and may contain arbitrary bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub type MacAddress = [u8; 6];

/// The EtherType of ARP (`ETH_P_ARP`).
const ETHER_TYPE_ARP: u16 = 0x0806;
/// The EtherType of IPv6 (`ETH_P_IPV6`).
const ETHER_TYPE_IPV6: u16 = 0x86dd;
/// The start of an ARP header: hardware type (Ethernet), protocol type (IPv4) and the two address lengths.
const ARP_HEADER_PREFIX: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ICMP_V6: u8 = 58;
/// The hop limit of neighbour discovery packets. A packet with any other value has crossed a router and is
/// invalid.
const NDP_HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The neighbour advertisement flag that makes receivers replace their cached MAC address.
const OVERRIDE_FLAG: u8 = 0x20;
/// The type and length (in units of 8 bytes) of the "target link-layer address" option.
const TARGET_ADDRESS_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Returns the EtherType of the frames that probe for or announce `ip`.
pub fn ether_type(ip: IpAddr) -> u16 {
    match ip {
        IpAddr::V4(_) => ETHER_TYPE_ARP,
        IpAddr::V6(_) => ETHER_TYPE_IPV6,
    }
}

/// Builds a probe that detects whether `ip` is already in use.
///
/// The source IP address is unspecified, so neighbours do not update their caches (RFC 5227, 2.1.1; RFC 4862,
/// 5.4.2).
pub fn address_probe(ip: IpAddr, source_mac: MacAddress) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(source_mac, Ipv4Addr::UNSPECIFIED, ip),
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
            neighbour_discovery_frame(
                source_mac,
                (Ipv6Addr::UNSPECIFIED, to),
                (SOLICITATION, 0),
                ip,
                &[],
            )
        }
    }
}

/// Builds a gratuitous ARP request or an unsolicited neighbour advertisement for `ip` (RFC 5227, 3; RFC 4861,
/// 7.2.6).
pub fn announcement(ip: IpAddr, source_mac: MacAddress) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(source_mac, ip, ip),
        IpAddr::V6(ip) => {
            let option = [&TARGET_ADDRESS_OPTION[..], &source_mac].concat();
            neighbour_discovery_frame(
                source_mac,
                (ip, ALL_NODES),
                (ADVERTISEMENT, OVERRIDE_FLAG),
                ip,
                &option,
            )
        }
    }
}

/// Returns the sender's MAC address if `frame` is a reply to an `address_probe` for `ip`.
pub fn parse_probe_reply(frame: &[u8], ip: IpAddr, prober_mac: MacAddress) -> Option<MacAddress> {
    let source: MacAddress = frame.get(6..12)?.try_into().ok()?;
    let body = frame.get(14..)?;
    let is_reply = frame.get(12..14)? == ether_type(ip).to_be_bytes()
        && match ip {
            // Accept only ARP replies. If the network echoes broadcasts, our own requests and announcements
            // would otherwise look like an address conflict.
            IpAddr::V4(ip) => {
                body.get(..6)? == ARP_HEADER_PREFIX
                    && body.get(6..8)? == [0, ARP_REPLY]
                    && body.get(14..18)? == ip.octets()
                    && body.get(18..24)? == prober_mac
            }
            // The checksum is not verified, because the kernel omits it between containers on the same host.
            IpAddr::V6(ip) => {
                body.first()? >> 4 == 6
                    && body.get(6..8)? == [ICMP_V6, NDP_HOP_LIMIT]
                    && body.get(40..42)? == [ADVERTISEMENT, 0]
                    && body.get(48..64)? == ip.octets()
            }
        };
    is_reply.then_some(source)
}

/// Builds a broadcast ARP request.
fn arp_request(source_mac: MacAddress, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut frame = ethernet_header([0xff; 6], source_mac, ETHER_TYPE_ARP);
    frame.extend(ARP_HEADER_PREFIX);
    frame.extend([0, ARP_REQUEST]);
    frame.extend(source_mac);
    frame.extend(sender.octets());
    frame.extend([0; 6]);
    frame.extend(target.octets());
    frame
}

/// Builds a neighbour discovery frame about `target` with the given ICMPv6 type and flags.
fn neighbour_discovery_frame(
    source_mac: MacAddress,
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
    let mut frame = ethernet_header([0x33, 0x33, a, b, c, d], source_mac, ETHER_TYPE_IPV6);
    frame.extend([6 << 4, 0, 0, 0, 0, message.len() as u8, ICMP_V6, NDP_HOP_LIMIT]);
    frame.extend(addresses);
    frame.extend(message);
    frame
}

fn ethernet_header(to: MacAddress, from: MacAddress, kind: u16) -> Vec<u8> {
    [&to[..], &from, &kind.to_be_bytes()].concat()
}

/// Computes the Internet checksum (RFC 1071). `bytes` must have an even length.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes
        .as_chunks::<2>()
        .0
        .iter()
        .map(|w| u32::from(u16::from_be_bytes([w[0], w[1]])));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PROBER_MAC: MacAddress = [6, 1, 2, 3, 4, 5];
    const OTHER_MAC: MacAddress = [2, 9, 9, 9, 9, 9];

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Builds the reply that the owner of the address sends to a probe.
    fn probe_reply(address: IpAddr) -> Vec<u8> {
        match address {
            IpAddr::V6(_) => announcement(address, OTHER_MAC),
            IpAddr::V4(v4) => {
                let mut frame = arp_request(OTHER_MAC, v4, Ipv4Addr::UNSPECIFIED);
                frame[21] = ARP_REPLY;
                frame[32..38].copy_from_slice(&PROBER_MAC);
                frame
            }
        }
    }

    #[test]
    fn frames_match_the_rfc_formats() {
        let probe = address_probe(ip("10.0.0.5"), PROBER_MAC);
        let expected = b"\xff\xff\xff\xff\xff\xff\x06\x01\x02\x03\x04\x05\x08\x06\0\x01\x08\0\x06\x04\0\x01\
            \x06\x01\x02\x03\x04\x05\0\0\0\0\0\0\0\0\0\0\x0a\0\0\x05";
        assert_eq!(probe, expected);
        assert_eq!(announcement(ip("10.0.0.5"), PROBER_MAC)[28..32], [10, 0, 0, 5]);
        let probe = address_probe(ip("fd00::12:3456"), PROBER_MAC);
        assert_eq!(probe[..6], [0x33, 0x33, 0xff, 0x12, 0x34, 0x56]);
        assert_eq!((probe.len(), probe[19], probe[54]), (78, 24, SOLICITATION));
        // The checksum of a message that includes its own checksum field is zero.
        for frame in [probe, announcement(ip("fd00::1"), OTHER_MAC)] {
            let message = &frame[54..];
            let length = [0, 0, 0, message.len() as u8, 0, 0, 0, ICMP_V6];
            assert_eq!(checksum(&[&frame[22..54], &length, message].concat()), 0);
        }
    }

    #[test]
    fn accepts_only_replies_for_the_probed_address() {
        for (probed, another) in [("10.0.0.5", "10.0.0.6"), ("fd00::5", "fd00::6")] {
            let (probed, another) = (ip(probed), ip(another));
            let mut frame = probe_reply(probed);
            assert_eq!(parse_probe_reply(&frame, probed, PROBER_MAC), Some(OTHER_MAC));
            assert_eq!(parse_probe_reply(&probe_reply(another), probed, PROBER_MAC), None);
            assert_eq!(
                parse_probe_reply(&address_probe(probed, OTHER_MAC), probed, PROBER_MAC),
                None,
                "somebody asks, too"
            );
            for length in 0..frame.len() - 8 {
                assert_eq!(
                    parse_probe_reply(&frame[..length], probed, PROBER_MAC).filter(|_| length < 42),
                    None
                );
            }
            frame.extend([0; 20]);
            assert_eq!(
                parse_probe_reply(&frame, probed, PROBER_MAC),
                Some(OTHER_MAC),
                "padding"
            );
        }
        let probed = ip("10.0.0.5");
        assert_eq!(
            parse_probe_reply(&announcement(probed, PROBER_MAC), probed, PROBER_MAC),
            None,
            "it comes back"
        );
        assert_eq!(
            parse_probe_reply(&probe_reply(probed), probed, OTHER_MAC),
            None,
            "somebody else has asked"
        );
        let mut routed = probe_reply(ip("fd00::5"));
        routed[21] = 64;
        assert_eq!(
            parse_probe_reply(&routed, ip("fd00::5"), PROBER_MAC),
            None,
            "from another network"
        );
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100), damaged in 0usize..80, with: u8) {
            for own in [ip("10.0.0.5"), ip("fd00::5")] {
                parse_probe_reply(&bytes, own, PROBER_MAC);
                let mut frame = probe_reply(own);
                if let Some(byte) = frame.get_mut(damaged) {
                    *byte = with;
                }
                parse_probe_reply(&frame, own, PROBER_MAC);
            }
        }
    }
}
