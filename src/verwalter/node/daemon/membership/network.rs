//! The UDP socket on which this node runs the leader election and announces schedules to its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use cluster::monitoring::MonitoringGaps;
use cluster::{ClusterKeyring, MachineId, SeededRng};
use nix::sys::socket::{setsockopt, sockopt};
use sys::poller::{EpollInterest, EpollPoller};
use sys::random;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_decisions::election::{
    ElectionEvent, ElectionPacketCodec, ElectionPacketFilter, ElectionSettings, ElectionStatus,
    LeaderElectionStateMachine, PersistedElectionVote,
};
use verwalter_decisions::schedule_exchange::{self, ScheduleReplicationStateMachine};
use verwalter_model::api::LeaderReachableClusterShare;
use verwalter_model::facts::NodeZoneAndCapacity;
use verwalter_model::instances::{ClusterProblem, ClusterProblemKind};
use verwalter_model::schedule::exclusion::read_exclusion_time;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp};

use super::election_io::{ElectionIo, ReceivedPacket, peer_address};
use super::heartbeat_thread::HeartbeatThread;
use super::last_vote::ElectionVoteFile;
use super::peers::{CantalPeerList, ClusterPeerTable, DiscoveredPeer};
use crate::daemon::flags::VerwalterDaemonOptions;
use crate::mesh::MemberList;

/// Size of the UDP socket's receive buffer. All nodes reply to the leader's ping at once, and even the
/// shortest reply occupies about 800 bytes of the buffer. The kernel's default buffer would overflow at about
/// 250 nodes.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// Time for which a cluster may be without a leader before that is reported as an error.
pub const ELECTION_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The status that a node includes in each of its election packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeStatusReport {
    /// Whether the node has applied its schedule.
    pub applied: bool,
    /// The sum of three counts: the node's own errors, its roles (applications) that failed to apply, and its
    /// services that have unhealthy instances.
    pub errors: u32,
    /// A revision number that changes whenever the node publishes a new health report about its service
    /// instances.
    pub services_revision: u64,
}

impl NodeStatusReport {
    /// Returns whether the change from the report `before` to this report requires another scheduler run. A
    /// run is required if the node's error count has changed, or if the node has finished applying its
    /// schedule. No run is required if the node has only received a new schedule.
    fn shows_progress_since(self, before: NodeStatusReport) -> bool {
        self.errors != before.errors || (self.applied && !before.applied)
    }
}

/// Runs the leader election and the replication of schedules between nodes. Owns the UDP socket of these
/// protocols and the saved election vote.
pub struct ClusterProtocolDriver {
    id: MachineId,
    /// The name of this node in schedules.
    hostname: String,
    socket: UdpSocket,
    heartbeat_thread: HeartbeatThread,
    codec: ElectionPacketCodec,
    gate: ElectionPacketFilter,
    election: LeaderElectionStateMachine,
    exchange: ScheduleReplicationStateMachine,
    peers: ClusterPeerTable,
    /// The zone, memory size and CPU count of this node, and of each peer that has reported them.
    facts: BTreeMap<MachineId, NodeZoneAndCapacity>,
    /// The source address of each peer's latest packet. Used for peers that have no address in `peers`.
    source_addresses: BTreeMap<MachineId, SocketAddr>,
    last_vote: ElectionVoteFile,
    storage: PathBuf,
    /// The latest exclusion of other nodes that the owner has recorded on this node.
    recorded_exclusion: Option<UnixTime>,
    /// The latest exclusion among the parents of the current scheduler run.
    inherited_exclusion: Option<UnixTime>,
    local_report: NodeStatusReport,
    /// Whether `local_report` or `saved_schedule` has changed since the last call of `announce_report`.
    has_new_report: bool,
    /// The schedule on this node's disk.
    saved_schedule: Option<ScheduleIdentityStamp>,
    /// Time of each peer's latest packet.
    last_seen_at: BTreeMap<MachineId, MonotonicTime>,
    /// Time since which the cluster has had no leader.
    leaderless_since: Option<MonotonicTime>,
    /// The latest revision number that each peer has announced for its instance health report.
    service_revisions: BTreeMap<MachineId, u64>,
    /// Peers that have announced a new instance health report since the last call of `take_changed_peers`.
    changed_peers: BTreeSet<MachineId>,
    /// Whether a node has applied its schedule or changed its error count since the last call of
    /// `take_progress`.
    progressed: bool,
    actions: Vec<schedule_exchange::ScheduleReplicationAction>,
    /// The election state at the last call of `poll`.
    election_snapshot: Option<ElectionChangeDetectionKey>,
}

