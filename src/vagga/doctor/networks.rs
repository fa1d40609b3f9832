//! Checks host support for service networks: network namespaces, bridges, veth pairs, packet filtering and a
//! gateway for external access.
//!
//! Only services with `network` need these features, so problems are reported as warnings.

use std::io;
use std::path::PathBuf;

use crate::sys::netlink::nftables::{Chain, Family, Hook, Match, Rule, Table, Verdict};
use crate::sys::netlink::{LinkKind, Netlink};
use crate::vagga::ids::IdMaps;
use crate::vagga::network::gateway::Gateway;
use crate::vagga::network::legacy;
use crate::vagga::sandbox::remedy::{self, Stage};
use crate::vagga::sandbox::surroundings::{number, Surroundings};

use super::facts::program;
use super::findings::finding;
use super::probe::{attempt_networks, Trial};
use super::{Finding, Level};

/// Name of the bridge and the nftables tables that the probe creates. They are destroyed with the probe's
/// namespace.
const TRIAL: &str = "doctor";

/// Facts about the host's support for service networks.
#[derive(Debug, Clone, PartialEq)]
pub struct Networks {
    /// Result of the network probe, or `None` if the ID maps could not be computed.
    pub trial: Option<Trial>,
    /// Value of `net.ipv4.ip_forward`.
    pub ip_forward: Option<i64>,
    /// Whether `vagga _create_netns` has set up the gateway.
    pub gateway: bool,
    /// Path of `sudo`, which `_create_netns` needs when it is not run as root.
    pub sudo: Option<PathBuf>,
}

impl Networks {
    /// Inspects the host and runs the network probe.
    pub fn look(maps: Option<&IdMaps>) -> Networks {
        Networks {
            trial: maps.map(attempt_networks),
            ip_forward: number("/proc/sys/net/ipv4/ip_forward"),
            gateway: Gateway::of_caller().open().is_some(),
            sudo: program("sudo"),
        }
    }

    /// Returns the facts of a host that supports every network feature.
    #[cfg(test)]
    pub fn healthy() -> Networks {
        Networks {
            trial: Some(Trial {
                clone: Ok(()),
                maps: Ok(()),
                inside: Stage::NETWORKS.map(|stage| (stage, 0)).to_vec(),
            }),
            ip_forward: Some(1),
            gateway: true,
            sudo: Some("/usr/bin/sudo".into()),
        }
    }
}

/// Runs one probe stage in the current network namespace.
pub fn attempt(stage: Stage) -> io::Result<()> {
    match stage {
        Stage::Bridge => Netlink::route()?.add_link(TRIAL, LinkKind::Bridge),
        Stage::Cable => {
            let (peer, netns) = ("doctor_peer", None);
            Netlink::route()?.add_link("doctor_cable", LinkKind::Veth { peer, netns })
        }
        Stage::Filter => filter(Family::Ip, Hook::Postrouting, Verdict::Masquerade),
        Stage::BridgeFilter => filter(Family::Bridge, Hook::Forward, Verdict::Drop),
        _ => Ok(()),
    }
}

fn filter(family: Family, hook: Hook, verdict: Verdict) -> io::Result<()> {
    let rules = vec![Rule {
        matches: vec![Match::To(TRIAL.into())],
        verdict,
    }];
    let table = Table {
        family,
        name: TRIAL.into(),
        chains: vec![Chain { hook, rules }],
    };
    let older = |e| match family {
        Family::Ip => legacy::install(&table).map_err(|_| e),
        Family::Bridge => Err(e),
    };
    Netlink::netfilter()
        .and_then(|mut filter| filter.replace_table(&table, false))
        .or_else(older)
}

/// Returns one finding per network check. Returns no findings if the ID maps are unusable, which a separate
/// check reports.
pub fn judge(facts: &Networks, s: &Surroundings) -> Vec<Finding> {
    let Some(trial) = facts.trial.as_ref() else {
        return Vec::new();
    };
    if let Err(errno) = trial.clone {
        return vec![failed("networks", Stage::Network, errno, s)];
    }
    if trial.maps.is_err() {
        return Vec::new();
    }
    let mut out: Vec<Finding> = trial.inside.iter().map(|t| device(*t, s)).collect();
    out.push(gateway(facts, s));
    out
}

fn failed(check: &'static str, stage: Stage, errno: i32, s: &Surroundings) -> Finding {
    let e = io::Error::from_raw_os_error(errno);
    let what = format!("{} failed: {e}: {}", stage.what(), lost(stage));
    finding(Level::Warn, check, what, remedy::remedy(stage, errno, s))
}

