//! Tests the gossip protocol on simulated clusters with network latency, packet loss and clock skew.

mod addresses;
mod datagrams;
mod departure;
mod failure_detection;

use super::*;

const PORT: u16 = 22682;

fn address(number: usize) -> SocketAddr {
    let [.., high, low] = (number as u32 + 1).to_be_bytes();
    SocketAddr::from(([10, 1, high, low], PORT))
}

fn identity(number: usize) -> GossipNodeIdentity {
    GossipNodeIdentity {
        id: format!("{:032x}", (number as u128 + 1) << 64).parse().unwrap(),
        cluster: "sim".into(),
        host: format!("n{number}"),
        name: format!("n{number}.example.net"),
        addresses: vec![address(number)],
    }
}

/// A cluster of gossip nodes on a simulated network. All times are milliseconds since the start of the
/// simulation.
struct SimulatedGossipCluster {
    nodes: Vec<GossipStateMachine>,
    /// The wall clock offset of each node, in milliseconds.
    skew: Vec<i64>,
    down: Vec<bool>,
    /// The packets in transit, each with its delivery time and source address.
    in_flight: Vec<(u64, SocketAddr, GossipDatagram)>,
    time: u64,
    /// On average, one in this many packets is dropped.
    drop_one_in: u64,
    rng: SeededRng,
    /// For each node, the number that selects the node's current network address. The `address` function
    /// converts the number to an address.
    address_indexes: Vec<usize>,
    /// Pairs of nodes that cannot reach each other.
    broken_links: Vec<(usize, usize)>,
    packets_sent: u64,
    max_packet_len: usize,
    log: Vec<GossipWarning>,
}

impl SimulatedGossipCluster {
    fn new(size: usize) -> SimulatedGossipCluster {
        let start = ClockReading {
            wall: UnixTime::from_millis(1_900_000_000_000),
            monotonic: MonotonicTime::from_millis(5_000_000),
        };
        SimulatedGossipCluster {
            nodes: (0..size)
                .map(|n| GossipStateMachine::new(identity(n), n as u64 + 7, start))
                .collect(),
            skew: vec![0; size],
            down: vec![false; size],
            in_flight: Vec::new(),
            time: 0,
            drop_one_in: u64::MAX,
            rng: SeededRng::new(5),
            address_indexes: (0..size).collect(),
            broken_links: Vec::new(),
            packets_sent: 0,
            max_packet_len: 0,
            log: Vec::new(),
        }
    }

    fn now(&self, node: usize) -> ClockReading {
        ClockReading {
            wall: UnixTime::from_millis(
                (1_900_000_000_000 + self.time).saturating_add_signed(self.skew[node]),
            ),
            monotonic: MonotonicTime::from_millis(5_000_000 + self.time),
        }
    }

    fn run(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / 100 {
            self.time += 100;
            let (now, later) = std::mem::take(&mut self.in_flight)
                .into_iter()
                .partition(|(at, _, _)| *at <= self.time);
            self.in_flight = later;
            let arrived: Vec<(u64, SocketAddr, GossipDatagram)> = now;
            for (_, from, datagram) in arrived {
                let to = (0..self.nodes.len()).find(|n| address(self.address_indexes[*n]) == datagram.to);
                if let Some(to) = to.filter(|to| !self.down[*to]) {
                    let now = self.now(to);
                    self.nodes[to].receive(from, &datagram.bytes, now);
                }
            }
            for node in 0..self.nodes.len() {
                let now = self.now(node);
                if !self.down[node] {
                    self.nodes[node].tick(now);
                }
                let (out, warnings) = self.nodes[node].take_output();
                self.log.extend(warnings);
                for datagram in out {
                    self.packets_sent += 1;
                    self.max_packet_len = self.max_packet_len.max(datagram.bytes.len());
                    let is_cut = |(a, b): &(usize, usize)| {
                        let ends = (address(node), datagram.to);
                        ends == (address(*a), address(*b)) || ends == (address(*b), address(*a))
                    };
                    if self.rng.between(0, self.drop_one_in) != 1 && !self.broken_links.iter().any(is_cut) {
                        let from = address(self.address_indexes[node]);
                        self.in_flight.push((self.time + 100, from, datagram));
                    }
                }
            }
        }
    }

