//! Connects the election state machine to its socket and its vote file.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};

use cluster::{MachineId, PORT_CHECK_PAYLOAD};
use sys::time::MonotonicTime;
use verwalter_decisions::election::{
    ElectionAction, ElectionEvent, ElectionMessage, ElectionMessageBody, ElectionPacket, ElectionPacketCodec,
    ElectionPacketFilter, LeaderElectionStateMachine, MAX_PACKET_BYTES,
};
use verwalter_model::facts::NodeZoneAndCapacity;
use verwalter_model::schedule::ScheduleIdentityStamp;

use super::last_vote::ElectionVoteFile;
use super::network::NodeStatusReport;
use super::peers::DiscoveredPeer;

/// Maximum number of packets to read per event loop iteration, so that other work is not starved.
const MAX_PACKETS_PER_POLL: usize = 1000;

/// A packet that the election has processed.
pub struct ReceivedPacket {
    pub packet: ElectionPacket,
    pub at: MonotonicTime,
    /// Whether the packet was neither outdated nor replayed when it arrived.
    pub is_fresh: bool,
}

/// The parts of `ClusterProtocolDriver` that the election needs.
pub struct ElectionIo<'a> {
    pub election: &'a mut LeaderElectionStateMachine,
    pub last_vote: &'a mut ElectionVoteFile,
    pub gate: &'a mut ElectionPacketFilter,
    pub socket: &'a UdpSocket,
    pub codec: &'a ElectionPacketCodec,
    pub peers: &'a BTreeMap<MachineId, DiscoveredPeer>,
    pub source_addresses: &'a mut BTreeMap<MachineId, SocketAddr>,
    pub id: MachineId,
    pub hostname: &'a str,
    pub facts: Option<&'a NodeZoneAndCapacity>,
    pub report: NodeStatusReport,
    pub schedule: Option<&'a ScheduleIdentityStamp>,
    /// The epoch in which this node has computed `schedule`, if it was the leader when the struct was created.
    pub computed_in: Option<u64>,
    pub saved_schedule: Option<&'a ScheduleIdentityStamp>,
}

impl ElectionIo<'_> {
    /// Passes the packets that are waiting on the socket to the election.
    pub fn receive(&mut self, now: MonotonicTime) -> Vec<ReceivedPacket> {
        let mut packets = Vec::new();
        // One extra byte, so that an oversized packet is not truncated to a valid length.
        let mut buffer = [0; MAX_PACKET_BYTES + 1];
        for _ in 0..MAX_PACKETS_PER_POLL {
            let (size, from) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                // An ICMP error for one of our packets: nothing is listening at its destination.
                Err(_) => continue,
            };
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            let datagram = buffer.get(..size).unwrap_or_default();
            if datagram == PORT_CHECK_PAYLOAD {
                continue;
            }
            match self.gate.accept(datagram, from.ip(), now) {
                Ok(packet) => {
                    if self.peers.contains_key(&packet.id) {
                        self.source_addresses.insert(packet.id, from);
                    }
                    self.step(ElectionEvent::Message(packet.id, packet.message), now);
                    let is_fresh = self.election.is_fresh_message(packet.id, &packet.message);
                    packets.push(ReceivedPacket {
                        packet,
                        at: now,
                        is_fresh,
                    });
                }
                Err(warning) => warning.iter().for_each(|text| log::warn!("{text}")),
            }
        }
        packets
    }

    pub fn step(&mut self, event: ElectionEvent<'_>, now: MonotonicTime) {
        let mut actions = Vec::new();
        self.election.step(event, now, &mut actions);
        for action in actions {
            match action {
                ElectionAction::Persist(durable) => {
                    self.last_vote.store(durable);
                    // If this node's vote could not be saved to disk, do not send the remaining election
                    // messages. They are only safe to send once the vote is durable.
                    if let Some(e) = self.last_vote.error() {
                        return log::error!("{e}");
                    }
                }
                ElectionAction::Send(to, message) => self.send(&[to], message),
                ElectionAction::Broadcast(message) => {
                    let all: Vec<_> = self.election.members().iter().map(|m| m.id).collect();
                    self.send(&all, message);
                }
            }
        }
    }

    fn send(&self, to: &[MachineId], message: ElectionMessage) {
        // Followers adopt the schedule in a ping. A new leader's old schedule could replace a committed one.
        let is_ping = matches!(message.body, ElectionMessageBody::Ping { .. });
        let schedule = self
            .schedule
            .filter(|_| !is_ping || self.computed_in == Some(message.epoch));
        let bytes = self.codec.encode(&ElectionPacket {
            id: self.id,
            message,
            schedule: schedule.cloned(),
            is_unsaved: schedule.is_some_and(|stamp| {
                !self
                    .saved_schedule
                    .is_some_and(|saved| saved.is_equivalent(stamp))
            }),
            applied: self.report.applied,
            errors: self.report.errors,
            services_revision: self.report.services_revision,
            hostname: self.hostname.into(),
            facts: self.facts.cloned().unwrap_or_default(),
        });
        for address in to
            .iter()
            .filter_map(|id| peer_address(self.peers, self.source_addresses, *id))
        {
            // Only log a send error, because the election protocol tolerates packet loss.
            if let Err(e) = self.socket.send_to(&bytes, address) {
                log::debug!("{address}: {e}");
            }
        }
    }
}

/// Returns the address that cantal lists for node `id`, or else the source address of its latest packet.
pub fn peer_address(
    peers: &BTreeMap<MachineId, DiscoveredPeer>,
    source_addresses: &BTreeMap<MachineId, SocketAddr>,
    id: MachineId,
) -> Option<SocketAddr> {
    let known = peers.get(&id).and_then(|peer| peer.address);
    known.or_else(|| source_addresses.get(&id).copied())
}
