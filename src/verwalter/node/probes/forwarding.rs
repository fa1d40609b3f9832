//! Checks that this node forwards the connections between containers.
//!
//! Our nftables table counts new connections before and after the other firewalls of the host. A difference shows
//! that one of them drops our packets, whichever program has configured it.

use std::io;
use std::time::Duration;

use sys::netlink::NetlinkSocket;
use sys::time::MonotonicTime;
use verwalter_model::instances::ClusterProblemKind;

use super::CheckFailure;
use crate::network::host_checks::FORWARDING_SYSCTL;
use crate::network::nft_script::TABLE_NAME;
use crate::network::ruleset::{ADMITTED_COUNTER, FORWARDED_COUNTER};

/// Without any traffic, a repaired firewall cannot be detected. The problem expires after this time.
const EVIDENCE_LIFETIME: Duration = Duration::from_secs(300);

/// The network role must be applied again.
pub struct DamagedNetwork;

#[derive(Debug, Clone, Copy, Default)]
struct ConnectionCounts {
    admitted: u64,
    /// The counter's value after `admitted` was read.
    forwarded: u64,
    /// The connections that were forwarded while the counters were read. They may belong to either round.
    uncertain: u64,
}

#[derive(Default)]
pub struct ForwardingCheck {
    counts: Option<ConnectionCounts>,
    last_drop_at: Option<MonotonicTime>,
    is_proven: bool,
}

impl ForwardingCheck {
    pub fn run_round(&mut self, now: MonotonicTime) -> Result<(), DamagedNetwork> {
        let was_dropping = self.last_drop_at.is_some();
        match read_counts() {
            Ok(counts) => self.compare(counts, now),
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(DamagedNetwork),
            Err(e) => log::debug!("cannot check packet forwarding: {e}"),
        }
        // Docker may have been installed since the network role ran, or its chain may have been flushed.
        if self.last_drop_at.is_some() && !was_dropping {
            return Err(DamagedNetwork);
        }
        match std::fs::read(FORWARDING_SYSCTL) {
            Ok(value) if value.trim_ascii() == b"0" => Err(DamagedNetwork),
            _ => Ok(()),
        }
    }

    fn compare(&mut self, counts: ConnectionCounts, now: MonotonicTime) {
        self.last_drop_at = self.last_drop_at.filter(|at| now < *at + EVIDENCE_LIFETIME);
        let Some(before) = self.counts.replace(counts) else {
            return;
        };
        // A new table starts its counters at zero, at an unknown moment of the round.
        let (Some(admitted), Some(forwarded)) = (
            counts.admitted.checked_sub(before.admitted),
            counts.forwarded.checked_sub(before.forwarded),
        ) else {
            return;
        };
        // A packet may be between the two counters, so a busy node shows small differences.
        let dropped = admitted.saturating_sub(forwarded + before.uncertain);
        if dropped >= 2 && dropped >= admitted / 10 {
            (self.last_drop_at, self.is_proven) = (Some(now), false);
        } else if forwarded > 0 {
            (self.last_drop_at, self.is_proven) = (None, true);
        }
    }

    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    pub fn failure(&self) -> Option<CheckFailure> {
        self.last_drop_at.map(|_| CheckFailure {
            kind: ClusterProblemKind::Network,
            subject: "forwarding".into(),
            text:
                "drops the connections between containers in its firewall; run `verwalter setup` to add the \
                   rules for ufw or firewalld, or allow forwarding from and to the interfaces app-*"
                    .into(),
        })
    }
}

fn read_counts() -> io::Result<ConnectionCounts> {
    let mut socket = NetlinkSocket::netfilter()?;
    let forwarded_before = socket.counted_packets(TABLE_NAME, FORWARDED_COUNTER)?;
    let admitted = socket.counted_packets(TABLE_NAME, ADMITTED_COUNTER)?;
    let forwarded = socket.counted_packets(TABLE_NAME, FORWARDED_COUNTER)?;
    Ok(ConnectionCounts {
        admitted,
        forwarded,
        uncertain: forwarded.saturating_sub(forwarded_before),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_connections_are_a_problem_until_connections_pass_again() {
        let mut check = ForwardingCheck::default();
        for (seconds, admitted, forwarded, uncertain, is_failing) in [
            (0, 500, 0, 0, false),
            (2, 9500, 8990, 0, false),
            (4, 9506, 8990, 0, true),
            (6, 9506, 8990, 0, true),
            (8, 0, 0, 0, true),
            (10, 1, 1, 0, false),
            (12, 9, 5, 0, true),
            (400, 9, 5, 0, false),
            // Five connections arrive between the two reads.
            (402, 9, 10, 5, false),
            (404, 14, 10, 0, false),
        ] {
            let now = MonotonicTime::from_millis(seconds * 1000);
            check.compare(
                ConnectionCounts {
                    admitted,
                    forwarded,
                    uncertain,
                },
                now,
            );
            assert_eq!(check.failure().is_some(), is_failing, "after {seconds} s");
        }
    }
}
