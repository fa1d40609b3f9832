//! Probes the other nodes through the WireGuard tunnel.
//!
//! A probe is a TCP connection attempt to a port that the node's firewall rejects. The reset proves that packets
//! pass in both directions, and needs no running program on that node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, TcpStream};

use sys::connect;
use verwalter_model::instances::ClusterProblemKind;

use super::CheckFailure;
use crate::mesh::links::{PROBE_PORT, has_response};

/// The port after a missed round. A host firewall may drop the first probe before it is rejected.
const FALLBACK_PORT: u16 = 80;
/// The kernel repeats the packet after one second, so a round sends it twice.
const MAX_MISSED_ROUNDS: u32 = 2;

struct TunnelProbe {
    attempt: io::Result<TcpStream>,
    missed_rounds: u32,
}

#[derive(Default)]
pub struct TunnelProbes {
    probes: BTreeMap<String, TunnelProbe>,
    unreachable_nodes: BTreeSet<String>,
}

impl TunnelProbes {
    /// Evaluates the probes of the previous round, and sends the next ones.
    pub fn run_round<Address: Into<IpAddr>>(&mut self, targets: BTreeMap<String, Address>) {
        self.run_round_with(targets, |address, port| connect::begin((address, port).into()));
    }

    fn run_round_with<Address>(
        &mut self,
        targets: BTreeMap<String, Address>,
        connect: impl Fn(Address, u16) -> io::Result<TcpStream>,
    ) {
        let mut previous = std::mem::take(&mut self.probes);
        self.unreachable_nodes.clear();
        for (node, address) in targets {
            let missed_rounds = match previous.remove(&node) {
                Some(probe) if !has_response(&probe.attempt) => probe.missed_rounds.saturating_add(1),
                _ => 0,
            };
            if missed_rounds >= MAX_MISSED_ROUNDS {
                self.unreachable_nodes.insert(node.clone());
            }
            let port = [PROBE_PORT, FALLBACK_PORT][missed_rounds as usize % 2];
            let attempt = connect(address, port);
            self.probes.insert(
                node,
                TunnelProbe {
                    attempt,
                    missed_rounds,
                },
            );
        }
    }

    pub fn unreachable_nodes(&self) -> &BTreeSet<String> {
        &self.unreachable_nodes
    }

    pub(super) fn has_missed_last_round(&self, node: &str) -> bool {
        self.probes.get(node).is_some_and(|probe| probe.missed_rounds > 0)
    }

    /// Marks the nodes that the leader suspects as unreachable after only one missed round.
    pub(super) fn confirm_suspects(&mut self, is_suspect: impl Fn(&str) -> bool) {
        let confirmed = self
            .probes
            .iter()
            .filter(|(node, probe)| probe.missed_rounds > 0 && is_suspect(node));
        self.unreachable_nodes
            .extend(confirmed.map(|(node, _)| node.clone()));
    }

    /// Omits the nodes that the leader suspects, because the status already names them.
    pub(super) fn failure(&self, is_suspect: impl Fn(&str) -> bool) -> Option<CheckFailure> {
        let nodes = Vec::from_iter(
            self.unreachable_nodes
                .iter()
                .filter(|node| !is_suspect(node))
                .cloned(),
        );
        (!nodes.is_empty()).then(|| CheckFailure {
            kind: ClusterProblemKind::Network,
            subject: "tunnel".into(),
            text: TunnelProbes::describe_failure(&nodes),
        })
    }

    pub fn describe_failure(nodes: &[String]) -> String {
        format!(
            "cannot reach {} through the WireGuard tunnel; check that the firewalls between these nodes \
             allow UDP port 51820, for example with `verwalter check-ports`. `verwalter setup` adds the \
             rules for ufw and firewalld",
            nodes.join(" and ")
        )
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_node_is_unreachable_after_two_missed_rounds_and_until_its_next_response() {
        use io::ErrorKind::{ConnectionRefused as Reset, HostUnreachable as Lost};
        let mut probes = TunnelProbes::default();
        let mut round = |outcome: io::ErrorKind| {
            let targets = BTreeMap::from([("beta".to_string(), Ipv4Addr::LOCALHOST)]);
            probes.run_round_with(targets, |_, _| Err(outcome.into()));
            probes.failure(|_| false).is_some()
        };
        // Each round evaluates the outcome of the previous one.
        let results = [Lost, Reset, Lost, Lost, Lost, Reset, Reset].map(&mut round);
        assert_eq!(results, [false, false, false, false, true, true, false]);
    }

    #[test]
    fn one_missed_round_confirms_the_suspicion_of_the_leader_without_a_second_problem() {
        use io::ErrorKind::{ConnectionRefused as Reset, HostUnreachable as Lost};
        let mut probes = TunnelProbes::default();
        let results = [Reset, Lost, Lost, Reset, Reset].map(|outcome| {
            let targets = BTreeMap::from([("beta".to_string(), Ipv4Addr::LOCALHOST)]);
            probes.run_round_with(targets, |_, _| Err(outcome.into()));
            probes.confirm_suspects(|_| true);
            assert_eq!(probes.failure(|_| true), None);
            probes.unreachable_nodes().contains("beta")
        });
        assert_eq!(results, [false, false, true, true, false]);
    }

    #[test]
    fn a_node_that_responds_only_on_port_80_is_reachable() {
        let mut probes = TunnelProbes::default();
        for _ in 0..6 {
            let targets = BTreeMap::from([("beta".to_string(), Ipv4Addr::LOCALHOST)]);
            probes.run_round_with(targets, |_, port| match port {
                80 => Err(io::ErrorKind::ConnectionRefused.into()),
                _ => Err(io::ErrorKind::TimedOut.into()),
            });
            assert_eq!(probes.failure(|_| false), None);
        }
    }
}
