//! Cluster membership: discovers the other nodes, runs the leader election and replicates schedules.

mod election_io;
mod heartbeat_thread;
pub mod isolation;
pub(super) mod last_vote;
pub mod mesh_monitor;
pub mod network;
pub mod peers;

use cluster::{ClockReading, MachineId};
use verwalter_decisions::schedule_exchange::ScheduleReplicationAction;

use super::VerwalterDaemon;

impl VerwalterDaemon {
    /// Reloads the cluster keys if they have changed on disk.
    pub fn reload_keys(&mut self) {
        let reloaded = self.options.keys.reload();
        if reloaded == Ok(true) {
            self.network.set_keys(&self.options.keys);
        }
        self.key_error = reloaded.err();
    }

    /// Combines cantal's peer list with the member list.
    pub fn update_peers(&mut self, discovered: peers::CantalPeerList, now: ClockReading) {
        self.mesh.reload();
        let members = self.mesh.list();
        self.network.update_peers(discovered, members, now.monotonic);
        let mut ids = self.network.peers().keys();
        // Gossip is the first sign of a node that has joined while `setup` could not reach this one.
        if members.is_some_and(|members| ids.any(|id| members.member_by_id(*id).is_none())) {
            self.mesh.request_fetch();
        }
    }

    /// Performs an action that the schedule exchange has requested.
    pub fn handle_exchange_action(&mut self, action: ScheduleReplicationAction, now: ClockReading) {
        match action {
            ScheduleReplicationAction::Fetch(from) => match self.network.address(from) {
                Some(address) => self.fetch_schedule(from, address),
                None => self.network.on_schedule_fetched(from, None, now.monotonic),
            },
            ScheduleReplicationAction::ParentsCollected => self.scheduling.start_leading(now),
            ScheduleReplicationAction::ParentAdded => self.scheduling.request_run(now),
            ScheduleReplicationAction::Confirmed(schedule) => self.active_schedule.adopt(&schedule, None),
        }
    }

    /// Returns the name of the peer `id`, or its machine ID if the peer is unknown.
    pub fn hostname_of(&self, id: MachineId) -> String {
        let peer = self.network.peers().get(&id);
        peer.map_or_else(|| id.to_string(), |peer| peer.hostname.clone())
    }
}