    fn join_all(&mut self) {
        for node in 1..self.nodes.len() {
            let now = self.now(node);
            self.nodes[node].add_host(address(0), now).unwrap();
        }
    }

    /// Returns the number of live peers that each node sees.
    fn alive_counts(&self) -> Vec<usize> {
        let alive = |n: usize| {
            self.nodes[n]
                .peer_views(self.now(n))
                .iter()
                .filter(|p| p.is_alive)
                .count()
        };
        (0..self.nodes.len()).map(alive).collect()
    }

    /// Returns the longest time for which any node has received no direct packet from one of its peers.
    fn max_contact_age(&self) -> Duration {
        let contacts = |n: usize| {
            let now = self.now(n);
            let ages = self.nodes[n]
                .peer_views(now)
                .into_iter()
                .map(move |p| now.wall.duration_since(p.last_report_direct.unwrap()));
            ages.max().unwrap()
        };
        (0..self.nodes.len()).map(contacts).max().unwrap()
    }
}

#[test]
fn cluster_converges_from_one_seed_despite_packet_loss() {
    let mut cluster = SimulatedGossipCluster::new(25);
    cluster.drop_one_in = 10;
    cluster.join_all();
    cluster.run(Duration::from_secs(40));
    assert_eq!(cluster.alive_counts(), [24; 25]);
    let before = cluster.packets_sent;
    for _ in 0..20 {
        cluster.run(Duration::from_secs(1));
        assert!(cluster.max_contact_age() <= Duration::from_secs(20));
    }
    assert!(cluster.max_packet_len <= 1400);
    // Each node pings every peer every 8 s, and each ping gets a pong.
    let per_node_and_second = (cluster.packets_sent - before) / 20 / 25;
    assert!((5..=8).contains(&per_node_and_second), "{per_node_and_second}");
    assert!(cluster.log.is_empty(), "{:?}", cluster.log);
}

#[test]
fn every_peer_is_seen_every_ten_seconds_without_packet_loss() {
    let mut cluster = SimulatedGossipCluster::new(5);
    cluster.join_all();
    cluster.run(Duration::from_secs(30));
    for _ in 0..600 {
        cluster.run(Duration::from_millis(100));
        assert!(
            cluster.max_contact_age() <= Duration::from_secs(10),
            "{:?}",
            cluster.max_contact_age()
        );
    }
}

#[test]
fn dead_node_is_detected_within_20_seconds_and_rediscovered() {
    let mut cluster = SimulatedGossipCluster::new(5);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    cluster.down[3] = true;
    cluster.run(LIVENESS_TIMEOUT + Duration::from_secs(1));
    assert_eq!(cluster.alive_counts(), [3, 3, 3, 0, 3]);
    // Relaying a report about the dead node must not make the report look newer.
    cluster.run(Duration::from_secs(1000));
    let now = cluster.now(0);
    let view = cluster.nodes[0].peer_views(now);
    let dead = view.iter().find(|p| p.hostname == "n3").unwrap();
    assert!(now.wall.duration_since(dead.report.unwrap().0) > Duration::from_secs(1000));
    assert_eq!(cluster.nodes[0].peer_counts(now), (4, 1));
    // The node restarts with an empty peer table.
    let now = cluster.now(3);
    cluster.nodes[3] = GossipStateMachine::new(identity(3), 1, now);
    cluster.down[3] = false;
    cluster.run(Duration::from_secs(70));
    assert_eq!(cluster.alive_counts(), [4; 5]);
}