/// The parts of the election state whose changes concern the rest of the daemon. The fields are:
///
/// 1. The epoch.
/// 2. The leader, if that is another node.
/// 3. Whether the leader lacks a quorum.
/// 4. The numbers of reachable and known nodes, if this node is the leader.
type ElectionChangeDetectionKey = (u64, Option<MachineId>, bool, Option<LeaderReachableClusterShare>);

impl ClusterProtocolDriver {
    /// Binds the UDP socket and registers it with `poller`. `saved_schedule` is the schedule that was loaded
    /// from disk.
    ///
    /// The error message names the address or file that caused the failure.
    pub fn new(
        options: &VerwalterDaemonOptions,
        saved_schedule: Option<Rc<ClusterSchedule>>,
        poller: &EpollPoller,
        token: u64,
        now: MonotonicTime,
    ) -> Result<ClusterProtocolDriver, String> {
        let socket_error = |e: io::Error| format!("cannot listen on {} (UDP): {e}", options.address);
        let socket = listen(options.address).map_err(socket_error)?;
        poller
            .add(&socket, token, EpollInterest::Read)
            .map_err(socket_error)?;
        let last_vote = ElectionVoteFile::new(&options.storage);
        let mut durable = last_vote.load().unwrap_or_else(|e| {
            log::error!(
                "{e}; starting without the saved election vote; the next vote replaces the file, so no \
                 action is needed unless this repeats"
            );
            PersistedElectionVote::default()
        });
        let saved_stamp = saved_schedule.as_ref().map(|schedule| schedule.stamp().clone());
        // Epochs order the schedules, so they must not start again if the vote file was deleted.
        if let Some(position) = saved_stamp
            .as_ref()
            .and_then(|stamp| stamp.position)
            .filter(|position| position.epoch > durable.epoch)
        {
            (durable.epoch, durable.vote) = (position.epoch, None);
        }
        let seed = random::bytes().map_err(|e| {
            format!(
                "cannot generate random numbers: {e}; verwalter cannot start, so check that no seccomp \
             filter blocks getrandom(2)"
            )
        })?;
        let mut random = SeededRng::new(u64::from_ne_bytes(seed));
        let codec = ElectionPacketCodec {
            cluster: options.cluster.clone(),
            keys: options.keys.clone(),
        };
        let settings = ElectionSettings {
            id: options.id,
            allow_minority: options.allow_minority,
            force_leader: options.force_leader,
        };
        Ok(ClusterProtocolDriver {
            id: options.id,
            hostname: options.hostname.clone(),
            heartbeat_thread: HeartbeatThread::start(&socket)
                .map_err(|e| format!("cannot start the heartbeat thread: {e}; check the process limit"))?,
            socket,
            gate: ElectionPacketFilter::new(codec.clone()),
            codec,
            exchange: ScheduleReplicationStateMachine::new(saved_schedule, SeededRng::new(random.next_u64()))
                .with_hostname(&options.hostname),
            election: LeaderElectionStateMachine::new(settings, durable, random, now),
            peers: ClusterPeerTable::default(),
            facts: BTreeMap::from([(options.id, NodeZoneAndCapacity::detect(options.zone.clone()))]),
            source_addresses: BTreeMap::new(),
            last_vote,
            storage: options.storage.clone(),
            recorded_exclusion: read_exclusion_time(&options.storage),
            inherited_exclusion: None,
            saved_schedule: saved_stamp,
            local_report: NodeStatusReport::default(),
            has_new_report: false,
            last_seen_at: BTreeMap::new(),
            leaderless_since: Some(now),
            service_revisions: BTreeMap::new(),
            changed_peers: BTreeSet::new(),
            progressed: false,
            actions: Vec::new(),
            election_snapshot: None,
        })
    }

