//! Lets a page of one release find its assets while instances of another release also serve requests.
//!
//! During a rollout, two more ports of a service's address lead to only the new or only the old instances. A marker
//! file makes Caddy use them for an asset that is missing, so Caddy needs no reload.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use common::metrics::instance::ServiceInstancePhase;
use sys::fs::replace;
use verwalter_model::application::variables::NetworkService;
use verwalter_model::instances::ServiceInstanceStatus;
use verwalter_model::instances::state::ReportedInstancePhase;

use super::topology::NetworkTopology;
use crate::render::builtin_steps::BuiltinRenderSteps;

pub const NEW_RELEASE_PORT: u16 = 1;
pub const OLD_RELEASE_PORT: u16 = 2;
/// The Caddy matcher for the files whose names build tools derive from their content.
pub const IS_ASSET: &str =
    "path *.css *.js *.mjs *.wasm *.woff *.woff2 *.ttf *.svg *.png *.jpg *.jpeg *.gif *.webp *.avif\n";
const MARKER_DIR: &str = "/run/verwalter-rollouts";

pub fn marker(service_address: Ipv4Addr) -> String {
    format!("{MARKER_DIR}/{service_address}")
}

pub fn update_markers(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    topology: &NetworkTopology,
) -> Result<(), String> {
    let services = topology
        .networks()
        .flat_map(|(_, _, network)| network.services.values());
    let rolling_out = services.filter(|service| service.rollout.is_some());
    let markers = BTreeSet::from_iter(rolling_out.map(|service| PathBuf::from(marker(service.address))));
    for path in markers
        .iter()
        .filter(|path| !path.exists() && !steps.is_dry_run())
    {
        fs::create_dir_all(MARKER_DIR)
            .and_then(|()| replace(path, b"", 0o644))
            .map_err(|e| {
                format!(
                    "cannot create {}: {e}; check the free space in /run",
                    path.display()
                )
            })?;
    }
    steps.remove_other_files(MARKER_DIR, &markers);
    Ok(())
}

/// Returns the nftables rules for both ports. Without a rule, a connection keeps its port and is refused.
pub(super) fn rules(
    service: &NetworkService,
    addresses: &[Ipv4Addr],
    states: &[ServiceInstanceStatus],
) -> Vec<String> {
    let (Some(rollout), Some(service_port)) = (&service.rollout, service.port) else {
        return Vec::new();
    };
    let stopping = ReportedInstancePhase::Reported(ServiceInstancePhase::Stopping);
    let rule = |(port, is_new): (u16, bool)| {
        let serving = states
            .iter()
            .filter(|status| status.is_ready() || status.state == stopping);
        let instance = serving
            .filter(|status| (status.since >= rollout.started_at) == is_new)
            .max_by_key(|status| (status.is_ready(), status.since))?;
        let address = addresses.get(instance.number as usize)?;
        Some(format!("tcp dport {port} dnat ip to {address}:{service_port}"))
    };
    [(NEW_RELEASE_PORT, true), (OLD_RELEASE_PORT, false)]
        .into_iter()
        .filter_map(rule)
        .collect()
}
