//! Collects this node's errors and reports its health to the other nodes and to cantal.

use std::collections::BTreeMap;

use cluster::ClockReading;
use common::lithos_config::master::LithosDirectories;
use common::metrics::schedule::{COPIES, MISSING_INSTANCES};
use verwalter_model::application::status;
use verwalter_model::error_subject::FailingDaemonComponent;

use super::missing_instances;
use crate::daemon::membership::network::NodeStatusReport;
use crate::daemon::membership::peers;
use crate::daemon::{PEER_POLL_INTERVAL, VerwalterDaemon};

impl VerwalterDaemon {
    /// Updates the daemon's metrics and the status that this node sends in its election packets.
    pub fn report_health(&mut self, now: ClockReading) {
        let (errors, failing) = (self.errors(now), self.active_schedule.failed().len());
        self.own_metrics
            .set_counts(errors.len(), failing, self.network.peers().len());
        self.instances.set_has_errors(errors.len() + failing > 0);
        let (failed, is_settled) = (self.active_schedule.failed(), self.active_schedule.is_settled());
        let is_broken =
            errors.keys().any(|subject| subject.is_scheduler_failure()) && self.reports_scheduler_errors(now);
        self.own_metrics
            .set_schedule_state(&failed, is_broken, is_settled, now.wall);
        self.publish_shortfalls(now);
        let errors = errors
            .keys()
            .filter(|subject| subject.counts_against_rollout())
            .count();
        let is_applied = self.active_schedule.is_settled();
        self.network.set_local_report(NodeStatusReport {
            applied: self.instances.are_settled(is_applied, now),
            errors: (errors + failing + self.instances.local_problem_count()) as u32,
            services_revision: self.instances.report_digest(),
        });
        self.instances
            .set_role_progress(self.active_schedule.role_progress(), now);
    }

    /// Returns whether the cluster is new: it has no schedule, no application and no custom scheduler. This is
    /// the normal state between `verwalter setup` and `verwalter new`, so it must not raise an alert.
    pub fn is_unconfigured(&self) -> bool {
        self.scheduling.scheduler().has_load_failed()
            && self.network.exchange().last().is_none()
            && self.distribution.deployments().applications.is_empty()
            && self
                .options
                .config
                .join("scheduler")
                .try_exists()
                .is_ok_and(|exists| !exists)
    }

    /// Returns the daemon's current errors, indexed by subject. Failed roles are not included.
    pub fn errors(&self, now: ClockReading) -> BTreeMap<FailingDaemonComponent, String> {
        let mut errors = self.scheduling.errors();
        if self.is_unconfigured() {
            errors.remove(&FailingDaemonComponent::SchedulerLoad);
        }
        // Ignore cantal errors right after startup, when cantal or this daemon may not be ready yet.
        let is_starting = now.monotonic <= self.started.monotonic + PEER_POLL_INTERVAL;
        if let (false, Err(reason)) = (is_starting, &self.cantal) {
            errors.insert(
                FailingDaemonComponent::Cantal,
                format!(
                    "cannot query the cantal agent at {}: {reason}",
                    self.options.cantal
                ),
            );
        }
        errors.extend(
            self.metrics
                .error(now)
                .map(|e| (FailingDaemonComponent::Metrics, e.to_string())),
        );
        errors.extend(
            self.key_error
                .clone()
                .map(|e| (FailingDaemonComponent::ClusterKey, e)),
        );
        errors.extend(
            self.network
                .error()
                .map(|e| (FailingDaemonComponent::Vote, e.to_string())),
        );
        errors.extend(
            self.network
                .isolation_error()
                .map(|e| (FailingDaemonComponent::Isolated, e)),
        );
        errors.extend(
            self.cluster_backup
                .error()
                .map(|e| (FailingDaemonComponent::ClusterBackup, e)),
        );
        let local_node = (&*self.options.hostname, self.options.address);
        errors.extend(
            peers::duplicate_hostname_error(self.network.peers(), local_node, now.wall)
                .map(|e| (FailingDaemonComponent::Hostname, e)),
        );
        errors.extend(
            self.instances
                .unscheduled_error(now.monotonic)
                .map(|e| (FailingDaemonComponent::MisplacedDaemon, e)),
        );
        errors.extend(
            self.active_schedule
                .log_error()
                .map(|e| (FailingDaemonComponent::Logs, e.to_string())),
        );
        errors.extend(
            self.active_schedule
                .error()
                .map(|e| (FailingDaemonComponent::Storage, e.to_string())),
        );
        errors.extend(
            self.distribution
                .error()
                .map(|e| (FailingDaemonComponent::Distribution, e)),
        );
        errors.extend(
            self.active_schedule
                .query_error()
                .map(|e| (FailingDaemonComponent::Query, e.to_string())),
        );
        errors
    }

    /// Publishes the differences between desired and running instances for cantal's alerts.
    fn publish_shortfalls(&mut self, now: ClockReading) {
        let schedule = self.network.exchange().last().map(|schedule| schedule.data());
        // A schedule that is not applied yet has its own alert.
        let is_comparable = self.active_schedule.is_settled();
        // Most calls need no sandbox file, so master.yaml is read only on demand.
        let directories = std::cell::LazyCell::new(LithosDirectories::of_this_host);
        let has_sandbox = |role: &str| directories.sandbox_file(role).exists();
        let missing = schedule
            .filter(|_| is_comparable && !self.options.dry_run)
            .map(|schedule| {
                missing_instances::roles(
                    schedule,
                    &self.options.hostname,
                    self.instances.local_instances(),
                    has_sandbox,
                )
            });
        let copies = Vec::from_iter(schedule.into_iter().flat_map(status::copies));
        let mut missing = missing.unwrap_or_default();
        missing.retain(|role| !copies.contains(role));
        self.own_metrics
            .set_state(MISSING_INSTANCES, missing.join(", "), now.wall);
        self.own_metrics.set_state(COPIES, copies.join(" "), now.wall);
    }
}
