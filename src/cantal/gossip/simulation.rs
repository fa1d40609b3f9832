//! Tests the gossip protocol on simulated clusters with network latency, packet loss and clock skew.

mod addresses;
mod datagrams;
mod departure;
mod verdicts;

use super::*;

const PORT: u16 = 22682;

fn address(number: usize) -> SocketAddr {
    let [.., high, low] = (number as u32 + 1).to_be_bytes();
    SocketAddr::from(([10, 1, high, low], PORT))
}

fn identity(number: usize) -> Identity {
    Identity {
        id: format!("{:032x}", (number as u128 + 1) << 64).parse().unwrap(),
        cluster: "sim".into(),
        host: format!("n{number}"),
        name: format!("n{number}.example.net"),
        addresses: vec![address(number)],
    }
}

/// A cluster of gossip nodes on a simulated network. All times are milliseconds since the start of the
/// simulation.
struct Cluster {
    nodes: Vec<Gossip>,
    /// The wall clock offset of each node, in milliseconds.
    skew: Vec<i64>,
    down: Vec<bool>,
    /// The packets in transit, each with its delivery time and source address.
    on_the_way: Vec<(u64, SocketAddr, Datagram)>,
    time: u64,
    /// On average, one in this many packets is dropped.
    loses: u64,
    lot: Random,
    /// The argument to `address` that gives each node's current address.
    places: Vec<usize>,
    /// Pairs of nodes that cannot reach each other.
    broken: Vec<(usize, usize)>,
    sent: u64,
    longest: usize,
    log: Vec<Remark>,
}

impl Cluster {
    fn new(size: usize) -> Cluster {
        let start = Now {
            wall: 1_900_000_000_000,
            steady: 5_000_000,
        };
        Cluster {
            nodes: (0..size)
                .map(|n| Gossip::new(identity(n), n as u64 + 7, start))
                .collect(),
            skew: vec![0; size],
            down: vec![false; size],
            on_the_way: Vec::new(),
            time: 0,
            loses: u64::MAX,
            lot: Random::new(5),
            places: (0..size).collect(),
            broken: Vec::new(),
            sent: 0,
            longest: 0,
            log: Vec::new(),
        }
    }

