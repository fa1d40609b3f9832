//! Builds the application's role on each node. The role's entries become the node's lithos processes file.

use std::collections::BTreeMap;

use common::application::process::{ReleaseProcessKind, UnhealthyAction, scheduled_run_name};
use common::lithos_config::ConfiguredProcessKind;

use verwalter_model::application::status::ApplicationJobState;

use super::{NetworkStep, isolation};
use crate::releases::ApplicationView;
use crate::releases::jobs::{JobRun, RunCleanup};
use crate::releases::output::{NodeRole, PlacedService};
use crate::releases::process::ScheduledProcess;

/// This many one-off commands of an application can run on a node at the same time.
const COMMAND_ADDRESSES: u32 = 8;
/// The same for each combination of networks. A node has only 253 addresses.
const ISOLATED_COMMAND_ADDRESSES: u32 = 4;

impl<'r> ApplicationView<'_, 'r> {
    /// A node that lacks an image of its new release keeps the previous one.
    pub fn node_version(&self, host: &str) -> Option<String> {
        let wanted = self.state.version_for(host);
        if !wanted.is_empty() && self.has_images(host, wanted) {
            return Some(wanted.into());
        }
        self.input
            .previous
            .roles
            .get(host)?
            .version
            .clone()
            .filter(|version| self.rollout.releases().contains_key(version))
    }

    /// Returns the definition with which a service runs on a node that has the release `version`.
    fn service_definition(&self, host: &str, version: &str, name: &str) -> Option<&'r ScheduledProcess> {
        let (state, records, previous) = (self.state, self.rollout, self.input.previous_entry(host, name));
        if let Some(early) = records
            .service(state.candidate(), name)
            .filter(|_| records.starts_early(name))
        {
            let has_started = previous.is_some_and(|entry| entry.image == early.spec.image);
            return (has_started || self.has_images(host, state.candidate())).then_some(early);
        }
        let version = state.version_of_service(version, name);
        // A removed service keeps running until the rollout ends, because the nodes with the old release may use it.
        // If a superseded release has already replaced it, it does not start again.
        let removed = || {
            let entry = previous.filter(|_| !version.is_empty())?;
            records
                .service(state.running(), name)
                .filter(|service| service.spec.image == entry.image)
        };
        records.service(version, name).or_else(removed)
    }

    /// Returns a data store that would get another image on `host`, whose release differs from that of the data node.
    pub fn data_store_with_other_image(&self, host: &str) -> Option<&'r String> {
        let source = self.input.previous.roles.get(&self.data.node()?.host)?;
        let version = self.node_version(host).unwrap_or_default();
        let (name, _) = source.entries.iter().find(|(name, entry)| {
            let definition = self.service_definition(host, &version, name);
            self.is_data_store(self.rollout.release(&version), name)
                && definition.is_some_and(|service| service.spec.image != entry.image)
        })?;
        Some(name)
    }
}

