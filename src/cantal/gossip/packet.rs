//! The wire format of gossip packets. Each packet is a single CBOR item of the form `[kind, {…}]`.
//!
//! ```text
//! ["Ping", {"cluster", "me": {"id", "addresses", "host", "name", "report"}, "now", "friends": […]}]
//! ["Pong", {"cluster", "me", "ping_time", "peer_time", "friends"}]
//! ```
//!
//! Either kind may have `"gone": [id, …]` before `"friends"`. cantal 0.6 skips that key.

use std::net::SocketAddr;

use minicbor::encode::{Error as EncodeError, Write};
use minicbor::Encoder;

use crate::cluster::MachineId;

/// Maximum size of a received packet.
pub const LARGEST: usize = 8192;
/// Size limit up to which shared peers are added to a packet. A packet of this size fits one Ethernet frame
/// and is not fragmented.
const COMFORTABLE: usize = 1400;
/// Maximum number of addresses per node.
pub const MAX_ADDRESSES: usize = 16;
/// Maximum number of entries that are decoded from a list in a packet, such as the shared peers.
pub(super) const MAX_FRIENDS: usize = 32;
/// Maximum length of a node or cluster name, which equals the limit for a DNS host name.
pub const MAX_NAME: usize = 255;

/// A ping or pong that cantal agents exchange.
#[derive(Debug, Clone, PartialEq)]
pub struct Packet {
    /// The name of the sender's cluster.
    pub cluster: String,
    /// The node that sent the packet.
    pub me: Node,
    pub kind: Kind,
    /// Nodes that have left the cluster: either the sender itself, or peers that an operator removed.
    pub gone: Vec<MachineId>,
    /// A sample of the other peers that the sender knows.
    pub friends: Vec<Friend>,
}

/// The type of a gossip packet, with its timestamps. Each timestamp is Unix time in milliseconds by one
/// node's clock, which may be inaccurate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A probe that requests a pong.
    Ping {
        /// The sender's time, which the pong echoes as `ping_time`.
        now: u64,
    },
    /// The response to a ping.
    Pong {
        /// The `now` value of the ping.
        ping_time: u64,
        /// The time at the sender of the pong.
        peer_time: u64,
    },
}

/// The description of the sending node in a gossip packet.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    pub id: MachineId,
    /// The addresses at which the node accepts gossip packets.
    pub addresses: Vec<SocketAddr>,
    /// The node's host name according to the kernel.
    pub host: String,
    /// The name under which browsers reach the node.
    pub name: String,
    pub report: Report,
}

/// The status summary that a node includes in each gossip packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Report {
    /// The number of peers that the node knows.
    pub peers: u32,
    /// True if the node collects metrics from other nodes.
    pub has_remote: bool,
}

/// Second-hand information about a peer, which the sender of a gossip packet passes on.
#[derive(Debug, Clone, PartialEq)]
pub struct Friend {
    pub id: MachineId,
    /// The address at which the packet's sender reaches the peer.
    pub primary: Option<SocketAddr>,
    /// All known addresses of the peer.
    pub addresses: Vec<SocketAddr>,
    /// The peer's host name according to its kernel.
    pub host: Option<String>,
    /// The name under which browsers reach the peer.
    pub name: Option<String>,
    /// The time, by the sender's clock, and contents of the peer's latest status report.
    pub report: Option<(u64, Report)>,
    /// The time of the sender's latest round-trip measurement to the peer, and the round-trip time in
    /// milliseconds.
    pub roundtrip: Option<(u64, u64)>,
}

impl Packet {
    /// Returns the time at which the packet was sent, by the sender's clock.
    pub fn time(&self) -> u64 {
        match self.kind {
            Kind::Ping { now } => now,
            Kind::Pong { peer_time, .. } => peer_time,
        }
    }

    /// Encodes the packet with as many shared peers as fit in `TARGET_PACKET_BYTES`.
    pub fn encode(&self) -> Vec<u8> {
        let room = COMFORTABLE.saturating_sub(self.with_friends(0, &[]).len());
        let (mut count, mut friends) = (0, Vec::new());
        for friend in &self.friends {
            let before = friends.len();
            write(&mut friends, |e| encode_friend(e, friend));
            if friends.len() > room {
                friends.truncate(before);
                break;
            }
            count += 1;
        }
        self.with_friends(count, &friends)
    }

