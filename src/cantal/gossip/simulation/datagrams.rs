//! Tests how a node handles individual valid and malicious packets.

use super::super::packet::tests::{hex, PING};
use super::*;

/// Returns a node with no peers, and the current time.
fn node() -> (Gossip, Now) {
    let now = Cluster::new(1).now(0);
    let me = Identity {
        cluster: "prod".into(),
        ..identity(0)
    };
    (Gossip::new(me, 1, now), now)
}

/// Encodes a ping from another node that shares the given peers.
fn packet(friends: Vec<Friend>, now: u64) -> Vec<u8> {
    let mut packet = Packet::decode(&hex(PING)).unwrap();
    packet.kind = Kind::Ping { now };
    packet.friends = friends;
    packet.encode()
}

fn friend(number: u128, primary: &str) -> Friend {
    Friend {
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
fn the_question_of_the_specification_is_answered() {
    let (mut node, now) = node();
    node.receive(BETA.parse().unwrap(), &hex(PING), now);
    let (out, remarks) = node.take();
    assert_eq!((out.len(), remarks.len()), (1, 0));
    let answer = Packet::decode(&out[0].bytes).unwrap();
    let kind = Kind::Pong {
        ping_time: 1_700_000_000_000,
        peer_time: now.wall,
    };
    assert_eq!(
        (out[0].to, answer.kind, answer.me.id),
        (BETA.parse().unwrap(), kind, identity(0).id)
    );
    let view = node.view(now);
    assert_eq!(
        (view[0].hostname, view[0].name, view[0].peers),
        ("beta", "beta.lan", Some(2))
    );
    assert_eq!(
        (view[0].primary_addr, view[0].pings_received),
        (BETA.parse().ok(), 1)
    );
}

#[test]
fn what_is_no_packet_is_not_answered_and_changes_nothing() {
    let whole = hex(PING);
    let replaced = |from: &str, to: &str| {
        let (from, to) = (hex(from), hex(to));
        let at = whole.windows(from.len()).position(|w| w == from).unwrap();
        [&whole[..at], &to, &whole[at + from.len()..]].concat()
    };
    let id = "7820 3066316532643363346235613639373838373936613562346333643265316630";
    let mut all = vec![
        vec![],
        vec![0xff],
        vec![0x9f],
        vec![0x81; 8000],
        hex("9bffffffffffffffff"),
        hex("5bffffffffffffffff"),
        [&whole[..], &[0]].concat(),
        // The cases are: an unknown type, no `me` key, null `friends`, a string as the time, and machine IDs
        // that have an odd length, are empty, are not hexadecimal or have 4000 bytes.
        replaced("64 50696e67", "64 50756e67"),
        replaced("62 6d65 a5", "62 6d66 a5"),
        replaced("67 667269656e6473 80", "67 667269656e6473 f6"),
        replaced("1b 0000018bcfe56800", "61 31"),
        replaced(id, "61 30"),
        replaced(id, "60"),
        replaced(id, "62 7878"),
        replaced(id, &format!("59 0fa0 {}", "00".repeat(4000))),
    ];
    all.extend((0..whole.len()).map(|end| whole[..end].to_vec()));
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        // Most bit flips inside a string still give a valid packet, so keep only the invalid results.
        all.extend(Some(flipped).filter(|bytes| Packet::decode(bytes).is_err()));
    }
    assert!(all.len() > 500, "{}", all.len());
    let (mut node, now) = node();
    for bytes in all {
        node.receive(BETA.parse().unwrap(), &bytes, now);
        let (out, remarks) = node.take();
        assert_eq!((out.len(), remarks.len()), (0, 1), "{bytes:x?}");
    }
    assert_eq!(node.count(now), (0, 0));
}

#[test]
fn addresses_that_lead_nowhere_or_here_are_never_asked() {
    let (mut node, mut now) = node();
    let none = [
        "127.0.0.1:5",
        "224.0.0.1:5",
        "255.255.255.255:5",
        "10.9.0.1:0",
        "0.0.0.0:5",
        "10.1.0.1:22682",
    ];
    let mut friends: Vec<_> = (10..).zip(none).map(|(number, to)| friend(number, to)).collect();
    friends.push(Friend {
        id: identity(0).id,
        ..friend(1, "10.9.0.2:5")
    });
    friends.push(friend(20, "10.9.0.3:5"));
    node.receive(BETA.parse().unwrap(), &packet(friends, now.wall), now);
    let mut asked = Vec::new();
    for _ in 0..30 {
        now.steady += 1000;
        node.tick(now);
        asked.extend(node.take().0.into_iter().map(|datagram| datagram.to.to_string()));
    }
    asked.sort();
    asked.dedup();
    assert_eq!(asked, [BETA, "10.9.0.3:5"]);
    assert_eq!(
        node.view(now).len(),
        1,
        "readers of the list take no machine without a name"
    );
}

/// A relayed report with a far-future or ancient timestamp must not block newer reports.
#[test]
fn reports_with_impossible_times_do_no_harm() {
    for time in [1 << 63, u64::MAX, 1_900_000_000_000 + 86_400_000, 0] {
        let (mut node, now) = node();
        let report = Some((time, Report::default()));
        let beta = Friend {
            report,
            ..friend(5, BETA)
        };
        node.receive(
            "10.1.0.3:22682".parse().unwrap(),
            &packet(vec![beta], now.wall),
            now,
        );
        let mut itself = Packet::decode(&hex(PING)).unwrap();
        itself.me.id = friend(5, BETA).id;
        let later = Now {
            wall: now.wall + 5000,
            steady: now.steady + 5000,
        };
        node.receive(BETA.parse().unwrap(), &itself.encode(), later);
        let view = node.view(later);
        let beta = view.iter().find(|peer| peer.id == itself.me.id).unwrap();
        assert_eq!(beta.last_report_direct, Some(later.wall), "{time}");
        assert_eq!(beta.last_report, Some(later.wall), "{time}");
    }
}

/// A single burst of 1000 packets must not make this node flood a third party for an hour.
#[test]
fn invented_machines_at_the_address_of_a_victim_are_hardly_asked() {
    let (mut node, mut now) = node();
    for number in 0..1000 {
        let friends = (0..10).map(|n| friend(1000 + number * 10 + n, &format!("10.9.9.9:{}", 1000 + n)));
        node.receive(BETA.parse().unwrap(), &packet(friends.collect(), now.wall), now);
    }
    node.take();
    assert!(node.count(now).0 <= peers::MAX_PEERS);
    let mut asked = 0;
    for _ in 0..600 {
        now.steady += 1000;
        node.tick(now);
        asked += node
            .take()
            .0
            .iter()
            .filter(|datagram| datagram.to.ip() == IpAddr::from([10, 9, 9, 9]))
            .count();
    }
    assert!((100..=1200).contains(&asked), "{asked} questions in ten minutes");
}

#[test]
fn a_live_machine_does_not_wait_for_dead_ones() {
    let mut cluster = Cluster::new(2);
    let now = cluster.now(0);
    for dead in [7, 8, 9] {
        cluster.nodes[0].add_host(address(dead), now).unwrap();
    }
    cluster.nodes[0].add_host(address(1), now).unwrap();
    cluster.run(300);
    assert_eq!(cluster.alive(), [1, 1]);
    cluster.run(300_000);
    assert_eq!(
        cluster.log.len(),
        3,
        "one line for each that does not answer: {:?}",
        cluster.log
    );
}
