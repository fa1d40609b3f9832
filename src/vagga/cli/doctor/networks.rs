//! Checks host support for service networks: network namespaces, bridges, veth pairs, packet filtering and
//! the gateway network namespace that provides external access.
//!
//! Only services that set the `network` key need these features, so problems are reported as warnings.

use std::io;
use std::path::PathBuf;

use sys::host_program;
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};
use sys::netlink::{NetlinkSocket, NetworkDeviceKind};
use vagga_base::failure::VaggaError;
use vagga_base::ids::ContainerIdMaps;
use vagga_base::sandbox::hints::{self, ContainerSetupStage};
use vagga_base::sandbox::restrictions::{HostUserNamespaceRestrictions, read_proc_number};
use vagga_run::network::gateway::NetworkGateway;
use vagga_run::network::{legacy, outbound};

use super::findings::finding;
use super::probe::{NamespaceProbeResult, probe_networks};
use super::{DoctorCheckResult, DoctorCheckStatus};

/// Name of the bridge and the nftables tables that the network test creates. They are destroyed together with
/// the test's temporary network namespace.
const PROBE_NAME: &str = "doctor";

/// Facts about the host's support for service networks.
#[derive(Debug, Clone, PartialEq)]
pub struct HostNetworkSupport {
    /// Result of the test that creates a network namespace, devices and filter rules. `None` if the UID and
    /// GID maps could not be computed.
    pub probe: Option<NamespaceProbeResult>,
    /// Value of `net.ipv4.ip_forward`.
    pub ip_forward: Option<i64>,
    /// Whether `vagga create_netns` has set up the gateway, the network namespace that gives services
    /// external access.
    pub gateway: bool,
    /// Path of `sudo`, which `create_netns` needs when it is not run as root.
    pub sudo: Option<PathBuf>,
    /// Whether slirp4netns and pasta can open the device that they need.
    pub tun_access: Result<(), VaggaError>,
}

impl HostNetworkSupport {
    /// Inspects the host's network settings and tests the network features in a temporary namespace.
    pub fn collect(maps: Option<&ContainerIdMaps>) -> HostNetworkSupport {
        HostNetworkSupport {
            probe: maps.map(probe_networks),
            ip_forward: read_proc_number("/proc/sys/net/ipv4/ip_forward"),
            gateway: NetworkGateway::for_current_user().open().is_some(),
            sudo: host_program::find("sudo"),
            tun_access: outbound::check_tun_access(),
        }
    }

    /// Returns the facts of a host that supports every network feature.
    #[cfg(test)]
    pub fn healthy() -> HostNetworkSupport {
        HostNetworkSupport {
            probe: Some(NamespaceProbeResult {
                clone: Ok(()),
                maps: Ok(()),
                stages: ContainerSetupStage::IN_NETWORK_NAMESPACE
                    .map(|stage| (stage, 0))
                    .to_vec(),
            }),
            ip_forward: Some(1),
            gateway: true,
            sudo: Some("/usr/bin/sudo".into()),
            tun_access: Ok(()),
        }
    }
}

/// Tests one network feature, such as creating a bridge, in the current network namespace.
pub fn run_stage(stage: ContainerSetupStage) -> io::Result<()> {
    match stage {
        ContainerSetupStage::Bridge => {
            NetlinkSocket::route()?.add_link(PROBE_NAME, NetworkDeviceKind::Bridge)
        }
        ContainerSetupStage::Veth => {
            let (peer, netns) = ("doctor_peer", None);
            NetlinkSocket::route()?.add_link("doctor_cable", NetworkDeviceKind::Veth { peer, netns })
        }
        ContainerSetupStage::Filter => install_filter(
            NftablesFamily::Ip,
            NetfilterHook::Postrouting,
            NftablesVerdict::Masquerade,
        ),
        ContainerSetupStage::BridgeFilter => install_filter(
            NftablesFamily::Bridge,
            NetfilterHook::Forward,
            NftablesVerdict::Drop,
        ),
        _ => Ok(()),
    }
}

fn install_filter(family: NftablesFamily, hook: NetfilterHook, verdict: NftablesVerdict) -> io::Result<()> {
    let rules = vec![NftablesRule {
        matches: vec![NftablesMatchCondition::OutputDevice(PROBE_NAME.into())],
        verdict,
    }];
    let table = NftablesTable {
        family,
        name: PROBE_NAME.into(),
        chains: vec![NftablesChain { hook, rules }],
    };
    let try_legacy = |e| match family {
        NftablesFamily::Ip => legacy::install(&table).map_err(|_| e),
        NftablesFamily::Bridge => Err(e),
    };
    NetlinkSocket::netfilter()
        .and_then(|mut filter| filter.replace_table(&table, false))
        .or_else(try_legacy)
}

/// Returns one `vagga doctor` result per network check. Returns no results if the UID and GID maps are
/// unusable, because a separate check reports that problem.
pub fn evaluate(facts: &HostNetworkSupport, host: &HostUserNamespaceRestrictions) -> Vec<DoctorCheckResult> {
    let Some(probe) = facts.probe.as_ref() else {
        return Vec::new();
    };
    if let Err(errno) = probe.clone {
        return vec![stage_failure(
            "networks",
            ContainerSetupStage::Network,
            errno,
            host,
        )];
    }
    if probe.maps.is_err() {
        return Vec::new();
    }
    let mut out: Vec<DoctorCheckResult> = probe.stages.iter().map(|t| check_stage(*t, host)).collect();
    out.push(check_gateway(facts, host));
    if let (Err(e), false) = (&facts.tun_access, facts.gateway) {
        out.push(finding(
            DoctorCheckStatus::Warn,
            "tun",
            e.message.clone(),
            e.hint.clone(),
        ));
    }
    out
}

