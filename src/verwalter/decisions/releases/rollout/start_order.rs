//! Applies `depends_on` in a rollout: a changed service keeps its running definition until its changed dependencies are
//! ready with the new release.
//!
//! A dependency that only has to have started is updated at the same time. Replicas never wait, because they must be
//! updated one at a time, whereas a wait ends on all updated nodes at once.

use std::collections::BTreeSet;

use super::Rollout;
use super::updates::MIN_READY_TIME;
use crate::releases::process::dependencies;
use crate::releases::{ReleaseMachine, period_start};

impl ReleaseMachine<'_> {
    /// Makes `version` restart the services that have `restart: true` for a dependency that differs from `current`.
    pub(super) fn restart_dependents(&mut self, current: &str, version: &str) {
        let changed = self.rollout.changed_services(current, version);
        for (name, service) in self.rollout.releases.get_mut(version).into_iter().flatten() {
            let mut triggers = service
                .spec
                .traits
                .iter()
                .flat_map(|traits| &traits.restarts_with);
            if !changed.contains(name) && triggers.any(|other| changed.contains(other)) {
                service.spec.restart = Some(version.into());
            }
        }
    }

    /// Returns the `changed` services that must be ready before `name` or one of its dependencies starts.
    fn awaited_services(&self, version: &str, name: &str, changed: &BTreeSet<String>) -> BTreeSet<String> {
        let release = self.rollout.release(version);
        let dependents = dependencies(release, name).into_iter().chain([name]);
        let traits = dependents.filter_map(|dependent| release.get(dependent)?.spec.traits.as_ref());
        let awaited =
            traits.flat_map(|traits| traits.healthy_dependencies.iter().chain(&traits.restarts_with));
        awaited
            .filter(|other| *other != name && changed.contains(*other))
            .cloned()
            .collect()
    }

    /// Returns the services that wait at the start of `rollout`. One that has left its running definition, for a job or in
    /// a superseded rollout, must not return to it.
    pub(super) fn find_waiting_services(&self, rollout: &Rollout) -> BTreeSet<String> {
        let running = &self.state.running;
        let changed = self.rollout_change(rollout).changed;
        let mut waiting = self.rollout.changed_services(running, &rollout.to);
        waiting.retain(|name| {
            let old = self.rollout.service(running, name);
            let defining = old.and_then(|old| old.kept_from.as_ref()).unwrap_or(running);
            let mut entries = self
                .input
                .previous
                .roles
                .values()
                .filter_map(|role| role.entries.get(name));
            entries.all(|entry| entry.release.as_ref() == Some(defining))
                && !self.rollout.starts_early(name)
                && !self.is_replicated_service(name)
                && !self.awaited_services(&rollout.to, name, &changed).is_empty()
        });
        waiting
    }

    /// Returns the `changed` services for which another one is waiting.
    pub(super) fn blocking_services(
        &self,
        rollout: &Rollout,
        changed: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let waiting = rollout.waiting_services.iter();
        waiting
            .flat_map(|name| self.awaited_services(&rollout.to, name, changed))
            .collect()
    }

    /// Ends the waits whose dependencies have stayed ready. Returns whether a service starts now or is about to, so that
    /// the updated nodes try it before the others.
    pub(super) fn start_waiting_services(
        &mut self,
        rollout: &mut Rollout,
        changed: &BTreeSet<String>,
    ) -> bool {
        let earlier = std::mem::take(&mut rollout.dependencies_ready_since);
        let mut due = BTreeSet::new();
        for name in &rollout.waiting_services {
            let is_ready = |other: &String| {
                let mut hosts = rollout.updated_nodes.keys();
                !rollout.waiting_services.contains(other)
                    && hosts
                        .any(|host| self.is_ready_on(host, &rollout.to, other, earlier.contains_key(name)))
            };
            let awaited = self.awaited_services(&rollout.to, name, changed);
            if let Some(other) = awaited.iter().find(|other| !is_ready(other)) {
                self.waiting_for
                    .get_or_insert(format!("service {other}, which must start before {name}"));
                continue;
            }
            let since = period_start(earlier.get(name).copied(), self.now);
            rollout.dependencies_ready_since.insert(name.clone(), since);
            if self.has_elapsed(since, MIN_READY_TIME) {
                due.insert(name.clone());
            }
        }
        for name in &due {
            rollout.waiting_services.remove(name);
            rollout.ready_since.clear();
            self.rollout.starts_since = self.now;
        }
        !rollout.dependencies_ready_since.is_empty()
    }
}
