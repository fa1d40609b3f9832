//! Restarts the replicas of a service one at a time, so that its database keeps a quorum.
//!
//! A rollout waits before it updates a node. An automatic rollback changes the release of all nodes at once, so the
//! same rule also applies to the finished entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::application::replicas::{NAME_VARIABLE, replica_name};
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::variables::ScheduledProcessEntry;

use super::NetworkStep;
use crate::releases::input::StepInput;
use crate::releases::output::NodeRole;
use crate::releases::process::expand_variables;
use crate::releases::{ApplicationView, period_start};

/// A restarted replica must be ready for this long, because an earlier report may describe its predecessor.
const MIN_READY_TIME: Duration = Duration::from_secs(5);

/// The latest restart of a service's replica, until that replica is stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplicaRestart {
    host: String,
    ready_since: Option<UnixTime>,
}

impl StepInput {
    fn is_replica_ready(&self, service: &str, host: &str) -> bool {
        self.instance_counts(host, service)
            .is_some_and(|counts| counts.ready > 0)
    }

    /// A replica whose node has not reported may be working.
    fn is_replica_down(&self, service: &str, host: &str) -> bool {
        self.instance_counts(host, service)
            .is_some_and(|counts| counts.ready == 0)
    }
}

impl ApplicationView<'_, '_> {
    /// Returns why the replica on `host` must not restart yet. A replica that is down may always restart.
    fn restart_obstacle(&self, service: &str, host: &str) -> Option<String> {
        if self.input.is_replica_down(service, host) {
            return None;
        }
        let restarting = self
            .network
            .replica_restarts
            .get(service)
            .map(|restart| &restart.host);
        let (number, other) = self.data.replicas().find(|(_, other)| {
            *other != host && (restarting == Some(*other) || !self.input.is_replica_ready(service, other))
        })?;
        Some(format!(
            "{} on {other} must be ready before another replica restarts",
            replica_name(service, number)
        ))
    }

    fn replicas_on<'s>(&self, host: &str, services: &'s BTreeSet<String>) -> Vec<&'s String> {
        let is_here = |name: &&String| self.is_replicated_service(name) && self.network.is_placed(name, host);
        services.iter().filter(is_here).collect()
    }

    /// Returns why a rollout must not update `host` yet.
    pub fn replica_wait_reason(&self, host: &str, changed: &BTreeSet<String>) -> Option<String> {
        self.replicas_on(host, changed)
            .iter()
            .find_map(|service| self.restart_obstacle(service, host))
    }

    /// Such nodes are updated together, because their replicas may need each other to become ready.
    pub fn are_changed_replicas_down(&self, host: &str, changed: &BTreeSet<String>) -> bool {
        let services = self.replicas_on(host, changed);
        !services.is_empty()
            && services
                .iter()
                .all(|service| self.input.is_replica_down(service, host))
    }

    /// A rollback may return to an image that a replica still has, because the update was never completed.
    pub fn has_replica_with_image(&self, service: &str, image: &str) -> bool {
        let mut entries = self
            .data
            .replicas()
            .filter_map(|(_, host)| self.input.previous_entry(host, service));
        self.is_replicated_service(service) && entries.any(|entry| entry.image == image)
    }
}

impl NetworkStep<'_> {
    pub(super) fn observe_replica_restarts(&mut self) {
        for (service, mut restart) in std::mem::take(&mut self.network.replica_restarts) {
            let is_applied = restart.ready_since.is_some()
                || self
                    .input
                    .node_if_up(&restart.host)
                    .is_some_and(|node| node.is_applied);
            restart.ready_since = (is_applied && self.input.is_replica_ready(&service, &restart.host))
                .then(|| period_start(restart.ready_since, self.now));
            let is_stable = restart
                .ready_since
                .is_some_and(|since| self.clock.has_elapsed(since, MIN_READY_TIME));
            if !is_stable && self.input.previous_entry(&restart.host, &service).is_some() {
                self.network.replica_restarts.insert(service, restart);
            }
        }
    }

    /// Gives each replica its name, and postpones the changes that would restart a second replica.
    pub(super) fn finish_replica_entries(&mut self, roles: &mut BTreeMap<String, NodeRole>) {
        let input = self.input;
        for (number, host) in
            Vec::from_iter(self.data.replicas().map(|(number, host)| (number, host.clone())))
        {
            let Some(role) = roles.get_mut(&host) else {
                continue;
            };
            for (name, entry) in &mut role.entries {
                if !self.view().is_replicated_service(name) {
                    continue;
                }
                entry
                    .environ
                    .insert(NAME_VARIABLE.into(), replica_name(name, number));
                let sets = self.rollout.variable_sets();
                // These settings restart nothing.
                let settings = |entry: &ScheduledProcessEntry| ScheduledProcessEntry {
                    release: None,
                    file_protection: None,
                    ..expand_variables(entry.clone(), sets)
                };
                let Some(old) = input
                    .previous_entry(&host, name)
                    .filter(|old| **old != *entry && settings(old) != settings(entry))
                else {
                    continue;
                };
                if let Some(obstacle) = self.view().restart_obstacle(name, &host) {
                    self.effects.warn(Some(name), obstacle);
                    entry.clone_from(old);
                    let previous = &input.previous.roles[&host];
                    role.images.extend(previous.images.iter().cloned());
                    role.daemons.extend(
                        previous
                            .daemons
                            .get(name)
                            .map(|daemon| (name.clone(), daemon.clone())),
                    );
                } else {
                    self.network.replica_restarts.insert(
                        name.clone(),
                        ReplicaRestart {
                            host: host.clone(),
                            ready_since: None,
                        },
                    );
                }
            }
        }
    }
}
