//! Applies the current configuration to a running `keep-running` group, without touching unchanged services.

use std::collections::BTreeMap;

use vagga_base::anonymous_volume::{AnonymousVolumeOwner, is_anonymous_name};
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{ServiceGroupConfig, VaggaProject};
use vagga_project::images::clean;

use super::UserCommandArguments;
use super::planning::conflicts::ServiceGroupRecord;
use super::setup::group_network::ServiceGroupNetwork;
use super::setup::registry::RegisteredServiceGroup;
use super::setup::service_record;
use super::supervision::control::ServiceGroupControlRequest;
use super::supervision::supervise::select_services;
use super::supervision::update::GroupUpdate;
use crate::network::gateway::NetworkGateway;

/// The state that one `vagga GROUP` command requests.
pub struct DesiredGroup<'a> {
    pub project: &'a VaggaProject,
    pub globals: &'a VaggaGlobalOptions,
    pub config: &'a ServiceGroupConfig,
    pub record: &'a ServiceGroupRecord,
    pub args: &'a UserCommandArguments,
    /// The services that keep their settings, because of `--no-recreate`.
    pub kept: &'a [String],
    /// The services that are recreated because the user has built or pulled their image.
    pub outdated: &'a [String],
}

impl DesiredGroup<'_> {
    /// Returns the services that the command line names, with their `pre_start` steps but without their dependencies.
    fn named_services(&self) -> impl Iterator<Item = &str> {
        let named = select_services(&self.config.children, &self.args.up.named, &self.args.exclude);
        let all = select_services(&self.config.children, &[], &self.args.exclude).into_iter();
        all.filter_map(move |(name, command)| {
            let prepared = command.info().pre_start_of.as_deref();
            let is_named = named
                .iter()
                .any(|(other, _)| *other == name || Some(*other) == prepared);
            is_named.then_some(name)
        })
    }

    /// Returns the services that are recreated even if their settings are the same.
    fn recreated_services(&self) -> Vec<&str> {
        let is_forced = self.args.up.force_recreate || self.args.up.renew_anonymous_volumes;
        let forced = self.named_services().filter(|_| is_forced);
        forced.chain(self.outdated.iter().map(String::as_str)).collect()
    }

    /// Returns the value for [`GroupUpdate::services`].
    fn changes(&self, running: &ServiceGroupRecord) -> BTreeMap<String, bool> {
        let mut changes = BTreeMap::new();
        for (name, command) in select_services(&self.config.children, &self.args.only, &self.args.exclude) {
            let versions = self.record.children.get(name).zip(running.children.get(name));
            // A volume's `name` selects its directory, but is not a setting of the service.
            let has_new_volume = versions.is_some_and(|(new, old)| {
                new.volumes
                    .difference(&old.volumes)
                    .any(|dir| !is_anonymous_name(dir))
            });
            let is_changed =
                has_new_volume || !running.has_settings(&self.project.config, name, command.info());
            if is_changed
                || running
                    .children
                    .get(name)
                    .is_some_and(|old| old.container != command.info().container)
            {
                // Compose keeps a container if only its dependencies have changed.
                let is_kept = self.project.is_compose_group(&self.record.command)
                    && !has_new_volume
                    && versions.is_some_and(|(new, old)| old.has_same_definition(new));
                changes.insert(name.into(), is_changed && !is_kept);
            }
        }
        // A step is part of its service's definition.
        let changed = changes.iter().filter(|(_, is_changed)| **is_changed);
        let prepared =
            changed.filter_map(|(name, _)| self.config.children.get(name)?.info().pre_start_of.clone());
        changes.extend(Vec::from_iter(prepared.map(|service| (service, true))));
        changes.extend(
            self.recreated_services()
                .into_iter()
                .map(|name| (name.into(), true)),
        );
        changes.retain(|name, _| !self.kept.contains(name));
        // New services get their addresses at once, even if they do not start yet.
        let added = self
            .record
            .attachments
            .iter()
            .filter(|(name, new)| !running.children.contains_key(*name) && new.fits(name, running));
        changes.extend(added.map(|(name, _)| (name.clone(), true)));
        changes
    }

    /// Returns the reason why the group must restart as a whole, if there is one.
    pub fn restart_reason(&self, running: &ServiceGroupRecord) -> Result<Option<String>, VaggaError> {
        if running.project != self.project.root {
            return Ok(Some(format!("the project has moved from {:?}", running.project)));
        }
        let name = &running.command;
        Ok(self.find_incompatible(running)?.map(|changed| {
            format!("the settings of service {changed:?} have changed, and need a new network for {name:?}")
        }))
    }

    /// Returns a service whose new settings need a new network. Fails if the network settings are invalid.
    fn find_incompatible(&self, running: &ServiceGroupRecord) -> Result<Option<String>, VaggaError> {
        let changes = self.changes(running);
        if changes.is_empty() {
            return Ok(None);
        }
        ServiceGroupNetwork::new(&select_services(&self.config.children, &[], &[]), false, true)?;
        // The forwarding rules in the gateway are installed only once.
        let has_gateway = NetworkGateway::for_current_user().open().is_some();
        Ok(changes.into_keys().find(|name| {
            let ports = |record: &ServiceGroupRecord| {
                record
                    .children
                    .get(name)
                    .and_then(|child| child.published.clone())
                    .unwrap_or_default()
            };
            has_gateway && ports(running) != ports(self.record)
                || !self
                    .record
                    .attachments
                    .get(name)
                    .is_some_and(|new| new.fits(name, running))
        }))
    }

    /// Sends the changed settings to `group`. They take effect with the next start request.
    pub fn apply(&self, group: &RegisteredServiceGroup) -> Result<(), VaggaError> {
        let (services, removed) = (self.changes(&group.record), self.handle_orphans(group)?);
        if services.is_empty() && removed.is_empty() {
            return Ok(());
        }
        for status in group.service_statuses()? {
            if status.pid.is_some() && services.get(&status.name) == Some(&true) {
                common::report!("vagga: recreating {}", status.name);
            }
        }
        if self.args.up.renew_anonymous_volumes {
            // The removal of the services releases the locks on their volumes.
            let renewed = Vec::from_iter(
                self.named_services()
                    .filter(|name| group.record.children.contains_key(*name))
                    .map(String::from),
            );
            for name in &renewed {
                group.call(&ServiceGroupControlRequest::Stop(name.clone()))?;
            }
            self.update(BTreeMap::new(), renewed).send(group)?;
        }
        let renewal = self.renew_volumes();
        self.update(services, removed).send(group).and(renewal)
    }

    /// Discards the files that the command line asks to recreate, including those from an earlier supervisor.
    pub fn discard_recreated_files(&self) -> Result<(), VaggaError> {
        self.discard_files(self.recreated_services())
    }

    pub fn discard_files(&self, services: Vec<&str>) -> Result<(), VaggaError> {
        if services.is_empty() || !self.project.is_compose_group(&self.record.command) {
            return Ok(());
        }
        service_record::discard(self.project, &|name| services.contains(&name))
    }

    /// Returns the services into which `--watch` may have copied files.
    pub fn watched_services(&self) -> impl Iterator<Item = &str> {
        select_services(&self.config.children, &self.args.only, &self.args.exclude)
            .into_iter()
            .filter(|(_, service)| service.info().watch.iter().any(|rule| rule.target.is_some()))
            .map(|(name, _)| name)
    }

    /// Makes the next start recreate the watched services.
    pub fn discard_watched_files(&self, group: &RegisteredServiceGroup) -> Result<(), VaggaError> {
        let watched = self
            .watched_services()
            .filter(|name| group.record.attachments.contains_key(*name));
        let services = BTreeMap::from_iter(watched.map(|name| (name.to_string(), true)));
        if services.is_empty() {
            return Ok(());
        }
        self.update(services, Vec::new()).send(group)
    }

    /// Implements `--renew-anon-volumes` for stopped services.
    pub fn renew_volumes(&self) -> Result<(), VaggaError> {
        if !self.args.up.renew_anonymous_volumes {
            return Ok(());
        }
        let owners = Vec::from_iter(
            self.named_services()
                .map(|name| AnonymousVolumeOwner::service(&self.record.command, name)),
        );
        clean::remove_volumes(self.project, &|volume| {
            owners.iter().any(|owner| owner.owns(volume))
        })
    }

    /// Reports or stops the services that have left the configuration. Returns those that the group can drop.
    fn handle_orphans(&self, group: &RegisteredServiceGroup) -> Result<Vec<String>, VaggaError> {
        let mut removed = Vec::new();
        for status in group.service_statuses()? {
            let name = status.name;
            let has_inactive_profile = self.project.is_compose_group(group.name())
                && self.project.compose.services.contains_key(&name);
            if !status.is_unselected && self.project.has_no_replicas(group.name(), &name) {
                common::report!("vagga: removing {name}, which has no replicas");
                group.call(&ServiceGroupControlRequest::Stop(name.clone()))?;
                removed.push(name);
                continue;
            }
            if self.config.children.contains_key(&name) || has_inactive_profile {
                continue;
            }
            if status.is_unselected {
                removed.push(name);
            } else if self.args.up.remove_orphans {
                common::report!("vagga: removing the orphan service {name}");
                group.call(&ServiceGroupControlRequest::Stop(name.clone()))?;
                removed.push(name);
            } else {
                log::warn!(
                    "the orphan service {name:?} ({}) is no longer in the configuration; to remove it, add --remove-orphans",
                    status.state
                );
            }
        }
        Ok(removed)
    }

    pub(super) fn update(&self, services: BTreeMap<String, bool>, removed: Vec<String>) -> GroupUpdate {
        let mut config = self.project.config.clone();
        config
            .containers
            .values_mut()
            .for_each(|container| container.setup.clear());
        GroupUpdate {
            config,
            group: self.config.clone(),
            record: self.record.clone(),
            caller_env: std::env::vars_os().collect(),
            environ: self.globals.environ.clone(),
            use_env: self.globals.use_env.clone(),
            work_dir: self.project.work_dir.clone(),
            services,
            removed,
            volume_names: self.project.compose.volume_names.clone(),
            movable_ports: self.project.compose.movable_ports.clone(),
        }
    }
}
