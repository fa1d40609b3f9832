//! Why this machine has no leader while others have one. No packet tells it that, so it reads the status of those that it does not hear.
//! What they answer is not sealed, and only changes a sentence.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use serde_derive::Deserialize;
use serde_json::Value;

use super::network::Network;
use crate::http::{Call, Method};
use crate::verwalter::instances::Trouble;

/// Between two questions, ms.
const PAUSE: u64 = 3000;
/// An answer counts for so long, ms: other machines may be asked meanwhile that are gone.
const VALID: u64 = 30_000;

/// What others have said.
#[derive(Debug, Default)]
pub struct LeftOut {
    ask_at: u64,
    /// Questions so far: the machines take turns.
    asked: usize,
    /// The reason, and when it was learnt.
    why: Option<(String, u64)>,
}

#[derive(Deserialize)]
struct Status {
    leader: Value,
    #[serde(default)]
    troubles: Vec<Trouble>,
}

impl LeftOut {
    /// Whom to ask now, and how.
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

    /// The machine at `other` has told its status. `own`: where this one listens.
    pub fn answered(&mut self, status: &[u8], other: SocketAddr, own: IpAddr, now: u64) {
        let own = Some(own)
            .filter(|own| !own.is_unspecified())
            .or_else(|| source(other));
        let status = serde_json::from_slice(status).ok();
        self.why = status.and_then(|status| Some((reason(&status, other, own)?, now)));
    }

    /// For the status, in place of the sentence that no machine leads.
    pub fn why(&self, now: u64) -> Option<String> {
        let (why, _) = self.why.as_ref().filter(|(_, at)| now < at + VALID)?;
        Some(why.clone())
    }
}

/// The address from which packets go to another one. None is sent for this.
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
    status.leader.is_object().then(|| {
        format!(
            "{} has a leader, but no election packets arrive from that node; open UDP port {} in both \
             directions, and check that /etc/orchestration.key and the cluster name match",
            other.ip(),
            other.port()
        )
    })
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