fn stage_failure(
    check: &'static str,
    stage: ContainerSetupStage,
    errno: i32,
    host: &HostUserNamespaceRestrictions,
) -> DoctorCheckResult {
    let e = io::Error::from_raw_os_error(errno);
    let message = format!("{} failed: {e}: {}", stage.description(), consequence(stage));
    finding(
        DoctorCheckStatus::Warn,
        check,
        message,
        hints::suggest_fix(stage, errno, host),
    )
}

/// Describes the feature that is unavailable if `stage` fails.
fn consequence(stage: ContainerSetupStage) -> &'static str {
    match stage {
        ContainerSetupStage::Filter => "services with `network` cannot reach external hosts",
        ContainerSetupStage::BridgeFilter => "`vagga network` cannot simulate network partitions",
        ContainerSetupStage::Network => "isolate-network and services with `network` will fail",
        _ => "services with `network` will fail",
    }
}

fn check_stage(
    (stage, errno): (ContainerSetupStage, i32),
    host: &HostUserNamespaceRestrictions,
) -> DoctorCheckResult {
    let (check, success_message) = match stage {
        ContainerSetupStage::Bridge => ("bridge", "can be created in network namespaces"),
        ContainerSetupStage::Veth => ("veth", "can be created in network namespaces"),
        ContainerSetupStage::BridgeFilter => ("nf_tables bridge", "can filter bridged traffic"),
        _ => ("nf_tables", "NAT works in network namespaces"),
    };
    match errno {
        0 => finding(DoctorCheckStatus::Ok, check, success_message, None),
        errno => stage_failure(check, stage, errno, host),
    }
}

/// Checks the gateway, the network namespace that gives services external access. The gateway is optional, so
/// this check warns only if IP forwarding is off, or if `sudo` is needed to create the gateway and is
/// missing.
fn check_gateway(facts: &HostNetworkSupport, host: &HostUserNamespaceRestrictions) -> DoctorCheckResult {
    const CHECK: &str = "gateway";
    match (facts.gateway, facts.ip_forward) {
        (true, Some(0)) => finding(
            DoctorCheckStatus::Warn,
            CHECK,
            "set up, but net.ipv4.ip_forward is 0, so services with `network` cannot reach external hosts",
            Some(hints::sysctl_command("net.ipv4.ip_forward", 1)),
        ),
        (true, _) => finding(DoctorCheckStatus::Ok, CHECK, "set up", None),
        (false, _) if !host.root && facts.sudo.is_none() => finding(
            DoctorCheckStatus::Warn,
            CHECK,
            "not set up; `vagga create_netns` requires sudo, which is not installed",
            Some(
                "apt install sudo, as root (needed only if services with `network` require internet access)"
                    .into(),
            ),
        ),
        (false, _) => finding(
            DoctorCheckStatus::Ok,
            CHECK,
            "not set up (for internet access, services with `network` need either `vagga create_netns`, or \
             `mode: keep-running` and the package slirp4netns)",
            None,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(facts: &HostNetworkSupport) -> String {
        let findings = evaluate(facts, &HostUserNamespaceRestrictions::default());
        findings.iter().map(|f| format!("{f}\n")).collect()
    }

    #[test]
    fn healthy_host_passes_all_checks() {
        let shown = report(&HostNetworkSupport::healthy());
        assert!(shown.lines().all(|l| l.starts_with("ok ")), "{shown}");
        assert_eq!(shown.lines().count(), 5);
    }

    #[test]
    fn each_missing_feature_has_a_hint() {
        for (index, part) in [
            "modprobe -a bridge",
            "modprobe -a veth",
            "nft_masq",
            "CONFIG_NF_TABLES_BRIDGE",
        ]
        .iter()
        .enumerate()
        {
            let mut facts = HostNetworkSupport::healthy();
            facts.probe.as_mut().unwrap().stages[index].1 = libc::EOPNOTSUPP;
            let shown = report(&facts);
            let line = shown.lines().nth(index).unwrap();
            assert!(line.starts_with("warn") && line.contains(part), "{shown}");
            assert_eq!(shown.matches("; fix: ").count(), 1);
        }
    }

    #[test]
    fn namespace_failure_is_reported_once() {
        let mut facts = HostNetworkSupport::healthy();
        facts.probe.as_mut().unwrap().clone = Err(libc::ENOSPC);
        let shown = report(&facts);
        assert!(shown.contains("sysctl user.max_net_namespaces=15000"), "{shown}");
        assert_eq!(shown.lines().count(), 1);
        facts.probe = None;
        assert_eq!(report(&facts), "");
    }

    #[test]
    fn warns_if_gateway_lacks_forwarding_or_sudo() {
        let mut facts = HostNetworkSupport::healthy();
        facts.ip_forward = Some(0);
        assert!(report(&facts).contains("sudo sysctl net.ipv4.ip_forward=1"));
        facts.gateway = false;
        assert!(report(&facts).contains("ok    gateway: not set up"));
        facts.tun_access = Err(VaggaError::new("denied"));
        assert!(report(&facts).contains("warn  tun: denied"));
        facts.sudo = None;
        assert!(report(&facts).contains("apt install sudo"));
    }

    #[test]
    fn probe_reaches_every_stage() {
        let maps = vagga_base::ids::maximal_maps().unwrap();
        let probe = probe_networks(&maps);
        assert_eq!(probe.clone, Ok(()));
        assert_eq!(
            probe.stages.len(),
            ContainerSetupStage::IN_NETWORK_NAMESPACE.len(),
            "{probe:?}"
        );
    }
}
