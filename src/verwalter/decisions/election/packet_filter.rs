//! Filters incoming election datagrams. The filter decodes the packets. If two nodes share a machine ID, it
//! accepts the packets of only one of them. Each kind of rejection is logged at most once a minute.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cluster::{ClusterKeyring, MachineId};
use sys::time::MonotonicTime;

use super::packet::{ElectionPacket, ElectionPacketCodec, ElectionPacketError};
use super::timing::SLOW_ATTEMPT_TIMEOUT_RANGE;

/// Minimum interval between two warnings about the same kind of rejection.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Time after a node's last packet during which packets with the same machine ID from another address are
/// rejected. This is longer than any gap between the packets of an active node.
const ADDRESS_BINDING_TIMEOUT: Duration = SLOW_ATTEMPT_TIMEOUT_RANGE
    .1
    .saturating_add(Duration::from_secs(1));
/// Time without packets from a host with a duplicate machine ID, after which the duplicate is no longer
/// reported.
const CLONE_EXPIRY: Duration = ADDRESS_BINDING_TIMEOUT.saturating_mul(3);
/// Maximum number of tracked senders. This is far more than the size of any cluster.
const MAX_SENDERS: usize = 10_000;

/// Accepts or rejects each incoming election datagram.
#[derive(Debug, Clone, Default)]
pub struct ElectionPacketFilter {
    codec: ElectionPacketCodec,
    senders: BTreeMap<MachineId, SenderAddressBinding>,
    /// The IP address of each node in the peer list of the cantal agent. cantal keeps listing the same
    /// address for as long as that address is reachable.
    listed_addresses: BTreeMap<MachineId, IpAddr>,
    /// The addresses that WireGuard authenticates. A node may use its other address too while it migrates.
    mesh_addresses: BTreeMap<MachineId, IpAddr>,
    warnings: Vec<RejectionWarningThrottle>,
}

#[derive(Debug, Clone)]
struct SenderAddressBinding {
    /// The address from which packets with this machine ID are accepted.
    address: IpAddr,
    last_seen_at: MonotonicTime,
    /// Another address that has used the same machine ID, and the time of its last packet.
    other: Option<(IpAddr, MonotonicTime)>,
    /// The time of the last rejected packet from a second address with the same machine ID. It is only set if
    /// the accepted address has sent a packet afterwards. That order indicates two hosts, because a node that
    /// has merely changed its address never uses the old address again.
    clone_seen_at: Option<MonotonicTime>,
}

/// Two hosts with the same machine ID, typically because a disk was cloned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DuplicateMachineId {
    /// The machine ID that both hosts use.
    pub id: MachineId,
    /// The address of the host that takes part in the election.
    pub accepted_address: IpAddr,
    /// The address of the host whose packets are rejected.
    pub rejected_address: IpAddr,
}

#[derive(Debug, Clone)]
struct RejectionWarningThrottle {
    reason: ElectionPacketError,
    logged_at: MonotonicTime,
    suppressed_count: u32,
}

impl ElectionPacketFilter {
    /// Creates a filter that decodes packets with `codec`.
    pub fn new(codec: ElectionPacketCodec) -> ElectionPacketFilter {
        ElectionPacketFilter {
            codec,
            ..ElectionPacketFilter::default()
        }
    }

    /// Replaces the cluster keys that authenticate packets.
    pub fn set_keys(&mut self, keys: ClusterKeyring) {
        self.codec.keys = keys;
    }

    /// Replaces the stored IP address of each node with the addresses from the cantal agent's peer list.
    pub fn set_listed_addresses(&mut self, listed: BTreeMap<MachineId, IpAddr>) {
        self.listed_addresses = listed;
    }

    pub fn set_mesh_addresses(&mut self, addresses: BTreeMap<MachineId, IpAddr>) {
        self.mesh_addresses = addresses;
    }

    /// Decodes and checks a datagram. If it is rejected, returns the warning to log, or `None` if the same
    /// warning was logged within the last minute.
    pub fn accept(
        &mut self,
        datagram: &[u8],
        source: IpAddr,
        now: MonotonicTime,
    ) -> Result<ElectionPacket, Option<String>> {
        let packet = self.codec.decode(datagram).and_then(|packet| {
            self.check_sender(packet.id, source, now)?;
            Ok(packet)
        });
        packet.map_err(|reason| self.throttled_warning(reason, source, now))
    }

    /// Checks that the machine ID `id` is not in use at an address other than `source`.
    ///
    /// If two addresses use one ID, the address in the cantal agent's peer list is accepted, because this
    /// node sends all its packets there. If the list has neither address, the address that was seen first is
    /// accepted.
    pub(super) fn check_sender(
        &mut self,
        id: MachineId,
        source: IpAddr,
        now: MonotonicTime,
    ) -> Result<(), ElectionPacketError> {
        if self.mesh_addresses.get(&id) == Some(&source.to_canonical()) {
            return Ok(());
        }
        if self.senders.len() >= MAX_SENDERS {
            self.senders.clear();
        }
        let sender = self.senders.entry(id).or_insert(SenderAddressBinding {
            address: source,
            last_seen_at: now,
            other: None,
            clone_seen_at: None,
        });
        if sender.address == source {
            sender.clone_seen_at = sender.other.map(|(_, at)| at);
        } else if now >= sender.last_seen_at + ADDRESS_BINDING_TIMEOUT
            || self.listed_addresses.get(&id) == Some(&source)
        {
            (sender.address, sender.other, sender.clone_seen_at) = (source, None, None);
        } else {
            sender.other = Some((source, now));
            return Err(ElectionPacketError::DuplicateId);
        }
        sender.last_seen_at = now;
        Ok(())
    }

    /// Returns the machine IDs that two hosts are currently using.
    pub fn duplicate_ids(&self, now: MonotonicTime) -> impl Iterator<Item = DuplicateMachineId> + '_ {
        self.senders.iter().filter_map(move |(id, sender)| {
            sender.clone_seen_at.filter(|at| now < *at + CLONE_EXPIRY)?;
            Some(DuplicateMachineId {
                id: *id,
                accepted_address: sender.address,
                rejected_address: sender.other?.0,
            })
        })
    }

    fn throttled_warning(
        &mut self,
        reason: ElectionPacketError,
        source: IpAddr,
        now: MonotonicTime,
    ) -> Option<String> {
        let existing = self.warnings.iter_mut().find(|c| c.reason == reason);
        let suppressed = match existing {
            Some(warning) if now < warning.logged_at + WARNING_INTERVAL => {
                warning.suppressed_count = warning.suppressed_count.saturating_add(1);
                return None;
            }
            Some(warning) => {
                warning.logged_at = now;
                std::mem::take(&mut warning.suppressed_count)
            }
            None => {
                self.warnings.push(RejectionWarningThrottle {
                    reason,
                    logged_at: now,
                    suppressed_count: 0,
                });
                0
            }
        };
        let suppressed = match suppressed {
            0 => String::new(),
            n => format!(" (and {n} earlier packets)"),
        };
        Some(format!(
            "rejected an election packet from {source}: {reason}{suppressed}"
        ))
    }
}
