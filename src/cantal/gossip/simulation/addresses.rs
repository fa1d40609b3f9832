//! Tests which address the cluster uses for a node that has both a public and a private address. The tests
//! cover network outages, restarts and clusters that span several sites.

use super::*;

struct DualHomedCluster {
    nodes: Vec<GossipStateMachine>,
    /// The site of each node. Private addresses are reachable only within a site.
    sites: Vec<u8>,
    /// The node whose private link is down.
    disconnected: Option<usize>,
    elapsed_ms: u64,
    public_packets: usize,
}

fn public(node: usize) -> SocketAddr {
    SocketAddr::from(([203, 0, 113, node as u8 + 1], PORT))
}

fn private(node: usize) -> SocketAddr {
    address(node)
}

impl DualHomedCluster {
    fn new(sites: &[u8]) -> DualHomedCluster {
        let mut cluster = DualHomedCluster {
            nodes: Vec::new(),
            sites: sites.to_vec(),
            disconnected: None,
            elapsed_ms: 0,
            public_packets: 0,
        };
        cluster.nodes = (0..sites.len()).map(|node| cluster.boot(node, &[])).collect();
        cluster
    }

    fn now(&self) -> ClockReading {
        ClockReading {
            wall: UnixTime::from_millis(1_900_000_000_000 + self.elapsed_ms),
            monotonic: MonotonicTime::from_millis(5_000_000 + self.elapsed_ms),
        }
    }

    fn boot(&self, node: usize, networks: &[&str]) -> GossipStateMachine {
        let local_identity = GossipNodeIdentity {
            addresses: vec![public(node), private(node)],
            ..identity(node)
        };
        let networks = networks.iter().map(|text| text.parse().unwrap()).collect();
        GossipStateMachine::new(local_identity, node as u64 + 7, self.now()).with_networks(networks)
    }

    fn restart(&mut self, node: usize, networks: &[&str]) {
        let json = serde_json::to_string(&self.nodes[node].saved_peers()).unwrap();
        let mut restarted = self.boot(node, networks);
        restarted.restore(&serde_json::from_str(&json).unwrap(), self.now());
        self.nodes[node] = restarted;
    }

    fn join(&mut self, node: usize, address: SocketAddr) {
        let now = self.now();
        self.nodes[node].join(address, now);
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.elapsed_ms += 250;
            let now = self.now();
            for sender in 0..self.nodes.len() {
                self.nodes[sender].tick(now);
                for datagram in self.nodes[sender].take_output().0 {
                    self.deliver(sender, &datagram);
                }
            }
        }
    }

    fn deliver(&mut self, sender: usize, datagram: &GossipDatagram) {
        let now = self.now();
        for receiver in 0..self.nodes.len() {
            let has_private_route = self.sites[sender] == self.sites[receiver]
                && ![Some(sender), Some(receiver)].contains(&self.disconnected);
            if datagram.to == public(receiver) {
                self.public_packets += 1;
                self.nodes[receiver].receive(public(sender), &datagram.bytes, now);
            } else if datagram.to == private(receiver) && has_private_route {
                self.nodes[receiver].receive(private(sender), &datagram.bytes, now);
            }
        }
    }

    /// Returns the addresses at which `node` reaches its live peers.
    fn routes(&self, node: usize) -> Vec<SocketAddr> {
        let peers = self.nodes[node].peer_views(self.now());
        let up = peers.iter().filter(|peer| peer.is_alive);
        up.filter_map(|peer| peer.primary_addr).collect()
    }
}

#[test]
fn an_outage_of_the_private_link_sends_nothing_to_public_addresses() {
    let mut cluster = DualHomedCluster::new(&[0; 4]);
    cluster.join(1, private(0));
    cluster.join(2, private(0));
    cluster.run(30);
    cluster.disconnected = Some(1);
    cluster.run(60);
    // Node 3 has never reached node 1, and learns both of its addresses from node 0.
    cluster.join(3, private(0));
    cluster.run(120);
    (0..4).for_each(|node| cluster.restart(node, &[]));
    cluster.run(120);
    assert_eq!(cluster.routes(1), []);
    cluster.disconnected = None;
    cluster.run(90);
    assert_eq!(cluster.routes(1), [0, 2, 3].map(private));
    assert_eq!(cluster.public_packets, 0);
}

