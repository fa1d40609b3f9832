//! The wire format of gossip packets. Each packet is a single CBOR item of the form `[kind, {…}]`.
//!
//! ```text
//! ["Ping", {"cluster", "me": {"id", "addresses", "host", "name", "report"}, "now", "friends": […]}]
//! ["Pong", {"cluster", "me", "ping_time", "peer_time", "friends"}]
//! ```
//!
//! Both pings and pongs may also have the key `"gone": [id, …]` before `"friends"`. It lists the nodes that
//! have left the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::MachineId;
use minicbor::Encoder;
use minicbor::encode::{Error as EncodeError, Write};
use sys::time::{UnixTime, millis};

/// Maximum size of a received packet.
pub const MAX_PACKET_BYTES: usize = 8192;
/// Information about other peers is added to a packet only while the packet stays within this size. A packet
/// of this size fits into one Ethernet frame and is not fragmented.
const TARGET_PACKET_BYTES: usize = 1400;
/// Maximum number of addresses per node.
pub const MAX_ADDRESSES: usize = 16;
/// Maximum number of entries that are decoded from any list in a gossip packet, such as the list of the
/// sender's peers.
pub(super) const MAX_LIST_ENTRIES: usize = 32;
/// Maximum length of a node or cluster name, which equals the limit for a DNS host name.
pub const MAX_NAME_BYTES: usize = 255;

/// A ping or pong that cantal agents exchange.
#[derive(Debug, Clone, PartialEq)]
pub struct GossipPacket {
    /// The name of the sender's cluster.
    pub cluster: String,
    /// The node that sent the packet.
    pub sender: GossipSenderDescription,
    pub kind: GossipPacketKind,
    /// Nodes that have left the cluster: either the sender itself, or peers that an operator removed.
    pub departed: Vec<MachineId>,
    /// A sample of the other peers that the sender knows.
    pub shared_peers: Vec<RelayedPeerDescription>,
}

/// The type of a gossip packet, with its timestamps. Each timestamp is from one node's clock, which may be
/// inaccurate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GossipPacketKind {
    /// A probe that requests a pong.
    Ping {
        /// The sender's time, which the pong echoes as `ping_time`.
        now: UnixTime,
    },
    /// The response to a ping.
    Pong {
        /// The `now` value of the ping.
        ping_time: UnixTime,
        /// The time at the sender of the pong.
        peer_time: UnixTime,
    },
}

/// The description of the sending node in a gossip packet.
#[derive(Debug, Clone, PartialEq)]
pub struct GossipSenderDescription {
    pub id: MachineId,
    /// The addresses at which the node accepts gossip packets.
    pub addresses: Vec<SocketAddr>,
    /// The node's host name according to the kernel.
    pub host: String,
    /// The host name under which web browsers can reach the node.
    pub name: String,
    pub report: GossipStatusReport,
}

/// The status summary that a node includes in each gossip packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GossipStatusReport {
    /// The number of peers that the node knows.
    pub peers: u32,
}

/// Second-hand information about a peer, which the sender of a gossip packet passes on.
#[derive(Debug, Clone, PartialEq)]
pub struct RelayedPeerDescription {
    pub id: MachineId,
    /// The address at which the packet's sender reaches the peer.
    pub primary: Option<SocketAddr>,
    /// All known addresses of the peer.
    pub addresses: Vec<SocketAddr>,
    /// The peer's host name according to its kernel.
    pub host: Option<String>,
    /// The host name under which web browsers can reach the peer.
    pub name: Option<String>,
    /// The peer's latest status report, paired with the time of that report according to the clock of the
    /// packet's sender.
    pub report: Option<(UnixTime, GossipStatusReport)>,
    /// The time of the sender's latest round-trip measurement to the peer, and the round-trip time.
    pub roundtrip: Option<(UnixTime, Duration)>,
}

impl GossipPacket {
    /// Returns the time at which the packet was sent, by the sender's clock.
    pub fn sent_at(&self) -> UnixTime {
        match self.kind {
            GossipPacketKind::Ping { now } => now,
            GossipPacketKind::Pong { peer_time, .. } => peer_time,
        }
    }