impl NetworkStep<'_> {
    /// A role may be empty, because lithos needs a processes file for every sandbox.
    pub fn build_roles(&mut self) -> Result<BTreeMap<String, NodeRole>, String> {
        let mut roles = BTreeMap::new();
        for host in Vec::from_iter(self.network.connected.keys().cloned()) {
            let daemons = self.network.placements.iter().filter_map(|(name, placement)| {
                let is_origin = self.network.home.origins.get(name) == Some(&host);
                let instances = placement.placed.get(&host).copied().or(is_origin.then_some(1))?;
                Some((
                    name.clone(),
                    PlacedService {
                        instances,
                        image: None,
                    },
                ))
            });
            let mut role = NodeRole {
                version: self.view().node_version(&host),
                daemons: daemons.collect(),
                ..NodeRole::default()
            };
            // An unreachable node keeps its services and jobs, which it would otherwise stop when it returns.
            let has_job = self
                .jobs
                .runs()
                .values()
                .any(|run| run.node == host && run.is_busy());
            let has_claim = self.network.claims.values().any(|claims| claims.contains(&host));
            if self.input.node_if_up(&host).is_none() && role.daemons.is_empty() && !has_job && !has_claim {
                continue;
            }
            let version = role.version.clone().unwrap_or_default();
            self.add_services(&host, &version, &mut role)?;
            // An origin keeps its entry, but the placer must count only the substitute.
            role.daemons.retain(|name, _| self.network.is_placed(name, &host));
            self.add_commands(&host, &version, &mut role)?;
            self.add_timers(&host, &version, &mut role)?;
            self.add_jobs(&host, &mut role)?;
            let stopped = self
                .rollout
                .release(&version)
                .iter()
                .filter(|(name, process)| process.is_stopped && !role.entries.contains_key(*name));
            role.stopped_images = stopped
                .map(|(name, process)| (name.clone(), process.spec.image.clone()))
                .collect();
            role.data = self.view().data_assignment(&host);
            // The node may be confirmed as off, and its data or its claims may then move to another one.
            role.waits_at_boot = (self.data.is_fenced() || has_claim)
                && self.input.members.len() > 1
                && !role.entries.is_empty();
            role.machine_id = self
                .network
                .connected
                .get(&host)
                .filter(|_| !role.entries.is_empty() || role.data.is_some())
                .cloned();
            role.images = self.rollout.images(&version).cloned().collect();
            roles.insert(host, role);
        }
        self.finish_replica_entries(&mut roles);
        Ok(roles)
    }

    /// Returns the release from which `service_definition` takes a service.
    fn defining_release<'a>(&'a self, version: &'a str, name: &str) -> &'a str {
        let defines = |version: &str| self.rollout.service(version, name).is_some();
        if self.rollout.starts_early(name) && defines(self.state.candidate()) {
            self.state.candidate()
        } else if defines(version) {
            version
        } else {
            self.state.running()
        }
    }

    /// Returns whether a service of a newer release takes over a volume of `name`, as after a rename. Two services may
    /// write to one volume only if a single release declares both. lithos starts the successor after the old one exits.
    fn is_displaced(&self, host: &str, version: &str, name: &str) -> bool {
        let records = self.rollout;
        let rank = |name: &str| match records.service(version, name) {
            _ if records.starts_early(name) => 2,
            Some(_) => 1,
            None => 0,
        };
        let Some(service) = self.view().service_definition(host, version, name) else {
            return false;
        };
        let mut newer = self
            .network
            .placements
            .keys()
            .filter(|other| rank(other) > rank(name));
        newer.any(|other| {
            let is_declared = |version: &str| {
                let pair = records
                    .service(version, name)
                    .zip(records.service(version, other));
                pair.is_some_and(|(first, second)| first.spec.writes_same_volume(&second.spec))
            };
            let successor = self.view().service_definition(host, version, other);
            successor.is_some_and(|successor| successor.spec.writes_same_volume(&service.spec))
                && ![self.state.running(), version, self.state.candidate()]
                    .into_iter()
                    .any(is_declared)
        })
    }

    fn add_services(&mut self, host: &str, version: &str, role: &mut NodeRole) -> Result<(), String> {
        role.daemons
            .retain(|name, _| !self.is_displaced(host, version, name));
        let node_version = version;
        for (name, daemon) in &mut role.daemons {
            let version = &self.state.version_of_service(version, name).to_owned();
            let previous = self.input.previous_entry(host, name);
            let Some(service) = self.view().service_definition(host, version, name) else {
                if let Some(entry) = previous.filter(|_| self.rollout.starts_early(name)) {
                    role.entries.insert(name.clone(), entry.clone());
                }
                continue;
            };
            let mut entry = service.entry(name, ConfiguredProcessKind::Daemon);
            let release = service
                .kept_from
                .as_deref()
                .unwrap_or(self.defining_release(version, name));
            entry.release = Some(release.into());
            // lithos copies the files of the old instances into a new volume, which would lack their later writes.
            let adds_volume_to = |version: &str| {
                let old = self.rollout.service(version, name);
                old.is_some_and(|old| service.spec.adds_volume_to(&old.spec))
            };
            let fills_volume = previous.is_some_and(|old| old.release.as_deref().is_some_and(adds_volume_to));
            // A job must not mistake the old instance of an early service for the new one.
            let replaces_storage = self.rollout.starts_early(name)
                && previous
                    .and_then(|old| self.rollout.service(old.release.as_ref()?, name))
                    .is_some_and(|old| service.spec.has_other_storage_than(&old.spec));
            entry.stops_first |= fills_volume || adds_volume_to(self.state.running());
            let gets_requests =
                self.view().is_public(name, service) && (service.spec.is_web || service.spec.port.is_some());
            if (service.spec.starts_first || gets_requests) && !service.spec.once {
                (entry.surge, entry.drains) = (!entry.stops_first, entry.stops_first);
                entry.keeps_surge = entry.surge && service.may_renumber;
            }
            // A restart would interrupt the recovery of a data store.
            entry.restarts_unhealthy = service.spec.on_unhealthy == Some(UnhealthyAction::Restart)
                && !self.view().is_data_store(self.rollout.release(version), name);
            entry.start_check = self.view().start_check(version, name, service, entry.surge);
            // The files of a copy are replaceable.
            let traits = service
                .spec
                .traits
                .as_ref()
                .filter(|_| self.settings.copy_of.is_none());
            entry.file_protection = traits.and_then(|traits| traits.file_protection.clone());
            // lithos replaces instances by their number, so a single writer waits for all of its predecessors.
            let is_single_writer = (entry.stops_first || service.spec.once) && service.spec.instances == 1;
            let have_exited = self.input.instance_counts(host, name) == Some(Default::default());
            entry.awaits_exits = previous.is_some_and(|old| {
                fills_volume
                    || replaces_storage
                    || is_single_writer && (old.instances > 1 || old.keeps_surge)
                    || old.awaits_exits && !have_exited
            });
            entry.awaits_exits |= self
                .network
                .enabled
                .get(name)
                .is_some_and(|hosts| !hosts.contains(host));
            entry.instances = if is_single_writer { 1 } else { daemon.instances };
            if entry.awaits_exits
                || self.view().is_paused(service)
                || self.view().blocks_checkout(node_version, name, service)
            {
                entry.instances = 0;
            }
            entry.addresses =
                self.allocate_addresses(host, name, daemon.instances + u32::from(entry.surge))?;
            daemon.image = Some(entry.image.clone());
            role.entries.insert(name.clone(), entry);
        }
        Ok(())
    }

    fn add_commands(&mut self, host: &str, version: &str, role: &mut NodeRole) -> Result<(), String> {
        let has_data =
            !self.data.is_suspended() && self.view().data_node().is_ok_and(|data_node| data_node == host);
        let is_drained = self.input.nodes.get(host).is_some_and(|node| node.is_drained);
        let release = self.rollout.release(version);
        let commands = release.iter().filter(|(name, process)| {
            let is_here = if process.spec.has_volume {
                has_data
            } else {
                !is_drained
            };
            process.spec.kind == ReleaseProcessKind::Command && is_here && !role.entries.contains_key(*name)
        });
        let entries = commands.map(|(name, process)| {
            let owner = isolation::address_owner(release, process).to_owned();
            (process.entry(name, ConfiguredProcessKind::Command), owner)
        });
        for (mut entry, owner) in Vec::from_iter(entries) {
            let count = if owner.is_empty() {
                COMMAND_ADDRESSES
            } else {
                ISOLATED_COMMAND_ADDRESSES
            };
            entry.release = Some(version.into());
            entry.addresses = self.allocate_addresses(host, &format!("{owner}:commands"), count)?;
            role.entries.insert(entry.process.clone(), entry);
        }
        Ok(())
    }

    /// A timer that has left stays without an instance until its claim ends, so that lithos reports its last run.
    fn add_timers(&mut self, host: &str, version: &str, role: &mut NodeRole) -> Result<(), String> {
        for (name, command) in self.rollout.scheduled_commands(version) {
            let run_name = scheduled_run_name(name);
            let has_claim = self
                .network
                .claims
                .get(&run_name)
                .is_some_and(|claims| claims.contains(host));
            let Some(timer) = self.jobs.node_timer(name, &command.spec).filter(|_| has_claim) else {
                continue;
            };
            let mut entry = command.entry(name, ConfiguredProcessKind::Job);
            entry.timer = Some(timer);
            // The run that replaces the missed ones is due at the boot.
            let stores = role.entries.iter().filter(|(name, other)| {
                let is_running = other.kind == ConfiguredProcessKind::Daemon && other.instances > 0;
                is_running && self.view().is_data_store(self.rollout.release(version), name)
            });
            entry.after = stores.map(|(name, _)| name.clone()).collect();
            entry.release = Some(version.into());
            entry.addresses = self.allocate_addresses(host, &format!("{name}:job"), 1)?;
            entry.awaits_exits = !self
                .network
                .enabled
                .get(&run_name)
                .is_some_and(|hosts| hosts.contains(host));
            if entry.awaits_exits
                || self.data.is_suspended()
                || self.view().is_paused(command)
                || self.jobs.runs().get(name).is_some_and(JobRun::pauses_timer)
            {
                entry.instances = 0;
            }
            role.entries.insert(run_name, entry);
        }
        Ok(())
    }

    fn add_jobs(&mut self, host: &str, role: &mut NodeRole) -> Result<(), String> {
        let runs = self.jobs.runs().iter().filter(|(_, run)| {
            run.node == host
                && !run.is_from_timer
                && (run.is_active() || run.cleanup == Some(RunCleanup::Replicating))
        });
        for (name, run) in Vec::from_iter(runs.map(|(name, run)| (name.clone(), run.clone()))) {
            // lithos would run the job again after any change of its entry.
            if let Some(entry) = self
                .input
                .previous_entry(host, &run.entry)
                .filter(|entry| entry.revision.as_ref() == Some(&run.revision))
            {
                role.entries.insert(run.entry, entry.clone());
            } else if let Some(job) = self
                .rollout
                .release(&run.version)
                .get(&name)
                .filter(|_| run.is_active())
            {
                let mut entry = job.entry(&name, ConfiguredProcessKind::Job);
                entry.revision = Some(run.revision);
                entry.release = Some(run.version);
                entry.addresses = self.allocate_addresses(host, &format!("{name}:job"), 1)?;
                // A waiting run only reserves its address, so that every leader builds the same entry.
                if run.state == ApplicationJobState::Running {
                    role.entries.insert(run.entry, entry);
                }
            }
        }
        Ok(())
    }
}
