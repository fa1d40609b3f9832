//! Measures the failover time after the leader crashes: the time until the cluster has a new leader, and the
//! time until it has that leader's schedule.

use std::time::Duration;

use sys::time::MonotonicTime;

use super::cluster::{SimulatedElectionCluster, SimulatedNetworkConditions};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Crashes the leader in `tries` clusters. Returns two sorted lists: the times until all remaining nodes
/// follow a new leader, and the times until they have that leader's schedule.
fn failovers(count: usize, tries: u64, network: SimulatedNetworkConditions) -> [Vec<Duration>; 2] {
    let (mut elected, mut scheduled) = (Vec::new(), Vec::new());
    for seed in 0..tries {
        let mut cluster = SimulatedElectionCluster::new(count, seed, false, false);
        cluster.network = network;
        assert!(
            cluster.run_until(
                MonotonicTime::ZERO + ms(60_000),
                SimulatedElectionCluster::has_replicated_schedule
            ),
            "seed {seed}: no schedule"
        );
        cluster.run(ms(1000 + seed * 37 % 400));
        cluster.run_until(cluster.now + ms(10_000), |c| c.agreed_leader().is_some());
        let died = cluster.now;
        cluster.crash(cluster.agreed_leader().unwrap());
        cluster.run_until(died + ms(60_000), |c| c.agreed_leader().is_some());
        elected.push(cluster.now.duration_since(died));
        cluster.run_until(
            died + ms(60_000),
            SimulatedElectionCluster::has_replicated_schedule,
        );
        scheduled.push(cluster.now.duration_since(died));
    }
    elected.sort_unstable();
    scheduled.sort_unstable();
    [elected, scheduled]
}

/// A local network without packet loss.
const GOOD_NETWORK: SimulatedNetworkConditions = SimulatedNetworkConditions {
    loss: 0,
    duplication: 0,
    delay: (ms(1), ms(3)),
};
/// A network with 5% packet loss and up to 60 ms of latency.
const BAD_NETWORK: SimulatedNetworkConditions = SimulatedNetworkConditions {
    loss: 50,
    duplication: 10,
    delay: (ms(5), ms(60)),
};

fn median_and_worst(times: &[Duration]) -> (Duration, Duration) {
    (times[times.len() / 2], times[times.len() - 1])
}

#[test]
fn three_nodes_elect_in_two_seconds_and_replicate_schedule_in_five() {
    for (name, network) in [("good", GOOD_NETWORK), ("bad", BAD_NETWORK)] {
        let [elected, scheduled] = failovers(3, 50, network).map(|times| median_and_worst(&times));
        assert!(
            elected.0 < ms(2000) && elected.1 < ms(4000),
            "{name}: new leader after {elected:?}"
        );
        assert!(
            scheduled.0 < ms(5000),
            "{name}: its schedule everywhere after {scheduled:?}"
        );
    }
}

#[test]
fn five_hundred_nodes_fail_over_equally_fast() {
    let [elected, scheduled] = failovers(500, 1, GOOD_NETWORK);
    assert!(
        elected[0] < ms(2000) && scheduled[0] < ms(5000),
        "{elected:?} {scheduled:?}"
    );
}

/// Returns the number of leader changes in one simulated day without any node failure.
fn leader_changes_per_day(loss: u64) -> u64 {
    let mut cluster = SimulatedElectionCluster::new(3, 1, false, false);
    cluster.network = SimulatedNetworkConditions { loss, ..BAD_NETWORK };
    cluster.run(Duration::from_secs(10));
    let epoch = cluster.nodes[0].election.epoch;
    for _ in 0..24 {
        cluster.run(Duration::from_secs(3600));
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
        let [elected, scheduled] =
            failovers(count, tries, network).map(|times| format!("{:?}", median_and_worst(&times)));
        println!("{count:>8} {name:<7} {elected:>20} {scheduled:>30}");
    }
    let losses = [50, 100, 200, 300];
    let changes = losses.map(leader_changes_per_day);
    println!("changes of the leader a day when {losses:?} of 1000 packets are lost: {changes:?}");
}
