//! Tests how a node handles individual valid and malicious packets.

use super::super::packet::tests::{PING, hex};
use super::*;

/// Returns a node with no peers, and the current time.
fn isolated_node() -> (GossipStateMachine, ClockReading) {
    let now = SimulatedGossipCluster::new(1).now(0);
    let local_identity = GossipNodeIdentity {
        cluster: "prod".into(),
        ..identity(0)
    };
    (GossipStateMachine::new(local_identity, 1, now), now)
}

/// Encodes a ping from another node whose peer list is `shared_peers`.
fn ping_with_peers(shared_peers: Vec<RelayedPeerDescription>, now: UnixTime) -> Vec<u8> {
    let mut packet = GossipPacket::decode(&hex(PING)).unwrap();
    packet.kind = GossipPacketKind::Ping { now };
    packet.shared_peers = shared_peers;
    packet.encode()
}

fn relayed_peer(number: u128, primary: &str) -> RelayedPeerDescription {
    RelayedPeerDescription {
        id: format!("{number:032x}").parse().unwrap(),
        primary: primary.parse().ok(),
        addresses: primary.parse().into_iter().collect(),
        host: None,
        name: None,
        report: None,
        roundtrip: None,
    }
}

const BETA: &str = "10.1.0.2:22682";

#[test]
fn responds_to_ping_from_specification() {
    let (mut node, now) = isolated_node();
    node.receive(BETA.parse().unwrap(), &hex(PING), now);
    let (out, warnings) = node.take_output();
    assert_eq!((out.len(), warnings.len()), (1, 0));
    let pong = GossipPacket::decode(&out[0].bytes).unwrap();
    let kind = GossipPacketKind::Pong {
        ping_time: UnixTime::from_millis(1_700_000_000_000),
        peer_time: now.wall,
    };
    assert_eq!(
        (out[0].to, pong.kind, pong.sender.id),
        (BETA.parse().unwrap(), kind, identity(0).id)
    );
    let view = node.peer_views(now);
    assert_eq!(
        (
            view[0].hostname,
            view[0].name,
            view[0].report.map(|(_, report)| report.peers)
        ),
        ("beta", "beta.lan", Some(2))
    );
    assert_eq!(
        (view[0].primary_addr, view[0].pings_received),
        (BETA.parse().ok(), 1)
    );
}

#[test]
fn malformed_packet_gets_no_response_and_changes_nothing() {
    let valid = hex(PING);
    let replaced = |from: &str, to: &str| {
        let (from, to) = (hex(from), hex(to));
        let at = valid.windows(from.len()).position(|w| w == from).unwrap();
        [&valid[..at], &to, &valid[at + from.len()..]].concat()
    };
    let id = "7820 3066316532643363346235613639373838373936613562346333643265316630";
    let mut malformed = vec![
        vec![],
        vec![0xff],
        vec![0x9f],
        vec![0x81; 8000],
        hex("9bffffffffffffffff"),
        hex("5bffffffffffffffff"),
        [&valid[..], &[0]].concat(),
        // Each of these packets has one defect: an unknown packet type, a missing `me` key, null instead of
        // the `friends` list, a string instead of the timestamp, or an invalid machine ID (odd length, empty,
        // not hexadecimal, or 4000 bytes long).
        replaced("64 50696e67", "64 50756e67"),
        replaced("62 6d65 a5", "62 6d66 a5"),
        replaced("67 667269656e6473 80", "67 667269656e6473 f6"),
        replaced("1b 0000018bcfe56800", "61 31"),
        replaced(id, "61 30"),
        replaced(id, "60"),
        replaced(id, "62 7878"),
        replaced(id, &format!("59 0fa0 {}", "00".repeat(4000))),
    ];
    malformed.extend((0..valid.len()).map(|end| valid[..end].to_vec()));
    for bit in 0..valid.len() * 8 {
        let mut flipped = valid.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        // Most bit flips inside a string still give a valid packet, so keep only the invalid results.
        malformed.extend(Some(flipped).filter(|bytes| GossipPacket::decode(bytes).is_err()));
    }
    assert!(malformed.len() > 500, "{}", malformed.len());
    let (mut node, now) = isolated_node();
    for bytes in malformed {
        node.receive(BETA.parse().unwrap(), &bytes, now);
        let (out, warnings) = node.take_output();
        assert_eq!((out.len(), warnings.len()), (0, 1), "{bytes:x?}");
    }
    assert_eq!(node.peer_counts(now), (0, 0));
}

