//! Schedules the pings to known peers and to newly added addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::packet::Kind;
use super::peers::Probe;
use super::{is_usable, Gossip, ANSWERS};
use crate::cluster::subnet::is_public;
use crate::cluster::Now;

/// Interval between two rounds of pings.
const TICK: u64 = 1000;
/// Maximum number of pings per tick. This allows 800 peers to be pinged every 8 s. In a larger cluster, each
/// peer is pinged less often.
const QUESTIONS: usize = 100;
/// Maximum number of pings per tick and IP address to peers that have never responded. This stops an attacker
/// from using fake peers to flood a third party.
const UNPROVEN: usize = 2;
/// Number of ticks between two sweeps for expired peers.
const FORGET_EVERY: u64 = 300;

impl Gossip {
    /// Pings `address` immediately, and retries a limited number of times until it responds.
    ///
    /// This node's own addresses are ignored, so all nodes can be given the same list. Fails if the address
    /// is unusable or too many addresses are pending.
    pub fn add_host(&mut self, address: SocketAddr, now: Now) -> Result<(), String> {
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
        if self.me.addresses.contains(&address) {
            return Ok(());
        }
        if !self.hosts.add(address, false, now.steady) {
            return Err("too many added nodes have not responded yet; try again later".into());
        }
        self.ask_hosts(now);
        Ok(())
    }

    /// Adds a seed address, which is pinged indefinitely until it responds. Unusable addresses and this
    /// node's own addresses are ignored.
    pub fn join(&mut self, address: SocketAddr, now: Now) {
        if is_usable(&address)
            && self.policy.is_in_networks(&address)
            && !self.me.addresses.contains(&address)
        {
            self.hosts.add(address, true, now.steady);
        }
    }

    /// Pings the peers and pending addresses that are due. Does nothing before the next tick time.
    pub fn tick(&mut self, now: Now) {
        if now.steady < self.next_tick {
            return;
        }
        self.next_tick = now.steady + TICK;
        self.ticks += 1;
        self.answers = ANSWERS;
        if self.ticks % FORGET_EVERY == 0 {
            self.peers.forget(now.steady);
        }
        let mut unproven: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for id in self.peers.due(now.steady, QUESTIONS) {
            let peer = self.peers.get_mut(&id);
            let to = peer.as_ref().and_then(|peer| {
                // A node that has just joined has no pins yet, so it tries a public address only if the cluster already uses one.
                let may_try_public = peer.uses_public_address || !self.policy.networks.is_empty();
                peer.next_address(now.steady, |address| {
                    self.policy.allows(&id, address) && (may_try_public || !is_public(address.ip()))
                })
            });
            let (Some(peer), Some(to)) = (peer, to) else {
                continue;
            };
            let (at, token) = (now.steady, now.wall);
            peer.probe = Some(Probe { at, token, to });
            if !peer.has_answered() {
                let asked = unproven.entry(to.ip()).or_default();
                *asked += 1;
                if *asked > UNPROVEN {
                    continue;
                }
            }
            peer.probes += 1;
            let with_friends = peer.is_confirmed;
            self.send(to, Kind::Ping { now: now.wall }, with_friends, now);
        }
        self.ask_hosts(now);
    }

    fn ask_hosts(&mut self, now: Now) {
        let (ask, given_up) = self.hosts.due(now.steady);
        for to in ask {
            self.send(to, Kind::Ping { now: now.wall }, false, now);
        }
        for address in given_up {
            let text = format!(
                "no response from {address}; check that cantal agent is running there with the same --cluster-name"
            );
            self.log.push(("added nodes", text));
        }
    }
}
