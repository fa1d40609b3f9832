//! Collects the results of the visitors' requests during a release, together with those before it.
//!
//! A false rollback is worse than a late one. Failures therefore count only while nothing else explains them.
//!
//! The nodes count only the pages that have worked before. They also report whether the failures are conclusive: those
//! must come from several clients or pages, or from a page that fails for everybody, and fewer than half of them may
//! have the status 503.
//!
//! The pages are those that have worked on a node since verwalter started, and similar ones, such as `/orders/93` after
//! several other orders. A request without a response fails only after an unusually long wait for its page, so long
//! polling does not count.
//!
//! Failures are excused in maintenance mode, after the failure of a node, a data store or an unchanged service, while a
//! changed service is starting, and while old instances run after a job or an unfinished release. An open result delays
//! the verdict for at most a minute, after which the release is unstable. Nothing is judged in a first release, in
//! `restart`, `stop` and `start`, or for a site with `unlogged: true`.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::requests::{ReleaseRequests, RequestWatch};

use super::health::RECOVERY_PERIOD;
use super::judge::RequestEvidence;
use super::process::dependencies;
use super::{period_start, ReleaseMachine};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestObservation {
    version: String,
    pub watch: RequestWatch,
    /// The services that were impaired before the rollout, and whose effect is therefore part of the baseline.
    impaired_before: BTreeSet<String>,
    /// Whether instances of an unfinished release, which may be broken, run during the rollout.
    replaces_rollout: bool,
    excuse: Option<Excuse>,
}

/// A situation in which a good release can fail requests.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Excuse {
    /// The release is replacing its instances.
    Transition,
    /// A node or another service is down, the maintenance page is shown, or the next release runs its jobs.
    Outage,
    RecoveringSince(UnixTime),
}