#[test]
fn never_pings_unusable_or_own_addresses() {
    let (mut node, mut now) = isolated_node();
    let unusable = [
        "127.0.0.1:5",
        "224.0.0.1:5",
        "255.255.255.255:5",
        "10.9.0.1:0",
        "0.0.0.0:5",
        "10.1.0.1:22682",
    ];
    let mut shared_peers: Vec<_> = (10..)
        .zip(unusable)
        .map(|(number, to)| relayed_peer(number, to))
        .collect();
    shared_peers.push(RelayedPeerDescription {
        id: identity(0).id,
        ..relayed_peer(1, "10.9.0.2:5")
    });
    shared_peers.push(relayed_peer(20, "10.9.0.3:5"));
    node.receive(
        BETA.parse().unwrap(),
        &ping_with_peers(shared_peers, now.wall),
        now,
    );
    let mut pinged = Vec::new();
    for _ in 0..30 {
        now.monotonic += Duration::from_secs(1);
        node.tick(now);
        pinged.extend(
            node.take_output()
                .0
                .into_iter()
                .map(|datagram| datagram.to.to_string()),
        );
    }
    pinged.sort();
    pinged.dedup();
    assert_eq!(pinged, [BETA, "10.9.0.3:5"]);
    assert_eq!(
        node.peer_views(now).len(),
        1,
        "readers of the list take no machine without a name"
    );
}

/// A node may relay a peer's status report with a timestamp far in the future or past. Such a report must not
/// prevent newer reports from being accepted.
#[test]
fn impossible_report_times_do_not_block_newer_reports() {
    for time in [1 << 63, u64::MAX, 1_900_000_000_000 + 86_400_000, 0] {
        let (mut node, now) = isolated_node();
        let report = Some((UnixTime::from_millis(time), GossipStatusReport::default()));
        let beta = RelayedPeerDescription {
            report,
            ..relayed_peer(5, BETA)
        };
        node.receive(
            "10.1.0.3:22682".parse().unwrap(),
            &ping_with_peers(vec![beta], now.wall),
            now,
        );
        let mut direct_ping = GossipPacket::decode(&hex(PING)).unwrap();
        direct_ping.sender.id = relayed_peer(5, BETA).id;
        let later = ClockReading {
            wall: now.wall + Duration::from_secs(5),
            monotonic: now.monotonic + Duration::from_secs(5),
        };
        node.receive(BETA.parse().unwrap(), &direct_ping.encode(), later);
        let view = node.peer_views(later);
        let beta = view.iter().find(|peer| peer.id == direct_ping.sender.id).unwrap();
        assert_eq!(beta.last_report_direct, Some(later.wall), "{time}");
        assert_eq!(beta.report.map(|(at, _)| at), Some(later.wall), "{time}");
    }
}

/// An attacker sends one burst of 1000 packets that announce fake peers at a victim's address. The node must
/// not flood the victim with pings for the next hour.
#[test]
fn pings_to_fake_peers_at_one_address_are_rate_limited() {
    let (mut node, mut now) = isolated_node();
    for number in 0..1000 {
        let shared_peers =
            (0..10).map(|n| relayed_peer(1000 + number * 10 + n, &format!("10.9.9.9:{}", 1000 + n)));
        node.receive(
            BETA.parse().unwrap(),
            &ping_with_peers(shared_peers.collect(), now.wall),
            now,
        );
    }
    node.take_output();
    assert!(node.peer_counts(now).0 <= peers::MAX_PEERS);
    let mut ping_count = 0;
    for _ in 0..600 {
        now.monotonic += Duration::from_secs(1);
        node.tick(now);
        ping_count += node
            .take_output()
            .0
            .iter()
            .filter(|datagram| datagram.to.ip() == IpAddr::from([10, 9, 9, 9]))
            .count();
    }
    assert!(
        (100..=1200).contains(&ping_count),
        "{ping_count} questions in ten minutes"
    );
}

#[test]
fn dead_addresses_do_not_delay_discovery_of_live_node() {
    let mut cluster = SimulatedGossipCluster::new(2);
    let now = cluster.now(0);
    for dead in [7, 8, 9] {
        cluster.nodes[0].add_host(address(dead), now).unwrap();
    }
    cluster.nodes[0].add_host(address(1), now).unwrap();
    cluster.run(Duration::from_millis(300));
    assert_eq!(cluster.alive_counts(), [1, 1]);
    cluster.run(Duration::from_secs(300));
    assert_eq!(
        cluster.log.len(),
        3,
        "one line for each that does not answer: {:?}",
        cluster.log
    );
}
