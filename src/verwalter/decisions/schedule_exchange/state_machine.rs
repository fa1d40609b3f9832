//! A pure state machine that replicates schedules between nodes. It consumes events and produces actions.

use std::rc::Rc;

use cluster::{MachineId, SeededRng};
use serde_derive::Serialize;
use sys::time::MonotonicTime;
use verwalter_model::schedule::order::SchedulePosition;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp};

use super::parents::ParentSchedules;
use super::sources::{PeerScheduleReport, ScheduleProvidingPeerTable};
use super::{
    ABSENCE_THRESHOLD, COLLECT_TIMEOUT, FETCH_POLL_INTERVAL, REJOIN_GRACE_PERIOD, REPORT_MAX_AGE,
    REPORT_WAIT, RESIGN_TIMEOUT,
};
use crate::election::{ElectionMessageBody, ElectionPacket, ElectionStatus, majority};

/// An input of the state machine that replicates schedules between nodes.
#[derive(Debug, Clone)]
pub enum ScheduleReplicationEvent<'a> {
    /// A timer tick. It must be sent once `ScheduleReplicationStateMachine::deadline` is reached, and is ignored before
    /// that.
    Timer,
    /// A peer list has arrived. It does not include this node.
    Peers(&'a [MachineId]),
    /// The current election status. It may be unchanged.
    Election(&'a ElectionStatus),
    /// An election packet has arrived, and the election state machine has confirmed that it is neither
    /// outdated nor replayed.
    Packet(&'a ElectionPacket),
    /// A fetch has finished, with the schedule that the peer served, or `None` if it failed.
    Fetched(MachineId, Option<Rc<ClusterSchedule>>),
    /// The local scheduler has computed a new schedule since this node was last elected leader. The run
    /// started from the schedules that `ScheduleReplicationStateMachine::parents` returned.
    Computed(Rc<ClusterSchedule>),
}

/// A side effect that the schedule replication state machine requests from its caller.
#[derive(Debug, Clone, PartialEq)]
pub enum ScheduleReplicationAction {
    /// Send `GET /v1/schedule` to the given peer. Exactly one `ScheduleReplicationEvent::Fetched` must follow
    /// within about 3 s.
    Fetch(MachineId),
    /// This node is the leader and has collected the existing schedules from its peers, so the scheduler may
    /// run.
    ParentsCollected,
    /// The leader has fetched another existing schedule from a peer after the scheduler was started. The
    /// scheduler should run again soon to take that schedule into account.
    ParentAdded,
    /// This node has obtained the current leader's schedule. The caller must store the schedule, and apply it
    /// if it is not active yet.
    Confirmed(Rc<ClusterSchedule>),
}

/// The state of schedule replication on this node, serialized as `fetch_state` in `/v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state")]
pub enum ScheduleReplicationStatus {
    /// The cluster has no leader.
    Unstable,
    /// This node is the leader and has collected the existing schedules from its peers.
    StableLeader,
    /// This node is the leader and is still collecting the existing schedules from its peers.
    Prefetching,
    /// This node is a follower.
    Replicating {
        /// The machine ID of the leader.
        leader: MachineId,
        /// The hash of the schedule that is being fetched.
        schedule: Option<String>,
    },
}

/// The part that this node plays in schedule replication, such as leader or follower. It is derived from the
/// election result.
#[derive(Debug, Clone, Copy)]
enum ScheduleReplicationRole {
    None,
    Leader {
        epoch: u64,
        since: MonotonicTime,
        /// The previous leader, which has timed out. The new leader does not wait for a schedule report from
        /// that node.
        lost_leader: Option<MachineId>,
        collected: bool,
        /// The number of different schedules that this node has computed in a row during this leadership term.
        computed: u64,
    },
    Follower {
        epoch: u64,
        leader: MachineId,
        /// Whether this node has the leader's schedule.
        confirmed: bool,
    },
}

/// The state machine that replicates schedules to and from this node.
#[derive(Debug, Clone)]
pub struct ScheduleReplicationStateMachine {
    random: SeededRng,
    sources: ScheduleProvidingPeerTable,
    parents: ParentSchedules,
    role: ScheduleReplicationRole,
    /// On the leader, the number of nodes that must save a schedule. It is 1 for a minority leader.
    quorum: usize,
    /// The latest known schedule, regardless of which node computed it.
    last: Option<Rc<ClusterSchedule>>,
    /// The name of this node in schedules.
    hostname: String,
    /// The time of the last ping from a leader.
    last_ping_at: Option<MonotonicTime>,
    /// The end of the grace period that starts when this node reconnects to the leader. Until then, a
    /// schedule without roles for this node is not applied, because the leader may have computed it while
    /// this node was down.
    rejoin_grace_until: MonotonicTime,
    /// A schedule that the leader computed while it considered this node down. After reconnecting, this node
    /// waits for a grace period before it applies that schedule. If a newer schedule arrives in the meantime,
    /// the newer one is used instead.
    deferred: Option<Rc<ClusterSchedule>>,
    deadline: MonotonicTime,
}

impl ScheduleReplicationStateMachine {
    /// Creates the state machine for a node that has just started. `last` is the schedule that was loaded
    /// from disk.
    pub fn new(last: Option<Rc<ClusterSchedule>>, random: SeededRng) -> ScheduleReplicationStateMachine {
        ScheduleReplicationStateMachine {
            random,
            sources: ScheduleProvidingPeerTable::default(),
            parents: ParentSchedules::default(),
            role: ScheduleReplicationRole::None,
            quorum: 1,
            last,
            hostname: String::new(),
            last_ping_at: None,
            rejoin_grace_until: MonotonicTime::ZERO,
            deferred: None,
            deadline: MonotonicTime::MAX,
        }
    }

    /// Sets the name that this node has in schedules.
    pub fn with_hostname(mut self, hostname: &str) -> ScheduleReplicationStateMachine {
        self.hostname = hostname.into();
        self
    }

    /// Processes `event` and appends the resulting actions to `actions`.
    pub fn step(
        &mut self,
        event: ScheduleReplicationEvent<'_>,
        now: MonotonicTime,
        actions: &mut Vec<ScheduleReplicationAction>,
    ) {
        let changed = match event {
            ScheduleReplicationEvent::Timer => now >= self.deadline,
            ScheduleReplicationEvent::Peers(ids) => {
                self.sources.replace(ids);
                false
            }
            ScheduleReplicationEvent::Election(status) => self.update_role(status, now),
            ScheduleReplicationEvent::Packet(packet) => self.on_packet(packet, now),
            ScheduleReplicationEvent::Fetched(from, schedule) => {
                let is_useful = schedule.is_some_and(|schedule| self.on_fetched(schedule, now, actions));
                self.sources.finish_fetch(from, is_useful, &mut self.random, now);
                true
            }
            ScheduleReplicationEvent::Computed(schedule) => {
                self.on_computed(schedule);
                false
            }
        };
        if !changed {
            return;
        }
        self.deadline = MonotonicTime::MAX;
        match self.role {
            ScheduleReplicationRole::None => {}
            ScheduleReplicationRole::Leader { .. } => self.collect(now, actions),
            ScheduleReplicationRole::Follower { leader, .. } => self.replicate(leader, now, actions),
        }
    }

    /// Returns the time at which the next timer event is due, or `MonotonicTime::MAX` if none is needed.
    pub fn deadline(&self) -> MonotonicTime {
        self.deadline
    }

    /// Returns the schedules from which a starting scheduler run continues, newest first. They are kept until
    /// `ScheduleReplicationEvent::Computed` delivers the result of that run.
    pub fn parents(&mut self) -> Vec<Rc<ClusterSchedule>> {
        self.parents.begin_run()
    }

    /// Returns the latest known schedule, which `/v1/schedule` serves.
    pub fn last(&self) -> Option<&Rc<ClusterSchedule>> {
        self.last.as_ref()
    }

    /// Returns the schedule that the current leader has computed since its election, if this node has that
    /// schedule.
    pub fn stable(&self) -> Option<&Rc<ClusterSchedule>> {
        let (ScheduleReplicationRole::Leader { computed: 1.., .. }
        | ScheduleReplicationRole::Follower { confirmed: true, .. }) = self.role
        else {
            return None;
        };
        self.last.as_ref()
    }

    /// Returns the identity (timestamp, hash and origin) of the schedule that this node announces in its
    /// election packets. A leader only announces a schedule that it has computed since its election.
    pub fn stamp(&self) -> Option<&ScheduleIdentityStamp> {
        let schedule = match self.role {
            ScheduleReplicationRole::Leader { .. } => self.stable(),
            _ => self.last(),
        };
        schedule.map(|s| s.stamp())
    }

    /// Returns the epoch in which this node is the leader.
    pub fn leader_epoch(&self) -> Option<u64> {
        match self.role {
            ScheduleReplicationRole::Leader { epoch, .. } => Some(epoch),
            _ => None,
        }
    }

    /// Returns whether a quorum has saved the schedule `stamp` of this leader, or a later one. `saved` is the schedule on
    /// this node's disk.
    pub fn is_committed(&self, stamp: &ScheduleIdentityStamp, saved: Option<&ScheduleIdentityStamp>) -> bool {
        let Some((epoch, current)) = self.leader_epoch().zip(self.stamp()) else {
            return false;
        };
        let copies = self
            .sources
            .reports_in(epoch)
            .filter_map(PeerScheduleReport::saved_schedule);
        copies
            .chain(saved)
            .filter(|copy| copy.includes(stamp) || copy.includes(current))
            .count()
            >= self.quorum
    }

    /// Returns whether this leader should make way for a node that has the newest schedule.
    pub fn should_resign(&self, now: MonotonicTime) -> bool {
        matches!(self.role, ScheduleReplicationRole::Leader { collected: false, since, .. } if now >= since + RESIGN_TIMEOUT)
    }

    /// Returns the latest report of peer `id`: its schedule, whether it has applied that schedule, and its
    /// error count.
    pub fn report(&self, id: MachineId) -> Option<&PeerScheduleReport> {
        self.sources.report(id)
    }

    /// Returns the current state, for status output.
    pub fn state(&self) -> ScheduleReplicationStatus {
        match self.role {
            ScheduleReplicationRole::None => ScheduleReplicationStatus::Unstable,
            ScheduleReplicationRole::Leader { collected: true, .. } => {
                ScheduleReplicationStatus::StableLeader
            }
            ScheduleReplicationRole::Leader { .. } => ScheduleReplicationStatus::Prefetching,
            ScheduleReplicationRole::Follower {
                leader, confirmed, ..
            } => ScheduleReplicationStatus::Replicating {
                leader,
                schedule: self
                    .announced_by(leader)
                    .filter(|_| !confirmed)
                    .map(|s| s.hash.clone()),
            },
        }
    }

    fn announced_by(&self, leader: MachineId) -> Option<&ScheduleIdentityStamp> {
        let report = self.sources.report(leader).filter(|r| r.is_leader)?;
        report.schedule.as_ref()
    }

    /// Updates from the election `status` whether this node replicates schedules as the leader or as a
    /// follower. Returns whether that has changed.
    fn update_role(&mut self, status: &ElectionStatus, now: MonotonicTime) -> bool {
        let share = status.partition.filter(|_| !status.minority);
        self.quorum = share.map_or(1, |share| majority(share.known) as usize);
        let same = match self.role {
            ScheduleReplicationRole::None => !status.is_stable,
            ScheduleReplicationRole::Leader { epoch, .. } => status.is_leader && epoch == status.epoch,
            ScheduleReplicationRole::Follower { epoch, leader, .. } => {
                (Some(leader), epoch) == (status.leader, status.epoch)
            }
        };
        if same {
            return false;
        }
        let epoch = status.epoch;
        self.role = match status.leader {
            _ if status.is_leader => ScheduleReplicationRole::Leader {
                epoch,
                since: now,
                lost_leader: status.lost,
                collected: false,
                computed: 0,
            },
            Some(leader) => ScheduleReplicationRole::Follower {
                epoch,
                leader,
                confirmed: false,
            },
            None => ScheduleReplicationRole::None,
        };
        self.deferred = None;
        self.parents
            .restart(self.last.clone().filter(|_| status.is_leader));
        true
    }

    fn on_packet(&mut self, packet: &ElectionPacket, now: MonotonicTime) -> bool {
        let is_pre_vote = matches!(
            packet.message.body,
            ElectionMessageBody::PreVote { .. } | ElectionMessageBody::PreVoteReply { .. }
        );
        let report = PeerScheduleReport {
            schedule: packet.schedule.clone(),
            is_leader: matches!(packet.message.body, ElectionMessageBody::Ping { .. }),
            epoch: (!is_pre_vote).then_some(packet.message.epoch),
            is_unsaved: packet.is_unsaved,
            applied: packet.applied,
            errors: packet.errors,
            received_at: now,
        };
        if report.is_leader {
            if self.last_ping_at.is_none_or(|at| now >= at + ABSENCE_THRESHOLD) {
                self.rejoin_grace_until = now + REJOIN_GRACE_PERIOD;
            }
            self.last_ping_at = Some(now);
        }
        self.sources.record_report(packet.id, report)
    }

    /// Handles a schedule that was fetched from a peer. Returns `false` if this node cannot use the schedule.
    /// On the leader, that is a schedule which the scheduler has already processed. On a follower, it is a
    /// schedule which the follower did not expect from its leader.
    fn on_fetched(
        &mut self,
        schedule: Rc<ClusterSchedule>,
        now: MonotonicTime,
        actions: &mut Vec<ScheduleReplicationAction>,
    ) -> bool {
        match self.role {
            ScheduleReplicationRole::None => true,
            ScheduleReplicationRole::Leader { collected, .. } => {
                let is_new = self.parents.add(schedule);
                if is_new && collected {
                    actions.push(ScheduleReplicationAction::ParentAdded);
                }
                is_new
            }
            ScheduleReplicationRole::Follower { leader, .. } => {
                // The leader was excluded from the quorum. It has yet to fetch this node's schedule, which may be the only copy.
                if self
                    .last
                    .as_ref()
                    .is_some_and(|last| last.exclusion_time() > schedule.exclusion_time())
                {
                    return false;
                }
                let stamp = schedule.stamp();
                // Also accept a schedule that is newer than the expected one, because the leader may have
                // computed it since its last ping.
                let satisfies = |w: &ScheduleIdentityStamp| w.hash == stamp.hash || stamp.continues(w);
                let is_expected = stamp.origin == leader && self.announced_by(leader).is_some_and(satisfies);
                let schedule = self.with_leaders_position(schedule, leader);
                // A slow response must not replace a schedule that this node has already reported as saved.
                if self.has_successor_of(schedule.stamp()) {
                    return is_expected;
                }
                if is_expected && self.should_defer(&schedule, now) {
                    self.deferred = Some(schedule);
                } else if is_expected {
                    self.last = Some(schedule);
                    self.confirm(actions);
                }
                is_expected
            }
        }
    }

    fn has_successor_of(&self, stamp: &ScheduleIdentityStamp) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| last.stamp().origin == stamp.origin && last.stamp().is_ahead_of(stamp))
    }

    /// Gives `schedule` the leader's stamp if the leader has announced the same data at another position. With its old
    /// position, the schedule could lose against an uncommitted one after the next election.
    fn with_leaders_position(&self, schedule: Rc<ClusterSchedule>, leader: MachineId) -> Rc<ClusterSchedule> {
        let own = schedule.stamp();
        let is_own_newer = |announced| own.origin == leader && own.is_ahead_of(announced);
        match self.announced_by(leader) {
            Some(announced)
                if announced.hash == own.hash
                    && announced.position != own.position
                    && !is_own_newer(announced) =>
            {
                schedule.restamped(announced.clone())
            }
            _ => schedule,
        }
    }

    /// Returns whether applying `schedule` should be delayed. This is the case if this node has just
    /// reconnected and the schedule removes all roles (applications) from this node. Such a schedule
    /// indicates that the leader computed it while it considered this node down.
    fn should_defer(&self, schedule: &ClusterSchedule, now: MonotonicTime) -> bool {
        let has_roles = |schedule: &ClusterSchedule| {
            let node = schedule
                .data()
                .get("nodes")
                .and_then(|nodes| nodes.get(&self.hostname));
            let roles = node.and_then(|node| node.get("roles")?.as_object());
            roles.is_some_and(|roles| !roles.is_empty())
        };
        now < self.rejoin_grace_until
            && self.last.as_ref().is_some_and(|last| has_roles(last))
            && !has_roles(schedule)
    }

    fn confirm(&mut self, actions: &mut Vec<ScheduleReplicationAction>) {
        if let (ScheduleReplicationRole::Follower { confirmed, .. }, Some(last)) =
            (&mut self.role, &self.last)
        {
            *confirmed = true;
            actions.push(ScheduleReplicationAction::Confirmed(last.clone()));
        }
    }

    fn on_computed(&mut self, schedule: Rc<ClusterSchedule>) {
        if let ScheduleReplicationRole::Leader { computed, epoch, .. } = &mut self.role {
            let mut stamp = schedule.stamp().clone();
            let has_changed = self
                .last
                .as_ref()
                .is_none_or(|last| last.stamp().hash != stamp.hash);
            *computed += u64::from(has_changed || *computed == 0);
            stamp.position = (self.quorum > 1).then_some(SchedulePosition {
                epoch: *epoch,
                index: *computed,
            });
            let schedule = schedule.restamped(stamp);
            self.last = Some(schedule.clone());
            self.parents.finish_run(schedule);
        }
    }

    /// On the leader, fetches every schedule that the scheduler has not processed, from any node that has it.
    ///
    /// The leader keeps doing this throughout its term. When a network partition heals, it thereby obtains
    /// the schedule of the other partition.
    fn collect(&mut self, now: MonotonicTime, actions: &mut Vec<ScheduleReplicationAction>) {
        let mut missing: Vec<&ScheduleIdentityStamp> = self.sources.offers(now).collect();
        missing.retain(|stamp| self.parents.is_new(stamp));
        missing.sort_by_key(|stamp| &stamp.hash);
        missing.dedup_by_key(|stamp| &stamp.hash);
        let missing: Vec<String> = missing.iter().map(|stamp| stamp.hash.clone()).collect();
        for hash in &missing {
            let from = self.sources.start_fetch(hash, &mut self.random, now);
            actions.extend(from.map(ScheduleReplicationAction::Fetch));
        }
        let ScheduleReplicationRole::Leader {
            since,
            lost_leader: lost,
            collected,
            epoch,
            ..
        } = &mut self.role
        else {
            return;
        };
        let all_reported =
            now >= *since + REPORT_WAIT || self.sources.all_reported_since(*since - REPORT_MAX_AGE, *lost);
        let is_covered = |report: &&PeerScheduleReport| {
            !report
                .schedule
                .as_ref()
                .is_some_and(|stamp| self.parents.is_behind(stamp))
        };
        let covers_quorum = || 1 + self.sources.reports_in(*epoch).filter(is_covered).count() >= self.quorum;
        if !*collected
            && covers_quorum()
            && (all_reported && missing.is_empty() || now >= *since + COLLECT_TIMEOUT)
        {
            *collected = true;
            actions.push(ScheduleReplicationAction::ParentsCollected);
        }
        if !*collected || !missing.is_empty() {
            self.deadline = now + FETCH_POLL_INTERVAL;
        }
    }

    /// On a follower, fetches the leader's schedule if its hash differs from the local schedule's hash.
    fn replicate(
        &mut self,
        leader: MachineId,
        now: MonotonicTime,
        actions: &mut Vec<ScheduleReplicationAction>,
    ) {
        let Some(leader_hash) = self.announced_by(leader).map(|s| s.hash.clone()) else {
            return;
        };
        if let Some(early) = self.deferred.take_if(|early| early.stamp().hash == leader_hash) {
            if self.should_defer(&early, now) {
                self.deferred = Some(early);
                self.deadline = self.rejoin_grace_until;
                return;
            }
            self.last = Some(early);
        }
        let position = |last: &Option<Rc<ClusterSchedule>>| last.as_ref()?.stamp().position;
        let before = position(&self.last);
        self.last = self
            .last
            .take()
            .map(|last| self.with_leaders_position(last, leader));
        let has_moved = position(&self.last) != before;
        let have = self.last.as_ref().is_some_and(|s| s.stamp().hash == leader_hash)
            || self
                .announced_by(leader)
                .is_some_and(|announced| self.has_successor_of(announced));
        let ScheduleReplicationRole::Follower { confirmed, .. } = &mut self.role else {
            return;
        };
        match (have, *confirmed && !has_moved) {
            (true, true) => {}
            (true, false) => self.confirm(actions),
            (false, _) => {
                *confirmed = false;
                let from = self.sources.start_fetch(&leader_hash, &mut self.random, now);
                actions.extend(from.map(ScheduleReplicationAction::Fetch));
                self.deadline = now + FETCH_POLL_INTERVAL;
            }
        }
    }
}
