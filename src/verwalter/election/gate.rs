//! The door for datagrams: opens packets, lets only one of two machines with one id in, and complains at most once a
//! minute.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::packet::{Codec, Packet, Refusal};
use super::timing::LATER_ATTEMPT;
use crate::cluster::{Keys, MachineId};

/// Between two messages about the same kind of refusal, ms.
const QUIET: u64 = 60_000;
/// An id belongs to the address at which it was heard within this time, ms: longer than any pause of a machine that takes part.
const HELD: u64 = LATER_ATTEMPT.1 + 1000;
/// A copy that was not heard for so long is gone, ms.
const GONE: u64 = 3 * HELD;
/// Senders that are remembered; far more than a cluster has.
const SENDERS: usize = 10_000;

/// Decides about every datagram that comes in.
#[derive(Debug, Default)]
pub struct Gate {
    codec: Codec,
    senders: BTreeMap<MachineId, Sender>,
    /// Where cantal says that machines are. It keeps to an address as long as that answers.
    listed: BTreeMap<MachineId, IpAddr>,
    complaints: Vec<Complaint>,
}

#[derive(Debug)]
struct Sender {
    /// The one that counts, and when it was heard last.
    address: IpAddr,
    heard: u64,
    /// Another one that has used the id, and when it did last.
    other: Option<(IpAddr, u64)>,
    /// When the other one was heard last, if this one was heard after it: a machine that moves does not come back.
    doubled: Option<u64>,
}

/// Two machines with one id, as copies of a disk are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Twins {
    /// What they have in common.
    pub id: MachineId,
    /// The one that takes part.
    pub resident: IpAddr,
    /// The one whose packets are refused.
    pub copy: IpAddr,
}

#[derive(Debug)]
struct Complaint {
    about: Refusal,
    at: u64,
    since: u32,
}

impl Gate {
    /// For the packets that `codec` can read.
    pub fn new(codec: Codec) -> Gate {
        Gate {
            codec,
            ..Gate::default()
        }
    }

    /// From now on the cluster has these keys.
    pub fn set_keys(&mut self, keys: Keys) {
        self.codec.keys = keys;
    }

    /// From now on cantal knows the machines at these addresses.
    pub fn set_listed(&mut self, listed: BTreeMap<MachineId, IpAddr>) {
        self.listed = listed;
    }

    /// The packet of a datagram. Errors: what to log, or nothing when that was said within the last minute.
    pub fn open(&mut self, datagram: &[u8], source: IpAddr, now: u64) -> Result<Packet, Option<String>> {
        let packet = self.codec.decode(datagram).and_then(|packet| {
            self.know(packet.id, source, now)?;
            Ok(packet)
        });
        packet.map_err(|refusal| self.complain(refusal, source, now))
    }

    /// Refuses an id that is in use at another address. Of two machines that one counts which cantal lists, since all packets are
    /// sent there; else the first.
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

    /// The machines that have a copy at present.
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
