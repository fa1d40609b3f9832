//! Checks that an acknowledged schedule survives crashes, partitions, failed fetches and clock jumps.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::SimulatedElectionCluster;

const DAY_MILLIS: u64 = 86_400_000;

/// Checks the leader's schedule for the `acknowledged` keys, and adds its keys once a quorum has stored it.
fn observe(cluster: &SimulatedElectionCluster, acknowledged: &mut BTreeSet<String>) {
    for leader in cluster.leaders() {
        let exchange = &cluster.nodes[leader].exchange;
        let Some(schedule) = exchange.stable() else {
            continue;
        };
        let keys = BTreeSet::from_iter(schedule.data().keys().cloned());
        let lost = Vec::from_iter(acknowledged.difference(&keys));
        assert!(lost.is_empty(), "{}\nlost {lost:?}", cluster.log.join("\n"));
        if exchange.is_committed(schedule.stamp(), Some(schedule.stamp())) {
            *acknowledged = keys;
        }
    }
}

fn inject_fault(cluster: &mut SimulatedElectionCluster) {
    let node = cluster.random.between(0, cluster.nodes.len() as u64) as usize;
    let leader = cluster.leaders().first().copied().unwrap_or(node);
    match cluster.random.between(0, 9) {
        0 => cluster.restart(leader),
        1 => cluster.crash(node),
        2 => cluster.nodes[leader].partition = 1,
        3 => cluster.nodes[node].partition ^= 1,
        4 => cluster.nodes[leader].wall_clock_offset_millis = cluster.random.between(0, DAY_MILLIS),
        5 | 6 => cluster.nodes[node].can_fetch = false,
        _ => repair(cluster),
    }
}

fn repair(cluster: &mut SimulatedElectionCluster) {
    for n in 0..cluster.nodes.len() {
        (cluster.nodes[n].partition, cluster.nodes[n].can_fetch) = (0, true);
        if !cluster.nodes[n].up {
            cluster.restart(n);
        }
    }
}

#[test]
fn acknowledged_schedules_are_never_lost() {
    let first_seed: u64 = std::env::var("SEED").map_or(0, |seed| seed.parse().unwrap());
    let mut total = 0;
    for run in 0..40 {
        let mut cluster =
            SimulatedElectionCluster::new([3, 5][run % 2], first_seed.wrapping_add(run as u64), false, false);
        (cluster.merged_parents, cluster.network.loss) = (1, 20);
        let mut acknowledged = BTreeSet::new();
        for _ in 0..40 {
            inject_fault(&mut cluster);
            for leader in cluster.leaders() {
                if cluster.nodes[leader].exchange.stable().is_some() {
                    cluster.run_scheduler(leader);
                }
            }
            for _ in 0..cluster.random.between(1, 25) {
                cluster.run(Duration::from_millis(300));
                observe(&cluster, &mut acknowledged);
            }
        }
        repair(&mut cluster);
        let end = cluster.now + Duration::from_secs(120);
        assert!(
            cluster.run_until(end, SimulatedElectionCluster::has_replicated_schedule),
            "{}",
            cluster.log.join("\n")
        );
        observe(&cluster, &mut acknowledged);
        total += acknowledged.len();
    }
    assert!(total > 400, "only {total} schedules were acknowledged");
}
