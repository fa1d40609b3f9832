//! Converts the schedules and the release variables that earlier releases have stored. Manifests are signed, so they
//! are converted whenever they are read.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::{ApplicationReleaseOutcome, ApplicationReleaseResult};
use verwalter_model::distribution::version::protects_replaced_secrets;

use super::root_checks::RootRecords;
use super::stability::Stabilization;
use super::stored::{StoredRollout, StoredState};
use super::{Phase, ReleaseState, RolloutRecords};
use crate::releases::health::NodeFailures;
use crate::releases::output::ApplicationSchedule;
use crate::releases::process::{ScheduledProcess, ScheduledRelease};

/// Stands for a root that has worked, but may not have had a 2xx status.
const UNRECORDED_STATUS: u16 = 300;

/// The fields that implied the phase before 0.14. A step that passes the state on without loading it keeps them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PhaseFields {
    failure: Option<String>,
    candidate_since: Option<UnixTime>,
    unhealthy_since: Option<UnixTime>,
    stability: Option<Stability>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Stability {
    version: String,
    ready_since: Option<UnixTime>,
    is_stable: bool,
}

/// A leader of 0.16 kept this record while it could still undo a rollback.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReversibleRollback {
    abandoned: String,
    changed: BTreeSet<String>,
    since: UnixTime,
    is_complete: bool,
}

/// Continues the check of the restored release. 0.16 raised the alert only at the end of that check.
pub fn continue_rollback(running: &str, records: &mut RolloutRecords, rollback: Option<ReversibleRollback>) {
    let Some(rollback) = rollback.filter(|rollback| !rollback.is_complete) else {
        return;
    };
    let result = records.results.get(&rollback.abandoned);
    if result.is_some_and(|result| result.result == ApplicationReleaseOutcome::RolledBack) {
        records
            .rolled_back_at
            .insert(rollback.abandoned.clone(), rollback.since);
    }
    records
        .stabilization
        .get_or_insert(Stabilization::new(running, rollback.changed, None));
    records.rolling_back = Some(rollback.abandoned);
}

/// Leaders before 0.14 recorded success at the end of the rollout, and counted the errors of a node without naming them.
pub fn complete_records(state: &ReleaseState, records: &mut RolloutRecords, fields: PhaseFields) {
    let running = &state.running;
    records.stabilization = None;
    if state.phase == Phase::Stabilizing {
        let previous = state.watch.as_ref().map_or("", |watch| &watch.previous);
        let ready_since = fields.stability.and_then(|stability| stability.ready_since);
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
                verdict: None,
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

pub fn implied_phase(stored: &StoredState, rollout: &StoredRollout) -> Phase {
    let fields = &stored.phase_fields;
    let Some(candidate) = &stored.candidate else {
        return Phase::Empty;
    };
    if let Some(reason) = fields.failure.clone() {
        return Phase::Failed { reason };
    }
    if stored.released != stored.candidate {
        return Phase::Preparing {
            since: fields.candidate_since.unwrap_or_default(),
            unhealthy_since: fields.unhealthy_since,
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
    match fields
        .stability
        .as_ref()
        .filter(|stability| stability.version == *candidate)
    {
        Some(stability) if stability.is_stable => Phase::Deployed,
        _ => Phase::Stabilizing,
    }
}

/// Leaders before 0.16 recorded only which roots had worked.
pub fn complete_root_statuses(roots: &mut RootRecords) {
    for route in &roots.working {
        roots.statuses.entry(route.clone()).or_insert(UNRECORDED_STATUS);
    }
}

/// A release of 0.11 cannot declare `stops_first`, so a single instance takes the rule from the one in `schedule`.
pub fn complete_update_order(release: &mut ScheduledRelease, schedule: &ApplicationSchedule) {
    for (name, process) in release {
        if !process.spec.has_private_config && process.spec.instances == 1 {
            let mut scheduled = schedule.roles.values().filter_map(|role| role.entries.get(name));
            process.spec.stops_first |= scheduled.any(|entry| entry.stops_first);
        }
    }
}

/// Applies the variable `rules` of a release. The rules of 0.11 promised fixed instance numbers, and its own manifests
/// lack the variable.
pub fn apply_rules(rules: Option<&str>, process: &mut ScheduledProcess) {
    process.may_renumber = rules.is_some_and(|rules| rules != "0.11");
    process.lists_built_secrets = rules.is_some_and(protects_replaced_secrets);
}
