//! Diagnoses why this node sees no cluster leader while other nodes do.
//!
//! Election packets do not reveal the reason. This node therefore fetches `/v1/status` from the peers whose
//! packets do not arrive. The responses are not authenticated, which is acceptable because they only affect a
//! status message.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cluster::http::{HttpMethod, OutgoingHttpRequest};
use sys::time::MonotonicTime;
use verwalter_model::api::{DaemonResource, NodeStatus};
use verwalter_model::instances::ClusterProblem;
use verwalter_model::remote::source_address;

use super::network::ClusterProtocolDriver;

/// Interval between two status requests.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// Time for which the diagnosed reason for this node's isolation stays valid. It covers several status
/// requests, because some requests may go to nodes that no longer exist.
const DIAGNOSIS_TTL: Duration = Duration::from_secs(30);

/// Probes the status of peers to find out why this node is isolated from the cluster.
#[derive(Debug, Default)]
pub struct NodeIsolationProbe {
    next_probe_at: MonotonicTime,
    /// Number of probes so far, used to select peers round-robin.
    probe_count: usize,
    /// The diagnosed reason for the isolation, and the time of the diagnosis.
    diagnosis: Option<(String, MonotonicTime)>,
}

impl NodeIsolationProbe {
    /// Returns the next `/v1/status` request that diagnoses why this node is isolated, with the address of
    /// the peer to send it to. Returns `None` if no request is due.
    pub fn next_request(
        &mut self,
        network: &ClusterProtocolDriver,
        now: MonotonicTime,
    ) -> Option<(SocketAddr, OutgoingHttpRequest)> {
        let Some(unreachable) = network.unreachable_while_leaderless(now) else {
            self.diagnosis = None;
            return None;
        };
        if now < self.next_probe_at {
            return None;
        }
        (self.next_probe_at, self.probe_count) = (now + PROBE_INTERVAL, self.probe_count.wrapping_add(1));
        let name = unreachable.get(self.probe_count.checked_rem(unreachable.len())?)?;
        let peers = network.peers().values();
        let address = peers
            .filter(|peer| peer.hostname == *name)
            .find_map(|peer| peer.address)?;
        Some((
            address,
            OutgoingHttpRequest::new(HttpMethod::Get, address, NodeStatus::PATH),
        ))
    }

    /// Evaluates the status response from the node at `peer`. `local_ip` is this node's listen address.
    pub fn handle_response(&mut self, status: &[u8], peer: SocketAddr, local_ip: IpAddr, now: MonotonicTime) {
        let local_ip = if local_ip.is_unspecified() {
            source_address(peer)
        } else {
            Some(local_ip)
        };
        let status = serde_json::from_slice(status).ok();
        self.diagnosis = status.and_then(|status| Some((diagnose(&status, peer, local_ip)?, now)));
    }

    /// Returns the reason why this node is isolated from the cluster, if one was found recently. The status
    /// shows this reason instead of the generic "no leader" message.
    pub fn reason(&self, now: MonotonicTime) -> Option<String> {
        let (message, _) = self
            .diagnosis
            .as_ref()
            .filter(|(_, at)| now < *at + DIAGNOSIS_TTL)?;
        Some(message.clone())
    }
}

fn diagnose(status: &NodeStatus, peer: SocketAddr, local_ip: Option<IpAddr>) -> Option<String> {
    let is_about_this_node = |problem: &&ClusterProblem| local_ip.is_some() && problem.address == local_ip;
    if let Some(ClusterProblem { node, .. }) = status.health_problems.iter().find(is_about_this_node) {
        return Some(format!(
            "this node has the same machine ID as {node:.64} and is excluded from the cluster; give it its \
             own /etc/machine-id and restart it"
        ));
    }
    status.leader.as_ref()?;
    Some(format!(
        "{} has a leader, but no election packets arrive from that node; open UDP port {} in both \
        directions, and check that /etc/orchestration.key and the cluster name match",
        peer.ip(),
        peer.port()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn duplicate_machine_id_is_detected_by_address() {
        let reason_for = |local_ip: &str, status: Value| {
            let mut probe = NodeIsolationProbe::default();
            let other = "10.1.0.1:8379".parse().unwrap();
            probe.handle_response(
                status.to_string().as_bytes(),
                other,
                local_ip.parse().unwrap(),
                MonotonicTime::ZERO,
            );
            assert_eq!(probe.reason(MonotonicTime::ZERO + DIAGNOSIS_TTL), None);
            probe.reason(MonotonicTime::from_millis(1)).unwrap_or_default()
        };
        let troubles = json!([{"node": "beta", "kind": "copy", "address": "10.1.0.4"}]);
        let status = json!({"leader": {}, "troubles": troubles});
        assert!(
            reason_for("10.1.0.4", status.clone())
                .starts_with("this node has the same machine ID as beta and")
        );
        assert!(reason_for("10.1.0.5", status).starts_with("10.1.0.1 has a leader, but no election packets"));
        assert_eq!(reason_for("10.1.0.5", json!({"leader": null})), "");
        assert_eq!(reason_for("10.1.0.5", json!("<html>")), "");
    }
}