    /// Returns the election state machine, for status output and for the scheduler.
    pub fn election(&self) -> &LeaderElectionStateMachine {
        &self.election
    }

    /// Returns the state machine that replicates schedules between nodes, for status output and for the
    /// scheduler.
    pub fn exchange(&self) -> &ScheduleReplicationStateMachine {
        &self.exchange
    }

    /// Returns all nodes other than this one.
    pub fn peers(&self) -> &BTreeMap<MachineId, DiscoveredPeer> {
        self.peers.all()
    }

    /// Returns the zone and resources that node `id` has reported.
    pub fn facts(&self, id: MachineId) -> NodeZoneAndCapacity {
        self.facts.get(&id).cloned().unwrap_or_default()
    }

    /// Returns the number of seed addresses that the local cantal agent was configured to join and that have
    /// not responded. Returns 0 once any peer is known.
    pub fn pending_join_count(&self) -> usize {
        self.peers.pending_join_count()
    }

    /// Returns an error message if this node was configured to join other nodes but has never reached any of
    /// them.
    pub fn isolation_error(&self) -> Option<String> {
        self.peers.isolation_error(|| self.status().is_leader)
    }

    pub fn monitoring_gaps(&self) -> MonitoringGaps {
        self.peers.monitoring_gaps()
    }

    /// Returns the error that prevents this node from saving its vote, and therefore from voting.
    pub fn error(&self) -> Option<&str> {
        self.last_vote.error()
    }

    /// Returns one problem for each machine ID that two hosts are using, as happens when a disk is cloned.
    pub fn clone_problems(&self, now: MonotonicTime) -> Vec<ClusterProblem> {
        let clones = self.gate.duplicate_ids(now).filter_map(|clones| {
            let (copy, resident) = (clones.rejected_address, clones.accepted_address);
            let text = format!(
                "has a clone at {copy}, which has the same machine ID and is excluded while {resident} is \
                 up; give the clone its own /etc/machine-id"
            );
            Some(ClusterProblem {
                node: self.peers().get(&clones.id)?.hostname.clone(),
                text,
                kind: ClusterProblemKind::DuplicateId,
                address: Some(copy),
                ..ClusterProblem::default()
            })
        });
        clones.collect()
    }

    /// Replaces the cluster keys that authenticate packets.
    pub fn set_keys(&mut self, keys: &ClusterKeyring) {
        self.codec.keys = keys.clone();
        self.gate.set_keys(keys.clone());
    }

    /// Sets the status that this node includes in its election packets.
    pub fn set_local_report(&mut self, report: NodeStatusReport) {
        self.progressed |= report.shows_progress_since(self.local_report);
        self.has_new_report |= report != self.local_report;
        self.local_report = report;
    }

    /// Sends a follower's changed status to the leader without waiting for the next heartbeat.
    pub fn announce_report(&mut self, now: MonotonicTime) {
        if std::mem::take(&mut self.has_new_report) {
            self.step_election(ElectionEvent::Report, now);
        }
    }

    pub fn has_progress(&self) -> bool {
        self.progressed
    }

