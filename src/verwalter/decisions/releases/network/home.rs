//! Chooses the application's *home*: the node that runs one instance of each service and the scheduled commands.
//!
//! The home is a complete application, which needs no leader. A failover therefore takes nothing away from it. The
//! instance stays in the role of its *origin* while a substitute runs elsewhere, and takes over again when that node is
//! back. A single instance on another node is treated alike, because lithos erases the files of a removed entry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use common::application::process::ReleaseProcessKind;
use serde_derive::{Deserialize, Serialize};

use super::NetworkStep;
use super::placement::{PlacementRequest, ServicePlacement};
use crate::releases::input::StepInput;
use crate::releases::process::ScheduledProcess;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HomeRecords {
    node: Option<String>,
    /// Takes the place of `node` while that is off.
    interim_node: Option<String>,
    /// The services that stay away from the home, because it lacks the memory or because they ran elsewhere before the
    /// application had a home. Every other service moves there whenever it can.
    pub(super) resident_elsewhere: BTreeSet<String>,
    /// The nodes that a person has confirmed as off, until they return.
    off_nodes: BTreeSet<String>,
    /// The node to which an instance returns after its failover, by service.
    pub(super) origins: BTreeMap<String, String>,
}

impl HomeRecords {
    pub fn current(&self) -> Option<&String> {
        self.interim_node.as_ref().or(self.node.as_ref())
    }

    pub fn is_off(&self, host: &str) -> bool {
        self.off_nodes.contains(host)
    }

    pub(super) fn observe_confirmations(&mut self, input: &StepInput) {
        let confirmed = input.members.keys().filter(|host| input.has_action("off", host));
        self.off_nodes.extend(confirmed.cloned());
        self.off_nodes.retain(|host| input.node_if_up(host).is_none());
    }
}

impl NetworkStep<'_> {
    pub(super) fn choose_home(&mut self, version: &str) {
        let before = self.network.home.clone();
        let keep_or_elect = |host: Option<&String>| {
            let kept = host.filter(|host| self.is_in_service(host));
            kept.or_else(|| self.elect_home(version)).cloned()
        };
        let mut processes = self.rollout.release(version).values();
        let has_data = processes.any(|process| {
            let is_used = process.spec.kind == ReleaseProcessKind::Service || process.spec.schedule.is_some();
            is_used && process.spec.has_volume && !process.spec.is_replicated
        });
        let node = match self.view().data_node() {
            _ if version.is_empty() => None,
            Ok(host) if has_data => Some(host.clone()),
            _ => keep_or_elect(before.node.as_ref()).or(before.node.clone()),
        };
        let interim_node = match &node {
            Some(host) if before.is_off(host) => {
                keep_or_elect(before.interim_node.as_ref().filter(|host| !before.is_off(host)))
            }
            _ => None,
        };
        let mut origins = before.origins.clone();
        origins.retain(|name, host| {
            let is_former_home = before.node != node && before.node.as_ref() == Some(host);
            self.is_in_service(host) && self.rollout.service(version, name).is_some() && !is_former_home
        });
        let home = &mut self.network.home;
        (home.node, home.interim_node, home.origins) = (node, interim_node, origins);
        let mut elsewhere = std::mem::take(&mut home.resident_elsewhere);
        if before.node.is_none() {
            let roles = self.input.previous.roles.values();
            elsewhere.extend(roles.flat_map(|role| role.daemons.keys().cloned()));
        }
        elsewhere.retain(|name| {
            // A new home may have room. A single instance still stays with its files.
            let is_retried = |service: &ScheduledProcess| {
                service.spec.instances > 1 && before.current().is_some_and(|old| Some(old) != home.current())
            };
            let is_at_home = home
                .node
                .as_ref()
                .is_some_and(|host| self.input.was_placed(host, name));
            !is_at_home
                && self
                    .rollout
                    .service(version, name)
                    .is_some_and(|service| !is_retried(service))
        });
        home.resident_elsewhere = elsewhere;
        if let Some(host) = home
            .current()
            .filter(|host| before.current().is_some_and(|old| old != *host))
        {
            self.effects.changes.push(match (&home.interim_node, &home.node) {
                (Some(_), Some(off)) => format!("{host} stands in for the home, {off}"),
                _ => format!("the home is now {host}"),
            });
        }
    }

    /// An instance whose origin is among the usable `hosts` returns there first. A single instance does not give up its
    /// files for a stand-in.
    pub(super) fn must_follow_home(&self, request: &PlacementRequest, hosts: &[String]) -> bool {
        let (home, service) = (&self.network.home, &request.service);
        !home.resident_elsewhere.contains(service)
            && (request.instances > 1 || home.interim_node.is_none())
            && home
                .origins
                .get(service)
                .is_none_or(|origin| !hosts.contains(origin))
            && home
                .current()
                .is_some_and(|host| !self.input.was_placed(host, service))
    }

    /// Returns whether the placer has kept a service from the home, although no outage held its instances elsewhere.
    pub(super) fn lacks_room_at_home(&self, request: &PlacementRequest) -> bool {
        let (home, placed) = (
            &self.network.home,
            &self.network.placements[&request.service].placed,
        );
        let reachable = placed
            .iter()
            .filter(|(host, _)| self.input.node_if_up(host).is_some());
        home.interim_node.is_none()
            && home.node.as_ref().is_some_and(|host| !placed.contains_key(host))
            && reachable.map(|(_, count)| count).sum::<u32>() >= request.instances
    }

    /// The node may be unreachable.
    fn is_in_service(&self, host: &str) -> bool {
        self.network.is_connected(host) && self.input.nodes.get(host).is_some_and(|node| !node.is_drained)
    }

    /// Prefers the node that already runs the single workers and the most services, so that an upgrade moves nothing.
    fn elect_home(&self, version: &str) -> Option<&String> {
        let hosts = self
            .input
            .usable_hosts()
            .filter(|host| self.network.is_connected(host));
        hosts.min_by_key(|host| {
            let services = self.rollout.services(version);
            let local = Vec::from_iter(services.filter(|(name, _)| self.input.was_placed(host, name)));
            let workers = local.iter().filter(|(_, service)| service.is_single_worker());
            Reverse((
                workers.count(),
                local.len(),
                self.settings.data.as_ref() == Some(*host),
            ))
        })
    }

    /// Records the origin of an instance that has just failed over, or gives the instance back to its origin. The placer
    /// then finds one instance too many, and retires the substitute without failing a request.
    pub(super) fn track_origin(
        &mut self,
        request: &PlacementRequest,
        placement: &mut ServicePlacement,
        version: &str,
    ) {
        let (input, name) = (self.input, &request.service);
        let home = self.network.home.current();
        let lost = input.previous.roles.keys().find(|host| {
            input.was_placed(host, name)
                && input.node_if_up(host).is_none()
                && !placement.placed.contains_key(*host)
                && self.is_in_service(host)
                && (request.instances == 1 || home == Some(*host))
        });
        let Some(origin) = self.network.home.origins.get(name).or(lost).cloned() else {
            return;
        };
        if placement.placed.contains_key(&origin) {
            if placement.placed.values().sum::<u32>() <= request.instances {
                self.network.home.origins.remove(name);
                return;
            }
        } else if request.hosts.contains(&origin) && self.view().has_images(&origin, version) {
            // A single worker cannot start before its substitute has exited.
            let is_ready = input
                .instance_counts(&origin, name)
                .is_some_and(|counts| counts.ready > 0);
            if is_ready || request.is_single_worker {
                placement.placed.insert(origin.clone(), 1);
            }
        }
        self.network.home.origins.insert(name.clone(), origin);
    }
}
