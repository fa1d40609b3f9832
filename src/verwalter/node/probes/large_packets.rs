//! Finds the tunnels that pass small packets but lose full-size ones, such as over a path with a small MTU.
//!
//! A probe is a UDP datagram to a port that the node's firewall rejects. The ICMP error is small, so each node tests
//! only its own direction.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};

use verwalter_model::instances::ClusterProblemKind;

use super::CheckFailure;
use crate::mesh::links::{PROBE_PORT, is_refused, send_large_packet};
use crate::mesh::wireguard::INTERFACE;

/// Unlike a connection attempt, the datagram is sent only once in a round.
const MAX_MISSED_ROUNDS: u32 = 3;

struct LargePacketProbe {
    socket: io::Result<UdpSocket>,
    missed_rounds: u32,
}

#[derive(Default)]
pub(super) struct LargePacketProbes {
    probes: BTreeMap<String, LargePacketProbe>,
}

impl LargePacketProbes {
    /// Evaluates the probes of the previous round, and sends the next ones. The `targets` must respond to small packets.
    pub(super) fn run_round(&mut self, targets: BTreeMap<String, Ipv4Addr>) {
        let mut previous = std::mem::take(&mut self.probes);
        for (node, address) in targets {
            let missed_rounds = match previous.remove(&node) {
                Some(probe) if !is_refused(&probe.socket) => probe.missed_rounds.saturating_add(1),
                _ => 0,
            };
            let socket = send_large_packet((address, PROBE_PORT).into());
            self.probes.insert(
                node,
                LargePacketProbe {
                    socket,
                    missed_rounds,
                },
            );
        }
    }

    pub(super) fn failing_nodes(&self) -> impl Iterator<Item = &String> {
        self.probes
            .iter()
            .filter(|(_, probe)| probe.missed_rounds >= MAX_MISSED_ROUNDS)
            .map(|(node, _)| node)
    }

    pub(super) fn failure(&self) -> Option<CheckFailure> {
        let nodes = Vec::from_iter(self.failing_nodes().cloned());
        (!nodes.is_empty()).then(|| CheckFailure {
            kind: ClusterProblemKind::Network,
            subject: "tunnel".into(),
            text: format!(
                "loses large packets in the WireGuard tunnel to {}; lower its MTU, as in `verwalter setup --mtu 1280`, \
                 or allow IP fragments and all traffic on the interface {INTERFACE}",
                nodes.join(" and ")
            ),
        })
    }
}
