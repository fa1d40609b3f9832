//! The representation of peers in the response to `/v2/peers`.

use std::borrow::Cow;
use std::net::SocketAddr;

use cluster::cantal::peers::{GossipPeerJson, GossipStatusReportJson};
use cluster::{ClockReading, MachineId};
use sys::time::{MonotonicTime, millis};

use super::GossipStateMachine;
use super::packet::GossipStatusReport;
use super::peers::{GossipPeer, RoundTripSample};

impl GossipStateMachine {
    /// Returns the peers for the HTTP API. Peers whose names are still unknown are omitted, because clients
    /// require a name.
    pub fn peer_views(&self, now: ClockReading) -> Vec<GossipPeerJson<'_>> {
        let named = self
            .peers
            .iter()
            .filter(|(_, peer)| !peer.name.is_empty() && !peer.host.is_empty());
        named.map(|(id, peer)| peer_view(*id, peer, now)).collect()
    }

    /// Returns the addresses that were added as possible peers and have not responded yet, each with the
    /// number of pings sent to it.
    pub fn pending(&self) -> Vec<(SocketAddr, u32)> {
        self.pending_addresses.iter().collect()
    }
}

fn peer_view(id: MachineId, peer: &GossipPeer, now: ClockReading) -> GossipPeerJson<'_> {
    let roundtrip = |r: &RoundTripSample| (r.address, now.to_wall_time(r.at), millis(r.rtt));
    let report = |(at, report): (MonotonicTime, GossipStatusReport)| {
        (
            now.to_wall_time(at),
            GossipStatusReportJson { peers: report.peers },
        )
    };
    let report = peer.report.map(report);
    let probe = peer
        .last_probe
        .map(|probe| (now.to_wall_time(probe.at), probe.to));
    GossipPeerJson {
        id,
        known_since: now.to_wall_time(peer.known_since),
        primary_addr: peer.primary,
        addresses: Cow::Borrowed(&peer.addresses),
        hostname: &peer.host,
        name: &peer.name,
        is_alive: peer.is_alive(now.monotonic),
        has_left: peer.has_left,
        last_probe: probe,
        probes_sent: peer.probes_sent,
        pings_received: peer.pings_received,
        pongs_received: peer.pongs_received,
        last_roundtrip: peer.roundtrip.as_ref().map(roundtrip),
        random_peer_roundtrip: peer.relayed_roundtrip.as_ref().map(roundtrip),
        report,
        last_report_direct: peer.last_seen.map(|at| now.to_wall_time(at)),
    }
}
