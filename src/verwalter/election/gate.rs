//! Filters incoming election datagrams. The filter decodes packets, admits only one of two nodes that share a
//! machine ID, and logs each kind of rejection at most once a minute.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::packet::{Codec, Packet, Refusal};
use super::timing::LATER_ATTEMPT;
use crate::cluster::{Keys, MachineId};

/// Minimum interval between two warnings about the same kind of rejection.
const QUIET: u64 = 60_000;
/// Time for which a machine ID stays bound to the address of its last packet. This is longer than any gap
/// between the packets of an active node.
const HELD: u64 = LATER_ATTEMPT.1 + 1000;
/// A clone that has sent no packet for this long is no longer reported.
const GONE: u64 = 3 * HELD;
/// Maximum number of tracked senders. This is far more than the size of any cluster.
const SENDERS: usize = 10_000;

/// Accepts or rejects each incoming election datagram.
#[derive(Debug, Default)]
pub struct Gate {
    codec: Codec,
    senders: BTreeMap<MachineId, Sender>,
    /// The address that cantal lists for each node. Cantal keeps an address for as long as it is reachable.
    listed: BTreeMap<MachineId, IpAddr>,
    complaints: Vec<Complaint>,
}

#[derive(Debug)]
struct Sender {
    /// The address from which packets with this machine ID are accepted.
    address: IpAddr,
    heard: u64,
    /// Another address that has used the same machine ID, and the time of its last packet.
    other: Option<(IpAddr, u64)>,
    /// The time of the last packet from `other`, if `address` has sent a packet since then. This indicates a
    /// clone, because a node that has changed its address does not use the old address again.
    doubled: Option<u64>,
}

/// Two hosts with the same machine ID, typically because a disk was cloned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Twins {
    /// The machine ID that both hosts use.
    pub id: MachineId,
    /// The address of the host that takes part in the election.
    pub resident: IpAddr,
    /// The address of the host whose packets are rejected.
    pub copy: IpAddr,
}

#[derive(Debug)]
struct Complaint {
    about: Refusal,
    at: u64,
    since: u32,
}

impl Gate {
    /// Creates a filter that decodes packets with `codec`.
    pub fn new(codec: Codec) -> Gate {
        Gate {
            codec,
            ..Gate::default()
        }
    }

    /// Replaces the cluster keys that authenticate packets.
    pub fn set_keys(&mut self, keys: Keys) {
        self.codec.keys = keys;
    }

    /// Replaces the node addresses that cantal has listed.
    pub fn set_listed(&mut self, listed: BTreeMap<MachineId, IpAddr>) {
        self.listed = listed;
    }

    /// Decodes and checks a datagram. If it is rejected, returns the warning to log, or `None` if the same
    /// warning was logged within the last minute.
    pub fn open(&mut self, datagram: &[u8], source: IpAddr, now: u64) -> Result<Packet, Option<String>> {
        let packet = self.codec.decode(datagram).and_then(|packet| {
            self.know(packet.id, source, now)?;
            Ok(packet)
        });
        packet.map_err(|refusal| self.complain(refusal, source, now))
    }

    /// Rejects a machine ID that is in use at another address. The address that cantal lists takes
    /// precedence, because all packets are sent there. Otherwise the first address wins.
    pub(super) fn know(&mut self, id: MachineId, source: IpAddr, now: u64) -> Result<(), Refusal> {
        if self.senders.len() >= SENDERS {
            self.senders.clear();
        }
        let sender = self.senders.entry(id).or_insert(Sender {
            address: source,
            heard: now,
            other: None,
            doubled: None,
        });
        if sender.address == source {
            sender.doubled = sender.other.map(|(_, at)| at);
        } else if now >= sender.heard + HELD || self.listed.get(&id) == Some(&source) {
            (sender.address, sender.other, sender.doubled) = (source, None, None);
        } else {
            sender.other = Some((source, now));
            return Err(Refusal::Twins);
        }
        sender.heard = now;
        Ok(())
    }

    /// Returns the machine IDs that two hosts are currently using.
    pub fn twins(&self, now: u64) -> impl Iterator<Item = Twins> + '_ {
        self.senders.iter().filter_map(move |(id, sender)| {
            sender.doubled.filter(|at| now < at + GONE)?;
            Some(Twins {
                id: *id,
                resident: sender.address,
                copy: sender.other?.0,
            })
        })
    }

    fn complain(&mut self, about: Refusal, source: IpAddr, now: u64) -> Option<String> {
        let known = self.complaints.iter_mut().find(|c| c.about == about);
        let more = match known {
            Some(complaint) if now < complaint.at + QUIET => {
                complaint.since = complaint.since.saturating_add(1);
                return None;
            }
            Some(complaint) => {
                complaint.at = now;
                std::mem::take(&mut complaint.since)
            }
            None => {
                self.complaints.push(Complaint {
                    about,
                    at: now,
                    since: 0,
                });
                0
            }
        };
        let more = match more {
            0 => String::new(),
            n => format!(" (and {n} earlier packets)"),
        };
        Some(format!(
            "rejected an election packet from {source}: {about}{more}"
        ))
    }
}
