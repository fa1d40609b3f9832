//! Who leads. A pure machine: nothing here sends, waits or reads a clock.
//!
//! A vote without a log, as in Raft (Ongaro, Ousterhout 2014) with its pre-vote and check of the quorum: a
//! machine votes once in an epoch, and the one with more than half of the votes leads that epoch. So no two
//! leaders of a majority have the same epoch. The followers hear a ping every 0.4 s. After 1.4 to 2 s without
//! one, a follower asks whether it could win, and only then opens a new epoch; a machine that hears no other
//! never gets so far. A leader that no majority answers steps down, or, with [`Settings::allow_minority`],
//! says in its pings and its [`Status`] that it leads a minority. [`timing`] has all constants.
//!
//! # How a daemon drives it
//!
//! All `now` are `sys::monotonic::millis()`. In each turn of the loop: first all datagrams, then the timer,
//! so that a daemon that was stopped for a while hears of the new leader before it misses the old one.
//!
//! ```no_run
//! # use std::net::{IpAddr, UdpSocket};
//! # use orchestration::cluster::{MachineId, Random};
//! # use orchestration::verwalter::election::*;
//! # fn wait(_: u64) -> u64 { 0 }
//! # fn load() -> Durable { Durable::default() }
//! # fn store(_: Durable) -> std::io::Result<()> { Ok(()) }
//! # fn address(_: MachineId) -> std::net::SocketAddr { todo!() }
//! # fn run(id: MachineId, socket: UdpSocket, codec: Codec) -> std::io::Result<()> {
//! let mut now = wait(0);
//! let settings = Settings { id, allow_minority: false, force_leader: false };
//! let mut gate = Gate::new(codec.clone());
//! let mut election = Election::new(settings, load(), Random::new(7), now);
//! loop {
//!     now = wait(election.deadline());
//!     let mut actions = Vec::new();
//!     let mut buffer = [0; LONGEST + 1];
//!     while let Ok((size, from)) = socket.recv_from(&mut buffer) {
//!         match gate.open(&buffer[..size], from.ip(), now) {
//!             Ok(packet) => {
//!                 election.step(Event::Message(packet.id, packet.message), now, &mut actions);
//!                 if election.vouches_for(packet.id, &packet.message) {
//!                     // Here the exchange learns `packet.schedule`, `packet.applied` and `packet.errors`.
//!                 }
//!             }
//!             Err(complaint) => complaint.iter().for_each(|text| log::warn!("{text}")),
//!         }
//!     }
//!     election.step(Event::Timer, now, &mut actions); // and `Event::Peers` when cantal has answered
//!     for action in actions {
//!         let packet = |message| codec.encode(&Packet { id, message, schedule: None, applied: false, errors: 0, services: 0, hostname: String::new(), facts: Default::default() });
//!         match action {
//!             Action::Persist(durable) => match store(durable) {
//!                 Ok(()) => {}
//!                 Err(_) => break, // Without this on the disk, nothing that follows may be said.
//!             },
//!             Action::Send(to, message) => drop(socket.send_to(&packet(message), address(to))),
//!             Action::Broadcast(message) => {
//!                 let bytes = packet(message);
//!                 election.members().iter().for_each(|m| drop(socket.send_to(&bytes, address(m.id))));
//!             }
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! After each turn compare [`Election::status`] with the last one, and tell the exchange of schedules when it
//! has changed. Send to the address that cantal gives for a machine; if it gives none yet, to the one its
//! last packet came from. The list of peers need not be fresh: the pings tell which machines answer, and only
//! after 30 s without any list a leader gives up.

mod gate;
mod members;
mod message;
mod packet;
mod role;
mod rules;
mod status;
pub mod timing;

pub use gate::Gate;
pub use members::{majority, Member};
pub use message::{Body, Message};
pub use packet::{Codec, Packet, LONGEST, LONGEST_NAME};
pub use rules::{Action, Durable, Election, Event, Settings};
pub use status::{Partition, Status};

#[cfg(test)]
mod tests;
