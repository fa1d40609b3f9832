//! Design faults that the simulation must detect. Each one disables a safeguard by changing the machine's input or
//! output, so the machine itself has no switches for tests.

use verwalter_model::application::status::{ApplicationJobState, ApplicationReleaseOutcome};

use super::Violation;
use crate::releases::input::{NodeAction, StepInput};
use crate::releases::output::StepOutput;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    JobStartsBeforeReplication,
    JobEntryIsRemovedBeforeReplication,
    JobCannotBeCancelled,
    SingleWriterSurges,
    OneVersionPerNode,
    RollbackIsRetriedWhenTheNodeReturns,
    OutageCountsAgainstTheRelease,
    NewDataNodeKeepsJobResults,
    TimerNeverGoesBack,
    OldResultsAreDropped,
}

pub const EXPECTED_VIOLATIONS: [(Fault, Violation); 10] = [
    (Fault::JobStartsBeforeReplication, Violation::RepeatedJob),
    (Fault::JobEntryIsRemovedBeforeReplication, Violation::RepeatedJob),
    (Fault::JobCannotBeCancelled, Violation::GoodReleaseIsStuck),
    (Fault::SingleWriterSurges, Violation::SecondWriter),
    (Fault::OneVersionPerNode, Violation::DowngradedDatabase),
    (
        Fault::RollbackIsRetriedWhenTheNodeReturns,
        Violation::FailedReleaseWentLive,
    ),
    (
        Fault::OutageCountsAgainstTheRelease,
        Violation::GoodReleaseWasReverted,
    ),
    (Fault::NewDataNodeKeepsJobResults, Violation::MissingMigration),
    (Fault::TimerNeverGoesBack, Violation::ScheduleHasStopped),
    (Fault::OldResultsAreDropped, Violation::ForgottenRelease),
];

impl Fault {
    pub fn distort_input(self, input: &mut StepInput) {
        let Some(records) = input.previous.state.as_ref().map(|state| &state.records) else {
            return;
        };
        match self {
            Fault::JobStartsBeforeReplication => {
                input.is_replicated |= records
                    .runs
                    .values()
                    .any(|run| run.state == ApplicationJobState::Waiting)
            }
            Fault::JobCannotBeCancelled => input
                .uploaded
                .values_mut()
                .for_each(|release| release.cancel = false),
            Fault::RollbackIsRetriedWhenTheNodeReturns if input.nodes.values().all(|node| node.is_up) => {
                let blames_node = |version: &&String| {
                    records
                        .results
                        .get(*version)
                        .and_then(|result| result.reason.as_ref())
                        .is_some_and(|reason| reason.contains("unreachable"))
                };
                input.actions.push(NodeAction {
                    version: input.versions.last().filter(blames_node).cloned(),
                    ..NodeAction::default()
                });
            }
            Fault::OutageCountsAgainstTheRelease => {
                for counts in input
                    .nodes
                    .values_mut()
                    .filter_map(|node| node.services.get_mut("db"))
                {
                    counts.ready += counts.failing;
                }
            }
            _ => {}
        }
    }

    pub fn distort_output(self, input: &StepInput, output: &mut StepOutput) {
        let (Some(before), Some(state)) = (&input.previous.state, &mut output.schedule.state) else {
            return;
        };
        let (before, records, roles) = (&before.records, &mut state.records, &mut output.schedule.roles);
        match self {
            Fault::JobEntryIsRemovedBeforeReplication => {
                for run in records.runs.values().filter(|run| !run.is_active()) {
                    roles
                        .entry(run.node.clone())
                        .and_modify(|role| drop(role.entries.remove(&run.entry)));
                }
            }
            Fault::SingleWriterSurges => roles
                .values_mut()
                .filter_map(|role| role.entries.get_mut("web"))
                .for_each(|web| web.surge = true),
            Fault::OneVersionPerNode => {
                for (version, release) in &mut records.releases {
                    release.clone_from(&input.uploaded[version].processes);
                }
            }
            Fault::NewDataNodeKeepsJobResults if records.succeeded.is_empty() => {
                records.succeeded.clone_from(&before.succeeded)
            }
            Fault::TimerNeverGoesBack => {
                for (timer, old) in records.timers.values_mut().zip(before.timers.values()) {
                    timer.handled_until = timer.handled_until.max(old.handled_until);
                }
            }
            Fault::OldResultsAreDropped => records
                .archived_results
                .retain(|(_, result)| result.result != ApplicationReleaseOutcome::Deployed),
            _ => {}
        }
    }
}
