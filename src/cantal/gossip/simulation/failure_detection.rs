//! Tests that the failure detector does not declare live nodes dead.

use super::*;

/// Returns the status changes that all nodes have observed, as `(observer, peer host name, change)`.
fn all_status_changes(cluster: &mut SimulatedGossipCluster) -> Vec<(usize, String, PeerStatusChange)> {
    let mut all = Vec::new();
    for node in 0..cluster.nodes.len() {
        let now = cluster.now(node);
        let changes = cluster.nodes[node].take_status_changes(now);
        let name = |name: String| name.split('.').next().unwrap().to_string();
        all.extend(
            changes
                .into_iter()
                .map(|(peer, change)| (node, name(peer), change)),
        );
    }
    all
}

/// Neither a single broken link nor the loss of a third of all packets may cause a node to be declared dead.
#[test]
fn peer_reachable_by_other_nodes_is_not_declared_dead() {
    let mut cluster = SimulatedGossipCluster::new(10);
    cluster.join_all();
    cluster.run(Duration::from_secs(30));
    assert_eq!(all_status_changes(&mut cluster).len(), 90);
    cluster.broken_links = vec![(1, 2)];
    cluster.drop_one_in = 3;
    let mut all = Vec::new();
    for _ in 0..150 {
        cluster.run(Duration::from_secs(2));
        all.extend(all_status_changes(&mut cluster));
    }
    all.sort_by_key(|(node, ..)| *node);
    let cut = |node, name: &str| (node, name.to_string(), PeerStatusChange::Partitioned);
    assert_eq!(all, [cut(1, "n2"), cut(2, "n1")]);
    cluster.drop_one_in = u64::MAX;
    cluster.down[2] = true;
    cluster.run(Duration::from_secs(32));
    let mut all = all_status_changes(&mut cluster);
    all.retain(|(node, ..)| *node != 2);
    assert_eq!(all.len(), 9, "{all:?}");
    assert!(
        all.iter()
            .all(|(_, name, change)| name == "n2" && *change == PeerStatusChange::Unreachable)
    );
}

/// A node switches to a peer's new address only after the old address has stopped responding. A spoofed
/// packet therefore cannot redirect the traffic for a responsive peer.
#[test]
fn node_is_found_at_its_new_address() {
    let mut cluster = SimulatedGossipCluster::new(4);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    cluster.address_indexes[3] = 9;
    cluster.nodes[3].set_addresses(vec![address(9)]);
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.alive_counts(), [3; 4]);
    let now = cluster.now(0);
    let view = cluster.nodes[0].peer_views(now);
    assert_eq!((view[2].hostname, view[2].primary_addr), ("n3", Some(address(9))));
    assert_eq!(*view[2].addresses, [address(9)]);
}

#[test]
fn dead_node_expires_after_two_days_and_can_be_added_again() {
    let mut cluster = SimulatedGossipCluster::new(2);
    cluster.join_all();
    cluster.run(Duration::from_secs(20));
    cluster.down[1] = true;
    let mut now = cluster.now(0);
    let node = &mut cluster.nodes[0];
    let advance = |node: &mut GossipStateMachine, now: &mut ClockReading, hours: u64| {
        for _ in 0..hours * 600 {
            now.monotonic += Duration::from_secs(6);
            now.wall += Duration::from_secs(6);
            node.tick(*now);
        }
    };
    advance(node, &mut now, 47);
    assert_eq!(node.peer_counts(now), (1, 1));
    advance(node, &mut now, 2);
    assert_eq!(node.peer_counts(now), (0, 0));
    node.take_output();
    node.add_host(address(1), now).unwrap();
    assert_eq!(node.take_output().0[0].to, address(1));
}