#[test]
fn a_pinned_peer_is_ignored_at_its_public_address_until_it_is_removed() {
    let mut cluster = DualHomedCluster::new(&[0; 2]);
    cluster.join(1, private(0));
    cluster.run(30);
    cluster.disconnected = Some(1);
    // Node 1 tries every address of a peer, including public ones.
    cluster.restart(1, &["0.0.0.0/0"]);
    cluster.join(1, public(0));
    cluster.restart(0, &[]);
    cluster.run(120);
    assert!(cluster.public_packets > 0);
    assert_eq!((cluster.routes(0), cluster.routes(1)), (vec![], vec![]));
    let now = cluster.now();
    cluster.nodes[0].remove_peer(&identity(1).id, now);
    cluster.run(60);
    assert_eq!(cluster.routes(0), [public(1)]);
}

#[test]
fn sites_use_public_addresses_between_them_and_private_ones_within() {
    let mut cluster = DualHomedCluster::new(&[0, 0, 1, 1]);
    cluster.join(1, private(0));
    cluster.join(3, private(2));
    cluster.run(30);
    cluster.join(2, public(0));
    for _ in 0..2 {
        cluster.run(120);
        assert_eq!(cluster.routes(1), [private(0), public(2), public(3)]);
        assert_eq!(cluster.routes(3), [public(0), public(1), private(2)]);
        (0..4).for_each(|node| cluster.restart(node, &[]));
    }
}

#[test]
fn a_node_that_had_moved_to_the_public_network_returns_after_an_upgrade() {
    let mut cluster = DualHomedCluster::new(&[0; 3]);
    // The saved addresses place node 1 on the public network.
    // Nodes 1 and 2 have no `--join` option for each other.
    let saved = [
        [public(1), private(2)],
        [public(0), public(2)],
        [private(0), public(1)],
    ];
    for (node, addresses) in saved.into_iter().enumerate() {
        let json = serde_json::json!({ "ip_addresses": addresses });
        let now = cluster.now();
        cluster.nodes[node].restore(&serde_json::from_value(json).unwrap(), now);
    }
    cluster.run(5);
    assert_eq!(cluster.routes(1), [0, 2].map(public));
    cluster.join(1, private(0));
    cluster.run(150);
    cluster.public_packets = 0;
    cluster.run(120);
    assert_eq!(cluster.routes(1), [0, 2].map(private));
    assert_eq!(cluster.routes(2), [0, 1].map(private));
    assert_eq!(cluster.public_packets, 0);
}

#[test]
fn a_configured_network_excludes_all_other_addresses() {
    let mut cluster = DualHomedCluster::new(&[0; 3]);
    cluster.join(1, public(0));
    cluster.join(2, public(0));
    cluster.run(30);
    (0..3).for_each(|node| cluster.restart(node, &["10.1.0.0/16"]));
    cluster.public_packets = 0;
    cluster.join(1, private(0));
    cluster.join(2, private(0));
    cluster.run(30);
    assert_eq!(cluster.routes(2), [0, 1].map(private));
    assert_eq!(cluster.nodes[0].identity().addresses, [private(0)]);
    let now = cluster.now();
    let error = cluster.nodes[0].add_host(public(1), now).unwrap_err();
    assert!(
        error.contains("outside the cluster network 10.1.0.0/16"),
        "{error}"
    );
    cluster.disconnected = Some(1);
    cluster.run(120);
    assert_eq!(cluster.public_packets, 0);
    cluster.nodes[1] = cluster.boot(1, &[]);
    cluster.join(1, public(0));
    cluster.run(60);
    assert_eq!((cluster.routes(0), cluster.routes(1)), (vec![private(2)], vec![]));
}
