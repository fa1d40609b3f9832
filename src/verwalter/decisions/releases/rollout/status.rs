//! The part of an application's status that describes its releases.

use std::time::Duration;

use verwalter_model::application::status::{ApplicationStatus, NewestRelease, ReleasePhase};

use super::{Phase, RolloutRecords, RolloutStep};
use crate::releases::ApplicationView;

/// An automatic rollback raises an alert for at least this long, even if a fix follows at once. The period
/// covers several of the leader's reports to cantal.
const MIN_ROLLBACK_ALERT_PERIOD: Duration = Duration::from_secs(30);
/// Keeps the rollbacks of one application from displacing other errors in the report to cantal.
const MAX_ROLLBACK_ALERTS: usize = 20;

impl RolloutRecords {
    pub fn is_rolling_back(&self) -> bool {
        self.rolling_back.is_some()
    }

    pub fn is_unresponsive(&self, service: &str) -> bool {
        self.unresponsive_services.contains(service)
    }
}

impl ApplicationView<'_, '_> {
    pub fn release_status(&self, waiting_for: Option<String>) -> ApplicationStatus {
        let (state, records) = (self.state, self.rollout);
        let phase = match state.phase {
            Phase::Empty => None,
            Phase::Preparing { .. } => Some(ReleasePhase::Preparing),
            Phase::RollingOut => Some(ReleasePhase::RollingOut),
            Phase::Stabilizing => Some(ReleasePhase::Stabilizing),
            Phase::Deployed => Some(ReleasePhase::Deployed),
            Phase::Failed { .. } => Some(ReleasePhase::Failed),
        };
        let kept = records
            .services(state.target())
            .filter_map(|(name, service)| Some((name.clone(), service.kept_from.clone()?)));
        let is_in_progress = !matches!(state.phase, Phase::Deployed | Phase::Failed { .. });
        let is_settled = |version: &String| Some(version) != records.rolling_back.as_ref();
        let results = records
            .archived_results
            .iter()
            .cloned()
            .chain(records.results.clone());
        let adopted = self
            .data
            .adopted_volumes()
            .filter(|_| state.watch.is_none() && is_in_progress);
        ApplicationStatus {
            request_watch: records
                .request_observation
                .as_ref()
                .map(|observation| observation.watch),
            root_check: records.roots.request(),
            roots_worked_at: records.roots.worked_at,
            root_warnings: records.roots.warnings.clone(),
            existing_volumes: adopted.cloned().unwrap_or_default(),
            preparing: (phase == Some(ReleasePhase::Preparing)).then(|| state.candidate.clone()),
            newest: phase.map(|phase| NewestRelease {
                version: state.candidate.clone(),
                phase,
                waiting_for: waiting_for.filter(|_| is_in_progress),
            }),
            kept_services: kept.collect(),
            results: results.filter(|(version, _)| is_settled(version)).collect(),
            may_roll_back: state.watch.is_some()
                && self.settings.copy_of.is_none()
                && !records.trial.is_irreversible(),
            recent_rollbacks: records
                .rolled_back_at
                .keys()
                .filter(|version| is_settled(version))
                .cloned()
                .collect(),
            awaiting_data: self.input.versions.last().cloned().filter(|newest| {
                let release = self.input.uploaded.get(newest);
                release.is_some_and(|release| release.request.awaits_data) && *newest != state.candidate
            }),
            rolling_back: records.rolling_back.clone(),
            ..ApplicationStatus::default()
        }
    }
}

impl RolloutStep<'_> {
    /// The alerts last until the newest release has succeeded.
    pub(super) fn expire_rollback_alerts(&mut self) {
        let has_succeeded = matches!(self.state.phase, Phase::Deployed);
        let mut rollbacks = Vec::from_iter(std::mem::take(&mut self.rollout.rolled_back_at));
        rollbacks.sort_by_key(|(_, time)| *time);
        for (version, time) in rollbacks.into_iter().rev().take(MAX_ROLLBACK_ALERTS) {
            let since = time.min(self.now);
            if !has_succeeded || !self.clock.has_elapsed(since, MIN_ROLLBACK_ALERT_PERIOD) {
                self.rollout.rolled_back_at.insert(version, since);
            }
        }
    }
}
