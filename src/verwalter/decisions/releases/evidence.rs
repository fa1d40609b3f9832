//! Collects the evidence about a release from the reports of the nodes, and passes it to the judge.
//!
//! Each stage of a release has one function here. They differ only in the instances that count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sys::time::UnixTime;

use super::health::NodeFailures;
use super::judge::{
    compare, Cause, Failure, InstanceEvidence, Judgement, ReleaseEvidence, MIN_FAILURE_DURATION,
    MIN_FAILURE_PERCENT,
};
use super::process::dependencies;
use super::rollback_check::AutomaticRollback;
use super::state::{CrashWatch, Rollout};
use super::{period_start, ReleaseMachine};

/// A node that becomes unreachable within this time after its update may have failed because of the release.
const NODE_FAILURE_WINDOW: Duration = Duration::from_secs(600);

/// The start of each failure that makes a release worse, by [`timer_key`].
type FailureTimers = BTreeMap<String, UnixTime>;

/// A worker has a timer of its own, so that its failure does not shorten the time that the other services get.
fn timer_key(failure: &Failure) -> String {
    let node = failure.node.as_deref().unwrap_or_default();
    match failure.service.as_ref().filter(|_| !failure.affects_visitors) {
        Some(service) => format!("{node}/{service}"),
        None => node.into(),
    }
}

fn evidence(failure: Failure, is_excused: bool) -> InstanceEvidence {
    InstanceEvidence {
        failure,
        duration: Duration::ZERO,
        is_excused,
    }
}

/// `service` is `None` for the errors of the node itself.
fn earlier_failure(node: &str, service: Option<&String>) -> InstanceEvidence {
    let failure = Failure {
        node: Some(node.into()),
        service: service.cloned(),
        ..Failure::of_site(Cause::Instances, String::new())
    };
    evidence(failure, false)
}

