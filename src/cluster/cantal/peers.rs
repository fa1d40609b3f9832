//! The list of an agent's peers.

use std::borrow::Cow;
use std::net::SocketAddr;

use serde::Deserialize as _;
use serde_derive::{Deserialize, Serialize};
use serde_json::Value as Json;
use sys::time::UnixTime;

use crate::MachineId;
use crate::monitoring::MonitoringGaps;

pub const PEERS_PATH: &str = "/v2/peers";

/// The response to a GET request for [`PEERS_PATH`]. The agent writes each peer as a [`GossipPeerJson`].
#[derive(Default, Serialize, Deserialize)]
pub struct PeerListResponse<Peer = Json> {
    pub peers: Vec<Peer>,
    #[serde(default)]
    pub pending: Vec<PendingPeerJson>,
    #[serde(default)]
    pub startup_time: UnixTime,
    /// True if the agent has a cluster key (the cluster's shared secret). `None` if the agent is not
    /// in a cluster, in which case it is not possible to add nodes.
    pub has_cluster_key: Option<bool>,
    /// verwalter polls this list anyway, so it needs no second request.
    #[serde(default)]
    pub monitoring_gaps: MonitoringGaps,
}

impl PeerListResponse {
    /// Skips the invalid entries, so that one of them cannot hide all other nodes.
    pub fn valid_peers(&self) -> impl Iterator<Item = GossipPeerJson<'_>> + Clone {
        self.peers
            .iter()
            .filter_map(|peer| GossipPeerJson::deserialize(peer).ok())
    }
}

/// A peer as the HTTP API reports it. All times are converted with this node's current clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GossipPeerJson<'a> {
    pub id: MachineId,
    /// The time at which this node first learned of the peer.
    #[serde(default)]
    pub known_since: UnixTime,
    /// The address that this node currently uses for the peer.
    pub primary_addr: Option<SocketAddr>,
    /// All known addresses of the peer.
    #[serde(default)]
    pub addresses: Cow<'a, [SocketAddr]>,
    /// The peer's host name according to its kernel.
    #[serde(default)]
    pub hostname: &'a str,
    /// The host name under which web browsers can reach the peer.
    #[serde(default)]
    pub name: &'a str,
    /// True if the peer has sent a packet in the last 20 seconds and has not left.
    #[serde(default)]
    pub is_alive: bool,
    /// True if the peer announced in its last packet that it is leaving the cluster.
    #[serde(default)]
    pub has_left: bool,
    /// The time and destination address of the last ping to the peer.
    pub last_probe: Option<(UnixTime, SocketAddr)>,
    #[serde(default)]
    pub probes_sent: u64,
    #[serde(default)]
    pub pings_received: u64,
    #[serde(default)]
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

#[derive(Serialize, Deserialize)]
pub struct PendingPeerJson {
    pub addr: SocketAddr,
    pub attempts: u32,
}

#[derive(Serialize, Deserialize)]
pub struct RemoveHostRequest {
    pub host: String,
}
