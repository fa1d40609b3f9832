//! Diagnoses why this node has no leader while other nodes have one.
//!
//! Election packets cannot reveal the reason, so this node fetches the HTTP status of the peers whose packets
//! do not arrive. The responses are not authenticated, and they only affect a status message.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use serde_derive::Deserialize;
use serde_json::Value;

use super::network::Network;
use crate::http::{Call, Method};
use crate::verwalter::instances::Trouble;

/// Interval between two status requests.
const PAUSE: u64 = 3000;
/// Lifetime of a diagnosis. It spans several probes, because some of them may go to nodes that no longer
/// exist.
const VALID: u64 = 30_000;

/// Probes the status of peers to find out why this node is isolated from the cluster.
#[derive(Debug, Default)]
pub struct LeftOut {
    ask_at: u64,
    /// Number of probes so far, used to select peers round-robin.
    asked: usize,
    /// The diagnosed reason for the isolation, and the time of the diagnosis.
    why: Option<(String, u64)>,
}

#[derive(Deserialize)]
struct Status {
    leader: Value,
    #[serde(default)]
    troubles: Vec<Trouble>,
}

impl LeftOut {
    /// Returns the next status request and its destination, if a probe is due.
    pub fn call(&mut self, network: &Network, now: u64) -> Option<(SocketAddr, Call)> {
        let Some(silent) = network.unheard(now) else {
            self.why = None;
            return None;
        };
        if now < self.ask_at {
            return None;
        }
        (self.ask_at, self.asked) = (now + PAUSE, self.asked.wrapping_add(1));
        let name = silent.get(self.asked.checked_rem(silent.len())?)?;
        let peers = network.peers().values();
        let address = peers
            .filter(|peer| peer.hostname == *name)
            .find_map(|peer| peer.address)?;
        Some((address, Call::new(Method::Get, address, "/v1/status")))
    }

    /// Evaluates the status response from the node at `peer`. `local_ip` is this node's listen address.
    pub fn answered(&mut self, status: &[u8], other: SocketAddr, own: IpAddr, now: u64) {
        let own = if own.is_unspecified() {
            source(other)
        } else {
            Some(own)
        };
        let status = serde_json::from_slice(status).ok();
        self.why = status.and_then(|status| Some((reason(&status, other, own)?, now)));
    }

    /// Returns the diagnosis, which replaces the generic "no leader" message in the status.
    pub fn why(&self, now: u64) -> Option<String> {
        let (why, _) = self.why.as_ref().filter(|(_, at)| now < at + VALID)?;
        Some(why.clone())
    }
}

/// Returns the local source address for packets to `to`, without sending a packet.
fn source(to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn reason(status: &Status, other: SocketAddr, own: Option<IpAddr>) -> Option<String> {
    let is_of_us = |trouble: &&Trouble| own.is_some() && trouble.address == own;
    if let Some(Trouble { node, .. }) = status.troubles.iter().find(is_of_us) {
        return Some(format!(
            "this node has the same machine ID as {node:.64} and is excluded from the cluster; give it its \
             own /etc/machine-id and restart it"
        ));
    }
    if !status.leader.is_object() {
        return None;
    }
    Some(format!(
        "{} has a leader, but no election packets arrive from that node; open UDP port {} in both \
        directions, and check that /etc/orchestration.key and the cluster name match",
        other.ip(),
        other.port()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_copy_knows_itself_by_its_address() {
        let why = |own: &str, status: Value| {
            let mut left_out = LeftOut::default();
            let other = "10.1.0.1:8379".parse().unwrap();
            left_out.answered(status.to_string().as_bytes(), other, own.parse().unwrap(), 0);
            assert_eq!(left_out.why(VALID), None);
            left_out.why(1).unwrap_or_default()
        };
        let troubles = json!([{"node": "beta", "kind": "copy", "address": "10.1.0.4"}]);
        let status = json!({"leader": {}, "troubles": troubles});
        assert!(why("10.1.0.4", status.clone()).starts_with("this node has the same machine ID as beta and"));
        assert!(why("10.1.0.5", status).starts_with("10.1.0.1 has a leader, but no election packets"));
        assert_eq!(why("10.1.0.5", json!({"leader": null})), "");
        assert_eq!(why("10.1.0.5", json!("<html>")), "");
    }
}
