//! Converts between [`ReleaseState`] and the fields of a schedule.
//!
//! Before 0.14, the phase was implied by other fields. They are still written, because a leader of 0.13 can take
//! over during an upgrade. That leader drops the field `phase`, so its state is converted again.

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::{ApplicationReleaseOutcome, ApplicationReleaseResult};

use super::health::NodeFailures;
use super::output::ApplicationSchedule;
use super::stability::Stabilization;
use super::state::{ApplicationRecords, FailedRelease, Phase, ReleaseState, Rollout};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredState {
    candidate: Option<String>,
    phase: Option<Phase>,
    /// The newest release whose jobs have succeeded.
    released: Option<String>,
    failure: Option<String>,
    candidate_since: UnixTime,
    unhealthy_since: Option<UnixTime>,
    stability: Option<StoredStability>,
    #[serde(flatten)]
    pub records: ApplicationRecords,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredStability {
    version: String,
    ready_since: Option<UnixTime>,
    is_stable: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredRollout {
    from: Option<String>,
    to: Option<String>,
    failed: Option<String>,
    why: Option<String>,
    #[serde(flatten)]
    progress: Option<Rollout>,
}

pub fn load(schedule: &ApplicationSchedule) -> (ReleaseState, ApplicationRecords) {
    let stored = schedule.state.clone().unwrap_or_default();
    let rollout = schedule.rollout.clone().unwrap_or_default();
    let is_old = stored.phase.is_none();
    let phase = stored
        .phase
        .clone()
        .unwrap_or_else(|| implied_phase(&stored, &rollout));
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
    let mut records = stored.records;
    if records.variable_sets.is_none() {
        records.variable_sets = schedule.variables.as_ref().map(|role| role.variable_sets.clone());
    }
    if is_old {
        let ready_since = stored.stability.and_then(|stability| stability.ready_since);
        convert_old_records(&state, &mut records, ready_since);
    }
    (state, records)
}

/// Older leaders recorded success at the end of the rollout, and counted the errors of a node without naming them.
fn convert_old_records(
    state: &ReleaseState,
    records: &mut ApplicationRecords,
    ready_since: Option<UnixTime>,
) {
    let running = &state.running;
    records.stabilization = None;
    if state.phase == Phase::Stabilizing {
        let previous = state.watch.as_ref().map_or("", |watch| &watch.previous);
        let changed = records.changed_services(previous, running);
        records.stabilization = Some(Stabilization::new(running, changed, ready_since));
        records.results.remove(running);
    } else if !running.is_empty() {
        records
            .results
            .entry(running.clone())
            .or_insert(ApplicationReleaseResult {
                result: ApplicationReleaseOutcome::Deployed,
                reason: None,
                unstable_reason: None,
            });
    }
    let any_failure = NodeFailures {
        services: records.services(running).map(|(name, _)| name.clone()).collect(),
        has_other_errors: true,
    };
    let updated = state.rollout.iter().flat_map(|rollout| &rollout.updated_nodes);
    let errors = updated.chain(state.watch.iter().flat_map(|watch| &watch.errors));
    let failing = errors.filter(|(_, errors)| **errors > 0);
    records.failures_before = failing
        .map(|(host, _)| (host.clone(), any_failure.clone()))
        .collect();
    if state.rollout.is_some() {
        records.running_failures = records.failures_before.clone();
    }
}

fn implied_phase(stored: &StoredState, rollout: &StoredRollout) -> Phase {
    let Some(candidate) = &stored.candidate else {
        return Phase::Empty;
    };
    if let Some(reason) = stored.failure.clone() {
        return Phase::Failed { reason };
    }
    if stored.released != stored.candidate {
        return Phase::Preparing {
            since: stored.candidate_since,
            unhealthy_since: stored.unhealthy_since,
        };
    }
    if rollout.from.as_ref().is_some_and(|running| running != candidate) {
        if rollout.failed == stored.candidate {
            return Phase::Failed {
                reason: rollout.why.clone().unwrap_or_default(),
            };
        }
        return Phase::RollingOut;
    }
    match stored
        .stability
        .as_ref()
        .filter(|stability| stability.version == *candidate)
    {
        Some(stability) if stability.is_stable => Phase::Deployed,
        _ => Phase::Stabilizing,
    }
}

/// Returns a schedule that has only the state.
pub fn save(mut state: ReleaseState, records: ApplicationRecords) -> ApplicationSchedule {
    let named = |version: &str| (!version.is_empty()).then(|| version.to_owned());
    let mut stored = StoredState {
        candidate: named(&state.candidate),
        phase: Some(state.phase.clone()),
        released: named(state.target()),
        records,
        ..StoredState::default()
    };
    let version = state.candidate;
    match state.phase {
        Phase::Empty | Phase::RollingOut => {}
        Phase::Preparing {
            since,
            unhealthy_since,
        } => (stored.candidate_since, stored.unhealthy_since) = (since, unhealthy_since),
        Phase::Stabilizing => {
            let stabilization = stored.records.stabilization.as_ref();
            let ready_since = stabilization.and_then(|stabilization| stabilization.ready_since);
            stored.stability = Some(StoredStability {
                version,
                ready_since,
                is_stable: false,
            })
        }
        Phase::Deployed => {
            stored.stability = Some(StoredStability {
                version,
                ready_since: None,
                is_stable: true,
            })
        }
        Phase::Failed { reason } => {
            stored.failure = Some(reason.clone());
            state.last_failure = Some(FailedRelease { version, reason });
        }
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