/// Describes the feature that is unavailable if `stage` fails.
fn lost(stage: Stage) -> &'static str {
    match stage {
        Stage::Filter => "services with `network` cannot reach external hosts",
        Stage::BridgeFilter => "`vagga _network` cannot simulate network partitions",
        Stage::Network => "isolate-network and services with `network` will fail",
        _ => "services with `network` will fail",
    }
}

fn device((stage, errno): (Stage, i32), s: &Surroundings) -> Finding {
    let (check, good) = match stage {
        Stage::Bridge => ("bridge", "can be created in network namespaces"),
        Stage::Cable => ("veth", "can be created in network namespaces"),
        Stage::BridgeFilter => ("nf_tables bridge", "can filter bridged traffic"),
        _ => ("nf_tables", "NAT works in network namespaces"),
    };
    match errno {
        0 => finding(Level::Ok, check, good, None),
        errno => failed(check, stage, errno, s),
    }
}

/// Checks the gateway for external access. The gateway is optional, so this warns only if IP forwarding is
/// off or if `sudo` is missing for the setup.
fn gateway(facts: &Networks, s: &Surroundings) -> Finding {
    const CHECK: &str = "gateway";
    match (facts.gateway, facts.ip_forward) {
        (true, Some(0)) => finding(
            Level::Warn,
            CHECK,
            "set up, but net.ipv4.ip_forward is 0, so services with `network` cannot reach external hosts",
            Some(remedy::sysctl("net.ipv4.ip_forward", 1)),
        ),
        (true, _) => finding(Level::Ok, CHECK, "set up", None),
        (false, _) if !s.root && facts.sudo.is_none() => finding(
            Level::Warn,
            CHECK,
            "not set up; `vagga _create_netns` requires sudo, which is not installed",
            Some(
                "apt install sudo, as root (needed only if services with `network` require internet access)"
                    .into(),
            ),
        ),
        (false, _) => finding(
            Level::Ok,
            CHECK,
            "not set up (run `vagga _create_netns` if services with `network` require internet access)",
            None,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(facts: &Networks) -> String {
        let findings = judge(facts, &Surroundings::default());
        findings.iter().map(|f| format!("{f}\n")).collect()
    }

    #[test]
    fn nothing_to_say_against_a_healthy_host() {
        let shown = lines(&Networks::healthy());
        assert!(shown.lines().all(|l| l.starts_with("ok ")), "{shown}");
        assert_eq!(shown.lines().count(), 5);
    }

    #[test]
    fn every_missing_part_has_its_remedy() {
        for (index, part) in [
            "modprobe -a bridge",
            "modprobe -a veth",
            "nft_masq",
            "CONFIG_NF_TABLES_BRIDGE",
        ]
        .iter()
        .enumerate()
        {
            let mut facts = Networks::healthy();
            facts.trial.as_mut().unwrap().inside[index].1 = libc::EOPNOTSUPP;
            let shown = lines(&facts);
            let line = shown.lines().nth(index).unwrap();
            assert!(line.starts_with("warn") && line.contains(part), "{shown}");
            assert_eq!(shown.matches("; fix: ").count(), 1);
        }
    }

    #[test]
    fn no_namespace_is_one_line() {
        let mut facts = Networks::healthy();
        facts.trial.as_mut().unwrap().clone = Err(libc::ENOSPC);
        let shown = lines(&facts);
        assert!(shown.contains("sysctl user.max_net_namespaces=15000"), "{shown}");
        assert_eq!(shown.lines().count(), 1);
        facts.trial = None;
        assert_eq!(lines(&facts), "");
    }

    #[test]
    fn half_a_gateway_is_a_fault() {
        let mut facts = Networks::healthy();
        facts.ip_forward = Some(0);
        assert!(lines(&facts).contains("sudo sysctl net.ipv4.ip_forward=1"));
        facts.gateway = false;
        assert!(lines(&facts).contains("ok    gateway: not set up"));
        facts.sudo = None;
        assert!(lines(&facts).contains("apt install sudo"));
    }

    #[test]
    fn every_stage_can_be_tried_here() {
        let maps = crate::vagga::ids::maximal().unwrap();
        let trial = attempt_networks(&maps);
        assert_eq!(trial.clone, Ok(()));
        assert_eq!(trial.inside.len(), Stage::NETWORKS.len(), "{trial:?}");
    }
}
