//! The representation of peers in the response to `/v2/peers`.

use std::borrow::Cow;
use std::net::SocketAddr;

use cluster::ClockReading;
use cluster::MachineId;
use serde_derive::{Deserialize, Serialize};
use sys::time::{MonotonicTime, UnixTime, millis};

use super::GossipStateMachine;
use super::packet::GossipStatusReport;
use super::peers::{GossipPeer, RoundTripSample};

/// A peer as the HTTP API reports it. All times are converted with this node's current clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GossipPeerJson<'a> {
    pub id: MachineId,
    /// The time at which this node first learned of the peer.
    pub known_since: UnixTime,
    /// The address that this node currently uses for the peer.
    pub primary_addr: Option<SocketAddr>,
    /// All known addresses of the peer.
    pub addresses: Cow<'a, [SocketAddr]>,
    /// The peer's host name according to its kernel.
    pub hostname: &'a str,
    /// The host name under which web browsers can reach the peer.
    pub name: &'a str,
    /// True if the peer has sent a packet in the last 20 seconds and has not left.
    pub is_alive: bool,
    /// True if the peer announced in its last packet that it is leaving the cluster.
    pub has_left: bool,
    /// The time and destination address of the last ping to the peer.
    pub last_probe: Option<(UnixTime, SocketAddr)>,
    pub probes_sent: u64,
    pub pings_received: u64,
    pub pongs_received: u64,
    /// The source address, time and round-trip time in milliseconds of the last pong from the peer.
    pub last_roundtrip: Option<(SocketAddr, UnixTime, u64)>,
    /// A round-trip measurement to the peer by another node: that node's address, the time, and the
    /// round-trip time in milliseconds.
    pub random_peer_roundtrip: Option<(SocketAddr, UnixTime, u64)>,
    /// The time and contents of the peer's latest status report. The report came either from the peer itself
    /// or through another node.
    pub report: Option<(UnixTime, GossipStatusReportJson)>,
    /// The time of the last packet received directly from the peer.
    pub last_report_direct: Option<UnixTime>,
}

/// A peer's gossip status report as the HTTP API shows it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct GossipStatusReportJson {
    pub peers: u32,
}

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