#[test]
fn only_clock_that_differs_from_majority_has_an_offset() {
    for (skew, expected) in [
        (vec![0, 0, 90_000], vec![0, 0, 90]),
        (vec![-5000, 0, 0, 0], vec![-5, 0, 0, 0]),
        (vec![0, 7000], vec![-7, 7]),
        (vec![3000; 3], vec![0; 3]),
    ] {
        let mut cluster = SimulatedGossipCluster::new(skew.len());
        cluster.skew = skew;
        cluster.join_all();
        cluster.run(Duration::from_secs(30));
        let error = |node: usize| cluster.nodes[node].clock_offset(cluster.now(node)).unwrap();
        let seconds: Vec<i64> = (0..expected.len())
            .map(|node| (error(node) as f64 / 1000.0).round() as i64)
            .collect();
        assert_eq!(seconds, expected);
    }
}

#[test]
fn clock_skew_and_jumps_do_not_affect_liveness() {
    let mut cluster = SimulatedGossipCluster::new(4);
    cluster.skew = vec![0, -86_400_000, 86_400_000, 5000];
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.alive_counts(), [3; 4]);
    cluster.skew = vec![-3_600_000, 3_600_000, 0, 0];
    cluster.run(Duration::from_millis(200));
    assert_eq!(cluster.alive_counts(), [3; 4]);
    assert!(cluster.max_contact_age() <= Duration::from_secs(10));
    let now = cluster.now(0);
    let view = cluster.nodes[0].peer_views(now);
    assert!(
        view.iter()
            .all(|p| matches!(p.last_roundtrip, Some((_, _, 200))) && p.known_since <= now.wall)
    );
}

#[test]
fn unresponsive_address_is_dropped_and_can_be_added_again() {
    let mut cluster = SimulatedGossipCluster::new(2);
    cluster.down[1] = true;
    let now = cluster.now(0);
    cluster.nodes[0].add_host(address(1), now).unwrap();
    assert_eq!(cluster.nodes[0].pending(), [(address(1), 1)]);
    cluster.run(Duration::from_secs(300));
    assert_eq!(cluster.packets_sent, 8);
    let [(_, text)] = &cluster.log[..] else {
        panic!("{:?}", cluster.log)
    };
    assert!(text.starts_with("no response from 10.1.0.2:22682"), "{text}");
    cluster.down[1] = false;
    let now = cluster.now(0);
    cluster.nodes[0].add_host(address(1), now).unwrap();
    cluster.run(Duration::from_millis(300));
    assert_eq!(
        (cluster.alive_counts(), cluster.nodes[0].pending().len()),
        (vec![1, 1], 0)
    );
    cluster.nodes[0].add_host(address(0), now).unwrap();
    assert!(
        cluster.nodes[0].pending().is_empty(),
        "its own address has no effect"
    );
    for bad in ["0.0.0.0:1", "10.0.0.1:0", "224.0.0.1:5"] {
        assert!(
            cluster.nodes[0].add_host(bad.parse().unwrap(), now).is_err(),
            "{bad}"
        );
    }
}

#[test]
fn cluster_reforms_after_all_nodes_were_down() {
    let mut cluster = SimulatedGossipCluster::new(4);
    cluster.down = vec![false, true, true, true];
    for node in 0..4 {
        let now = cluster.now(node);
        (0..3).for_each(|seed| cluster.nodes[node].join(address(seed), now));
    }
    cluster.run(Duration::from_secs(3600));
    assert_eq!(cluster.nodes[0].pending().len(), 2);
    cluster.down = vec![false; 4];
    cluster.run(Duration::from_secs(35));
    assert_eq!(cluster.alive_counts(), [3; 4]);
    assert!(cluster.log.is_empty());
}

#[test]
fn node_that_stays_off_after_a_power_cut_is_reported_and_can_be_removed() {
    let mut cluster = SimulatedGossipCluster::new(2);
    cluster.join_all();
    cluster.run(Duration::from_secs(30));
    let (mut now, name) = (cluster.now(0), identity(1).name);
    let mut survivor = GossipStateMachine::new(identity(0), 1, now);
    survivor.restore(&cluster.nodes[0].saved_peers(), now);
    assert_eq!(survivor.saved_peers(), cluster.nodes[0].saved_peers());
    assert!(survivor.take_status_changes(now).is_empty());
    now.monotonic += LIVENESS_TIMEOUT;
    assert_eq!(
        survivor.take_status_changes(now),
        [(name.clone(), PeerStatusChange::Unreachable)]
    );
    survivor.remove_host(&name, now).unwrap();
    assert!(survivor.saved_peers().nodes.is_empty() && survivor.pending().is_empty());
}

