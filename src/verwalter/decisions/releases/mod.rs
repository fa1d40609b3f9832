//! The state machine that decides the releases and jobs of one application.
//!
//! [`step`] takes the application's part of the previous schedule, the reports of the nodes and the time, and
//! returns its part of the next schedule. It performs no I/O. The module `applications` calls it, and
//! chooses the nodes through [`ServicePlacer`]. `ARCHITECTURE.md` has the phase diagram.
//!
//! The state has four owners, whose fields are private to their directories: `rollout`, `jobs`, `data` and `network`.
//! An owner can query the others, but its steps return what they must change. Only this file calls those steps.

mod data;
mod health;
pub mod input;

mod jobs;
mod network;
pub mod output;
mod process;
mod removal;
pub mod repeat;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::variables::APPLICATION_TEMPLATE;

use self::data::{DataChange, DataRecords};
use self::input::StepInput;
use self::jobs::{JobChange, JobRecords};
use self::network::NetworkRecords;
pub use self::network::placement;
use self::output::{ApplicationSchedule, SharedRoleVariables, StepEffects, StepOutput};
use self::placement::ServicePlacer;
use self::removal::Presence;
use self::rollout::{ReleaseState, RolloutChange, RolloutRecords, stored};

/// One application during one step.
struct ReleaseMachine<'a> {
    input: &'a StepInput,
    settings: &'a ApplicationSettings,
    now: UnixTime,
    state: ReleaseState,
    rollout: RolloutRecords,
    jobs: JobRecords,
    data: DataRecords,
    network: NetworkRecords,
    /// The reason for a delay that this step has found. It completes "The release is waiting for".
    waiting_for: Option<String>,
    effects: StepEffects,
}

/// The serialized names must not change, because the leader can have the previous version during an upgrade.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct ApplicationRecords {
    #[serde(flatten)]
    rollout: RolloutRecords,
    #[serde(flatten)]
    jobs: JobRecords,
    #[serde(flatten)]
    data: DataRecords,
    #[serde(flatten)]
    network: NetworkRecords,
    #[serde(flatten)]
    presence: Presence,
}

/// What a step of one owner requires of the others.
#[derive(Default)]
#[must_use]
struct Changes {
    rollout: Vec<RolloutChange>,
    data: Vec<DataChange>,
    jobs: Vec<JobChange>,
}

/// Advances an application. After an error, the caller keeps the application's previous schedule.
pub fn step(input: &StepInput, placer: ServicePlacer<'_>) -> Result<StepOutput, String> {
    let Some(settings) = &input.settings else {
        return Ok(removal::step(input));
    };
    let (state, records) = removal::load_or_restore(input, settings.copy_of.is_some());
    let mut machine = ReleaseMachine {
        input,
        settings,
        now: input.now,
        state,
        rollout: records.rollout,
        jobs: records.jobs,
        data: records.data,
        network: records.network,
        waiting_for: None,
        effects: StepEffects::default(),
    };
    machine.advance(placer);
    machine.into_output(records.presence)
}

impl ReleaseMachine<'_> {
    fn advance(&mut self, placer: ServicePlacer<'_>) {
        self.observe_network();
        self.observe_instances();
        self.observe_jobs();
        self.run(Self::handle_requests);
        self.run(Self::observe_data);
        self.run(Self::step_data);
        if let Some(preparation) = self.check_preparation() {
            // The baseline and the snapshot are taken at the same time.
            if !(self.awaits_existing_volumes() || self.awaits_root_baseline() | self.awaits_snapshot()) {
                self.run(|machine| machine.prepare(preparation));
            }
        }
        self.keep_recovered_data_stores();
        let changes = self.step_network(placer);
        self.apply(changes);
        self.run(Self::step_rollout);
        self.run(Self::step_jobs);
    }

    fn run(&mut self, step: impl FnOnce(&mut Self) -> Changes) {
        let changes = step(self);
        self.apply(changes);
    }

    fn apply(&mut self, changes: Changes) {
        for change in changes.rollout {
            self.change_rollout(change);
        }
        for change in changes.data {
            self.change_data(change);
        }
        for change in changes.jobs {
            self.change_jobs(change);
        }
    }

    fn into_output(mut self, presence: Presence) -> Result<StepOutput, String> {
        let roles = self.build_roles()?;
        let network = self.build_network(&roles)?;
        self.finish_rollout_step(&roles);
        self.finish_job_step();
        self.finish_data_step();
        self.report_finished_services();
        let status = self.status();

        let hosts = network
            .services
            .iter()
            .map(|(name, service)| (name.clone(), service.address));
        let variables = SharedRoleVariables {
            template: APPLICATION_TEMPLATE.into(),
            hosts: hosts.collect(),
            aliases: self.service_aliases(),
            hidden_from: self.hidden_services(&network),
            variable_sets: self.rollout.take_variable_sets(&roles),
        };
        let records = ApplicationRecords {
            rollout: self.rollout,
            jobs: self.jobs,
            data: self.data,
            network: self.network,
            presence,
        };
        let schedule = ApplicationSchedule {
            variables: Some(variables),
            roles,
            network: Some(network),
            ..stored::save(self.state, records)
        };
        Ok(StepOutput {
            schedule,
            status: Some(status),
            effects: self.effects,
            keeps_previous: false,
        })
    }

    /// Returns whether `period` has passed since `start`. If not, requests a step at its end.
    fn has_elapsed(&mut self, start: UnixTime, period: Duration) -> bool {
        let end = start + period;
        if end > self.now {
            self.effects.wake_at(end);
        }
        end <= self.now
    }
}

/// Returns the start of a period that continues or begins now. A start in the future comes from another
/// leader's clock or from a clock jump, and must not prolong the period.
fn period_start(recorded: Option<UnixTime>, now: UnixTime) -> UnixTime {
    recorded.map_or(now, |start| start.min(now))
}
