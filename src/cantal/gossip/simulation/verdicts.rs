//! Tests that the failure detector does not declare live nodes dead.

use super::*;

/// Returns the status changes that all nodes have observed, as `(observer, peer host name, change)`.
fn told(cluster: &mut Cluster) -> Vec<(usize, String, Change)> {
    let mut all = Vec::new();
    for node in 0..cluster.nodes.len() {
        let now = cluster.now(node);
        let changes = cluster.nodes[node].changes(now);
        let name = |name: String| name.split('.').next().unwrap().to_string();
        all.extend(changes.into_iter().map(|(of, change)| (node, name(of), change)));
    }
    all
}

/// Neither a single broken link nor the loss of a third of all packets may cause a node to be declared dead.
#[test]
fn who_is_heard_by_others_is_not_dead() {
    let mut cluster = Cluster::new(10);
    cluster.join_all();
    cluster.run(30_000);
    assert_eq!(told(&mut cluster).len(), 90);
    cluster.broken = vec![(1, 2)];
    cluster.loses = 3;
    let mut all = Vec::new();
    for _ in 0..150 {
        cluster.run(2000);
        all.extend(told(&mut cluster));
    }
    all.sort_by_key(|(node, ..)| *node);
    let cut = |node, name: &str| (node, name.to_string(), Change::Cut);
    assert_eq!(all, [cut(1, "n2"), cut(2, "n1")]);
    cluster.loses = u64::MAX;
    cluster.down[2] = true;
    cluster.run(32_000);
    let mut all = told(&mut cluster);
    all.retain(|(node, ..)| *node != 2);
    assert_eq!(all.len(), 9, "{all:?}");
    assert!(all
        .iter()
        .all(|(_, name, change)| name == "n2" && *change == Change::Silent));
}

/// A peer's address changes only once the old address has timed out, so that a spoofed packet cannot redirect
/// a responsive peer.
#[test]
fn a_machine_with_a_new_address_is_found_there() {
    let mut cluster = Cluster::new(4);
    cluster.join_all();
    cluster.run(20_000);
    cluster.places[3] = 9;
    cluster.nodes[3].set_addresses(vec![address(9)]);
    cluster.run(30_000);
    assert_eq!(cluster.alive(), [3; 4]);
    let now = cluster.now(0);
    let view = cluster.nodes[0].view(now);
    assert_eq!((view[2].hostname, view[2].primary_addr), ("n3", Some(address(9))));
    assert_eq!(view[2].addresses, [address(9)]);
}

#[test]
fn a_dead_machine_is_forgotten_after_two_days_and_can_be_added_again() {
    let mut cluster = Cluster::new(2);
    cluster.join_all();
    cluster.run(20_000);
    cluster.down[1] = true;
    let mut now = cluster.now(0);
    let node = &mut cluster.nodes[0];
    let pass = |node: &mut Gossip, now: &mut Now, hours: u64| {
        for _ in 0..hours * 600 {
            now.steady += 6000;
            now.wall += 6000;
            node.tick(*now);
        }
    };
    pass(node, &mut now, 47);
    assert_eq!(node.count(now), (1, 1));
    pass(node, &mut now, 2);
    assert_eq!(node.count(now), (0, 0));
    node.take();
    node.add_host(address(1), now).unwrap();
    assert_eq!(node.take().0[0].to, address(1));
}
