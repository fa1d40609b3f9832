//! Compares the visitors' requests after a release with those before it.
//!
//! The nodes count only the pages that have worked before. They report the pages that now mostly fail, and the failure
//! rate of all pages together. Nothing is judged in a first release, in `restart`, `stop` and `start`, or for a site
//! with `unlogged: true`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::requests::{ReleaseRequests, RequestReport, RequestWatch};
use verwalter_model::application::verdict::FailureCause;

use super::RolloutStep;
use super::judge::{Failure, MIN_FAILURE_DURATION};
use super::outages::RECOVERY_PERIOD;
use crate::releases::input::StepInput;
use crate::releases::{ApplicationView, period_start};

/// A quiet site may get its first visitors many hours after a release.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(86_400);
/// A lower failure rate does not count, even if no request failed before the release.
const MIN_FAILURE_PERCENT: u64 = 20;
/// The failure rate must be this many times the earlier one, or exceed it by this many percentage points.
const MIN_INCREASE_FACTOR: u64 = 3;
const SUFFICIENT_INCREASE: u64 = 40;
const MIN_FAILURES: u64 = 10;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestObservation {
    version: String,
    pub watch: RequestWatch,
    excuse: Option<Excuse>,
    /// The `baseline_at` of the release and of its predecessor, whose broken pages count again after a rollback.
    baselines: BTreeMap<String, UnixTime>,
}

/// A situation in which a good release can fail requests. The count restarts when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Excuse {
    /// The release is replacing its instances, or the next release runs its jobs.
    Transition,
    /// A node is unreachable, or the maintenance page is shown.
    Outage,
    RecoveringSince(UnixTime),
}

impl StepInput {
    fn request_reports(&self) -> impl Iterator<Item = &RequestReport> {
        let nodes = self.nodes.values().filter(|node| node.is_up);
        nodes.map(|node| &node.requests)
    }

    /// Returns whether any page is failing, including one that has never worked.
    pub(super) fn has_failing_pages(&self) -> bool {
        let mut reports = self.request_reports();
        reports.any(|report| report.has_recent_errors || !report.failing_services.is_empty())
    }
}

impl ApplicationView<'_, '_> {
    pub fn has_new_errors(&self) -> bool {
        self.rollout.judges_requests && !self.rollout.had_errors && self.input.has_failing_pages()
    }
}

