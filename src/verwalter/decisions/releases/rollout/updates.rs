//! The phase `RollingOut`: updates one node, and then the others in parallel.
//!
//! The first node is one with a changed service, and the data node if a service with a volume has changed. Each service
//! is tried on one node first. A service that stops before its replacement starts is updated on at most half of its
//! nodes at once.
//!
//! During a rollout, a service has the larger instance count of the two releases, and a removed service keeps running.
//! Two services write to one volume at the same time only if a single release declares both, so a renamed database
//! stops before its successor starts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationReleaseOutcome;

use super::judge::{Failure, REPAIR_TIMEOUT};
use super::rollback::ReleaseChange;
use super::stability::Stabilization;
use super::trial::Trial;
use super::{CrashWatch, Phase, Rollout, RolloutStep, SupersededNode};
use crate::releases::period_start;
use crate::releases::process::dependencies;

/// The rollout continues when the new instances have been ready for this long.
pub const MIN_READY_TIME: Duration = Duration::from_secs(1);
/// A shorter wait is not explained, because each new text causes a new schedule.
const WAIT_REASON_DELAY: Duration = Duration::from_secs(10);

impl RolloutStep<'_> {
    pub(super) fn roll_out(&mut self) {
        if self.state.phase == Phase::RollingOut {
            self.start_rollout();
        }
        let Some(mut rollout) = self.state.rollout.take() else {
            return;
        };
        self.rollout.failures_before = self.rollout.running_failures.clone();
        // A retry of the running release has no predecessor either.
        if self.state.running.is_empty() || self.state.running == rollout.to {
            let services = self.rollout.changed_services("", &rollout.to);
            let progress = Stabilization::new(&rollout.to, services, None);
            return self.finish_rollout(rollout.to, progress);
        }
        let change = self.rollout_change(&rollout);
        let failures = self.judge_rollout(&rollout, &change.changed);
        self.observe_trial(&rollout.to, &change.changed, &rollout.waiting_services);
        if self.is_abandoned(&rollout.to) {
            // The release was cancelled. Its nodes wait for the rollout of the candidate, unless that has failed.
            self.state.rollout = (!matches!(self.state.phase, Phase::Failed { .. })).then_some(rollout);
            return;
        }
        if let Some(failure) = self.fatal_failure(&change, &failures) {
            if self.roll_back(&change, failure) {
                return;
            }
        } else if let Some(failure) = failures
            .iter()
            .find(|failure| failure.is_conclusive && self.holds_rollout(&rollout, &change, failure))
        {
            self.keep_unstable_release(&rollout.to, &change.changed, failure.verdict.clone());
        }
        let has_failures = self.observe_updated_nodes(&mut rollout, &change, &failures);
        let has_due_services = self.start_waiting_services(&mut rollout, &change.changed);
        if !has_failures && !has_due_services && self.are_updated_nodes_ready(&rollout) {
            let changed = &change.changed - &rollout.waiting_services;
            let pending = self.pending_hosts(&rollout, &changed);
            if pending.is_empty() && rollout.waiting_services.is_empty() && !self.has_old_replica(&rollout) {
                let mut progress = Stabilization::new(&rollout.to, changed, None);
                if !self.is_deployed(&self.state.running) {
                    let unproven = self.services_to_prove(&rollout.to, progress.changed.is_empty());
                    progress = progress.with_unproven(&unproven);
                }
                progress.ready_since = self.stability_start(&rollout, &progress.changed);
                return self.finish_rollout(rollout.to, progress);
            }
            self.update_next_nodes(&mut rollout, &changed, &pending);
        }
        self.state.rollout = Some(rollout);
    }

    pub(super) fn rollout_change(&self, rollout: &Rollout) -> ReleaseChange {
        ReleaseChange {
            version: rollout.to.clone(),
            previous: self.state.running.clone(),
            changed: &self.rollout.changed_services(&self.state.running, &rollout.to)
                | &rollout.superseded_services,
        }
    }

    /// Replaces an earlier rollout at once, because the candidate may be its fix.
    fn start_rollout(&mut self) {
        if self
            .state
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.to == self.state.candidate)
        {
            return;
        }
        self.complete_rollback();
        self.rollout.roots.forget_verdict();
        self.rollout.failing_since.clear();
        self.rollout.starts_since = self.now;
        let mut rollout = Rollout {
            to: self.state.candidate.clone(),
            ..Rollout::default()
        };
        let earlier = self
            .state
            .rollout
            .take()
            .or_else(|| self.reopen_unproven_rollout());
        let has_worked = self.rollout.trial.is_irreversible();
        let keeps_baseline = earlier.is_some() && !has_worked;
        if let Some(earlier) = earlier {
            rollout.superseded_services = self.rollout_change(&earlier).changed;
            let roles = self.input.previous.roles.keys();
            let mut versions = BTreeMap::from_iter(roles.map(|host| (host, self.state.running.clone())));
            versions.extend(
                earlier
                    .superseded_nodes
                    .iter()
                    .map(|(host, node)| (host, node.version.clone())),
            );
            versions.extend(
                earlier
                    .updated_nodes
                    .keys()
                    .map(|host| (host, earlier.to.clone())),
            );
            if has_worked && !self.is_abandoned(&earlier.to) {
                // A failure of the candidate must not bring back older code than visitors have used.
                self.return_to(earlier.to.clone());
            } else if !self.rollout.results.contains_key(&earlier.to) {
                self.record_result(&earlier.to, ApplicationReleaseOutcome::Superseded, None);
            }
            for (host, version) in versions
                .into_iter()
                .filter(|(_, version)| *version != self.state.running)
            {
                rollout
                    .superseded_nodes
                    .insert(host.clone(), SupersededNode { version, errors: 0 });
            }
        }
        rollout.waiting_services = self.find_waiting_services(&rollout);
        self.start_request_observation(keeps_baseline);
        self.rollout.trial = Trial {
            always_rolls_back: self.rollout.always_rolls_back,
            ..Trial::default()
        };
        self.state.rollout = Some(rollout);
        (self.state.watch, self.state.last_failure, self.rollout.outage) = (None, None, None);
    }

    /// Returns the watch of the running release, if it has not worked yet and its predecessor can return.
    fn unproven_watch(&self) -> Option<&CrashWatch> {
        let watch = self.state.watch.as_ref()?;
        let is_unproven =
            self.rollout.outcome(&watch.version).is_none() && !self.rollout.trial.is_irreversible();
        // A release that only stops or scales services has nothing to prove.
        let has_changes = !self
            .rollout
            .changed_services(&watch.previous, &watch.version)
            .is_empty();
        (is_unproven && has_changes && self.input.versions.contains(&watch.previous)).then_some(watch)
    }

    /// Treats an unproven release as an unfinished rollout, so that a failure of its successor returns to the last
    /// release that has worked.
    fn reopen_unproven_rollout(&mut self) -> Option<Rollout> {
        let watch = self.unproven_watch()?.clone();
        self.return_to(watch.previous);
        let hosts = self
            .input
            .previous
            .roles
            .iter()
            .filter(|(_, role)| !role.daemons.is_empty());
        Some(Rollout {
            updated_nodes: hosts.map(|(host, _)| (host.clone(), 0)).collect(),
            to: watch.version,
            ..Rollout::default()
        })
    }

    /// A failing worker, or a service that was already failing, must not keep the other changes from the other nodes.
    fn holds_rollout(&self, rollout: &Rollout, change: &ReleaseChange, failure: &Failure) -> bool {
        let blocking = self.blocking_services(rollout, &change.changed);
        failure.affects_visitors && (failure.is_regression || !failure.is_conclusive)
            || failure.service().is_some_and(|name| blocking.contains(name))
            || self.calls_for_rollback(change, failure)
    }

    /// Returns whether a failure holds the rollout.
    fn observe_updated_nodes(
        &mut self,
        rollout: &mut Rollout,
        change: &ReleaseChange,
        failures: &[Failure],
    ) -> bool {
        let (holding, ignored): (Vec<_>, Vec<_>) = failures
            .iter()
            .partition(|failure| self.holds_rollout(rollout, change, failure));
        let needed = self.needed_services(&change.version, &change.changed);
        let (now, was_ready) = (self.now, std::mem::take(&mut rollout.ready_since));
        rollout.wait_reason = holding
            .first()
            .filter(|_| self.rollout.outage.is_none())
            .map(|failure| failure.verdict.describe_cause(&self.input.name));
        let failing = holding
            .iter()
            .filter_map(|failure| Some(&failure.verdict.cause.instance()?.node));
        let failing = failing.map(|host| {
            (
                host.clone(),
                period_start(rollout.failing_since.get(host).copied(), now),
            )
        });
        rollout.failing_since = failing.collect();
        for host in rollout.updated_nodes.keys() {
            let Some(node) = self.input.node_if_up(host) else {
                continue;
            };
            let updated_at = period_start(rollout.updated_at.get(host).copied(), now);
            rollout.updated_at.insert(host.clone(), updated_at);
            // A worker may hang until its start timeout.
            let skips_workers = !needed.is_empty() && self.clock.has_elapsed(updated_at, REPAIR_TIMEOUT);
            let awaited = if skips_workers { &needed } else { &change.changed };
            let readiness = self.input.readiness(host, |service| {
                let mut instances = ignored
                    .iter()
                    .filter_map(|failure| failure.verdict.cause.instance());
                awaited.contains(service)
                    && !rollout.waiting_services.contains(service)
                    && !instances.any(|instance| instance.node == *host && instance.service == service)
            });
            let is_ready = readiness.ready == readiness.total;
            // Later schedules, which other applications may cause, do not make the node repeat this step.
            let is_applied = node.is_applied || was_ready.contains_key(host);
            if is_ready && is_applied {
                rollout
                    .ready_since
                    .insert(host.clone(), period_start(was_ready.get(host).copied(), now));
            } else if now >= updated_at + WAIT_REASON_DELAY {
                rollout.wait_reason.get_or_insert(match &self.rollout.outage {
                    _ if is_ready => format!("{host} has not applied all of its roles"),
                    Some(outage) => {
                        format!(
                            "the instances on {host} have not recovered from an outage of {}",
                            outage.service
                        )
                    }
                    None => format!(
                        "{} of {} instances are ready on {host}",
                        readiness.ready, readiness.total
                    ),
                });
            }
        }
        !holding.is_empty()
    }

    fn are_updated_nodes_ready(&self, rollout: &Rollout) -> bool {
        let input = self.input;
        let mut reachable = rollout
            .updated_nodes
            .keys()
            .filter(|host| input.node_if_up(host).is_some());
        reachable.all(|host| {
            rollout
                .ready_since
                .get(host)
                .is_some_and(|since| self.clock.has_elapsed(*since, MIN_READY_TIME))
        })
    }

    /// Lists the nodes on which a service has yet to change, in the order of their updates. The other nodes get
    /// the release at the end.
    fn pending_hosts(&self, rollout: &Rollout, changed: &BTreeSet<String>) -> Vec<String> {
        let is_superseded = |host: &str| rollout.superseded_nodes.contains_key(host);
        let pending = self.input.nodes.iter().filter(|(host, node)| {
            node.is_up
                && !rollout.updated_nodes.contains_key(*host)
                && (is_superseded(host)
                    || changed
                        .iter()
                        .any(|service| self.network.is_placed(service, host)))
        });
        let mut hosts = Vec::from_iter(pending.map(|(host, _)| host.clone()));
        // A changed data store precedes its clients. Otherwise the first node should test as many services as possible.
        hosts.sort_by_cached_key(|host| {
            let services = changed
                .iter()
                .filter(|service| self.network.is_placed(service, host));
            let changes_data = services.clone().any(|name| {
                self.rollout
                    .service(&rollout.to, name)
                    .is_some_and(|service| service.spec.has_volume)
            });
            Reverse((
                is_superseded(host),
                changes_data,
                services.count(),
                self.view().data_node() == Ok(host),
            ))
        });
        hosts
    }

    /// Returns the number of nodes on which a service may be replaced at the same time. Memory is no limit,
    /// because each node has at most one spare instance in either case.
    fn max_parallel_nodes(&self, rollout: &Rollout, service: &str) -> usize {
        let mut healthy = rollout
            .ready_since
            .keys()
            .filter_map(|host| self.input.previous_entry(host, service));
        match healthy.next() {
            None => 1,
            Some(_) if self.view().is_replicated_service(service) => 1,
            Some(entry) if entry.surge => usize::MAX,
            Some(_) => (self.network.placed_node_count(service) / 2).max(1),
        }
    }

    fn update_next_nodes(&mut self, rollout: &mut Rollout, changed: &BTreeSet<String>, pending: &[String]) {
        let mut batch: Vec<&String> = Vec::new();
        for host in pending
            .iter()
            .filter(|host| self.view().has_images(host, &rollout.to))
        {
            if self.view().replica_wait_reason(host, changed).is_some() {
                continue;
            }
            let has_capacity = |service: &String| {
                batch
                    .iter()
                    .filter(|other| self.network.is_placed(service, other))
                    .count()
                    < self.max_parallel_nodes(rollout, service)
            };
            let mut services = changed
                .iter()
                .filter(|service| self.network.is_placed(service, host));
            if batch.is_empty()
                || self.view().are_changed_replicas_down(host, changed)
                || !rollout.updated_nodes.is_empty() && services.all(has_capacity)
            {
                batch.push(host);
            }
        }
        if batch.is_empty() {
            rollout.wait_reason = pending.iter().find_map(|host| {
                let Some((image, fraction)) = self.view().missing_image(host, &rollout.to) else {
                    return self.view().replica_wait_reason(host, changed);
                };
                Some(format!(
                    "image {image} is not on {host} ({:.0} %) yet",
                    fraction * 100.0
                ))
            });
        }
        for host in batch {
            rollout.superseded_nodes.remove(host);
            rollout.updated_nodes.insert(host.clone(), 0);
            rollout.updated_at.insert(host.clone(), self.now);
            rollout.last_update_at = self.now;
            self.effects.changes.push(format!("{} on {host}", rollout.to));
        }
    }

    /// Returns the services that must work before the successor of a release that was never stable counts as
    /// deployed: those that visitors need, or all of them in a mere copy.
    fn services_to_prove(&self, version: &str, is_copy: bool) -> BTreeSet<String> {
        let services = self.rollout.services(version);
        let selected = services.filter(|(name, service)| is_copy || self.view().is_public(name, service));
        let needed = selected.flat_map(|(name, _)| {
            let needed = dependencies(self.rollout.release(version), name);
            needed.into_iter().chain([name.as_str()])
        });
        let needed = needed.filter(|name| self.rollout.service(version, name).is_some());
        needed.map(String::from).collect()
    }

    /// Returns the time since which every changed service has had a ready instance of the release.
    fn stability_start(&self, rollout: &Rollout, changed: &BTreeSet<String>) -> Option<UnixTime> {
        changed.iter().try_fold(UnixTime::ZERO, |latest, service| {
            let nodes = rollout
                .ready_since
                .iter()
                .filter(|(host, _)| self.network.is_placed(service, host));
            Some(latest.max(nodes.map(|(_, since)| *since).min()?))
        })
    }

    fn finish_rollout(&mut self, version: String, progress: Stabilization) {
        // The release may have recovered during the rollout, and gets a new verdict.
        self.rollout.results.remove(&version);
        if version == self.state.candidate {
            self.state.phase = Phase::Stabilizing;
            self.rollout.early_services.clear();
            self.rollout.claimed_checkouts.clear();
        }
        self.rollout.stabilization = Some(progress);
        let previous = std::mem::replace(&mut self.state.running, version.clone());
        if previous.is_empty() || previous == version {
            return;
        }
        if !self.rollout.results.contains_key(&previous) {
            self.record_result(&previous, ApplicationReleaseOutcome::Superseded, None);
        }
        self.effects.changes.push(format!("{version} is on all nodes"));
        self.state.watch = Some(CrashWatch {
            version,
            previous,
            since: self.now,
            ..CrashWatch::default()
        });
    }
}