impl ReleaseMachine<'_> {
    /// Judges the nodes that have been updated. The roots are requested only after the rollout.
    pub(super) fn judge_rollout(&mut self, rollout: &mut Rollout, changed: &BTreeSet<String>) -> Judgement {
        let has_outage = self.has_other_cause(&rollout.to, changed);
        let mut after = ReleaseEvidence::default();
        for host in rollout.updated_nodes.keys() {
            let instances = self.failing_instances(&rollout.to, changed, host, has_outage);
            after.instances.extend(instances);
            after
                .instances
                .extend(self.node_failure(rollout, host, has_outage));
        }
        let mut before = self.predecessor_evidence();
        if !self.is_abandoned(&rollout.to) {
            after
                .instances
                .extend(self.slow_instances(&rollout.to, changed, has_outage));
            (before.requests, after.requests) = self.observe_requests(&rollout.to, changed);
        }
        self.judge(&before, after, changed, &mut rollout.failing_since)
    }

    /// Judges the release that has reached all nodes. Without a `watch`, it has no predecessor that could return.
    pub(super) fn judge_running(&mut self, mut watch: Option<&mut CrashWatch>) -> Judgement {
        let version = self.state.running.clone();
        let changed = match &watch {
            Some(watch) => self.records.changed_services(&watch.previous, &version),
            None => BTreeSet::new(),
        };
        let has_outage = watch.is_some() && self.has_other_cause(&version, &changed);
        let stabilization = self.records.stabilization.as_ref();
        let unproven = stabilization.map(|progress| progress.changed.clone());
        let services = &changed | unproven.as_ref().unwrap_or(&changed);

        let mut after = ReleaseEvidence::default();
        for host in self.input.previous.roles.keys() {
            let instances = self.failing_instances(&version, &services, host, has_outage);
            after.instances.extend(instances);
        }
        if let Some(unproven) = &unproven {
            after
                .instances
                .extend(self.slow_instances(&version, unproven, has_outage));
            after.roots = self.observe_roots(unproven, &after.instances, has_outage);
        }
        for instance in &mut after.instances {
            let (Some(host), Some(service)) = (&instance.failure.node, &instance.failure.service) else {
                continue;
            };
            // A restart can repair one unhealthy instance of a release that has been stable.
            let is_isolated = unproven.is_none() && !self.has_crash_loop(host) && !self.is_down(service);
            instance.is_excused |= is_isolated || !changed.contains(service);
        }
        let mut before = self.predecessor_evidence();
        (before.requests, after.requests) = self.observe_requests(&version, &changed);
        let mut unused = FailureTimers::new();
        let timers = watch.as_mut().map_or(&mut unused, |watch| &mut watch.crashing);
        self.judge(&before, after, &changed, timers)
    }

    /// Compares the restored release with the abandoned one. Once the rollback is complete, only requests count.
    pub(super) fn judge_restored(&mut self, rollback: &AutomaticRollback) -> Judgement {
        let (version, changed) = (&rollback.restored, &rollback.changed);
        let has_outage = self.has_other_cause(version, changed);
        let mut before = ReleaseEvidence {
            roots: self.records.roots.baseline(),
            ..ReleaseEvidence::default()
        };
        // A rollback must not end quietly with a site that was already down.
        before.roots.excuses_errors &= !self.records.roots.working.is_empty();
        let mut after = ReleaseEvidence::default();
        if !rollback.is_complete {
            for host in self.input.previous.roles.keys() {
                // The abandoned release may have run on one node only, but would have failed on each.
                let failed = rollback.failed.iter();
                before
                    .instances
                    .extend(failed.map(|name| earlier_failure(host, Some(name))));
                let instances = self.failing_instances(version, changed, host, has_outage);
                after.instances.extend(instances);
            }
            for instance in &mut after.instances {
                let mut service = instance.failure.service.iter();
                instance.is_excused |= !service.any(|name| self.fails_everywhere(name));
                instance.duration = self.age(rollback.failing_since, MIN_FAILURE_DURATION);
            }
            after
                .instances
                .extend(self.slow_instances(version, changed, has_outage));
            after.roots = self.observe_roots(changed, &after.instances, has_outage);
        }
        (before.requests, after.requests) = self.observe_requests(version, changed);
        if self.records.data_change.is_none() {
            // The errors of the abandoned release take a while to leave the reports. Only a job is worth that wait.
            (after.requests.ongoing, after.requests.has_errors) = (None, false);
        }
        let min_failure_percent = rollback.failure_percent + 1;
        let judgement = compare(&before, &after, min_failure_percent);
        self.record_root_findings(&after.roots, &judgement);
        judgement
    }

    fn judge(
        &mut self,
        before: &ReleaseEvidence,
        mut after: ReleaseEvidence,
        changed: &BTreeSet<String>,
        timers: &mut FailureTimers,
    ) -> Judgement {
        after.has_working_service = changed.iter().any(|name| self.cluster_counts(name).failing == 0);
        let earlier = std::mem::take(timers);
        for instance in after.instances.iter_mut().filter(|instance| !instance.is_excused) {
            let since = earlier.get(&timer_key(&instance.failure)).copied();
            instance.duration = self.age(since, MIN_FAILURE_DURATION);
        }
        let judgement = compare(before, &after, MIN_FAILURE_PERCENT);
        for failure in judgement.new_failures() {
            if matches!(failure.cause, Cause::Instances | Cause::LostNode) {
                let key = timer_key(failure);
                let since = period_start(earlier.get(&key).copied(), self.now);
                self.has_elapsed(since, MIN_FAILURE_DURATION);
                timers.insert(key, since);
            }
        }
        self.record_root_findings(&after.roots, &judgement);
        judgement
    }

    /// Returns whether an outage, or a job of the next release, can make the `changed` services fail.
    fn has_other_cause(&mut self, version: &str, changed: &BTreeSet<String>) -> bool {
        self.track_outage(version, changed) || self.has_successor(version)
    }

    /// Returns the time since `start`, and requests a step when it reaches `limit`.
    pub(super) fn age(&mut self, start: Option<UnixTime>, limit: Duration) -> Duration {
        let Some(start) = start.map(|start| start.min(self.now)) else {
            return Duration::ZERO;
        };
        self.has_elapsed(start, limit);
        self.now.duration_since(start)
    }

    /// The nodes report the predecessor's requests together with those of the release.
    fn predecessor_evidence(&self) -> ReleaseEvidence {
        let mut instances = Vec::new();
        for (host, failures) in &self.records.failures_before {
            let services = failures.services.iter();
            instances.extend(services.map(|name| earlier_failure(host, Some(name))));
            instances.extend(failures.has_other_errors.then(|| earlier_failure(host, None)));
        }
        ReleaseEvidence {
            instances,
            roots: self.records.roots.baseline(),
            ..ReleaseEvidence::default()
        }
    }

    fn failing_instances(
        &self,
        version: &str,
        services: &BTreeSet<String>,
        host: &str,
        has_outage: bool,
    ) -> Vec<InstanceEvidence> {
        let failing = services.iter().filter(|name| self.is_failing_on(host, name));
        let instances = failing.map(|name| {
            let reason = match self.has_crash_loop(host) {
                true => format!("{name} is in a crash loop on {host}"),
                false => format!("{name} does not become ready on {host}"),
            };
            let reason = self.input.with_pending_check(reason, host, name);
            let failure = Failure {
                cause: Cause::Instances,
                reason,
                node: Some(host.into()),
                service: Some(name.clone()),
                affects_visitors: self.serves_visitors(version, name, services),
            };
            evidence(failure, has_outage || self.is_overloaded(host, name))
        });
        instances.collect()
    }

    fn slow_instances(
        &mut self,
        version: &str,
        services: &BTreeSet<String>,
        has_outage: bool,
    ) -> Vec<InstanceEvidence> {
        // An instance may be waiting for a dependency that is down, unless it is the cause of the outage.
        let is_excused = has_outage && self.starting_writer(version, services).is_none();
        let overdue = self.overdue_starts(version, services).into_iter();
        overdue.map(|failure| evidence(failure, is_excused)).collect()
    }

    /// Returns the failure of an updated node that belongs to none of its services.
    fn node_failure(&self, rollout: &Rollout, host: &str, has_outage: bool) -> Option<InstanceEvidence> {
        let node = self.input.nodes.get(host)?;
        let updated_at = period_start(rollout.updated_at.get(host).copied(), self.now);
        let is_recent =
            rollout.failing_since.contains_key(host) || self.now < updated_at + NODE_FAILURE_WINDOW;
        let (cause, reason) = if node.is_up && NodeFailures::of(node).has_other_errors {
            let command = format!("verwalter logs --node {host} {}", self.input.name);
            (
                Cause::Instances,
                format!("new errors appeared on {host}; see `{command}`"),
            )
        } else if !node.is_up && !node.is_drained && is_recent {
            (
                Cause::LostNode,
                format!("{host} became unreachable after the update"),
            )
        } else {
            return None;
        };
        let failure = Failure {
            node: Some(host.into()),
            // The other nodes take over the requests of a lost one.
            affects_visitors: node.is_up,
            ..Failure::of_site(cause, reason)
        };
        Some(evidence(
            failure,
            has_outage && node.is_up || self.has_successor(&rollout.to),
        ))
    }

    fn has_crash_loop(&self, host: &str) -> bool {
        self.input
            .node_if_up(host)
            .is_some_and(|node| node.has_crash_loop)
    }

    /// Returns whether the last instances of a service fail their health check, but still complete requests.
    fn is_overloaded(&self, host: &str, service: &str) -> bool {
        let counts = self.cluster_counts(service);
        let mut nodes = self.input.nodes.values().filter(|node| node.is_up);
        counts.ready == 0
            && counts.unready == 0
            && !self.has_crash_loop(host)
            && nodes.any(|node| node.requests.serving_services.contains(service))
    }

    fn fails_everywhere(&self, service: &str) -> bool {
        self.input.nodes.iter().all(|(host, node)| {
            let has_service = self.input.previous_entry(host, service).is_some();
            let counts = self.input.instance_counts(host, service).filter(|_| has_service);
            counts.is_none_or(|counts| counts.failing > 0 && node.is_applied)
        })
    }

    /// Returns whether a service is public, or is a server or data store behind a public one. The old instances of
    /// such a service can hide its failure from the roots and the requests.
    pub(super) fn serves_visitors(&self, version: &str, name: &str, changed: &BTreeSet<String>) -> bool {
        let release = self.records.release(version);
        let is_server = release
            .get(name)
            .is_some_and(|service| service.spec.starts_first || service.spec.drains);
        let is_backend = is_server || self.is_data_store(release, name);
        let services = self.records.services(version);
        let mut public = services.filter(|(other, service)| self.is_public(other, service));
        public.any(|(other, service)| {
            // An unchanged service without dependencies is typically a proxy that does not declare its backend.
            let mut needed = service.spec.after.iter();
            let may_use_any = !changed.contains(other)
                && !needed.any(|needed| self.records.service(version, needed).is_some());
            other == name || is_backend && (may_use_any || dependencies(release, other).contains(name))
        })
    }
}
