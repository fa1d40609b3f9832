//! Keeps the nftables load balancer in step with the states of this node's instances and tunnels.
//!
//! lithos publishes an instance as stopping shortly before the instance can receive SIGTERM. The update must be
//! done by then, so it depends on neither the leader nor the renderer.

use std::collections::BTreeSet;
use std::io::Seek;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster::ClockReading;
use sys::fs::{FileLock, lock};
use sys::handover;
use sys::time::MonotonicTime;

use super::host_checks;
use super::interfaces::has_all_interfaces;
use super::ipv6_relay::Ipv6Relays;
use super::load_balancer::{self, BackendRules};
use super::nft_script::{self, ChainRules};
use super::port_forwarding::UdpFlowResetter;
use super::topology::{NetworkTopology, SavedNetworkState};
use super::unrouted::{UnroutedPublisher, unrouted_instances};
use crate::host::instances::LithosInstanceStatusReader;
use crate::host::programs::NFT;

/// Interval for reading the states of local instances, some of which change with time alone.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval for checking that no other program has removed an interface or changed the DNS servers.
const VERIFY_INTERVAL: Duration = Duration::from_secs(15);
/// Interval for repeating the update, in case another program has changed its rules. Starting `nft` is expensive, and
/// the forwarding check finds a missing table sooner.
const REAPPLY_INTERVAL: Duration = Duration::from_secs(120);

/// Updates the load balancer's chains in the table that the network role has loaded.
pub struct ServiceBackendUpdater {
    storage: PathBuf,
    dry_run: bool,
    lithos: LithosInstanceStatusReader,
    saved: Option<SavedNetworkState>,
    /// The inode and modification time of the file from which `saved` was read.
    saved_version: Option<(u64, i64, i64)>,
    /// The rules after the last update, without the chains whose rules in the kernel are unknown.
    applied: ChainRules,
    /// Whether the last poll since `saved` was read has found nothing to update.
    is_checked: bool,
    avoided_nodes: BTreeSet<String>,
    udp_flows: UdpFlowResetter,
    ipv6_relays: Ipv6Relays,
    unrouted: UnroutedPublisher,
    running: Option<(Child, FileLock)>,
    next_poll_at: MonotonicTime,
    next_verify_at: MonotonicTime,
    next_reapply_at: MonotonicTime,
    needs_render: bool,
}

impl ServiceBackendUpdater {
    pub fn new(storage: &Path, lithos_metrics: &Path, dry_run: bool) -> ServiceBackendUpdater {
        let mut updater = ServiceBackendUpdater {
            storage: storage.into(),
            dry_run,
            lithos: LithosInstanceStatusReader::new(lithos_metrics.into()),
            saved: None,
            saved_version: None,
            applied: ChainRules::new(),
            is_checked: false,
            avoided_nodes: BTreeSet::new(),
            udp_flows: UdpFlowResetter::default(),
            ipv6_relays: Ipv6Relays::default(),
            unrouted: UnroutedPublisher::new(lithos_metrics),
            running: None,
            next_poll_at: MonotonicTime::ZERO,
            next_verify_at: MonotonicTime::ZERO,
            next_reapply_at: MonotonicTime::ZERO,
            needs_render: false,
        };
        updater.reload();
        updater
    }

    /// Reads the saved state if the renderer has replaced it. Returns whether the file has changed.
    pub fn reload(&mut self) -> bool {
        let metadata = SavedNetworkState::path(&self.storage).metadata().ok();
        let version = metadata.map(|file| (file.ino(), file.mtime(), file.mtime_nsec()));
        if self.dry_run || version == self.saved_version {
            return false;
        }
        let saved = SavedNetworkState::load(&self.storage).inspect_err(|e| log::warn!("{e}"));
        let saved = saved.ok().flatten().filter(|saved| !saved.topology.is_empty());
        let filled_at =
            |saved: &Option<SavedNetworkState>, name: &String| saved.as_ref()?.filled_at.get(name).copied();
        self.applied.retain(|name, _| {
            filled_at(&self.saved, name).is_some_and(|time| filled_at(&saved, name) == Some(time))
        });
        (self.saved, self.saved_version, self.is_checked) = (saved, version, false);
        self.next_poll_at = MonotonicTime::ZERO;
        true
    }

