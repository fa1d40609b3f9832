//! Leader election. This is a pure state machine: it never sends packets, waits or reads a clock.
//!
//! The protocol is Raft's election (Ongaro and Ousterhout, 2014) with pre-vote and quorum check, but without
//! a log. A node votes once per epoch, and the node with more than half of the votes is the leader for that
//! epoch. Two leaders with a quorum therefore never share an epoch.
//!
//! The leader pings its followers every 0.4 s. After 1.4 to 2 s without a ping, a follower starts a pre-vote,
//! and it only opens a new epoch if it could win. An isolated node therefore never opens an epoch. A leader
//! that loses its quorum steps down. With `allow_minority`, it stays the leader instead, and reports in its
//! pings and its status that it has no quorum. The [`timing`] module has all time constants.
//!
//! # Driving the state machine
//!
//! Every `now` is `MonotonicTime::now()`. In each iteration of the event loop, handle all datagrams
//! before the timer. A daemon that was suspended then receives the new leader's pings before the old leader
//! times out.
//!
//! ```no_run
//! # use std::net::{IpAddr, UdpSocket};
//! # use cluster::{MachineId, SeededRng};
//! # use verwalter_decisions::election::*;
//! # use sys::time::MonotonicTime;
//! # fn wait(_: MonotonicTime) -> MonotonicTime { todo!() }
//! # fn load() -> PersistedElectionVote { PersistedElectionVote::default() }
//! # fn store(_: PersistedElectionVote) -> std::io::Result<()> { Ok(()) }
//! # fn address(_: MachineId) -> std::net::SocketAddr { todo!() }
//! # fn run(id: MachineId, socket: UdpSocket, codec: ElectionPacketCodec) -> std::io::Result<()> {
//! let mut now = MonotonicTime::now();
//! let settings = ElectionSettings { id, allow_minority: false, force_leader: false };
//! let mut filter = ElectionPacketFilter::new(codec.clone());
//! let mut election = LeaderElectionStateMachine::new(settings, load(), SeededRng::new(7), now);
//! loop {
//!     now = wait(election.deadline());
//!     let mut actions = Vec::new();
//!     let mut buffer = [0; MAX_PACKET_BYTES + 1];
//!     while let Ok((size, from)) = socket.recv_from(&mut buffer) {
//!         match filter.accept(&buffer[..size], from.ip(), now) {
//!             Ok(packet) => {
//!                 election.step(ElectionEvent::Message(packet.id, packet.message), now, &mut actions);
//!                 if election.is_fresh_message(packet.id, &packet.message) {
//!                     // Pass `packet.schedule`, `packet.applied` and `packet.errors` to the schedule exchange.
//!                 }
//!             }
//!             Err(warning) => warning.iter().for_each(|text| eprintln!("{text}")),
//!         }
//!     }
//!     // Also send `ElectionEvent::Peers` whenever cantal returns a peer list.
//!     election.step(ElectionEvent::Timer, now, &mut actions);
//!     for action in actions {
//!         let packet = |message| codec.encode(&ElectionPacket {
//!             id, message, schedule: None, applied: false, errors: 0, services_revision: 0,
//!             hostname: String::new(), is_unsaved: false, facts: Default::default(),
//!         });
//!         match action {
//!             ElectionAction::Persist(durable) => match store(durable) {
//!                 Ok(()) => {}
//!                 Err(_) => break, // The remaining messages must not be sent unless the state is on disk.
//!             },
//!             ElectionAction::Send(to, message) => drop(socket.send_to(&packet(message), address(to))),
//!             ElectionAction::Broadcast(message) => {
//!                 let bytes = packet(message);
//!                 election.members().iter().for_each(|m| drop(socket.send_to(&bytes, address(m.id))));
//!             }
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! After each iteration, pass `LeaderElectionStateMachine::status` to the schedule exchange if it has changed. Send
//! packets to the address that cantal lists for a node. If cantal has no address yet, use the source address
//! of the node's last packet.
//!
//! The peer list does not have to be fresh, because the pings show which nodes are up. A leader only steps
//! down after 30 s without any peer list.

mod members;
mod message;
mod packet;
mod packet_filter;
mod role;
mod state_machine;
mod status;
pub mod timing;

pub use members::{ElectionMember, majority};
pub use message::{ElectionMessage, ElectionMessageBody};
pub use packet::{ElectionPacket, ElectionPacketCodec, MAX_NAME_BYTES, MAX_PACKET_BYTES};
pub use packet_filter::ElectionPacketFilter;
pub use state_machine::{
    ElectionAction, ElectionEvent, ElectionSettings, LeaderElectionStateMachine, PersistedElectionVote,
};
pub use status::ElectionStatus;

#[cfg(test)]
mod tests;
