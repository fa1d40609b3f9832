//! Tests this node's tunnels, tries the other endpoints of a peer that does not respond, and saves the working ones.
//!
//! The probes go to a closed port. The kernel of the peer refuses them, so they need no running program there.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use serde_derive::{Deserialize, Serialize};
use sys::fs::{lock_waiting, replace};
use sys::time::MonotonicTime;
use sys::{connect, interfaces};

use super::{LocalMesh, MeshMember, wireguard};

const ENDPOINTS_FILE: &str = "endpoints.json";
/// WireGuard repeats a handshake after at most 5.3 seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const IP_AND_UDP_HEADER_BYTES: usize = 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    Up,
    Down,
    LosesLargePackets,
}

/// The tunnel from this node to `node`.
#[derive(Debug, Serialize, Deserialize)]
pub struct MeshLink {
    pub node: String,
    pub address: Ipv4Addr,
    pub endpoint: Option<SocketAddr>,
    pub state: LinkState,
}

/// The last working endpoint of each peer, by its WireGuard key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedEndpoints(BTreeMap<String, SocketAddr>);

impl SavedEndpoints {
    pub fn load(storage: &Path) -> SavedEndpoints {
        let bytes = std::fs::read(storage.join(ENDPOINTS_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Returns the endpoints of `peer`, with the most promising first.
    pub fn candidates(&self, peer: &MeshMember) -> Vec<SocketAddr> {
        // Two providers may assign the same private address.
        let own = interfaces::addresses().unwrap_or_default();
        let saved = self.0.get(&peer.wireguard_key);
        let others = peer.endpoints.iter().filter(|endpoint| Some(*endpoint) != saved);
        let all = saved.into_iter().chain(others).copied();
        all.filter(|endpoint| !own.contains(&endpoint.ip())).collect()
    }
}

/// Repeats the probe that `send` starts, and returns the `peers` that have not responded within `timeout`.
fn unresponsive<'a, Probe>(
    peers: &[&'a MeshMember],
    timeout: Duration,
    send: impl Fn(SocketAddr) -> Probe,
    is_answered: impl Fn(&Probe) -> bool,
) -> Vec<&'a MeshMember> {
    let (mut pending, deadline) = (peers.to_vec(), MonotonicTime::now() + timeout);
    while !pending.is_empty() && MonotonicTime::now() < deadline {
        let start = |peer: &&'a MeshMember| (*peer, send((peer.address, PROBE_PORT).into()));
        let mut probes = Vec::from_iter(pending.iter().map(start));
        let resend_at = MonotonicTime::now() + RESEND_INTERVAL;
        while !probes.is_empty() && MonotonicTime::now() < resend_at {
            std::thread::sleep(POLL_INTERVAL);
            probes.retain(|(_, probe)| !is_answered(probe));
        }
        pending = probes.into_iter().map(|(peer, _)| peer).collect();
    }
    pending
}

/// Sends a packet that fills the MTU of the route to `to`.
pub(crate) fn send_large_packet(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(to)?;
    let mtu = usize::try_from(getsockopt(&socket, sockopt::IpMtu)?).unwrap_or_default();
    socket.send(&vec![0; mtu.saturating_sub(IP_AND_UDP_HEADER_BYTES)])?;
    Ok(socket)
}

pub(crate) fn is_refused(probe: &io::Result<UdpSocket>) -> bool {
    let error = probe.as_ref().ok().and_then(|socket| socket.take_error().ok()?);
    error.is_some_and(|e| e.kind() == ErrorKind::ConnectionRefused)
}

/// Returns the `peers` that do not respond at their current endpoints.
pub fn unreachable<'a>(peers: &[&'a MeshMember]) -> Vec<&'a MeshMember> {
    unresponsive(peers, RESPONSE_TIMEOUT, connect::begin, has_response)
}

