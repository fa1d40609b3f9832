//! Applies `depends_on` in a rollout: a changed service keeps its running definition until its changed dependencies have
//! started with the new release, and are ready if their condition is `service_healthy`.

use std::collections::{BTreeMap, BTreeSet};

use super::updates::MIN_READY_TIME;
use super::{Rollout, RolloutStep};
use crate::releases::period_start;
use crate::releases::process::dependencies;

impl RolloutStep<'_> {
    /// Makes `version` restart the services that have `restart: true` for a dependency that differs from `current`,
    /// and those whose `pre_start` steps differ.
    pub(super) fn restart_dependents(&mut self, current: &str, version: &str) {
        let changed = self.rollout.changed_services(current, version);
        let (old, new) = (self.rollout.release(current), self.rollout.release(version));
        let sets = self.rollout.variable_sets();
        let prepared = BTreeSet::from_iter(new.iter().filter_map(|(name, step)| {
            let service = step.spec.prepares.clone()?;
            let is_same = old
                .get(name)
                .is_some_and(|old| old.fingerprint(sets) == step.fingerprint(sets));
            (!is_same).then_some(service)
        }));
        for (name, service) in self.rollout.releases.get_mut(version).into_iter().flatten() {
            let mut triggers = service
                .spec
                .traits
                .iter()
                .flat_map(|traits| &traits.restarts_with);
            let is_triggered = prepared.contains(name) || triggers.any(|other| changed.contains(other));
            if !changed.contains(name) && is_triggered {
                service.spec.restart = Some(version.into());
            }
        }
    }

    /// Returns the `changed` services that must start before `name`, and whether each of them must also be ready.
    fn awaited_services(
        &self,
        version: &str,
        name: &str,
        changed: &BTreeSet<String>,
    ) -> BTreeMap<String, bool> {
        let release = self.rollout.release(version);
        let all = dependencies(release, name);
        let must_be_ready = |other: &str| {
            let dependents = all.iter().copied().chain([name]);
            let mut traits = dependents.filter_map(|dependent| release.get(dependent)?.spec.traits.as_ref());
            traits.any(|traits| traits.healthy_dependencies.contains(other))
        };
        let awaited = changed.iter().filter(|other| {
            *other != name && all.contains(other.as_str()) && self.rollout.service(version, other).is_some()
        });
        awaited
            .map(|other| (other.clone(), must_be_ready(other)))
            .collect()
    }

    /// With `was_applied`, the node need not have applied the latest schedule.
    fn has_started_on(&self, host: &str, service: &str, was_applied: bool) -> bool {
        let counts = self.input.instance_counts(host, service).unwrap_or_default();
        self.input
            .node_if_up(host)
            .is_some_and(|node| node.is_applied || was_applied)
            && counts.stopping == 0
            && counts.starting + counts.ready + counts.failing > 0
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
            let mut entries = self.input.placed_entries(name);
            entries.all(|entry| entry.release.as_ref() == Some(defining))
                && !self.rollout.starts_early(name)
                && !self.awaited_services(&rollout.to, name, &changed).is_empty()
        });
        waiting
    }

    /// Returns the `changed` services whose readiness another one awaits.
    pub(super) fn blocking_services(
        &self,
        rollout: &Rollout,
        changed: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let waiting = rollout.waiting_services.iter();
        waiting
            .flat_map(|name| self.awaited_services(&rollout.to, name, changed))
            .filter_map(|(name, must_be_ready)| must_be_ready.then_some(name))
            .collect()
    }

    /// A wait can end on several nodes at once, whose replicas still restart one at a time.
    pub(super) fn has_old_replica(&self, rollout: &Rollout) -> bool {
        let changed = self.rollout.changed_services(&self.state.running, &rollout.to);
        let mut replicated = self.rollout.services(&rollout.to).filter(|(name, service)| {
            service.spec.is_replicated && service.kept_from.is_none() && changed.contains(*name)
        });
        replicated.any(|(name, _)| {
            let hosts = rollout
                .updated_nodes
                .keys()
                .filter(|host| self.input.node_if_up(host).is_some());
            let mut entries = hosts.filter_map(|host| self.input.previous_entry(host, name));
            entries.any(|entry| entry.release.as_ref() == Some(&self.state.running))
        })
    }

    /// Ends the waits whose dependencies still meet their conditions after a moment. Returns whether a service starts now or is about to, so that
    /// the updated nodes try it before the others.
    pub(super) fn start_waiting_services(
        &mut self,
        rollout: &mut Rollout,
        changed: &BTreeSet<String>,
    ) -> bool {
        let earlier = std::mem::take(&mut rollout.dependencies_ready_since);
        let mut due = BTreeSet::new();
        for name in &rollout.waiting_services {
            let was_met = earlier.contains_key(name);
            let is_met = |other: &String, must_be_ready: bool| {
                let mut hosts = rollout.updated_nodes.keys();
                !rollout.waiting_services.contains(other)
                    && hosts.any(|host| match must_be_ready {
                        true => self.is_ready_on(host, &rollout.to, other, was_met),
                        false => self.has_started_on(host, other, was_met),
                    })
            };
            let awaited = self.awaited_services(&rollout.to, name, changed);
            if let Some((other, _)) = awaited.iter().find(|(other, ready)| !is_met(other, **ready)) {
                self.effects
                    .waiting_for
                    .get_or_insert(format!("service {other}, which must start before {name}"));
                continue;
            }
            let since = period_start(earlier.get(name).copied(), self.now);
            rollout.dependencies_ready_since.insert(name.clone(), since);
            if self.clock.has_elapsed(since, MIN_READY_TIME) {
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