    /// Encodes the packet. Includes only as many entries of `shared_peers` as fit within
    /// `TARGET_PACKET_BYTES`.
    pub fn encode(&self) -> Vec<u8> {
        let available_bytes = TARGET_PACKET_BYTES.saturating_sub(self.encode_with_peers(0, &[]).len());
        let (mut count, mut encoded_peers) = (0, Vec::new());
        for peer in &self.shared_peers {
            let before = encoded_peers.len();
            append_cbor(&mut encoded_peers, |e| encode_relayed_peer(e, peer));
            if encoded_peers.len() > available_bytes {
                encoded_peers.truncate(before);
                break;
            }
            count += 1;
        }
        self.encode_with_peers(count, &encoded_peers)
    }

    fn encode_with_peers(&self, count: u64, encoded_peers: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(TARGET_PACKET_BYTES);
        append_cbor(&mut bytes, |e| {
            let (name, times) = match self.kind {
                GossipPacketKind::Ping { now } => ("Ping", vec![("now", now)]),
                GossipPacketKind::Pong { ping_time, peer_time } => {
                    ("Pong", vec![("ping_time", ping_time), ("peer_time", peer_time)])
                }
            };
            let has_departed = u64::from(!self.departed.is_empty());
            e.array(2)?
                .str(name)?
                .map(3 + times.len() as u64 + has_departed)?;
            e.str("cluster")?.str(&self.cluster)?.str("me")?;
            encode_node(e, &self.sender)?;
            for (name, time) in times {
                e.str(name)?.u64(time.as_millis())?;
            }
            if !self.departed.is_empty() {
                e.str("gone")?.array(self.departed.len() as u64)?;
            }
            for id in &self.departed {
                e.str(&id.to_string())?;
            }
            e.str("friends")?.array(count)?;
            Ok(())
        });
        bytes.extend_from_slice(encoded_peers);
        bytes
    }
}

type PacketEncodeResult = Result<(), EncodeError<std::convert::Infallible>>;

/// Runs `encode` with a CBOR encoder that appends to `bytes`. Writing to a `Vec` cannot fail.
fn append_cbor(bytes: &mut Vec<u8>, encode: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> PacketEncodeResult) {
    let result = encode(&mut Encoder::new(bytes));
    debug_assert!(result.is_ok());
}

fn encode_node<W: Write>(
    e: &mut Encoder<W>,
    node: &GossipSenderDescription,
) -> Result<(), EncodeError<W::Error>> {
    e.map(5)?.str("id")?.str(&node.id.to_string())?;
    encode_addresses(e, &node.addresses)?;
    e.str("host")?.str(&node.host)?.str("name")?.str(&node.name)?;
    e.str("report")?;
    encode_report(e, node.report)
}

fn encode_addresses<W: Write>(
    e: &mut Encoder<W>,
    addresses: &[SocketAddr],
) -> Result<(), EncodeError<W::Error>> {
    let addresses = addresses.iter().take(MAX_ADDRESSES);
    e.str("addresses")?.array(addresses.len() as u64)?;
    for address in addresses {
        e.str(&address.to_string())?;
    }
    Ok(())
}

fn encode_report<W: Write>(
    e: &mut Encoder<W>,
    report: GossipStatusReport,
) -> Result<(), EncodeError<W::Error>> {
    e.map(1)?.str("peers")?.u32(report.peers)?;
    Ok(())
}