    fn now(&self, node: usize) -> Now {
        Now {
            wall: (1_900_000_000_000 + self.time).saturating_add_signed(self.skew[node]),
            steady: 5_000_000 + self.time,
        }
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 100 {
            self.time += 100;
            let (now, later) = std::mem::take(&mut self.on_the_way)
                .into_iter()
                .partition(|(at, _, _)| *at <= self.time);
            self.on_the_way = later;
            let arrived: Vec<(u64, SocketAddr, Datagram)> = now;
            for (_, from, datagram) in arrived {
                let to = (0..self.nodes.len()).find(|n| address(self.places[*n]) == datagram.to);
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
                let (out, remarks) = self.nodes[node].take();
                self.log.extend(remarks);
                for datagram in out {
                    self.sent += 1;
                    self.longest = self.longest.max(datagram.bytes.len());
                    let is_cut = |(a, b): &(usize, usize)| {
                        let ends = (address(node), datagram.to);
                        ends == (address(*a), address(*b)) || ends == (address(*b), address(*a))
                    };
                    if self.lot.between(0, self.loses) != 1 && !self.broken.iter().any(is_cut) {
                        let from = address(self.places[node]);
                        self.on_the_way.push((self.time + 100, from, datagram));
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
    fn alive(&self) -> Vec<usize> {
        let alive = |n: usize| {
            self.nodes[n]
                .view(self.now(n))
                .iter()
                .filter(|p| p.is_alive)
                .count()
        };
        (0..self.nodes.len()).map(alive).collect()
    }

    /// Returns the longest time for which any node has received no direct packet from one of its peers.
    fn oldest_contact(&self) -> u64 {
        let contacts = |n: usize| {
            let now = self.now(n);
            let ages = self.nodes[n]
                .view(now)
                .into_iter()
                .map(move |p| now.wall - p.last_report_direct.unwrap());
            ages.max().unwrap()
        };
        (0..self.nodes.len()).map(contacts).max().unwrap()
    }
}

#[test]
fn a_cluster_forms_after_one_host_was_added_to_each() {
    let mut cluster = Cluster::new(25);
    cluster.loses = 10;
    cluster.join_all();
    cluster.run(40_000);
    assert_eq!(cluster.alive(), [24; 25]);
    let before = cluster.sent;
    for _ in 0..20 {
        cluster.run(1000);
        assert!(cluster.oldest_contact() <= 20_000);
    }
    assert!(cluster.longest <= 1400);
    // Each node pings every peer every 8 s, and each ping gets a pong.
    let per_node_and_second = (cluster.sent - before) / 20 / 25;
    assert!((5..=8).contains(&per_node_and_second), "{per_node_and_second}");
    assert!(cluster.log.is_empty(), "{:?}", cluster.log);
}

#[test]
fn without_loss_every_machine_is_heard_of_every_ten_seconds() {
    let mut cluster = Cluster::new(5);
    cluster.join_all();
    cluster.run(30_000);
    for _ in 0..600 {
        cluster.run(100);
        assert!(cluster.oldest_contact() <= 10_000, "{}", cluster.oldest_contact());
    }
}

#[test]
fn the_dead_are_seen_within_20_seconds_and_found_again() {
    let mut cluster = Cluster::new(5);
    cluster.join_all();
    cluster.run(20_000);
    cluster.down[3] = true;
    cluster.run(DOUBT + 1000);
    assert_eq!(cluster.alive(), [3, 3, 3, 0, 3]);
    // Relaying a report about the dead node must not make the report look newer.
    cluster.run(1_000_000);
    let now = cluster.now(0);
    let view = cluster.nodes[0].view(now);
    let dead = view.iter().find(|p| p.hostname == "n3").unwrap();
    assert!(now.wall - dead.last_report.unwrap() > 1_000_000);
    assert_eq!(cluster.nodes[0].count(now), (4, 1));
    // The node restarts with an empty peer table.
    let now = cluster.now(3);
    cluster.nodes[3] = Gossip::new(identity(3), 1, now);
    cluster.down[3] = false;
    cluster.run(70_000);
    assert_eq!(cluster.alive(), [4; 5]);
}

#[test]
fn only_the_clock_that_differs_from_most_is_off() {
    for (skew, expected) in [
        (vec![0, 0, 90_000], vec![0, 0, 90]),
        (vec![-5000, 0, 0, 0], vec![-5, 0, 0, 0]),
        (vec![0, 7000], vec![-7, 7]),
        (vec![3000; 3], vec![0; 3]),
    ] {
        let mut cluster = Cluster::new(skew.len());
        cluster.skew = skew;
        cluster.join_all();
        cluster.run(30_000);
        let error = |node: usize| cluster.nodes[node].clock_error(cluster.now(node)).unwrap();
        let seconds: Vec<i64> = (0..expected.len())
            .map(|node| (error(node) as f64 / 1000.0).round() as i64)
            .collect();
        assert_eq!(seconds, expected);
    }
}

#[test]
fn clocks_that_disagree_and_jump_change_nothing() {
    let mut cluster = Cluster::new(4);
    cluster.skew = vec![0, -86_400_000, 86_400_000, 5000];
    cluster.join_all();
    cluster.run(20_000);
    assert_eq!(cluster.alive(), [3; 4]);
    cluster.skew = vec![-3_600_000, 3_600_000, 0, 0];
    cluster.run(200);
    assert_eq!(cluster.alive(), [3; 4]);
    assert!(cluster.oldest_contact() <= 10_000);
    let now = cluster.now(0);
    let view = cluster.nodes[0].view(now);
    assert!(view
        .iter()
        .all(|p| p.roundtrip == Some(200) && p.known_since <= now.wall));
}

#[test]
fn a_host_that_does_not_answer_is_given_up_and_can_be_added_again() {
    let mut cluster = Cluster::new(2);
    cluster.down[1] = true;
    let now = cluster.now(0);
    cluster.nodes[0].add_host(address(1), now).unwrap();
    assert_eq!(cluster.nodes[0].pending(), [(address(1), 1)]);
    cluster.run(300_000);
    assert_eq!(cluster.sent, 8);
    let [(_, text)] = &cluster.log[..] else {
        panic!("{:?}", cluster.log)
    };
    assert!(text.starts_with("no response from 10.1.0.2:22682"), "{text}");
    cluster.down[1] = false;
    let now = cluster.now(0);
    cluster.nodes[0].add_host(address(1), now).unwrap();
    cluster.run(300);
    assert_eq!(
        (cluster.alive(), cluster.nodes[0].pending().len()),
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
fn a_cluster_comes_back_after_all_machines_were_off() {
    let mut cluster = Cluster::new(4);
    cluster.down = vec![false, true, true, true];
    for node in 0..4 {
        let now = cluster.now(node);
        (0..3).for_each(|seed| cluster.nodes[node].join(address(seed), now));
    }
    cluster.run(3_600_000);
    assert_eq!(cluster.nodes[0].pending().len(), 2);
    cluster.down = vec![false; 4];
    cluster.run(35_000);
    assert_eq!(cluster.alive(), [3; 4]);
    assert!(cluster.log.is_empty());
}

#[test]
fn forged_packets_move_nobody_and_get_no_list() {
    let mut cluster = Cluster::new(3);
    cluster.join_all();
    cluster.run(20_000);
    let forger: SocketAddr = "10.9.9.9:1".parse().unwrap();
    let now = cluster.now(0);
    let node = &mut cluster.nodes[0];
    let mut me = Gossip::new(identity(1), 1, now);
    me.tick(now);
    me.add_host(address(0), now).unwrap();
    let question = me.take().0.remove(0).bytes;
    node.receive(forger, &question, now);
    let (answers, _) = node.take();
    assert_eq!(answers.len(), 1);
    assert!(
        answers[0].bytes.len() <= question.len() + 25,
        "no more than was sent, and two times"
    );
    let view = node.view(now);
    let victim = view.iter().find(|p| p.hostname == "n1").unwrap();
    assert_eq!(victim.primary_addr, Some(address(1)));
    assert!(!victim.addresses.contains(&forger));
}

#[test]
fn a_flood_of_invented_machines_leaves_the_real_ones() {
    let mut cluster = Cluster::new(3);
    cluster.join_all();
    cluster.run(20_000);
    let now = cluster.now(0);
    for number in 0..peers::MAX_PEERS + 500 {
        let mut invented = Gossip::new(identity(number + 1000), 1, now);
        invented.add_host(address(0), now).unwrap();
        let packet = invented.take().0.remove(0).bytes;
        cluster.nodes[0].receive(address(number + 1000), &packet, now);
    }
    cluster.nodes[0].take();
    assert_eq!(cluster.nodes[0].count(now).0, peers::MAX_PEERS);
    cluster.run(40_000);
    assert_eq!(
        cluster.alive()[1..],
        [2, 2],
        "those that do not exist spread only as far as they are told of"
    );
    let view = cluster.nodes[0].view(cluster.now(0));
    let real: Vec<_> = view.iter().filter(|p| p.is_alive).map(|p| p.hostname).collect();
    assert_eq!(real, ["n1", "n2"]);
}

#[test]
fn one_machine_id_for_two_machines_is_remarked_and_other_clusters_are_ignored() {
    let mut cluster = Cluster::new(2);
    let now = cluster.now(0);
    let twin = Identity {
        id: identity(0).id,
        ..identity(1)
    };
    cluster.nodes[1] = Gossip::new(twin, 1, now);
    cluster.join_all();
    cluster.run(3000);
    let text = &cluster.log.first().unwrap().1;
    assert!(text.contains("has the same machine ID as this node"), "{text}");
    assert_eq!(cluster.alive(), [0, 0]);
    let other = Identity {
        cluster: "other\n".into(),
        ..identity(1)
    };
    cluster.nodes[1] = Gossip::new(other, 1, now);
    cluster.log.clear();
    cluster.join_all();
    cluster.run(3000);
    let text = &cluster.log.first().unwrap().1;
    assert!(
        text.contains("belongs to another cluster, \"other\\n\""),
        "{text}"
    );
    assert_eq!(cluster.alive(), [0, 0]);
}

#[test]
fn nonsense_is_remarked_and_changes_nothing() {
    let mut cluster = Cluster::new(1);
    let now = cluster.now(0);
    for bytes in [&b""[..], b"hello", &[0x82; 9000]] {
        cluster.nodes[0].receive(address(5), bytes, now);
        let (out, remarks) = cluster.nodes[0].take();
        assert_eq!((out.len(), remarks.len()), (0, 1));
        assert!(remarks[0].1.contains("10.1.0.6:22682"), "{remarks:?}");
    }
    assert_eq!(cluster.nodes[0].count(now), (0, 0));
}
