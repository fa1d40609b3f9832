//! The template `builtin/network`, which sets up the private network and the HTTPS proxy of this node.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use cluster::WallAndMonotonicClock;
use common::daemon::executable;
use sys::fs::{FileLock, lock_waiting};
use sys::time::UnixTime;
use verwalter_model::instances::InstancesByRole;

use super::mesh;
use crate::host::instances::LithosInstanceStatusReader;
use crate::host::programs::{CADDY, IP, NFT, WG};
use crate::mesh::wireguard::DEFAULT_MTU;
use crate::mesh::{LocalMesh, MeshStage, SignedMemberList, clones};
use crate::network::host_checks::FORWARDING_SYSCTL;
use crate::network::nft_script::{self, ChainRules};
use crate::network::ruleset::{self, HostFirewallFacts};
use crate::network::topology::{NetworkTopology, SavedNetworkState};
use crate::network::{docker_firewall, host_checks, interfaces, ipv6_relay, load_balancer, port_forwarding};
use crate::proxy::caddy;
use crate::render::RoleRenderError;
use crate::render::builtin_steps::{BuiltinRenderSteps, failed, refused};

/// Exists if verwalter has enabled IP forwarding since the boot. systemd deletes /run/verwalter whenever the
/// daemon stops, so the file is outside that directory.
const FORWARDING_MARKER: &str = "/run/verwalter-forwarding";
/// Delay before reading lithos's metric files again, which are briefly inconsistent while lithos recreates them.
const METRICS_RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn apply(steps: &mut BuiltinRenderSteps<'_, '_>) -> Result<(), RoleRenderError> {
    let node = steps
        .session
        .input
        .variables
        .get("node")
        .and_then(|node| node.as_str());
    let mut topology =
        NetworkTopology::new(node.unwrap_or_default().into(), steps.variables()?).map_err(refused)?;
    if caddy::has_domains(&topology) {
        CADDY.find().map_err(refused)?;
    }
    if !steps.is_dry_run() {
        host_checks::require_unused_subnets(&topology).map_err(refused)?;
    }
    // Caddy must release ports 80 and 443 before they can be published.
    let released = topology.has_own_proxy().then(|| caddy::apply(steps, &topology));
    let published = port_forwarding::withhold_unavailable(&mut topology);
    let saved = SavedNetworkState::load(&steps.session.input.storage_dir)
        .ok()
        .flatten();
    let lock = lock_mesh(steps);
    configure(steps, &topology)?;
    drop(lock);
    if let Some(saved) = saved.filter(|_| !topology.has_own_proxy() && !steps.is_dry_run()) {
        ipv6_relay::wait_until_released(&saved.topology);
    }
    let served = released.unwrap_or_else(|| caddy::apply(steps, &topology));
    served.and(published).map_err(failed)
}

/// Applies the member list and the saved variables, after a boot or a change of the list. Caddy starts from its
/// own file.
pub fn restore(steps: &mut BuiltinRenderSteps<'_, '_>) -> Result<(), RoleRenderError> {
    let storage = &steps.session.input.storage_dir;
    let has_members = SignedMemberList::path(storage).exists();
    let _lock = lock_mesh(steps);
    match SavedNetworkState::load(storage) {
        Ok(Some(saved)) if has_members || !saved.topology.is_empty() => configure(steps, &saved.topology),
        // The schedule that replaces a damaged file arrives through the mesh.
        _ if has_members => configure(steps, &NetworkTopology::default()),
        other => other.map(drop).map_err(refused),
    }
}

/// Keeps a new member list and a new schedule from being applied at the same time. A full disk must not
/// prevent either.
fn lock_mesh(steps: &BuiltinRenderSteps<'_, '_>) -> Option<FileLock> {
    let path = steps.session.input.storage_dir.join("mesh.lock");
    (!steps.is_dry_run()).then(|| lock_waiting(&path, || {}).ok())?
}

