//! Tests nodes that leave the cluster and nodes that an operator removes.

use super::*;

/// Returns the peer status changes that `node` has observed since the last call.
fn changes(cluster: &mut SimulatedGossipCluster, node: usize) -> Vec<(String, PeerStatusChange)> {
    let now = cluster.now(node);
    cluster.nodes[node].take_status_changes(now)
}

fn known_hostnames(cluster: &SimulatedGossipCluster, node: usize) -> Vec<&str> {
    let view = cluster.nodes[node].peer_views(cluster.now(node));
    view.iter().map(|peer| peer.hostname).collect()
}

/// Announces the departure of `node` and stops it, as the agent does on SIGTERM.
fn leave(cluster: &mut SimulatedGossipCluster, node: usize) {
    let now = cluster.now(node);
    cluster.nodes[node].leave(now);
    cluster.run(Duration::from_millis(100));
    cluster.down[node] = true;
    cluster.run(Duration::from_millis(200));
}

#[test]
fn departed_node_is_neither_alive_nor_stale_and_is_rediscovered() {
    let mut cluster = SimulatedGossipCluster::new(5);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    assert_eq!(changes(&mut cluster, 0).len(), 4);
    leave(&mut cluster, 3);
    assert_eq!(cluster.alive_counts(), [3, 3, 3, 4, 3]);
    assert_eq!(
        changes(&mut cluster, 0),
        [("n3.example.net".to_string(), PeerStatusChange::Left)]
    );
    let before = cluster.nodes[0].peer_views(cluster.now(0))[2].probes_sent;
    cluster.run(Duration::from_secs(3600));
    let now = cluster.now(0);
    let view = cluster.nodes[0].peer_views(now);
    assert_eq!((view[2].hostname, view[2].has_left), ("n3", true));
    let probes = view[2].probes_sent - before;
    assert!((5..=20).contains(&probes), "{probes} in an hour");
    assert_eq!(cluster.nodes[0].peer_counts(now), (4, 0), "it is not stale");
    assert_eq!(changes(&mut cluster, 0), []);
    // The node repeatedly restarts with an empty peer table and leaves again.
    for away in [1, 60].map(Duration::from_secs) {
        let now = cluster.now(3);
        cluster.nodes[3] = GossipStateMachine::new(identity(3), 1, now);
        cluster.down[3] = false;
        cluster.run(Duration::from_secs(600));
        assert_eq!(cluster.alive_counts(), [4; 5]);
        leave(&mut cluster, 3);
        cluster.run(away);
    }
    let now = cluster.now(3);
    cluster.nodes[3] = GossipStateMachine::new(identity(3), 1, now);
    cluster.down[3] = false;
    cluster.run(Duration::from_secs(70));
    assert_eq!(cluster.alive_counts(), [4; 5], "it was away for a minute");
}

#[test]
fn removed_node_returns_only_by_sending_a_packet() {
    let mut cluster = SimulatedGossipCluster::new(5);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    let remove = |cluster: &mut SimulatedGossipCluster, host: &str| {
        let now = cluster.now(0);
        cluster.nodes[0].remove_host(host, now)
    };
    let error = remove(&mut cluster, "n3").unwrap_err();
    assert!(error.contains("is alive"), "{error}");
    assert!(remove(&mut cluster, "n9").unwrap_err().contains("no node has"));
    cluster.down[3] = true;
    // Node 4 does not receive the removal announcement, and keeps listing the removed peer in its packets.
    cluster.broken_links = vec![(0, 4)];
    cluster.run(Duration::from_secs(30));
    changes(&mut cluster, 1);
    assert_eq!(remove(&mut cluster, "10.1.0.4:22682").unwrap(), "n3.example.net");
    cluster.run(Duration::from_secs(60));
    assert_eq!(known_hostnames(&cluster, 0), ["n1", "n2", "n4"]);
    assert_eq!(known_hostnames(&cluster, 1), ["n0", "n2", "n4"]);
    assert_eq!(known_hostnames(&cluster, 4), ["n0", "n1", "n2", "n3"]);
    assert_eq!(
        changes(&mut cluster, 1),
        [("n3.example.net".to_string(), PeerStatusChange::Removed)]
    );
    cluster.broken_links.clear();
    cluster.run(Duration::from_secs(600));
    assert_eq!(known_hostnames(&cluster, 0), ["n1", "n2", "n4"]);
    cluster.down[3] = false;
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.alive_counts(), [4; 5]);
}

#[test]
fn spoofed_departure_from_another_address_is_ignored() {
    let mut cluster = SimulatedGossipCluster::new(3);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    let now = cluster.now(1);
    cluster.nodes[1].leave(now);
    let goodbye = cluster.nodes[1].take_output().0.remove(0).bytes;
    assert_eq!(GossipPacket::decode(&goodbye).unwrap().departed, [identity(1).id]);
    // A node announces that it is leaving with a packet of type ping.
    let fixture = include_bytes!("../../../../fuzz/corpus/cantal_packet/goodbye");
    let packet = GossipPacket::decode(fixture).unwrap();
    assert_eq!(
        (&packet.departed[..], packet.encode()),
        (&[packet.sender.id][..], fixture.to_vec())
    );
    cluster.nodes[0].receive("10.9.9.9:1".parse().unwrap(), &goodbye, now);
    assert_eq!(cluster.alive_counts()[0], 2);
}