    fn with_friends(&self, count: u64, friends: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(COMFORTABLE);
        write(&mut bytes, |e| {
            let (name, times) = match self.kind {
                Kind::Ping { now } => ("Ping", vec![("now", now)]),
                Kind::Pong { ping_time, peer_time } => {
                    ("Pong", vec![("ping_time", ping_time), ("peer_time", peer_time)])
                }
            };
            let has_gone = u64::from(!self.gone.is_empty());
            e.array(2)?.str(name)?.map(3 + times.len() as u64 + has_gone)?;
            e.str("cluster")?.str(&self.cluster)?.str("me")?;
            encode_node(e, &self.me)?;
            for (name, time) in times {
                e.str(name)?.u64(time)?;
            }
            if !self.gone.is_empty() {
                e.str("gone")?.array(self.gone.len() as u64)?;
            }
            for id in &self.gone {
                e.str(&id.to_string())?;
            }
            e.str("friends")?.array(count)?;
            Ok(())
        });
        bytes.extend_from_slice(friends);
        bytes
    }
}

type Encoded = Result<(), EncodeError<std::convert::Infallible>>;

/// Runs `encode` with a CBOR encoder that appends to `bytes`. Writing to a `Vec` cannot fail.
fn write(bytes: &mut Vec<u8>, what: impl FnOnce(&mut Encoder<&mut Vec<u8>>) -> Encoded) {
    let done = what(&mut Encoder::new(bytes));
    debug_assert!(done.is_ok());
}

