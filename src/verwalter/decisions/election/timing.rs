//! The timing constants of the leader election.
//!
//! The values were chosen by simulation. The table shows the median and the worst time from a leader's crash
//! until all other nodes follow a new leader, in milliseconds, over 1,000 runs with three nodes. The bad
//! network has 5% packet loss and up to 60 ms of latency.
//!
//! | Heartbeat, step-down timeout, election timeout | Good network | Bad network | Notes |
//! |---|---|---|---|
//! | 250, 800, 900–1300 | 891, 1923 | 1140, 2913 | sends 1.6 times as many packets; a busy leader that stalls for a second is deposed |
//! | **400, 1300, 1400–2000** | 1405, 2073 | 1637, 4040 | tolerates a one-second stall |
//! | 500, 1600, 1700–2500 | 1654, 2611 | 1940, 3784 | leaves little margin in the two-second failover target |
//!
//! `cargo test --release timing_table -- --ignored --nocapture` prints the figures for the current constants.

use std::time::Duration;

use cluster::SeededRng;
use sys::time::millis;

/// Interval between two pings of the leader.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// A leader steps down after this long without replies from a quorum. This tolerates three lost pings.
pub const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(1300);
/// Time after a leader's ping, or after startup, during which a node votes for no other candidate. It exceeds
/// `STEP_DOWN_TIMEOUT`, so that the old leader steps down before a new leader is elected.
pub const VOTE_LOCK: Duration = Duration::from_millis(1400);
/// Range of the random time after which a follower that receives no pings starts an election. The lower bound
/// is `VOTE_LOCK`, because the other nodes would refuse to vote before that time.
pub const ELECTION_TIMEOUT_RANGE: (Duration, Duration) = (VOTE_LOCK, Duration::from_secs(2));
/// Range of the duration of one election attempt. It is random so that two candidates do not collide
/// repeatedly, and it must cover two round trips and a disk write on every voter.
pub const ATTEMPT_TIMEOUT_RANGE: (Duration, Duration) =
    (Duration::from_millis(300), Duration::from_millis(800));
/// Range of the duration of one election attempt, once a node has made `MAX_FAST_ATTEMPTS` attempts without
/// success. These attempts are slower, so that a node that cannot win puts little load on its peers.
pub const SLOW_ATTEMPT_TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(4));
/// Number of consecutive failed election attempts after which a node switches to slower attempts
/// (`SLOW_ATTEMPT_TIMEOUT_RANGE`).
pub const MAX_FAST_ATTEMPTS: u32 = 5;
/// Time after startup for which a node without peers waits for peers before it elects itself.
pub const SINGLE_NODE_DELAY: Duration = Duration::from_secs(5);
/// Time without a quorum after which the remaining nodes may elect a minority leader, if that is enabled.
pub const MINORITY_LEADER_DELAY: Duration = Duration::from_secs(10);
/// Time for which a leader that has resigned does not become a candidate. This gives the other nodes several
/// attempts.
pub const RESIGN_BACKOFF: Duration = Duration::from_secs(10);
/// A peer counts as down after this long without acknowledging a ping.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that has received no peer list for this long steps down and does not become a candidate.
pub const PEER_LIST_MAX_AGE: Duration = Duration::from_secs(30);
/// Time after startup for which a node remembers the previous cluster size. Cantal retains peers for the same
/// time.
pub const MEMBERSHIP_RETENTION: Duration = Duration::from_secs(48 * 3600);

/// Returns a random whole number of milliseconds that is at least `low` and less than `high`.
pub fn random_duration(random: &mut SeededRng, (low, high): (Duration, Duration)) -> Duration {
    Duration::from_millis(random.between(millis(low), millis(high)))
}
