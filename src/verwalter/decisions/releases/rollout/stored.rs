//! Converts between [`ReleaseState`] and the fields of a schedule.

use serde_derive::{Deserialize, Serialize};

use super::migrate::{self, PhaseFields, ReversibleRollback};
use super::{FailedRelease, Phase, ReleaseState, Rollout};
use crate::releases::ApplicationRecords;
use crate::releases::output::ApplicationSchedule;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredState {
    pub(super) candidate: Option<String>,
    phase: Option<Phase>,
    /// The newest release whose jobs have succeeded.
    pub(super) released: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback: Option<ReversibleRollback>,
    #[serde(flatten)]
    pub(super) phase_fields: PhaseFields,
    #[serde(flatten)]
    pub(in crate::releases) records: ApplicationRecords,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredRollout {
    pub(super) from: Option<String>,
    to: Option<String>,
    pub(super) failed: Option<String>,
    pub(super) why: Option<String>,
    #[serde(flatten)]
    progress: Option<Rollout>,
}

pub(in crate::releases) fn load(schedule: &ApplicationSchedule) -> (ReleaseState, ApplicationRecords) {
    let stored = schedule.state.clone().unwrap_or_default();
    let rollout = schedule.rollout.clone().unwrap_or_default();
    let is_old = stored.phase.is_none();
    let phase = stored
        .phase
        .clone()
        .unwrap_or_else(|| migrate::implied_phase(&stored, &rollout));
    let running = rollout.from.or(stored.released).unwrap_or_default();
    let target = rollout.to.filter(|to| *to != running);
    let state = ReleaseState {
        candidate: stored.candidate.unwrap_or_default(),
        phase,
        rollout: target.map(|to| Rollout {
            to,
            ..rollout.progress.unwrap_or_default()
        }),
        watch: schedule.watch.clone().filter(|watch| watch.version == running),
        last_failure: rollout.failed.map(|version| FailedRelease {
            version,
            reason: rollout.why.unwrap_or_default(),
        }),
        running,
    };
    let mut all = stored.records;
    let records = &mut all.rollout;
    if records.variable_sets.is_none() {
        records.variable_sets = schedule.variables.as_ref().map(|role| role.variable_sets.clone());
    }
    if is_old {
        migrate::complete_records(&state, records, stored.phase_fields);
    }
    migrate::continue_rollback(&state.running, records, stored.rollback);
    migrate::complete_root_statuses(&mut records.roots);
    for release in records.releases.values_mut() {
        migrate::complete_update_order(release, schedule);
    }
    (state, all)
}

/// Returns a schedule that has only the state.
pub(in crate::releases) fn save(mut state: ReleaseState, records: ApplicationRecords) -> ApplicationSchedule {
    let named = |version: &str| (!version.is_empty()).then(|| version.to_owned());
    let stored = StoredState {
        candidate: named(&state.candidate),
        phase: Some(state.phase.clone()),
        released: named(state.target()),
        records,
        ..StoredState::default()
    };
    if let Phase::Failed { reason } = state.phase {
        let version = state.candidate;
        state.last_failure = Some(FailedRelease { version, reason });
    }
    let (failed, why) = state
        .last_failure
        .map(|failure| (failure.version, failure.reason))
        .unzip();
    let rollout = StoredRollout {
        from: named(&state.running),
        to: stored.released.clone(),
        failed,
        why,
        progress: state.rollout,
    };
    ApplicationSchedule {
        state: Some(stored),
        rollout: Some(rollout).filter(|rollout| rollout.from.is_some() || rollout.failed.is_some()),
        watch: state.watch,
        ..ApplicationSchedule::default()
    }
}
