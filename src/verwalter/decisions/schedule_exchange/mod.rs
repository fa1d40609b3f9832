//! Replication of schedules between nodes. This is a pure state machine: it never sends requests, waits or
//! reads a clock.
//!
//! Election packets announce which schedule each node has. The leader fetches every schedule that its
//! scheduler has not processed, from any reachable node. The leader does this right after its election,
//! before the scheduler may run, and again when a network partition heals. A follower fetches the schedule
//! that its leader has computed. On the leader, `ScheduleReplicationStateMachine::report` returns which schedule
//! is active on each node.
//!
//! A schedule is *committed* once a quorum has saved it. A new leader runs its scheduler only after it has the
//! newest schedule of a quorum. Any two quorums share a node, so the leader continues from every committed schedule.
//!
//! # Driving the state machine
//!
//! ```no_run
//! # use std::rc::Rc;
//! # use cluster::{MachineId, SeededRng};
//! # use verwalter_decisions::election::{ElectionPacket, ElectionStatus};
//! # use verwalter_decisions::schedule_exchange::*;
//! # use verwalter_model::schedule::ClusterSchedule;
//! # use sys::time::MonotonicTime;
//! # struct Inputs { now: MonotonicTime, peers: Option<Vec<MachineId>>, packets: Vec<ElectionPacket>,
//! #     status: ElectionStatus, responses: Vec<(MachineId, Vec<u8>)>, computed: Option<Rc<ClusterSchedule>> }
//! # fn wait(_: MonotonicTime) -> Inputs { todo!() }
//! # fn get_schedule(_: MachineId) {}
//! # fn store_and_render(_: Rc<ClusterSchedule>) {}
//! # fn run(from_disk: Option<Rc<ClusterSchedule>>) {
//! let mut exchange = ScheduleReplicationStateMachine::new(from_disk, SeededRng::new(7));
//! loop {
//!     let Inputs { now, peers, packets, status, responses, computed } = wait(exchange.deadline());
//!     let mut actions = Vec::new();
//!     if let Some(peers) = &peers {
//!         // The IDs from `LeaderElectionStateMachine::members`.
//!         exchange.step(ScheduleReplicationEvent::Peers(peers), now, &mut actions);
//!     }
//!     for packet in &packets {
//!         // Only packets that pass `LeaderElectionStateMachine::is_fresh_message`.
//!         exchange.step(ScheduleReplicationEvent::Packet(packet), now, &mut actions);
//!     }
//!     exchange.step(ScheduleReplicationEvent::Election(&status), now, &mut actions);
//!     for (peer, body) in responses {
//!         let schedule = ClusterSchedule::read(&body).ok().map(Rc::new);
//!         exchange.step(ScheduleReplicationEvent::Fetched(peer, schedule), now, &mut actions);
//!     }
//!     if let Some(schedule) = computed {
//!         // Also send `ElectionEvent::Announce`, so that the followers are notified immediately.
//!         exchange.step(ScheduleReplicationEvent::Computed(schedule), now, &mut actions);
//!     }
//!     exchange.step(ScheduleReplicationEvent::Timer, now, &mut actions);
//!     for action in actions {
//!         match action {
//!             ScheduleReplicationAction::Fetch(peer) => get_schedule(peer),
//!             // Start the scheduler, and pass `exchange.parents()` to each run.
//!             ScheduleReplicationAction::ParentsCollected => {}
//!             // Request another scheduler run.
//!             ScheduleReplicationAction::ParentAdded => {}
//!             ScheduleReplicationAction::Confirmed(schedule) => store_and_render(schedule),
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! Outgoing packets carry `ScheduleReplicationStateMachine::stamp`. The scheduler must stop when this node is no longer the
//! leader or the epoch changes. A result that it computes after that must not be passed as
//! `ScheduleReplicationEvent::Computed`.

mod parents;
mod sources;
mod state_machine;

use std::time::Duration;

pub use parents::ParentSchedules;
pub use state_machine::{
    ScheduleReplicationAction, ScheduleReplicationEvent, ScheduleReplicationStateMachine,
    ScheduleReplicationStatus,
};

/// Time for which a new leader waits for its peers to report their schedules, before it runs the scheduler.
/// This covers a ping, its reply and one retry of both. A schedule that is reported later becomes an input of
/// a later scheduler run.
const REPORT_WAIT: Duration = Duration::from_millis(600);
/// Time after which a new leader continues without the schedules that it could not fetch, unless one of
/// them may be committed.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a leader resigns if it cannot fetch a schedule that may be committed.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which a peer's report stays valid. This tolerates two lost pongs.
const REPORT_MAX_AGE: Duration = Duration::from_secs(1);
/// Time without a response after which a request is also sent to another node that has the same schedule.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// Range of the random delay before a peer is used again after a failed fetch. The delay doubles with each
/// further failure.
const FETCH_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(300));
/// Maximum number of times that the delay after a failed schedule fetch doubles. The longest delay is about
/// 30 to 60 s.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;
/// Time without a ping after which a node must assume that the leader has marked it as down.
const ABSENCE_THRESHOLD: Duration = Duration::from_millis(1200);
/// Maximum time for which a node that has reconnected keeps its roles while it waits for a new schedule. The
/// leader's current schedule may assign it no roles, because the leader considered the node down.
///
/// A `once` daemon may run on two nodes during this time. That has already been the case since the node was
/// marked as down.
const REJOIN_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Interval for checking whether a pending fetch must be retried.
const FETCH_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests;