fn encode_relayed_peer<W: Write>(
    e: &mut Encoder<W>,
    peer: &RelayedPeerDescription,
) -> Result<(), EncodeError<W::Error>> {
    let primary = peer.primary.map(|address| address.to_string());
    e.map(7)?.str("id")?.str(&peer.id.to_string())?;
    e.str("my_primary_addr")?.encode(primary)?;
    encode_addresses(e, &peer.addresses)?;
    e.str("host")?.encode(&peer.host)?;
    e.str("name")?.encode(&peer.name)?.str("report")?;
    match peer.report {
        Some((at, report)) => {
            e.array(2)?.u64(at.as_millis())?;
            encode_report(e, report)?;
        }
        None => drop(e.null()?),
    }
    let roundtrip_ms = peer.roundtrip.map(|(at, rtt)| (at.as_millis(), millis(rtt)));
    e.str("roundtrip")?.encode(roundtrip_ms)?;
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub fn hex(text: &str) -> Vec<u8> {
        let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.chunks(2).map(byte).collect()
    }

    fn ping() -> GossipPacket {
        GossipPacket {
            cluster: "prod".into(),
            sender: GossipSenderDescription {
                id: "0f1e2d3c4b5a69788796a5b4c3d2e1f0".parse().unwrap(),
                addresses: vec!["10.1.0.2:22682".parse().unwrap()],
                host: "beta".into(),
                name: "beta.lan".into(),
                report: GossipStatusReport { peers: 2 },
            },
            kind: GossipPacketKind::Ping {
                now: UnixTime::from_millis(1_700_000_000_000),
            },
            departed: Vec::new(),
            shared_peers: Vec::new(),
        }
    }

    fn relayed_peer() -> RelayedPeerDescription {
        RelayedPeerDescription {
            id: "11112222333344445555666677778888".parse().unwrap(),
            primary: "127.0.0.2:22682".parse().ok(),
            addresses: vec!["127.0.0.2:22682".parse().unwrap()],
            host: Some("beta".into()),
            name: Some("beta.lan".into()),
            report: Some((
                UnixTime::from_millis(0x01a2_89c7_88c1),
                GossipStatusReport { peers: 1 },
            )),
            roundtrip: Some((UnixTime::from_millis(0x01a2_89c7_88c1), Duration::ZERO)),
        }
    }

    pub const PING: &str = "
        82 64 50 69 6e 67 a4 67 63 6c 75 73 74 65 72 64 70 72 6f 64 62 6d 65 a5 62 69 64 78 20
        30 66 31 65 32 64 33 63 34 62 35 61 36 39 37 38 38 37 39 36 61 35 62 34 63 33 64 32 65 31 66 30
        69 61 64 64 72 65 73 73 65 73 81 6e 31 30 2e 31 2e 30 2e 32 3a 32 32 36 38 32
        64 68 6f 73 74 64 62 65 74 61 64 6e 61 6d 65 68 62 65 74 61 2e 6c 61 6e
        66 72 65 70 6f 72 74 a1 65 70 65 65 72 73 02
        63 6e 6f 77 1b 00 00 01 8b cf e5 68 00 67 66 72 69 65 6e 64 73 80";
    const PONG: &str = "
        82 64506f6e67 a5 67636c7573746572 6470726f64 626d65 a5 626964 7820
        3066316532643363346235613639373838373936613562346333643265316630
        69616464726573736573 81 6f3132372e302e302e313a3232363832 64686f7374 62766d 646e616d65 69616c7068612e6c616e
        667265706f7274 a1 657065657273 01
        6970696e675f74696d65 1b000001a289c73d2b 69706565725f74696d65 1b000001a289c73d2c 67667269656e6473 80";
    const RELAYED_PEER: &str = "
        a7 626964 7820 3131313132323232333333333434343435353535363636363737373738383838
        6f6d795f7072696d6172795f61646472 6f3132372e302e302e323a3232363832
        69616464726573736573 81 6f3132372e302e302e323a3232363832 64686f7374 6462657461 646e616d65 68626574612e6c616e
        667265706f7274 82 1b000001a289c788c1 a1 657065657273 01
        69726f756e6474726970 82 1b000001a289c788c1 00";

    #[test]
    fn wire_format_is_stable() {
        assert_eq!(ping().encode(), hex(PING));
        assert_eq!(GossipPacket::decode(&hex(PING)).unwrap(), ping());
        let pong = GossipPacket::decode(&hex(PONG)).unwrap();
        let kind = GossipPacketKind::Pong {
            ping_time: UnixTime::from_millis(0x01a2_89c7_3d2b),
            peer_time: UnixTime::from_millis(0x01a2_89c7_3d2c),
        };
        assert_eq!(
            (pong.kind, pong.sent_at()),
            (kind, UnixTime::from_millis(0x01a2_89c7_3d2c))
        );
        assert_eq!(pong.encode(), hex(PONG));
        let with_peer = GossipPacket {
            shared_peers: vec![relayed_peer()],
            ..ping()
        };
        let mut bytes = hex(PING);
        *bytes.last_mut().unwrap() = 0x81;
        bytes.extend(hex(RELAYED_PEER));
        assert_eq!(with_peer.encode(), bytes);
        assert_eq!(GossipPacket::decode(&bytes).unwrap(), with_peer);
    }

    #[test]
    fn a_status_report_may_have_other_keys() {
        let with_flag = PING.replace(
            "a1 65 70 65 65 72 73 02",
            "a2 657065657273 02 6a6861735f72656d6f7465 f4",
        );
        assert_ne!(with_flag, PING);
        assert_eq!(GossipPacket::decode(&hex(&with_flag)).unwrap(), ping());
    }

    #[test]
    fn decodes_alternative_cbor_encodings() {
        // The test packet uses unusual but valid input: indefinite-length CBOR items, a CBOR tag and a
        // machine ID as a byte string. It also has an unknown key and an invalid address, and omits the
        // optional keys.
        let mut bytes = hex("9f 6450696e67 bf 6178 83010203 67667269656e6473 9f");
        bytes.extend(hex(
            "a2 626964 50 11112222333344445555666677778888 69616464726573736573 81 6161 ff",
        ));
        bytes.extend(hex(
            "636e6f77 c1 190005 67636c7573746572 7f 627072 626f64 ff 626d65",
        ));
        let ping_bytes = hex(PING);
        let start = ping_bytes
            .windows(3)
            .position(|w| w == [0x62, 0x6d, 0x65])
            .unwrap()
            + 3;
        let end = ping_bytes
            .windows(4)
            .position(|w| w == [0x63, 0x6e, 0x6f, 0x77])
            .unwrap();
        bytes.extend(&ping_bytes[start..end]);
        bytes.extend([0xff, 0xff]);
        let packet = GossipPacket::decode(&bytes).unwrap();
        assert_eq!(
            (packet.cluster.as_str(), packet.sent_at()),
            ("prod", UnixTime::from_millis(5))
        );
        assert_eq!(packet.sender, ping().sender);
        assert_eq!(packet.shared_peers[0].id, relayed_peer().id);
        assert_eq!(
            (
                packet.shared_peers[0].report,
                packet.shared_peers[0].addresses.len()
            ),
            (None, 0)
        );
    }

    #[test]
    fn rejects_truncated_padded_and_oversized_input() {
        let bytes = GossipPacket {
            shared_peers: vec![relayed_peer()],
            ..ping()
        }
        .encode();
        for end in 0..bytes.len() {
            assert!(GossipPacket::decode(&bytes[..end]).is_err(), "{end}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(
            GossipPacket::decode(&longer)
                .unwrap_err()
                .contains("data after the end")
        );
        let long = GossipPacket {
            cluster: "x".repeat(MAX_NAME_BYTES + 1),
            ..ping()
        };
        assert!(
            GossipPacket::decode(&long.encode())
                .unwrap_err()
                .contains("longer than")
        );
        assert!(
            GossipPacket::decode(&[0x9f; MAX_PACKET_BYTES]).is_err(),
            "nested without end"
        );
    }

    #[test]
    fn shared_peers_are_truncated_to_fit_one_frame() {
        let many = GossipPacket {
            shared_peers: vec![relayed_peer(); 40],
            ..ping()
        };
        let bytes = many.encode();
        assert!(
            bytes.len() <= TARGET_PACKET_BYTES && bytes.len() > TARGET_PACKET_BYTES - 200,
            "{}",
            bytes.len()
        );
        let count = GossipPacket::decode(&bytes).unwrap().shared_peers.len();
        assert!((5..10).contains(&count), "{count}");
    }

    #[test]
    fn fuzz_corpus_decodes_only_valid_packets() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/cantal_packet");
        let mut decoded = Vec::new();
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let bytes = std::fs::read(&path).unwrap();
            GossipPacket::check(&bytes);
            if GossipPacket::decode(&bytes).is_ok() {
                decoded.push(path.file_name().unwrap().to_string_lossy().into_owned());
            }
        }
        decoded.sort();
        assert_eq!(decoded, ["friend", "goodbye", "ping", "pong"]);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), at in 0usize..300) {
            GossipPacket::check(&bytes);
            let mut changed = GossipPacket { shared_peers: vec![relayed_peer()], ..ping() }.encode();
            for (old, new) in changed.iter_mut().skip(at).zip(bytes.iter().take(4)) {
                *old = *new;
            }
            GossipPacket::check(&changed);
        }
    }
}
