//! Makes the release of a restored backup the running one.

use serde_derive::{Deserialize, Serialize};
use verwalter_model::application::status::ApplicationReleaseOutcome;
use verwalter_model::application::verdict::FailureCause;

use super::stability::Stabilization;
use super::{Phase, RolloutStep};
use crate::releases::process::{ScheduledRelease, VariableSets};

/// The release that an operation installs together with its data.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingRelease {
    pub processes: ScheduledRelease,
    pub variable_sets: VariableSets,
    /// The newest release at the start of the operation.
    pub candidate: String,
    /// The release that this one repeats with other secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<String>,
    /// Whether a person has asked for the secrets that this release has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restores_secrets: bool,
}

impl RolloutStep<'_> {
    pub(super) fn install_release(&mut self, version: &str, release: PendingRelease) {
        if release.restores_secrets {
            self.rollout.replaced_secrets.clear();
        } else if let Some(uploaded) = self.input.uploaded.get(version) {
            self.record_replaced_secrets(uploaded, false);
        }
        let (candidate, running) = (self.state.candidate.clone(), self.state.running.clone());
        // A deployment that has waited for the operation follows it. A restart would bring the replaced code back.
        let keeps_candidate = matches!(self.state.phase, Phase::Preparing { .. })
            && candidate != release.candidate
            && !self.view().is_candidate_a_copy();
        let rollout = self.state.rollout.take().map(|rollout| rollout.to);
        let ended = [
            (Some(running), ApplicationReleaseOutcome::Superseded),
            (rollout, ApplicationReleaseOutcome::Cancelled),
            (
                (!keeps_candidate).then(|| candidate.clone()),
                ApplicationReleaseOutcome::Cancelled,
            ),
        ];
        for (ended, outcome) in ended {
            let is_open = |ended: &String| !ended.is_empty() && !self.rollout.results.contains_key(ended);
            if let Some(ended) = ended.filter(is_open) {
                self.record_result(&ended, outcome, None);
            }
        }
        // A later rollback must not choose the code that this restore has undone.
        let original = release.original.as_deref().unwrap_or(version);
        let newer = self.input.versions.iter().skip_while(|other| *other != original);
        for undone in newer.skip(1) {
            if self.is_deployed(undone) {
                let cause = FailureCause::Restore {
                    release: original.into(),
                };
                self.record_result(undone, ApplicationReleaseOutcome::RolledBack, Some(cause.into()));
            }
        }

        let (state, records) = (&mut self.state, &mut self.rollout);
        // A node that lacks an image would fall back to any other release that is still recorded.
        records
            .releases
            .retain(|other, _| keeps_candidate && *other == candidate);
        records.releases.insert(version.into(), release.processes);
        records
            .variable_sets
            .get_or_insert_default()
            .extend(release.variable_sets);
        // The release has to prove itself on this data, and there is no release to which it could be rolled back.
        records.results.remove(version);
        records
            .archived_results
            .retain(|(archived, _)| archived != version);
        let services = records.changed_services("", version);
        records.stabilization = Some(Stabilization::new(version, services, None));
        (state.watch, state.last_failure, records.restored_release) = (None, None, None);
        (records.rolling_back, records.request_observation) = (None, None);

        records.roots.forget_baseline();
        records.roots.forget_verdict();
        // The parent's release may reject the domain of a copy.
        records.roots.is_enabled &= self.settings.copy_of.is_none();
        records.early_services.clear();
        records.claimed_checkouts.clear();
        records.ready_images.clear();
        records.stable_data_stores.clear();
        records.running_failures.clear();
        records.failures_before.clear();

        state.running = version.into();
        if !keeps_candidate {
            (state.candidate, state.phase) = (version.into(), Phase::Stabilizing);
            records.skips_jobs = true;
        }
        self.effects
            .changes
            .push(format!("{version} runs again, together with its data"));
    }
}