#[test]
fn spoofed_ping_neither_changes_peer_address_nor_gets_peer_list() {
    let mut cluster = SimulatedGossipCluster::new(3);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    let forger: SocketAddr = "10.9.9.9:1".parse().unwrap();
    let now = cluster.now(0);
    let node = &mut cluster.nodes[0];
    let mut impostor = GossipStateMachine::new(identity(1), 1, now);
    impostor.tick(now);
    impostor.add_host(address(0), now).unwrap();
    let ping = impostor.take_output().0.remove(0).bytes;
    node.receive(forger, &ping, now);
    let (pongs, _) = node.take_output();
    assert_eq!(pongs.len(), 1);
    assert!(
        pongs[0].bytes.len() <= ping.len() + 25,
        "no more than was sent, and two times"
    );
    let view = node.peer_views(now);
    let victim = view.iter().find(|p| p.hostname == "n1").unwrap();
    assert_eq!(victim.primary_addr, Some(address(1)));
    assert!(!victim.addresses.contains(&forger));
}

#[test]
fn flood_of_fake_nodes_does_not_evict_real_peers() {
    let mut cluster = SimulatedGossipCluster::new(3);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    let now = cluster.now(0);
    for number in 0..peers::MAX_PEERS + 500 {
        let mut fake = GossipStateMachine::new(identity(number + 1000), 1, now);
        fake.add_host(address(0), now).unwrap();
        let packet = fake.take_output().0.remove(0).bytes;
        cluster.nodes[0].receive(address(number + 1000), &packet, now);
    }
    cluster.nodes[0].take_output();
    assert_eq!(cluster.nodes[0].peer_counts(now).0, peers::MAX_PEERS);
    cluster.run(Duration::from_secs(40));
    assert_eq!(
        cluster.alive_counts()[1..],
        [2, 2],
        "those that do not exist spread only as far as they are told of"
    );
    let view = cluster.nodes[0].peer_views(cluster.now(0));
    let real: Vec<_> = view.iter().filter(|p| p.is_alive).map(|p| p.hostname).collect();
    assert_eq!(real, ["n1", "n2"]);
}

#[test]
fn logs_duplicate_machine_id_and_ignores_other_clusters() {
    let mut cluster = SimulatedGossipCluster::new(2);
    let now = cluster.now(0);
    let twin = GossipNodeIdentity {
        id: identity(0).id,
        ..identity(1)
    };
    cluster.nodes[1] = GossipStateMachine::new(twin, 1, now);
    cluster.join_all();
    cluster.run(Duration::from_secs(3));
    let text = &cluster.log.first().unwrap().1;
    assert!(text.contains("has the same machine ID as this node"), "{text}");
    assert_eq!(cluster.alive_counts(), [0, 0]);
    let other = GossipNodeIdentity {
        cluster: "other\n".into(),
        ..identity(1)
    };
    cluster.nodes[1] = GossipStateMachine::new(other, 1, now);
    cluster.log.clear();
    cluster.join_all();
    cluster.run(Duration::from_secs(3));
    let text = &cluster.log.first().unwrap().1;
    assert!(
        text.contains("belongs to another cluster, \"other\\n\""),
        "{text}"
    );
    assert_eq!(cluster.alive_counts(), [0, 0]);
}

#[test]
fn malformed_packets_are_logged_and_ignored() {
    let mut cluster = SimulatedGossipCluster::new(1);
    let now = cluster.now(0);
    for bytes in [&b""[..], b"hello", &[0x82; 9000]] {
        cluster.nodes[0].receive(address(5), bytes, now);
        let (out, warnings) = cluster.nodes[0].take_output();
        assert_eq!((out.len(), warnings.len()), (0, 1));
        assert!(warnings[0].1.contains("10.1.0.6:22682"), "{warnings:?}");
    }
    assert_eq!(cluster.nodes[0].peer_counts(now), (0, 0));
}