    /// Returns `None` on a node without applications.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        (self.saved.is_some()
            || self.running.is_some()
            || self.udp_flows.is_busy()
            || self.ipv6_relays.is_running())
        .then_some(self.next_poll_at)
    }

    /// Returns whether the network is damaged, so that its role must be rendered again.
    pub fn needs_render(&self) -> bool {
        self.needs_render
    }

    /// Returns `None` on a node without applications.
    pub fn topology(&self) -> Option<&NetworkTopology> {
        self.saved.as_ref().map(|saved| &saved.topology)
    }

    pub fn avoid_nodes(&mut self, nodes: &BTreeSet<String>) {
        if self.avoided_nodes != *nodes {
            self.avoided_nodes.clone_from(nodes);
            self.request_poll();
        }
    }

    pub fn request_render(&mut self, problem: &str) {
        log::warn!("{problem}; setting up the network of the applications again");
        self.needs_render = true;
        // The render may fill only some chains, so the next update must replace all.
        if let Some(saved) = &mut self.saved {
            saved.filled_at.clear();
        }
    }

    pub fn request_poll(&mut self) {
        self.next_poll_at = MonotonicTime::ZERO;
    }

    pub fn clear_render_request(&mut self) {
        self.needs_render = false;
    }

    pub fn warning(&self) -> Option<String> {
        self.saved.as_ref()?.warnings.first().cloned()
    }

    pub fn turn(&mut self, now: ClockReading) {
        if self.deadline().is_none_or(|due| now.monotonic < due) {
            return;
        }
        self.udp_flows.advance();
        if let Err(problem) = self.poll(now) {
            self.request_render(&problem);
        }
        self.ipv6_relays
            .update(self.saved.as_ref().map(|saved| &saved.topology), now.monotonic);
        // The renderer waits for a relay to stop before it gives the ports back to Caddy.
        let is_busy = self.running.is_some()
            || self.ipv6_relays.is_running()
            || !self.is_checked
            || self
                .saved
                .as_ref()
                .is_some_and(|saved| saved.topology.has_local_instances());
        self.next_poll_at = match self.running {
            // The renderer waits for the lock that the running update holds.
            Some(_) => now.monotonic + POLL_INTERVAL / 8,
            None if self.udp_flows.is_busy() => now.monotonic + POLL_INTERVAL / 8,
            None if is_busy => now.monotonic + POLL_INTERVAL,
            None => self.next_verify_at,
        };
    }

    fn poll(&mut self, now: ClockReading) -> Result<(), String> {
        if let Some((child, _)) = &mut self.running {
            let Some(result) = child.try_wait().transpose() else {
                return Ok(());
            };
            self.running = None;
            if !result.is_ok_and(|status| status.success()) {
                return Err("nft cannot update the load balancer".into());
            }
            self.udp_flows.reset_changed_flows();
            self.unrouted.mark_loaded();
        }
        self.reload();
        let Some(saved) = &self.saved else { return Ok(()) };
        if now.monotonic >= self.next_verify_at {
            self.next_verify_at = now.monotonic + VERIFY_INTERVAL;
            // A renderer that has just saved the state may not have created the interfaces yet.
            if self.is_checked && !has_all_interfaces(&saved.topology) {
                return Err("a bridge or the WireGuard interface has disappeared".into());
            }
            if saved.has_other_resolvers(&host_checks::resolvers()) {
                return Err("the DNS servers of the host have changed".into());
            }
        }
        if now.monotonic >= self.next_reapply_at {
            self.next_reapply_at = now.monotonic + REAPPLY_INTERVAL;
            self.applied.clear();
        }
        let states = self.lithos.poll(|_| true, now);
        let BackendRules {
            chains,
            udp_destinations,
        } = load_balancer::backends(&saved.topology, &states, &self.avoided_nodes, now.wall);
        let script = nft_script::replace_changed(&self.applied, &chains);
        let needs_update = !script.is_empty();
        self.is_checked = !needs_update;
        self.unrouted
            .publish(unrouted_instances(&saved.topology, &states), needs_update);
        if !needs_update {
            return Ok(());
        }
        let held = lock(&SavedNetworkState::lock_path(&self.storage), true, false);
        // If the renderer is replacing the table or has just done so, the next poll uses its new state.
        if matches!(held, Ok(None)) || self.reload() {
            return Ok(());
        }
        let started = held.map_err(|e| e.to_string()).and_then(|held| {
            self.running = Some(start_nft(&script)?).zip(held);
            Ok(())
        });
        // A failed update is not repeated at every poll. The render that follows the error resets this field.
        self.applied = chains;
        self.udp_flows.pending = udp_destinations;
        started.map_err(|e| format!("cannot update the load balancer: {e}"))
    }
}

fn start_nft(script: &str) -> Result<Child, String> {
    let nft = NFT.find()?;
    let start = || {
        let mut input = handover::data(c"rules", script.as_bytes())?;
        handover::inheritable(input.as_fd(), false)?;
        input.rewind()?;
        Command::new(nft)
            .args(["-f", "-"])
            .stdin(input)
            .stdout(Stdio::null())
            .spawn()
    };
    start().map_err(|e: std::io::Error| format!("cannot start nft: {e}"))
}
