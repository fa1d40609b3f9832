//! Measures the failover time after the leader crashes: the time until the cluster has a new leader, and the
//! time until it has that leader's schedule. All times are in milliseconds.

use super::cluster::{SimulatedElectionCluster, SimulatedNetworkConditions};

/// Crashes the leader in `tries` clusters. Returns two sorted lists: the times until all remaining nodes
/// follow a new leader, and the times until they have that leader's schedule.
fn failovers(count: usize, tries: u64, network: SimulatedNetworkConditions) -> [Vec<u64>; 2] {
    let (mut elected, mut scheduled) = (Vec::new(), Vec::new());
    for seed in 0..tries {
        let mut cluster = SimulatedElectionCluster::new(count, seed, false, false);
        cluster.network = network;
        assert!(
            cluster.run_until(60_000, SimulatedElectionCluster::has_replicated_schedule),
            "seed {seed}: no schedule"
        );
        cluster.run(1000 + seed * 37 % 400);
        cluster.run_until(cluster.now + 10_000, |c| c.agreed_leader().is_some());
        let died = cluster.now;
        cluster.crash(cluster.agreed_leader().unwrap());
        cluster.run_until(died + 60_000, |c| c.agreed_leader().is_some());
        elected.push(cluster.now - died);
        cluster.run_until(died + 60_000, SimulatedElectionCluster::has_replicated_schedule);
        scheduled.push(cluster.now - died);
    }
    elected.sort_unstable();
    scheduled.sort_unstable();
    [elected, scheduled]
}

/// A local network without packet loss.
const GOOD_NETWORK: SimulatedNetworkConditions = SimulatedNetworkConditions {
    loss: 0,
    duplication: 0,
    delay: (1, 3),
};
/// A network with 5% packet loss and up to 60 ms of latency.
const BAD_NETWORK: SimulatedNetworkConditions = SimulatedNetworkConditions {
    loss: 50,
    duplication: 10,
    delay: (5, 60),
};

fn median_and_worst(times: &[u64]) -> (u64, u64) {
    (times[times.len() / 2], times[times.len() - 1])
}

#[test]
fn three_nodes_elect_in_two_seconds_and_replicate_schedule_in_five() {
    for (name, network) in [("good", GOOD_NETWORK), ("bad", BAD_NETWORK)] {
        let [elected, scheduled] = failovers(3, 50, network).map(|times| median_and_worst(&times));
        assert!(
            elected.0 < 2000 && elected.1 < 4000,
            "{name}: new leader after {elected:?} ms"
        );
        assert!(
            scheduled.0 < 5000,
            "{name}: its schedule everywhere after {scheduled:?} ms"
        );
    }
}

#[test]
fn five_hundred_nodes_fail_over_equally_fast() {
    let [elected, scheduled] = failovers(500, 1, GOOD_NETWORK);
    assert!(
        elected[0] < 2000 && scheduled[0] < 5000,
        "{elected:?} {scheduled:?}"
    );
}

/// Returns the number of leader changes in one simulated day without any node failure.
fn leader_changes_per_day(loss: u64) -> u64 {
    let mut cluster = SimulatedElectionCluster::new(3, 1, false, false);
    cluster.network = SimulatedNetworkConditions { loss, ..BAD_NETWORK };
    cluster.run(10_000);
    let epoch = cluster.nodes[0].election.epoch;
    for _ in 0..24 {
        cluster.run(3_600_000);
        cluster.log.clear();
    }
    cluster.nodes[0].election.epoch - epoch
}

/// Prints the measurements on which the `timing` constants are based. Run it with `cargo test --release
/// timing_table -- --ignored --nocapture`.
#[test]
#[ignore = "prints a table"]
fn timing_table() {
    println!("machines network   new leader: median, worst   its schedule everywhere: median, worst");
    for (count, tries, name, network) in [
        (3, 1000, "good", GOOD_NETWORK),
        (3, 1000, "bad", BAD_NETWORK),
        (50, 100, "good", GOOD_NETWORK),
        (50, 100, "bad", BAD_NETWORK),
        (500, 5, "good", GOOD_NETWORK),
    ] {
        let [elected, scheduled] = failovers(count, tries, network).map(|times| median_and_worst(&times));
        println!("{count:>8} {name:<7} {elected:>20?} {scheduled:>30?}");
    }
    let losses = [50, 100, 200, 300];
    let changes = losses.map(leader_changes_per_day);
    println!("changes of the leader a day when {losses:?} of 1000 packets are lost: {changes:?}");
}
