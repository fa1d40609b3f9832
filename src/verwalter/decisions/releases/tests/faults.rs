//! Design faults that the simulation must detect. Each one disables a safeguard by changing the machine's input or
//! output, so the machine itself has no switches for tests.

use serde_json::{Value, json};
use verwalter_model::application::status::{
    ApplicationJobState, ApplicationReleaseOutcome, ApplicationStatus,
};
use verwalter_model::distribution::release::ReleaseKind;

use super::Violation;
use crate::releases::input::{NodeAction, StepInput};
use crate::releases::output::StepOutput;
use crate::releases::stored::StoredState;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    JobStartsBeforeReplication,
    JobEntryIsRemovedBeforeReplication,
    JobCannotBeCancelled,
    SingleWriterSurges,
    OneVersionPerNode,
    RollbackIsRetried,
    OutageCountsAgainstTheRelease,
    NewDataNodeKeepsJobResults,
    TimerNeverGoesBack,
    OldResultsAreDropped,
    CommitNeedsNoMajority,
    StoppingInstancesAreIgnored,
    AutomaticRollbackIsOff,
    RequestsAreIgnored,
    MoveHidesStableImages,
    RolloutCountsAsSuccess,
    RestoreKeepsTheCode,
    EveryReleaseRollsBackLate,
}

/// The search for each violation starts at a seed that has shown it, which only saves time.
pub const EXPECTED_VIOLATIONS: [(Fault, Violation, u64); 18] = [
    (
        Fault::EveryReleaseRollsBackLate,
        Violation::WorkingReleaseWasReplaced,
        2,
    ),
    (Fault::RestoreKeepsTheCode, Violation::WrongCodeOnRestoredData, 46),
    (Fault::JobStartsBeforeReplication, Violation::RepeatedJob, 10),
    (
        Fault::JobEntryIsRemovedBeforeReplication,
        Violation::RepeatedJob,
        1,
    ),
    (Fault::JobCannotBeCancelled, Violation::GoodReleaseIsStuck, 15),
    (Fault::SingleWriterSurges, Violation::SecondWriter, 0),
    (Fault::OneVersionPerNode, Violation::DowngradedDatabase, 0),
    (Fault::RollbackIsRetried, Violation::FailedReleaseWentLive, 1),
    (
        Fault::OutageCountsAgainstTheRelease,
        Violation::GoodReleaseWasReverted,
        1,
    ),
    (Fault::NewDataNodeKeepsJobResults, Violation::MissingMigration, 0),
    (Fault::TimerNeverGoesBack, Violation::ScheduleHasStopped, 8),
    (Fault::OldResultsAreDropped, Violation::ForgottenRelease, 0),
    (Fault::CommitNeedsNoMajority, Violation::LostWrite, 58),
    (Fault::StoppingInstancesAreIgnored, Violation::LostWrite, 1),
    (Fault::AutomaticRollbackIsOff, Violation::ReleaseDoesNotEnd, 0),
    (Fault::RequestsAreIgnored, Violation::BadReleaseStays, 63),
    (Fault::MoveHidesStableImages, Violation::DowngradedDatabase, 1),
    (
        Fault::RolloutCountsAsSuccess,
        Violation::UnstableReleaseCountsAsDeployed,
        1,
    ),
];

/// Changes the stored form, because the fields are private.
pub fn edit(state: &mut StoredState, change: impl FnOnce(&mut Value)) {
    let mut stored = json!(state);
    change(&mut stored);
    *state = serde_json::from_value(stored).unwrap();
}