/// Tries every endpoint of the peers that are `down`, and returns those that respond at none.
pub fn reconnect<'a>(mut down: Vec<&'a MeshMember>, storage: &Path) -> Result<Vec<&'a MeshMember>, String> {
    if down.is_empty() {
        return Ok(down);
    }
    // Two searches would overwrite each other's endpoints. A full disk must not prevent the search.
    let _lock = lock_waiting(&storage.join("endpoints.lock"), || {});
    down = unresponsive(&down, RESEND_INTERVAL, connect::begin, has_response);
    let saved = SavedEndpoints::load(storage);
    let rounds = down.iter().map(|peer| saved.candidates(peer).len()).max();
    // The first candidate has just failed, so it comes last. It then stays in place for a peer that is down.
    for round in 1..=rounds.unwrap_or(0) {
        let configured = wireguard::peers()?;
        // Setting an endpoint would add a peer again that a new member list has just removed.
        for peer in down
            .iter()
            .filter(|peer| configured.contains_key(&peer.wireguard_key))
        {
            let candidates = saved.candidates(peer);
            if let Some(endpoint) = candidates.get(round).or(candidates.first()) {
                wireguard::set_endpoint(&peer.wireguard_key, *endpoint)?;
            }
        }
        down = unresponsive(&down, HANDSHAKE_TIMEOUT, connect::begin, has_response);
    }
    Ok(down)
}

/// Saves the current endpoints of the peers that are `up` for the next boot.
pub fn save_endpoints(up: &[&MeshMember], storage: &Path) -> Result<(), String> {
    let (configured, before) = (wireguard::peers()?, SavedEndpoints::load(storage));
    let mut saved = before.clone();
    saved.0.retain(|key, _| configured.contains_key(key));
    for key in up.iter().map(|peer| &peer.wireguard_key) {
        saved.0.extend(
            configured
                .get(key)
                .and_then(|peer| Some((key.clone(), peer.endpoint?))),
        );
    }
    if saved == before {
        return Ok(());
    }
    let path = storage.join(ENDPOINTS_FILE);
    replace(&path, serde_json::json!(saved).to_string().as_bytes(), 0o644)
        .map_err(|e| format!("cannot write {}: {e}; check the free space", path.display()))
}

/// Connects and tests the tunnels to the nodes `names`, or to all peers if there are no names.
pub fn check(mesh: &LocalMesh, names: &[String], storage: &Path) -> Result<Vec<MeshLink>, String> {
    if let Some(name) = names.iter().find(|name| mesh.list.member(name).is_none()) {
        return Err(format!(
            "unknown node {name:?}; `verwalter nodes` lists the nodes"
        ));
    }
    let peers = Vec::from_iter(
        mesh.peers()
            .filter(|peer| names.is_empty() || names.contains(&peer.name)),
    );
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    let down = reconnect(unreachable(&peers), storage)?;
    let up = Vec::from_iter(peers.iter().copied().filter(|peer| !down.contains(peer)));
    save_endpoints(&up, storage)?;
    let lossy = unresponsive(&up, HANDSHAKE_TIMEOUT, send_large_packet, is_refused);
    let configured = wireguard::peers()?;
    let link = |peer: &&MeshMember| MeshLink {
        node: peer.name.clone(),
        address: peer.address,
        endpoint: configured.get(&peer.wireguard_key).and_then(|peer| peer.endpoint),
        state: match (down.contains(peer), lossy.contains(peer)) {
            (true, _) => LinkState::Down,
            (_, true) => LinkState::LosesLargePackets,
            _ => LinkState::Up,
        },
    };
    Ok(peers.iter().map(link).collect())
}

impl MeshLink {
    /// Describes the problem of this tunnel of the node `from`, with the next step.
    pub fn problem(&self, from: &str) -> Option<String> {
        let node = &self.node;
        match self.state {
            LinkState::Up => None,
            LinkState::Down => Some(format!(
                "{from} cannot reach {node} through the WireGuard tunnel; if both are up, allow UDP port {} between \
                 them, also in the provider's firewall. Behind NAT, use `verwalter setup --endpoint NODE=ADDRESS:PORT`",
                wireguard::PORT
            )),
            LinkState::LosesLargePackets => Some(format!(
                "the WireGuard tunnel from {from} to {node} loses large packets; lower its MTU, as in \
                 `verwalter setup --mtu 1280`, or allow IP fragments between them and all traffic on the interface {}",
                wireguard::INTERFACE
            )),
        }
    }
}

/// The port of the discard protocol.
pub const PROBE_PORT: u16 = 9;

pub fn has_response(attempt: &io::Result<TcpStream>) -> bool {
    let is_reset = |e: &io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
    match attempt {
        Ok(stream) => connect::is_connected(stream).unwrap_or_else(|e| is_reset(&e)),
        Err(e) => is_reset(e),
    }
}
