//! Ends a release that makes no progress, in any phase.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::{ApplicationJobState, ApplicationReleaseOutcome};
use verwalter_model::application::verdict::FailureCause;

use super::judge::Failure;
use super::{Phase, RolloutStep};
use crate::releases::Changes;
use crate::releases::jobs::{JobChange, RunSelection};

const MAX_STALLED_MINUTES: u32 = 30;
const MINUTE: Duration = Duration::from_secs(60);

/// A period without progress. Each step adds at most one minute, so that neither a clock jump nor a long time
/// without a leader fails a release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stall {
    /// A summary of the progress, whose change ends the period.
    progress: String,
    minutes: u32,
    counted_until: UnixTime,
}

impl RolloutStep<'_> {
    pub(super) fn enforce_deadline(&mut self, changes: &mut Changes) {
        let previous = self.rollout.stall.take();
        let Some((version, outcome)) = self.pending_release().filter(|_| !self.has_work_in_progress()) else {
            return;
        };
        let progress = format!("{version} {outcome} {}", self.count_finished_work(&version));
        let mut stall = previous
            .filter(|stall| stall.progress == progress)
            .unwrap_or(Stall {
                progress,
                minutes: 0,
                counted_until: self.now,
            });
        stall.counted_until = stall.counted_until.min(self.now);
        if self.clock.has_elapsed(stall.counted_until, MINUTE) {
            (stall.minutes, stall.counted_until) = (stall.minutes + 1, self.now);
            self.clock.wake_at(self.now + MINUTE);
        }
        if stall.minutes < MAX_STALLED_MINUTES {
            self.rollout.stall = Some(stall);
        } else {
            self.end_stalled_release(&version, outcome, changes);
        }
    }

    /// Returns the release that has no result yet, and its result if it exceeds the deadline.
    pub(super) fn pending_release(&self) -> Option<(String, ApplicationReleaseOutcome)> {
        let (version, outcome) = match (&self.state.phase, &self.state.rollout) {
            (Phase::Preparing { .. }, _) => (&self.state.candidate, ApplicationReleaseOutcome::JobFailed),
            (_, Some(rollout)) => (&rollout.to, ApplicationReleaseOutcome::RolledBack),
            (_, None) => (&self.state.running, ApplicationReleaseOutcome::Unstable),
        };
        let is_pending = !version.is_empty() && !self.rollout.results.contains_key(version);
        is_pending.then(|| (version.clone(), outcome))
    }

    /// Jobs, snapshots, restores, and starting and stopping instances can rightly take hours, and have their own limits. A rollback would not
    /// end the outage of a dependency.
    fn has_work_in_progress(&self) -> bool {
        let mut runs = self.jobs.runs().iter();
        let nodes = self.input.nodes.values().filter(|node| node.is_up);
        let mut counts = nodes.flat_map(|node| node.services.values());
        runs.any(|(name, run)| run.is_release_job(name) && run.state == ApplicationJobState::Running)
            || self.view().is_taking_snapshot()
            || self.awaits_slow_start(&self.state.candidate)
            || self.awaits_slow_start(self.state.target())
            || self.rollout.roots.is_starting()
            || self.data.reservation().is_some()
            || counts.any(|counts| counts.stopping > 0 && counts.failing == 0)
            || self.state.rollout.is_some() && self.rollout.outage.is_some()
    }

    /// Counts the updated nodes and the percent of the images that have arrived.
    fn count_finished_work(&self, version: &str) -> usize {
        let images = self
            .rollout
            .images(version)
            .filter_map(|image| self.input.images.get(image));
        let fractions = images.flat_map(|nodes| nodes.values());
        let updated = self
            .state
            .rollout
            .as_ref()
            .map_or(0, |rollout| rollout.updated_nodes.len());
        updated
            + fractions
                .map(|fraction| (fraction * 100.0) as usize)
                .sum::<usize>()
    }

    fn end_stalled_release(
        &mut self,
        version: &str,
        outcome: ApplicationReleaseOutcome,
        changes: &mut Changes,
    ) {
        let rollout = self
            .state
            .rollout
            .as_ref()
            .filter(|rollout| rollout.to == version);
        let obstacle = rollout.and_then(|rollout| rollout.wait_reason.clone());
        let obstacle = obstacle.or_else(|| {
            Some(format!(
                "it was waiting for {}",
                self.effects.waiting_for.as_ref()?
            ))
        });
        let cause = FailureCause::Stalled {
            minutes: MAX_STALLED_MINUTES,
            obstacle: obstacle.unwrap_or_else(|| "see `verwalter status`".into()),
        };
        if outcome != ApplicationReleaseOutcome::Unstable {
            changes
                .jobs
                .push(JobChange::Cancel(RunSelection::JobsOf(version.into())));
        }
        self.end_pending_release(version, outcome, cause);
    }

    pub(super) fn end_pending_release(
        &mut self,
        version: &str,
        outcome: ApplicationReleaseOutcome,
        cause: FailureCause,
    ) {
        if outcome == ApplicationReleaseOutcome::Unstable {
            return self.keep_unstable_release(version, &BTreeSet::new(), cause.into());
        }

        // A failure protects the data stores only if no rollout continues.
        let Some(rollout) = self.state.rollout.take_if(|rollout| rollout.to == version) else {
            return self.fail_preparation(cause);
        };
        let (change, failure) = (self.rollout_change(&rollout), Failure::new(cause, true));
        if !self.calls_for_rollback(&change, &failure) {
            self.keep_unstable_release(version, &change.changed, failure.verdict);
        } else if self.roll_back(&change, &failure) {
            return;
        }
        self.state.rollout = Some(rollout);
    }
}
