//! Schedules the pings to known peers and to newly added addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cluster::ClockReading;
use cluster::subnet::is_public;

use super::packet::GossipPacketKind;
use super::peers::SentGossipPing;
use super::{GossipStateMachine, MAX_PONGS_PER_TICK, is_usable};

/// Interval between two rounds of pings.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of pings per one-second tick. This allows 800 peers to be pinged every 8 s. In a larger
/// cluster, each peer is pinged less often.
const MAX_PROBES_PER_TICK: usize = 100;
/// Maximum number of pings that one IP address receives per tick on behalf of peers that have never
/// responded. This stops an attacker from flooding a host by announcing many fake peers at its address.
const MAX_UNVERIFIED_PROBES_PER_IP: usize = 2;
/// Number of ticks between two sweeps for expired peers.
const EXPIRY_INTERVAL_TICKS: u64 = 300;

impl GossipStateMachine {
    /// Pings `address` immediately, and retries a limited number of times until it responds.
    ///
    /// The local node's own addresses are ignored, so the same list of addresses can be given to every node.
    /// Fails if the address is unusable or too many addresses are still waiting for a response.
    pub fn add_host(&mut self, address: SocketAddr, now: ClockReading) -> Result<(), String> {
        if !is_usable(&address) {
            return Err(format!(
                "{address} is not a usable node address; specify the IP address and port of another agent"
            ));
        }
        if !self.policy.is_in_networks(&address) {
            return Err(format!(
                "cannot add {address}: {}",
                self.policy.rejection_reason()
            ));
        }
        if self.identity.addresses.contains(&address) {
            return Ok(());
        }
        if !self.pending_addresses.add(address, false, now.monotonic) {
            return Err(
                "cannot add another node: 1000 previously added addresses have not responded yet, which is \
                 the limit; wait until they respond or time out, then try again"
                    .into(),
            );
        }
        self.ping_pending_addresses(now);
        Ok(())
    }

    /// Adds a seed address, which is pinged indefinitely until it responds. Unusable addresses and this
    /// node's own addresses are ignored.
    pub fn join(&mut self, address: SocketAddr, now: ClockReading) {
        if is_usable(&address)
            && self.policy.is_in_networks(&address)
            && !self.identity.addresses.contains(&address)
        {
            self.pending_addresses.add(address, true, now.monotonic);
        }
    }

    /// Sends the pings that are due, both to known peers and to added addresses that have not responded yet.
    /// Does nothing if called before the next tick is due.
    pub fn tick(&mut self, now: ClockReading) {
        if now.monotonic < self.next_tick {
            return;
        }
        self.next_tick = now.monotonic + TICK_INTERVAL;
        self.ticks += 1;
        self.pong_budget = MAX_PONGS_PER_TICK;
        if self.ticks.is_multiple_of(EXPIRY_INTERVAL_TICKS) {
            self.peers.remove_expired(now.monotonic);
        }
        let mut unverified_probes: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for id in self.peers.due_for_probe(now.monotonic, MAX_PROBES_PER_TICK) {
            let peer = self.peers.get_mut(&id);
            let to = peer.as_ref().and_then(|peer| {
                // Try a peer's public address only if some node already reaches the peer at a public address,
                // or if `--network` restricts the allowed addresses. A node that has just joined does not
                // know yet which peers are reachable on a private network.
                let may_try_public = peer.uses_public_address || !self.policy.networks.is_empty();
                peer.next_address(now.monotonic, |address| {
                    self.policy.allows(&id, address) && (may_try_public || !is_public(address.ip()))
                })
            });
            let (Some(peer), Some(to)) = (peer, to) else {
                continue;
            };
            let (at, token) = (now.monotonic, now.wall);
            peer.last_probe = Some(SentGossipPing { at, token, to });
            if !peer.has_responded() {
                let count = unverified_probes.entry(to.ip()).or_default();
                *count += 1;
                if *count > MAX_UNVERIFIED_PROBES_PER_IP {
                    continue;
                }
            }
            peer.probes_sent += 1;
            let share_peers = peer.is_confirmed;
            self.send(to, GossipPacketKind::Ping { now: now.wall }, share_peers, now);
        }
        self.ping_pending_addresses(now);
    }

    fn ping_pending_addresses(&mut self, now: ClockReading) {
        let (to_ping, expired) = self.pending_addresses.take_due(now.monotonic);
        for to in to_ping {
            self.send(to, GossipPacketKind::Ping { now: now.wall }, false, now);
        }
        for address in expired {
            let text = format!(
                "no response from {address}; check that cantal agent is running there with the same --cluster-name"
            );
            self.warnings.push(("added nodes", text));
        }
    }
}