fn encode_node<W: Write>(e: &mut Encoder<W>, node: &Node) -> Result<(), EncodeError<W::Error>> {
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

fn encode_report<W: Write>(e: &mut Encoder<W>, report: Report) -> Result<(), EncodeError<W::Error>> {
    e.map(2)?.str("peers")?.u32(report.peers)?;
    e.str("has_remote")?.bool(report.has_remote)?;
    Ok(())
}

fn encode_friend<W: Write>(e: &mut Encoder<W>, friend: &Friend) -> Result<(), EncodeError<W::Error>> {
    let primary = friend.primary.map(|address| address.to_string());
    e.map(7)?.str("id")?.str(&friend.id.to_string())?;
    e.str("my_primary_addr")?.encode(primary)?;
    encode_addresses(e, &friend.addresses)?;
    e.str("host")?.encode(&friend.host)?;
    e.str("name")?.encode(&friend.name)?.str("report")?;
    match friend.report {
        Some((at, report)) => {
            e.array(2)?.u64(at)?;
            encode_report(e, report)?;
        }
        None => drop(e.null()?),
    }
    e.str("roundtrip")?.encode(friend.roundtrip)?;
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub fn hex(text: &str) -> Vec<u8> {
        let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.chunks(2).map(byte).collect()
    }

    fn ping() -> Packet {
        Packet {
            cluster: "prod".into(),
            me: Node {
                id: "0f1e2d3c4b5a69788796a5b4c3d2e1f0".parse().unwrap(),
                addresses: vec!["10.1.0.2:22682".parse().unwrap()],
                host: "beta".into(),
                name: "beta.lan".into(),
                report: Report {
                    peers: 2,
                    has_remote: false,
                },
            },
            kind: Kind::Ping {
                now: 1_700_000_000_000,
            },
            gone: Vec::new(),
            friends: Vec::new(),
        }
    }

    fn friend() -> Friend {
        Friend {
            id: "11112222333344445555666677778888".parse().unwrap(),
            primary: "127.0.0.2:22682".parse().ok(),
            addresses: vec!["127.0.0.2:22682".parse().unwrap()],
            host: Some("beta".into()),
            name: Some("beta.lan".into()),
            report: Some((
                0x01a2_89c7_88c1,
                Report {
                    peers: 1,
                    has_remote: false,
                },
            )),
            roundtrip: Some((0x01a2_89c7_88c1, 0)),
        }
    }

    pub const PING: &str = "
        82 64 50 69 6e 67 a4 67 63 6c 75 73 74 65 72 64 70 72 6f 64 62 6d 65 a5 62 69 64 78 20
        30 66 31 65 32 64 33 63 34 62 35 61 36 39 37 38 38 37 39 36 61 35 62 34 63 33 64 32 65 31 66 30
        69 61 64 64 72 65 73 73 65 73 81 6e 31 30 2e 31 2e 30 2e 32 3a 32 32 36 38 32
        64 68 6f 73 74 64 62 65 74 61 64 6e 61 6d 65 68 62 65 74 61 2e 6c 61 6e
        66 72 65 70 6f 72 74 a2 65 70 65 65 72 73 02 6a 68 61 73 5f 72 65 6d 6f 74 65 f4
        63 6e 6f 77 1b 00 00 01 8b cf e5 68 00 67 66 72 69 65 6e 64 73 80";
    const PONG: &str = "
        82 64506f6e67 a5 67636c7573746572 6470726f64 626d65 a5 626964 7820
        3066316532643363346235613639373838373936613562346333643265316630
        69616464726573736573 81 6f3132372e302e302e313a3232363832 64686f7374 62766d 646e616d65 69616c7068612e6c616e
        667265706f7274 a2 657065657273 01 6a6861735f72656d6f7465 f4
        6970696e675f74696d65 1b000001a289c73d2b 69706565725f74696d65 1b000001a289c73d2c 67667269656e6473 80";
    const FRIEND: &str = "
        a7 626964 7820 3131313132323232333333333434343435353535363636363737373738383838
        6f6d795f7072696d6172795f61646472 6f3132372e302e302e323a3232363832
        69616464726573736573 81 6f3132372e302e302e323a3232363832 64686f7374 6462657461 646e616d65 68626574612e6c616e
        667265706f7274 82 1b000001a289c788c1 a2 657065657273 01 6a6861735f72656d6f7465 f4
        69726f756e6474726970 82 1b000001a289c788c1 00";

    #[test]
    fn packets_are_those_of_cantal_0_6() {
        assert_eq!(ping().encode(), hex(PING));
        assert_eq!(Packet::decode(&hex(PING)).unwrap(), ping());
        let pong = Packet::decode(&hex(PONG)).unwrap();
        let kind = Kind::Pong {
            ping_time: 0x01a2_89c7_3d2b,
            peer_time: 0x01a2_89c7_3d2c,
        };
        assert_eq!((pong.kind, pong.time()), (kind, 0x01a2_89c7_3d2c));
        assert_eq!(pong.encode(), hex(PONG));
        let with_friend = Packet {
            friends: vec![friend()],
            ..ping()
        };
        let mut bytes = hex(PING);
        *bytes.last_mut().unwrap() = 0x81;
        bytes.extend(hex(FRIEND));
        assert_eq!(with_friend.encode(), bytes);
        assert_eq!(Packet::decode(&bytes).unwrap(), with_friend);
    }

    #[test]
    fn other_ways_to_write_the_same_are_understood() {
        // The packet uses indefinite lengths, a tag, a machine ID as bytes, an unknown key, omitted optional
        // keys and an invalid address.
        let mut whole = hex("9f 6450696e67 bf 6178 83010203 67667269656e6473 9f");
        whole.extend(hex(
            "a2 626964 50 11112222333344445555666677778888 69616464726573736573 81 6161 ff",
        ));
        whole.extend(hex(
            "636e6f77 c1 190005 67636c7573746572 7f 627072 626f64 ff 626d65",
        ));
        let me = hex(PING);
        let start = me.windows(3).position(|w| w == [0x62, 0x6d, 0x65]).unwrap() + 3;
        let end = me.windows(4).position(|w| w == [0x63, 0x6e, 0x6f, 0x77]).unwrap();
        whole.extend(&me[start..end]);
        whole.extend([0xff, 0xff]);
        let packet = Packet::decode(&whole).unwrap();
        assert_eq!((packet.cluster.as_str(), packet.time()), ("prod", 5));
        assert_eq!(packet.me, ping().me);
        assert_eq!(packet.friends[0].id, friend().id);
        assert_eq!(
            (packet.friends[0].report, packet.friends[0].addresses.len()),
            (None, 0)
        );
    }

    #[test]
    fn what_is_cut_lengthened_or_of_another_kind_is_refused() {
        let bytes = Packet {
            friends: vec![friend()],
            ..ping()
        }
        .encode();
        for end in 0..bytes.len() {
            assert!(Packet::decode(&bytes[..end]).is_err(), "{end}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(Packet::decode(&longer)
            .unwrap_err()
            .contains("data after the end"));
        let long = Packet {
            cluster: "x".repeat(MAX_NAME + 1),
            ..ping()
        };
        assert!(Packet::decode(&long.encode())
            .unwrap_err()
            .contains("longer than"));
        assert!(Packet::decode(&[0x9f; LARGEST]).is_err(), "nested without end");
    }

    #[test]
    fn packets_fit_a_frame_with_as_many_friends_as_there_is_room_for() {
        let many = Packet {
            friends: vec![friend(); 40],
            ..ping()
        };
        let bytes = many.encode();
        assert!(
            bytes.len() <= COMFORTABLE && bytes.len() > COMFORTABLE - 200,
            "{}",
            bytes.len()
        );
        let count = Packet::decode(&bytes).unwrap().friends.len();
        assert!((5..10).contains(&count), "{count}");
    }

    #[test]
    fn the_corpus_of_fuzzing_is_understood_or_refused() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/cantal_packet");
        let mut understood = Vec::new();
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let bytes = std::fs::read(&path).unwrap();
            Packet::check(&bytes);
            if Packet::decode(&bytes).is_ok() {
                understood.push(path.file_name().unwrap().to_string_lossy().into_owned());
            }
        }
        understood.sort();
        assert_eq!(understood, ["friend", "goodbye", "ping", "pong"]);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), at in 0usize..300) {
            Packet::check(&bytes);
            let mut changed = Packet { friends: vec![friend()], ..ping() }.encode();
            for (old, new) in changed.iter_mut().skip(at).zip(bytes.iter().take(4)) {
                *old = *new;
            }
            Packet::check(&changed);
        }
    }
}