impl RolloutStep<'_> {
    /// A rollout that replaces a release that has never worked keeps its baseline.
    pub(super) fn start_request_observation(&mut self, keeps_baseline: bool) {
        let earlier = self.rollout.request_observation.take();
        let (running, candidate) = (&self.state.running, &self.state.candidate);
        let has_changes = !self.rollout.changed_services(running, candidate).is_empty();
        if !self.rollout.judges_requests || running.is_empty() || !has_changes {
            return;
        }
        let kept = earlier.as_ref().filter(|_| keeps_baseline);
        let baseline_at = kept.map_or(self.now, |earlier| earlier.watch.baseline_at);
        let mut baselines = earlier.unwrap_or_default().baselines;
        baselines.retain(|version, _| version == running);
        baselines.insert(candidate.clone(), baseline_at);
        self.rollout.request_observation = Some(RequestObservation {
            version: candidate.clone(),
            watch: RequestWatch {
                baseline_at,
                since: self.now,
            },
            excuse: Some(Excuse::Transition),
            baselines,
        });
    }

    pub(super) fn excuse_failing_requests(&mut self) {
        if let Some(observation) = &mut self.rollout.request_observation {
            observation.excuse = Some(Excuse::Transition);
        }
    }

    fn next_excuse(
        &self,
        earlier: Option<Excuse>,
        changed: &BTreeSet<String>,
        has_outage: bool,
    ) -> Option<Excuse> {
        let version = &self.state.running;
        let names = self.rollout.changed_services("", version);
        if self.settings.maintenance.is_some()
            || names
                .iter()
                .any(|name| self.input.has_unreachable_instances(name))
        {
            return Some(Excuse::Outage);
        }
        let is_unavailable = |name: &String| {
            let counts = self.input.cluster_counts(name);
            let is_starting = changed.contains(name) && counts.starting > 0 && counts.failing == 0;
            (is_starting || self.input.is_down(name)) && self.serves_visitors(version, name, &BTreeSet::new())
        };
        let is_in_transition = has_outage
            || self.has_successor(version)
            || self.view().awaits_roots()
            || names.iter().any(is_unavailable);
        let recovering_since = match earlier {
            Some(Excuse::Outage) => Some(self.now),
            Some(Excuse::RecoveringSince(since)) => Some(period_start(Some(since), self.now)),
            Some(Excuse::Transition) | None => None,
        };
        let recovering_since =
            recovering_since.filter(|since| !self.clock.has_elapsed(*since, RECOVERY_PERIOD));
        recovering_since
            .map(Excuse::RecoveringSince)
            .or(is_in_transition.then_some(Excuse::Transition))
    }

    fn is_watched(&self) -> bool {
        self.state.watch.is_some() || self.rollout.stabilization.is_some()
    }

    /// Restarts the count when an excuse ends.
    pub(super) fn advance_request_observation(&mut self, changed: &BTreeSet<String>, has_outage: bool) {
        let observation = self.rollout.request_observation.take();
        let Some(mut observation) = observation.filter(|observation| {
            self.is_watched() || self.now < observation.watch.baseline_at + OBSERVATION_PERIOD
        }) else {
            return;
        };
        let cause = self.verdict(&self.state.running).map(|verdict| &verdict.cause);
        // A new count would end the alert about a page that is still broken.
        let keeps_count =
            matches!(cause, Some(FailureCause::BrokenPage { .. })) && self.rollout.rolling_back.is_none();
        let excuse = self.next_excuse(observation.excuse, changed, has_outage);
        if observation.excuse.is_some() && excuse.is_none() && !keeps_count {
            observation.watch.since = self.now;
        }
        (observation.version, observation.excuse) = (self.state.running.clone(), excuse);
        self.rollout.request_observation = Some(observation);
    }

    /// Returns the failures of the running release's requests. Those that are still in doubt delay its verdict.
    pub(super) fn failing_requests(&self) -> Vec<Failure> {
        let mut failures = Vec::new();
        if let Some(observation) = &self.rollout.request_observation {
            failures.extend(self.broken_page(observation));
            failures.extend(self.risen_failure_rate(observation).filter(|_| self.is_watched()));
        }
        if failures.is_empty() && self.view().has_new_errors() {
            failures.push(self.request_failure(FailureCause::FailingRequests, false));
        }
        failures
    }

    fn broken_page(&self, observation: &RequestObservation) -> Option<Failure> {
        let own_baseline = observation.baselines.get(&observation.version);
        let is_current = |watch: RequestWatch| match watch.baseline_at == observation.watch.baseline_at {
            true => Some(watch == observation.watch),
            false => (own_baseline == Some(&watch.baseline_at)).then_some(true),
        };
        let pages = self
            .input
            .request_reports()
            .flat_map(|report| &report.broken_pages);
        // A manual rollback is meant to remove the pages that its predecessor has added.
        let is_manual = self.rollout.restored_release.as_ref() == Some(&observation.version);
        let pages = pages.filter(|page| page.status != 404 || !is_manual);
        let pages = pages.filter_map(|page| Some((is_current(page.watch)? && page.is_conclusive, page)));
        let (is_conclusive, page) = pages.min_by_key(|(is_conclusive, _)| !is_conclusive)?;
        let cause = FailureCause::BrokenPage { status: page.status };
        let mut failure = self.request_failure(cause, is_conclusive && observation.excuse.is_none());
        failure.verdict.page = Some(page.page.clone());
        // Applications use this status for their own maintenance mode.
        failure.is_regression &= page.status != 503;
        Some(failure)
    }

    fn risen_failure_rate(&self, observation: &RequestObservation) -> Option<Failure> {
        let has_baseline =
            |report: &ReleaseRequests| report.watch.baseline_at == observation.watch.baseline_at;
        let before = self.total_requests(has_baseline).before;
        let percent = before.failure_percent();
        let threshold = (MIN_INCREASE_FACTOR * percent)
            .min(percent + SUFFICIENT_INCREASE)
            .max(MIN_FAILURE_PERCENT);
        let counted = self.total_requests(|report| report.watch == observation.watch);
        let ongoing = self.total_requests(|report| has_baseline(report) && report.is_ongoing);
        let is_conclusive = counted.is_conclusive
            && observation.excuse.is_none()
            && counted.after.failures >= MIN_FAILURES
            && counted.failing_secs >= MIN_FAILURE_DURATION.as_secs()
            && counted.after.failure_percent() >= threshold;
        let cause = match if is_conclusive {
            counted.after
        } else {
            ongoing.after
        } {
            _ if !ongoing.is_ongoing => return None,
            after if after.failure_percent() >= threshold => FailureCause::FailureRate { before, after },
            // The count has just restarted after failures, or the requests hang and have not ended yet.
            after if after.requests == 0 && threshold <= 100 => FailureCause::FailingRequests,
            _ => return None,
        };
        Some(self.request_failure(cause, is_conclusive))
    }

    /// The nodes have already measured the duration of a conclusive failure.
    fn request_failure(&self, cause: FailureCause, is_conclusive: bool) -> Failure {
        let mut failure = Failure::new(cause, is_conclusive);
        if is_conclusive {
            failure.limit = Duration::ZERO;
        }
        let reports = self
            .input
            .request_reports()
            .filter(|report| report.failing_page.is_some());
        let worst = reports.max_by_key(|report| report.release.map(|release| release.after.failures));
        failure.verdict.page = worst.and_then(|report| report.failing_page.clone());
        failure
    }

    fn total_requests(&self, is_selected: impl Fn(&ReleaseRequests) -> bool) -> ReleaseRequests {
        let mut total = ReleaseRequests::default();
        for report in self
            .input
            .request_reports()
            .filter_map(|report| report.release)
            .filter(is_selected)
        {
            total.before.add(report.before);
            total.after.add(report.after);
            total.failing_secs = total.failing_secs.max(report.failing_secs);
            total.is_ongoing |= report.is_ongoing;
            total.is_conclusive |= report.is_conclusive;
        }
        total
    }
}