fn configure(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    topology: &NetworkTopology,
) -> Result<(), RoleRenderError> {
    let input = steps.session.input;
    // This check comes first, because a new tunnel lacks the routes of the applications.
    let has_interfaces = interfaces::has_all_interfaces(topology);
    let mut local_mesh = LocalMesh::load_at_any_stage(&input.storage_dir).map_err(refused)?;
    let has_left_mesh = match local_mesh.take_if(|mesh| mesh.list.stage == MeshStage::Open) {
        Some(old) => mesh::remove(steps, &old, topology).map_err(failed)?,
        None => false,
    };
    if let Some(local_mesh) = &local_mesh {
        if !steps.is_dry_run() {
            clones::require_original(local_mesh, &input.storage_dir).map_err(refused)?;
            local_mesh.identity().publish().map_err(failed)?;
        }
        mesh::apply(steps, local_mesh, topology).map_err(failed)?;
    }
    let has_mesh = local_mesh.is_some();
    let tunnel_mtu = local_mesh
        .as_ref()
        .map_or(DEFAULT_MTU, |mesh| mesh.list.tunnel_mtu());
    // A damaged file is replaced below.
    let saved = SavedNetworkState::load(&input.storage_dir).ok().flatten();
    if saved.is_none() && topology.is_empty() {
        return Ok(());
    }
    let resolvers = host_checks::resolvers();
    if saved
        .as_ref()
        .is_some_and(|saved| saved.has_other_resolvers(&resolvers))
    {
        update_container_resolvers(steps);
    }
    let saved = saved.unwrap_or_default();
    let previous = &saved.topology;
    // A render without a change is a repair, follows a boot or applies a new member list.
    let may_be_damaged =
        previous == topology || input.previous_unfinished || has_left_mesh || !has_interfaces;
    let (ip, nft) = (IP.find().map_err(refused)?, NFT.find().map_err(refused)?);
    let peers = interfaces::tunnel_peers(topology);
    if !peers.is_empty() {
        WG.find().map_err(refused)?;
    }
    // Only this step can find out whether wireguard-go is needed, so it comes before all other changes.
    let is_tunnel_new = !peers.is_empty() && interfaces::create_tunnel(steps, &ip).map_err(refused)?;

    // No bridge may exist without its firewall rules: old bridges go first, and new ones come last.
    run_ip(
        steps,
        &ip,
        &interfaces::cleanup_commands(previous, topology, has_mesh),
    )
    .map_err(failed)?;
    let is_new_table = load_rules(
        steps,
        &nft,
        topology,
        local_mesh,
        resolvers,
        &saved,
        may_be_damaged,
    )
    .map_err(failed)?;
    let own_key = |topology: &NetworkTopology| topology.member(topology.node())?.wireguard_key.clone();
    let has_changed = peers != interfaces::tunnel_peers(previous) || own_key(topology) != own_key(previous);
    // wireguard-go reopens its socket whenever it is configured, which loses packets.
    if !has_mesh
        && !peers.is_empty()
        && (has_changed || has_left_mesh || is_tunnel_new || input.previous_unfinished)
    {
        interfaces::configure_tunnel(steps, &peers).map_err(failed)?;
    }
    let commands = interfaces::setup_commands(topology, tunnel_mtu);
    if !is_new_table && commands == interfaces::setup_commands(previous, tunnel_mtu) {
        return Ok(());
    }
    run_ip(steps, &ip, &commands).map_err(failed)?;
    for (_, _, network) in topology.networks() {
        let bridge = &network.bridge;
        for (path, value) in [
            (FORWARDING_SYSCTL.to_string(), "1"),
            (format!("/proc/sys/net/ipv4/conf/{bridge}/proxy_arp"), "1"),
            (format!("/proc/sys/net/ipv4/neigh/{bridge}/proxy_delay"), "0"),
        ] {
            if !steps.is_dry_run() {
                std::fs::write(&path, value).map_err(|e| {
                    failed(format!(
                        "cannot set {path}: {e}; run verwalter as root on the host"
                    ))
                })?;
            }
        }
    }
    Ok(())
}

/// A reload of lithos gives the running containers the host's current DNS servers.
fn update_container_resolvers(steps: &mut BuiltinRenderSteps<'_, '_>) {
    if let Ok(lithos) = executable::sibling("lithos_tree") {
        // At boot, lithos is not running yet. A reload that reports a rejected sandbox has still updated the others.
        let _ = steps.run(&lithos, &["--reload"]);
    }
}

pub(super) fn run_ip(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    ip: &Path,
    commands: &str,
) -> Result<(), String> {
    if commands.is_empty() {
        return Ok(());
    }
    let file = steps.write_input("ip-commands", commands)?;
    steps.run(ip, &["-batch", &file])
}