    /// Returns whether any node has applied its schedule or changed its error count since the last call.
    pub fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.progressed)
    }

    /// Returns the hostnames of unreachable peers, but only if the cluster has had no leader for longer than
    /// `ELECTION_GRACE_PERIOD`.
    pub fn unreachable_while_leaderless(&self, now: MonotonicTime) -> Option<Vec<&str>> {
        self.leaderless_since
            .filter(|since| now >= *since + ELECTION_GRACE_PERIOD)?;
        let is_unreachable = |id: &MachineId| {
            self.last_seen_at
                .get(id)
                .is_none_or(|at| now >= *at + ELECTION_GRACE_PERIOD)
        };
        let unreachable = self.peers().iter().filter(|(id, _)| is_unreachable(id));
        Some(unreachable.map(|(_, peer)| &*peer.hostname).collect())
    }

    /// Returns a status message about an election that is in progress and has not yet lasted long enough to
    /// count as an error.
    pub fn election_progress(&self, now: MonotonicTime) -> Option<String> {
        let since = self
            .leaderless_since
            .filter(|since| now < *since + ELECTION_GRACE_PERIOD)?;
        let known = self.election.cluster_size();
        let quorum = known / 2 + 1;
        let mut text = format!("no leader has been elected yet; the quorum is {quorum} of {known} nodes");
        let is_unreachable = |id: &MachineId| self.last_seen_at.get(id).is_none_or(|at| *at < since);
        let unreachable = self.peers().iter().filter(|(id, _)| is_unreachable(id));
        let unreachable: Vec<&str> = unreachable.map(|(_, peer)| &*peer.hostname).collect();
        if !unreachable.is_empty() {
            text += &format!(", and there is no response from {}", unreachable.join(", "));
        }
        Some(text)
    }

    /// Explains why there is no leader, if the cluster has had none for longer than
    /// `ELECTION_GRACE_PERIOD`.
    pub fn no_leader_error(&self, now: MonotonicTime) -> Option<String> {
        let unreachable = self.unreachable_while_leaderless(now)?;
        let known = self.peers().len() + 1;
        let up_count = known - unreachable.len();
        let previously_known = self.election.cluster_size() as usize;
        if previously_known > known && 2 * up_count <= previously_known {
            return Some(format!(
                "no quorum: {up_count} of the {previously_known} nodes known before verwalter started are up, and \
                 electing a leader needs more than half. If the others are permanently gone and not just \
                 partitioned, delete {} and restart verwalter",
                self.last_vote.file().display()
            ));
        }
        Some(if 2 * up_count > known {
            "no leader has been elected, so scheduling is paused while running instances continue; \
                check `verwalter status` on each node for voting errors"
                .into()
        } else {
            format!(
                "no quorum: {up_count} of {known} nodes are up, and electing a leader needs more than half. \
                 Unreachable: {}. If they are powered off and not just partitioned, run \
                 \"verwalter nodes exclude {}\" on the workstation, or \"cantal remove-host NAME\" on this node",
                unreachable.join(", "),
                unreachable.join(" ")
            )
        })
    }

    /// Returns the latest revision number that each peer has announced for its instance health report.
    pub fn service_revisions(&self) -> &BTreeMap<MachineId, u64> {
        &self.service_revisions
    }

    /// Returns the peers that have announced a new instance health report since the last call.
    pub fn take_changed_peers(&mut self) -> BTreeSet<MachineId> {
        std::mem::take(&mut self.changed_peers)
    }

    /// Returns the status that this node includes in its election packets.
    pub fn local_report(&self) -> NodeStatusReport {
        self.local_report
    }

    /// Returns the address of the verwalter daemon on node `id`.
    pub fn address(&self, id: MachineId) -> Option<SocketAddr> {
        peer_address(self.peers(), &self.source_addresses, id)
    }

    /// Returns the time at which `poll` must be called even if no packet arrives.
    pub fn deadline(&self) -> MonotonicTime {
        self.election.deadline().min(self.exchange.deadline())
    }

    /// Reads and handles the packets that are waiting on the socket.
    pub fn receive(&mut self, now: MonotonicTime) {
        for received in self.election_io().receive(now) {
            self.handle_packet(&received);
        }
    }

    /// Runs `work`, which may wait for the disk, without interrupting the heartbeats.
    pub fn with_heartbeats<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let (result, packets) = self.heartbeat_thread.clone().run_during(self.election_io(), work);
        packets.iter().for_each(|received| self.handle_packet(received));
        result
    }

    /// Records that the schedule `stamp` is on this node's disk.
    pub fn on_schedule_saved(&mut self, stamp: ScheduleIdentityStamp) {
        (self.saved_schedule, self.has_new_report) = (Some(stamp), true);
    }

    /// Returns whether a quorum has saved the schedule `stamp` of this leader, or a later one.
    pub fn is_committed(&self, stamp: &ScheduleIdentityStamp) -> bool {
        self.exchange.is_committed(stamp, self.saved_schedule.as_ref())
    }

    fn handle_packet(&mut self, received: &ReceivedPacket) {
        let (packet, now) = (&received.packet, received.at);
        if self.peers().contains_key(&packet.id) {
            self.last_seen_at.insert(packet.id, now);
            self.peers.set_hostname(packet.id, &packet.hostname);
            if self.facts.get(&packet.id) != Some(&packet.facts) {
                self.facts.insert(packet.id, packet.facts.clone());
            }
        }
        if received.is_fresh {
            // Jobs and singletons wait until a quorum has saved the schedule.
            self.progressed |= !packet.is_unsaved
                && self
                    .exchange
                    .report(packet.id)
                    .is_some_and(|report| report.is_unsaved);
            let make_report = |applied, errors| NodeStatusReport {
                applied,
                errors,
                ..NodeStatusReport::default()
            };
            let before = self
                .exchange
                .report(packet.id)
                .map(|r| make_report(r.applied, r.errors));
            self.progressed |=
                make_report(packet.applied, packet.errors).shows_progress_since(before.unwrap_or_default());
            if packet.services_revision != 0
                && self.service_revisions.insert(packet.id, packet.services_revision)
                    != Some(packet.services_revision)
            {
                self.changed_peers.insert(packet.id);
            }
            self.step_exchange(
                schedule_exchange::ScheduleReplicationEvent::Election(&self.election.status()),
                now,
            );
            self.step_exchange(schedule_exchange::ScheduleReplicationEvent::Packet(packet), now);
        }
    }

    /// Updates the cluster membership from cantal's peer list.
    pub fn update_peers(&mut self, list: CantalPeerList, members: Option<&MemberList>, now: MonotonicTime) {
        self.last_vote.retry();
        let previous_count = self.peers().len();
        self.peers.update(list, now);
        if self.peers().len() < previous_count {
            self.recorded_exclusion = read_exclusion_time(&self.storage);
        }
        if self.recorded_exclusion.is_some() {
            self.peers.ignore_pending_joins();
        }
        if let Some(members) = members {
            self.peers.apply_member_list(members);
            if members.is_encrypted() {
                self.election.limit_cluster_size(members.members.len());
            }
        }
        let members = members.into_iter().flat_map(|list| &list.members);
        self.gate.set_mesh_addresses(
            members
                .map(|member| (member.machine_id, member.address.into()))
                .collect(),
        );
        let peers = self.peers.all();
        let ids: Vec<MachineId> = peers.keys().copied().collect();
        self.source_addresses.retain(|id, _| peers.contains_key(id));
        let listed = peers
            .iter()
            .filter_map(|(id, peer)| Some((*id, peer.address?.ip())));
        self.gate.set_listed_addresses(listed.collect());
        let local_id = self.id;
        self.facts
            .retain(|id, _| *id == local_id || peers.contains_key(id));
        self.service_revisions.retain(|id, _| peers.contains_key(id));
        self.last_seen_at.retain(|id, _| peers.contains_key(id));
        self.step_election(ElectionEvent::Peers(&ids), now);
        self.step_exchange(schedule_exchange::ScheduleReplicationEvent::Peers(&ids), now);
    }

    /// Handles a finished schedule download. `schedule` is `None` if the download failed.
    pub fn on_schedule_fetched(
        &mut self,
        from: MachineId,
        schedule: Option<Rc<ClusterSchedule>>,
        now: MonotonicTime,
    ) {
        self.step_exchange(
            schedule_exchange::ScheduleReplicationEvent::Fetched(from, schedule),
            now,
        );
    }

    /// Returns the earlier schedules from which the next scheduler run computes the new schedule.
    pub fn parents(&mut self) -> Vec<Rc<ClusterSchedule>> {
        let parents = self.exchange.parents();
        self.inherited_exclusion = parents.first().and_then(|newest| newest.exclusion_time());
        parents
    }

    /// Returns the exclusion that the next schedule of this node must carry.
    pub fn exclusion_time(&self) -> Option<UnixTime> {
        let current = self.exchange.last().and_then(|last| last.exclusion_time());
        current.max(self.recorded_exclusion).max(self.inherited_exclusion)
    }

    /// Publishes a schedule that the local scheduler has computed. If the schedule's hash has changed, the
    /// peers are notified immediately.
    pub fn on_schedule_computed(&mut self, schedule: Rc<ClusterSchedule>, now: MonotonicTime) {
        let hash = |stamp: &ScheduleIdentityStamp| stamp.hash.clone();
        let before = self.exchange.stamp().map(hash);
        self.step_exchange(
            schedule_exchange::ScheduleReplicationEvent::Computed(schedule),
            now,
        );
        if self.exchange.stamp().map(hash) != before {
            self.step_election(ElectionEvent::Announce, now);
        }
    }

    /// Steps down so that another node can become the leader, if there is one. Called when the local
    /// scheduler keeps failing.
    pub fn resign(&mut self, now: MonotonicTime) {
        self.step_election(ElectionEvent::Resign, now);
    }

    /// Sets whether this node could run the scheduler if it became the leader.
    pub fn set_eligible(&mut self, eligible: bool) {
        self.election.set_eligible(eligible);
    }

    /// Runs the timers of the leader election and of schedule replication. Returns the replication actions
    /// that the caller must perform.
    pub fn poll(&mut self, now: MonotonicTime) -> Vec<schedule_exchange::ScheduleReplicationAction> {
        self.election_snapshot = self.tick(now);
        std::mem::take(&mut self.actions)
    }

    /// Runs only the timers of the leader election and of schedule replication, without a full iteration of
    /// the event loop. Returns `true` if the daemon can stay idle: the cluster has a leader, and nothing
    /// relevant has changed since the last call of `poll`.
    pub fn heartbeat(&mut self, now: MonotonicTime) -> bool {
        let is_same = self
            .tick(now)
            .is_some_and(|election_snapshot| Some(election_snapshot) == self.election_snapshot);
        is_same && self.actions.is_empty() && self.changed_peers.is_empty() && !self.progressed
    }

    /// Runs the timers of the leader election and of schedule replication. Returns the resulting election
    /// state, or `None` if there is no leader.
    fn tick(&mut self, now: MonotonicTime) -> Option<ElectionChangeDetectionKey> {
        if self.exchange.should_resign(now) && self.status().is_leader {
            log::error!(
                "stepping down as the leader: cannot fetch the newest schedule; check that the nodes can reach each other over TCP"
            );
            self.resign(now);
        }
        self.step_election(ElectionEvent::Timer, now);
        let status = self.status();
        self.leaderless_since = (!status.is_stable).then(|| self.leaderless_since.unwrap_or(now));
        self.step_exchange(
            schedule_exchange::ScheduleReplicationEvent::Election(&status),
            now,
        );
        self.step_exchange(schedule_exchange::ScheduleReplicationEvent::Timer, now);
        let election_snapshot = (status.epoch, status.leader, status.minority, status.partition);
        status.is_stable.then_some(election_snapshot)
    }

    /// Returns the current state of the election.
    pub fn status(&self) -> ElectionStatus {
        self.election.status()
    }

    fn step_exchange(&mut self, event: schedule_exchange::ScheduleReplicationEvent<'_>, now: MonotonicTime) {
        self.exchange.step(event, now, &mut self.actions);
    }

    fn step_election(&mut self, event: ElectionEvent<'_>, now: MonotonicTime) {
        self.election_io().step(event, now);
    }

    fn election_io(&mut self) -> ElectionIo<'_> {
        ElectionIo {
            election: &mut self.election,
            last_vote: &mut self.last_vote,
            gate: &mut self.gate,
            socket: &self.socket,
            codec: &self.codec,
            peers: self.peers.all(),
            source_addresses: &mut self.source_addresses,
            id: self.id,
            hostname: &self.hostname,
            facts: self.facts.get(&self.id),
            report: self.local_report,
            schedule: self.exchange.last().map(|schedule| schedule.stamp()),
            computed_in: self.exchange.stable().and(self.exchange.leader_epoch()),
            saved_schedule: self.saved_schedule.as_ref(),
        }
    }
}

/// Binds a non-blocking socket whose receive buffer can hold the replies of a large cluster.
fn listen(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    // Without `CAP_NET_ADMIN`, the size is capped at `net.core.rmem_max`.
    if setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES).is_err() {
        setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receive_buffer_holds_replies_of_many_nodes() {
        const NODE_COUNT: usize = 400;
        let socket = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..NODE_COUNT {
            sender.send_to(b"pong", socket.local_addr().unwrap()).unwrap();
        }
        let replies = std::iter::from_fn(|| socket.recv(&mut [0; 8]).ok());
        assert_eq!(replies.count(), NODE_COUNT);
    }
}