impl ReleaseMachine<'_> {
    /// A rollout that replaces an unfinished one keeps its baseline, which describes the last working release.
    pub(super) fn start_request_observation(&mut self, replaces_rollout: bool) {
        let earlier = self
            .records
            .request_observation
            .take()
            .filter(|_| replaces_rollout);
        let (running, candidate) = (&self.state.running, &self.state.candidate);
        let has_changes = !self.records.changed_services(running, candidate).is_empty();
        if !self.records.judges_requests || !has_changes {
            return;
        }
        let mut impaired = BTreeSet::from_iter(self.records.services(running).map(|(name, _)| name.clone()));
        impaired.retain(|name| self.is_impaired(name) || self.has_unreachable_instances(name));
        let (baseline_at, impaired_before) = match earlier {
            Some(earlier) => (earlier.watch.baseline_at, earlier.impaired_before),
            None => (self.now, impaired),
        };
        self.records.request_observation = Some(RequestObservation {
            version: candidate.clone(),
            watch: RequestWatch {
                baseline_at,
                since: self.now,
            },
            impaired_before,
            replaces_rollout,
            excuse: None,
        });
    }

    /// Compares the requests after a rollback with those of the abandoned release.
    pub(super) fn observe_restored_requests(&mut self, restored: &str, was_serving: bool) {
        let earlier = self.records.request_observation.take().filter(|_| was_serving);
        self.records.request_observation = earlier.map(|earlier| RequestObservation {
            version: restored.into(),
            watch: RequestWatch {
                baseline_at: self.now,
                since: self.now,
            },
            excuse: Some(Excuse::Transition),
            ..earlier
        });
    }

    pub(super) fn excuse_failing_requests(&mut self) {
        if let Some(observation) = &mut self.records.request_observation {
            observation.excuse = Some(Excuse::Outage);
        }
    }

    /// Drops the observation of a release that is no longer judged.
    pub(super) fn end_request_observation(&mut self) {
        let rolling_out = self.state.rollout.as_ref().map(|rollout| &rollout.to);
        let watched = rolling_out.or(self.state.watch.as_ref().map(|watch| &watch.version));
        let watched = watched.or(self.records.rollback.as_ref().map(|rollback| &rollback.restored));
        let watched = watched.or(self.records.stabilization.as_ref().map(|_| &self.state.running));
        self.records
            .request_observation
            .take_if(|observation| Some(&observation.version) != watched);
    }

    fn is_impaired(&self, service: &str) -> bool {
        self.cluster_counts(service).failing > 0 || self.is_down(service)
    }

    pub(super) fn has_unreachable_instances(&self, service: &str) -> bool {
        let mut roles = self.input.previous.roles.iter();
        roles.any(|(host, role)| role.entries.contains_key(service) && self.input.node_if_up(host).is_none())
    }

    fn current_excuse(&self, observation: &RequestObservation, changed: &BTreeSet<String>) -> Option<Excuse> {
        let version = &observation.version;
        if self.settings.maintenance.is_some() || self.is_dependency_down() || self.has_successor(version) {
            return Some(Excuse::Outage);
        }
        let release = self.records.release(version);
        // The old code may fail on the migrated database, and a rollback would leave only that code.
        let has_migrated = self.records.data_change.is_some();
        let mut is_in_transition = self.state.running != *version
            && (has_migrated || observation.replaces_rollout || self.has_renamed_writer(version));
        is_in_transition |= self.rolling_back().is_some() || self.is_root_starting(version, changed);
        // Without a known server among the changed services, any of them may be a backend that declares no port.
        let has_known_server = changed.iter().any(|name| self.gets_requests(version, name));
        for (name, service) in self.records.services(version) {
            if self.is_data_store(release, name) && self.is_down(name) {
                return Some(Excuse::Outage);
            }
            if observation.impaired_before.contains(name) {
                continue;
            }
            // The health check of a proxy can fail because of the changed service behind it.
            let mut needed = dependencies(release, name).into_iter().chain([name.as_str()]);
            let is_outage = self.is_impaired(name) && !needed.any(|other| changed.contains(other));
            if is_outage || self.has_unreachable_instances(name) {
                return Some(Excuse::Outage);
            }
            // A starting instance may be migrating the data on which its predecessor still runs.
            let counts = self.cluster_counts(name);
            let is_starting = (self.is_down(name) || counts.starting > 0) && counts.failing == 0;
            let affects_requests =
                self.gets_requests(version, name) || service.may_migrate_volume() || !has_known_server;
            // Without a readiness check, only the roots show whether the service is still starting.
            let may_be_starting = is_starting || !service.has_readiness_check() && self.awaits_roots();
            is_in_transition |= changed.contains(name) && affects_requests && may_be_starting;
        }
        is_in_transition.then_some(Excuse::Transition)
    }

    /// Returns the requests before and after the rollout of `version`.
    pub(super) fn observe_requests(
        &mut self,
        version: &str,
        changed: &BTreeSet<String>,
    ) -> (RequestEvidence, RequestEvidence) {
        let mut before = RequestEvidence {
            has_errors: self.records.had_errors,
            ..RequestEvidence::default()
        };
        let mut after = RequestEvidence {
            has_errors: self.records.judges_requests && self.has_errors(),
            failing_page: self.failing_page(),
            ..RequestEvidence::default()
        };
        if let Some((watch, is_excused)) = self.update_excuse(version, changed) {
            let has_baseline = |report: &ReleaseRequests| report.watch.baseline_at == watch.baseline_at;
            let counted = self.total_requests(|report| report.watch == watch);
            let ongoing = self.total_requests(|report| has_baseline(report) && report.is_ongoing);
            before.counts = self.total_requests(has_baseline).before;
            after = RequestEvidence {
                counts: counted.after,
                failing_secs: counted.failing_secs,
                waited_secs: counted.waited_secs,
                is_attributable: counted.is_conclusive && !is_excused,
                ongoing: ongoing.is_ongoing.then_some(ongoing.after),
                ..after
            };
        }
        (before, after)
    }

    /// Returns the watch of `version`, and whether its failures are excused. The count restarts when an excuse ends.
    fn update_excuse(&mut self, version: &str, changed: &BTreeSet<String>) -> Option<(RequestWatch, bool)> {
        let mut observation = self
            .records
            .request_observation
            .take_if(|observation| observation.version == version)?;
        let current = self.current_excuse(&observation, changed);
        let recovering_since = match observation.excuse {
            _ if current == Some(Excuse::Outage) => None,
            Some(Excuse::Outage) => Some(self.now),
            Some(Excuse::RecoveringSince(since)) => Some(period_start(Some(since), self.now)),
            Some(Excuse::Transition) | None => None,
        };
        let recovering_since = recovering_since.filter(|since| !self.has_elapsed(*since, RECOVERY_PERIOD));
        let excuse = recovering_since.map(Excuse::RecoveringSince).or(current);
        if observation.excuse.is_some() && excuse.is_none() {
            observation.watch.since = self.now;
        }
        observation.excuse = excuse;
        let watch = self.records.request_observation.insert(observation).watch;
        Some((watch, excuse.is_some()))
    }

    /// Returns the page that fails most on the node with the most failures.
    fn failing_page(&self) -> Option<String> {
        let nodes = self.input.nodes.values().filter(|node| node.is_up);
        let reports = nodes
            .map(|node| &node.requests)
            .filter(|report| report.failing_page.is_some());
        let worst = reports.max_by_key(|report| report.release.map(|release| release.after.failures));
        worst?.failing_page.clone()
    }

    /// Returns whether any page is failing, including those that cannot cause a rollback.
    pub(super) fn has_errors(&self) -> bool {
        let mut nodes = self.input.nodes.values().filter(|node| node.is_up);
        nodes.any(|node| node.requests.has_recent_errors || !node.requests.failing_services.is_empty())
    }

    pub(super) fn has_new_errors(&self) -> bool {
        self.records.judges_requests && !self.records.had_errors && self.has_errors()
    }

    /// Returns the share of the requests that have failed since the current count began.
    pub(super) fn failure_percent(&self) -> u64 {
        let observation = self.records.request_observation.as_ref();
        let watch = observation.map(|observation| observation.watch);
        let total = self.total_requests(|report| Some(report.watch) == watch);
        total.after.failure_percent()
    }

    fn total_requests(&self, is_selected: impl Fn(&ReleaseRequests) -> bool) -> ReleaseRequests {
        let nodes = self.input.nodes.values().filter(|node| node.is_up);
        let mut total = ReleaseRequests::default();
        for report in nodes.filter_map(|node| node.requests.release).filter(is_selected) {
            total.before.add(report.before);
            total.after.add(report.after);
            total.failing_secs = total.failing_secs.max(report.failing_secs);
            total.waited_secs = total.waited_secs.saturating_add(report.waited_secs);
            total.is_ongoing |= report.is_ongoing;
            total.is_conclusive |= report.is_conclusive;
        }
        total
    }
}