impl Fault {
    pub fn distort_input(self, input: &mut StepInput) {
        let Some(records) = input.previous.state.as_ref().map(|state| &state.records) else {
            return;
        };
        match self {
            Fault::JobStartsBeforeReplication => {
                input.is_replicated |= records
                    .jobs
                    .runs()
                    .values()
                    .any(|run| run.state == ApplicationJobState::Waiting)
            }
            Fault::JobCannotBeCancelled => input.uploaded.values_mut().for_each(|release| {
                if let ReleaseKind::Cancellation(original) = &release.request.kind {
                    release.request.kind = ReleaseKind::Restart(original.clone());
                }
            }),
            Fault::RollbackIsRetried => {
                let has_failed = |version: &&String| {
                    records
                        .rollout
                        .results()
                        .get(*version)
                        .is_some_and(|result| result.result == ApplicationReleaseOutcome::RolledBack)
                };
                input.actions.push(NodeAction {
                    version: input.versions.last().filter(has_failed).cloned(),
                    ..NodeAction::default()
                });
            }
            Fault::OutageCountsAgainstTheRelease => {
                for counts in input
                    .nodes
                    .values_mut()
                    .filter_map(|node| node.services.get_mut("db"))
                {
                    counts.ready += std::mem::take(&mut counts.failing);
                }
            }
            Fault::CommitNeedsNoMajority => input.is_replicated |= records.data.is_suspended(),
            Fault::StoppingInstancesAreIgnored => {
                let services = input
                    .nodes
                    .values_mut()
                    .flat_map(|node| node.services.values_mut());
                services.for_each(|counts| counts.stopping = 0);
            }
            Fault::RestoreKeepsTheCode => {
                if let Some(state) = input
                    .previous
                    .state
                    .as_mut()
                    .filter(|state| state.records.data.is_suspended())
                {
                    edit(state, |state| state["data_operation"]["release"] = Value::Null);
                }
            }
            Fault::RequestsAreIgnored => input
                .nodes
                .values_mut()
                .for_each(|node| node.requests.release = None),
            _ => {}
        }
    }

    pub fn distort_output(self, input: &StepInput, status: &ApplicationStatus, output: &mut StepOutput) {
        let mut changes = output.effects.changes.iter();
        if self == Fault::AutomaticRollbackIsOff && changes.any(|change| change.contains("is being restored"))
        {
            (output.schedule, output.status) = (input.previous.clone(), Some(status.clone()));
        }
        let (Some(before), Some(state)) = (&input.previous.state, &mut output.schedule.state) else {
            return;
        };
        let roles = &mut output.schedule.roles;
        match self {
            Fault::JobEntryIsRemovedBeforeReplication => {
                for run in state.records.jobs.runs().values().filter(|run| !run.is_active()) {
                    roles
                        .entry(run.node.clone())
                        .and_modify(|role| drop(role.entries.remove(&run.entry)));
                }
            }
            Fault::EveryReleaseRollsBackLate => {
                edit(state, |state| state["trial"]["always_rolls_back"] = true.into())
            }
            Fault::SingleWriterSurges => roles
                .values_mut()
                .filter_map(|role| role.entries.get_mut("web"))
                .for_each(|web| web.surge = true),
            Fault::OneVersionPerNode => edit(state, |state| {
                for (version, release) in state["releases"].as_object_mut().unwrap() {
                    *release = json!(input.uploaded[version].processes);
                }
            }),
            Fault::NewDataNodeKeepsJobResults => edit(state, |state| {
                if state["succeeded"] == json!({}) {
                    state["succeeded"] = json!(before)["succeeded"].take();
                }
            }),
            Fault::TimerNeverGoesBack => edit(state, |state| {
                let before = json!(before);
                for (name, timer) in state["timers"].as_object_mut().unwrap() {
                    timer["latest"] = timer["latest"]
                        .as_u64()
                        .max(before["timers"][name]["latest"].as_u64())
                        .into();
                }
            }),
            Fault::OldResultsAreDropped => edit(state, |state| {
                let archived = state["archived_results"].as_array_mut().unwrap();
                archived.retain(|entry| entry[1]["result"] != "deployed");
            }),
            Fault::MoveHidesStableImages
                if state
                    .records
                    .data
                    .node()
                    .is_some_and(|data| data.overridden.is_some()) =>
            {
                edit(state, |state| state["ready_images"] = json!({}))
            }
            Fault::RolloutCountsAsSuccess => {
                let results = output
                    .status
                    .iter_mut()
                    .flat_map(|status| status.results.values_mut());
                for result in results.filter(|result| result.result == ApplicationReleaseOutcome::Unstable) {
                    result.result = ApplicationReleaseOutcome::Deployed;
                }
            }
            _ => {}
        }
    }
}