/// Updates nftables in one transaction, and replaces the saved state. Returns whether the whole table was replaced. An
/// ordinary release changes only the load balancer's chains of its own services.
fn load_rules(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    nft: &Path,
    topology: &NetworkTopology,
    mesh: Option<LocalMesh>,
    resolvers: BTreeSet<Ipv4Addr>,
    saved: &SavedNetworkState,
    may_be_damaged: bool,
) -> Result<bool, String> {
    let input = steps.session.input;
    let previous = &saved.topology;
    let is_forwarding_off = std::fs::read_to_string(FORWARDING_SYSCTL).is_ok_and(|value| value.trim() == "0");
    if is_forwarding_off {
        steps.write_unlogged(FORWARDING_MARKER.as_ref(), "", 0o644)?;
    }
    let mut warnings = Vec::new();
    if !topology.is_empty() && !steps.is_dry_run() {
        // The rest of the network may work without these rules.
        if let Err(reason) = docker_firewall::allow_applications(steps) {
            warnings.push(format!(
                "cannot add the applications to Docker's chain DOCKER-USER: {reason}"
            ));
        }
        warnings.extend(host_checks::forwarding_warning(nft));
    }
    for warning in &warnings {
        steps.session.log_line(&format!("warning: {warning}"));
    }
    if resolvers.is_empty() {
        steps.session.log_line(
            "warning: containers cannot resolve public names, because the host has no IPv4 DNS server outside \
             127.0.0.0/8; set `resolv-conf` in each sandbox to a file that lists one",
        );
    }
    let host = HostFirewallFacts {
        other_bridges: docker_firewall::other_bridges(),
        mesh,
        owns_forwarding: is_forwarding_off || Path::new(FORWARDING_MARKER).exists(),
        link_local_resolvers: resolvers
            .iter()
            .copied()
            .filter(|address| address.is_link_local())
            .collect(),
    };

    let lock_path = SavedNetworkState::lock_path(&input.storage_dir);
    let _lock = (!steps.is_dry_run())
        .then(|| lock_waiting(&lock_path, || {}))
        .transpose()
        .map_err(|e| format!("cannot lock {}: {e}; check --storage-dir", lock_path.display()))?;
    let states = instance_states(&input.lithos_metrics);
    let now = UnixTime::now();
    let backends = |topology| load_balancer::backends(topology, &states, &BTreeSet::new(), now).chains;
    let tables = ruleset::missing_tables(topology, previous, &host, may_be_damaged || is_forwarding_off);
    let is_new_table = tables.is_some();
    // The daemon keeps the other chains in step with the states of the instances.
    let loaded = if is_new_table {
        ChainRules::new()
    } else {
        backends(previous)
    };
    let wanted = backends(topology);
    let script = tables.unwrap_or_default() + &nft_script::replace_changed(&loaded, &wanted);
    if !script.is_empty() {
        let file = steps.write_input("ruleset.nft", &script)?;
        steps.run(nft, &["-f", &file])?;
    }
    let filled_at = |name: &String| match saved.filled_at.get(name) {
        Some(time) if loaded.get(name) == wanted.get(name) => *time,
        _ => now,
    };
    if !steps.is_dry_run() {
        shorten_conntrack_time_wait();
    }
    let saved = SavedNetworkState {
        topology: topology.clone(),
        warnings,
        resolvers,
        filled_at: wanted
            .keys()
            .map(|name| (name.clone(), filled_at(name)))
            .collect(),
    };
    let text = serde_json::to_string(&saved).map_err(|e| e.to_string())?;
    // The new file also signals the new table to the daemon. A full disk must not prevent a boot or a repair.
    let written = steps.write_unlogged(&SavedNetworkState::path(&input.storage_dir), &text, 0o644);
    written.or_else(|e| if previous == topology { Ok(()) } else { Err(e) })?;
    Ok(is_new_table)
}

fn instance_states(metrics: &Path) -> InstancesByRole {
    let mut reader = LithosInstanceStatusReader::new(metrics.into());
    let mut clock = WallAndMonotonicClock::default();
    // The reader keeps the first result if the second attempt finds the files inconsistent.
    reader.poll(|_| true, clock.read());
    thread::sleep(METRICS_RETRY_INTERVAL);
    reader.poll(|_| true, clock.read())
}

/// By default, each closed connection occupies the conntrack table for two minutes, so 70 connections per second
/// fill the table of a small server. A value that the operator has chosen stays.
fn shorten_conntrack_time_wait() {
    const SYSCTL: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait";
    if std::fs::read_to_string(SYSCTL).is_ok_and(|seconds| seconds.trim() == "120") {
        // The network also works with the default.
        let _ = std::fs::write(SYSCTL, "3");
    }
}
