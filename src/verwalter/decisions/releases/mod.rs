//! The state machine that decides the releases and jobs of one application.
//!
//! [`step`] takes the application's part of the previous schedule, the reports of the nodes and the time, and
//! returns its part of the next schedule. It performs no I/O. The module `applications` calls it, and
//! chooses the nodes through [`ServicePlacer`]. `ARCHITECTURE.md` has the phase diagram.
//!
//! The state has four owners, whose fields are private to their directories: `rollout`, `jobs`, `data` and `network`.
//! Each owner has a step, which can change only that owner's records, and returns what the others must change.
//! [`ReleaseMachine`] runs the steps in order. A question changes no state: it is a method of the input, of one owner's
//! records, or of [`ApplicationView`] if it concerns several of them.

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

use std::cell::Cell;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::variables::APPLICATION_TEMPLATE;

use self::data::{DataChange, DataRecords, DataStep};
use self::input::StepInput;
use self::jobs::{JobChange, JobRecords, JobStep};
pub use self::network::placement;
use self::network::{NetworkRecords, NetworkStep};
use self::output::{ApplicationSchedule, SharedRoleVariables, StepEffects, StepOutput};
use self::placement::ServicePlacer;
use self::removal::Presence;
use self::rollout::{ReleaseState, RolloutChange, RolloutRecords, RolloutStep, stored};

/// Connects the steps of one application.
struct ReleaseMachine<'a> {
    input: &'a StepInput,
    settings: &'a ApplicationSettings,
    clock: StepClock,
    state: ReleaseState,
    records: ApplicationRecords,
    effects: StepEffects,
}

/// Read access to the input and to the records of all owners.
struct ApplicationView<'a: 'r, 'r> {
    input: &'a StepInput,
    settings: &'a ApplicationSettings,
    state: &'r ReleaseState,
    rollout: &'r RolloutRecords,
    jobs: &'r JobRecords,
    data: &'r DataRecords,
    network: &'r NetworkRecords,
}

/// The time of a step. The clock notes when the first of its answers expires, because another step is due then.
struct StepClock {
    now: UnixTime,
    next_run_at: Cell<Option<UnixTime>>,
}

/// The state of a task for which a release waits.
#[derive(PartialEq)]
#[must_use]
enum Progress {
    Waiting,
    Done,
}

/// The serialized names must not change, because the leader can have the previous version during an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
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
        clock: StepClock {
            now: input.now,
            next_run_at: Cell::new(None),
        },
        state,
        records,
        effects: StepEffects::default(),
    };
    machine.advance(placer);
    machine.into_output()
}

impl ReleaseMachine<'_> {
    fn advance(&mut self, placer: ServicePlacer<'_>) {
        self.network().observe();
        self.rollout().observe();
        self.jobs().observe();
        self.run(|machine| machine.rollout().handle_requests());
        self.run(|machine| machine.data().observe());
        self.run(|machine| machine.data().step());
        self.prepare_candidate();
        self.rollout().keep_recovered_data_stores();
        self.run(|machine| machine.network().step(placer));
        self.run(|machine| machine.rollout().step());
        self.run(|machine| machine.jobs().step());
    }

    fn prepare_candidate(&mut self) {
        let Some(preparation) = self.rollout().resume_preparation() else {
            return;
        };
        if self.data().inspect_existing_volumes() == Progress::Waiting {
            return;
        }
        // The baseline and the snapshot are taken at the same time.
        let baseline = self.rollout().record_root_baseline();
        let snapshot = self.data().take_snapshot();
        if baseline == Progress::Done && snapshot == Progress::Done {
            self.run(|machine| machine.rollout().prepare(preparation));
        }
    }

    /// Runs one owner's step, and passes its changes to the other owners.
    fn run(&mut self, step: impl FnOnce(&mut Self) -> Changes) {
        let changes = step(self);
        for change in changes.rollout {
            self.rollout().change(change);
        }
        for change in changes.data {
            self.data().change(change);
        }
        for change in changes.jobs {
            self.jobs().change(change);
        }
    }

    fn into_output(mut self) -> Result<StepOutput, String> {
        let roles = self.network().build_roles()?;
        let network = self.network().build_network(&roles)?;
        self.rollout().finish(&roles);
        self.jobs().finish();
        self.data().finish();

        let view = ApplicationView {
            input: self.input,
            settings: self.settings,
            state: &self.state,
            rollout: &self.records.rollout,
            jobs: &self.records.jobs,
            data: &self.records.data,
            network: &self.records.network,
        };
        let status = view.status(&self.effects);
        let hosts = network
            .services
            .iter()
            .map(|(name, service)| (name.clone(), service.address));
        let variables = SharedRoleVariables {
            template: APPLICATION_TEMPLATE.into(),
            hosts: hosts.collect(),
            aliases: view.service_aliases(),
            hidden_from: self.records.network.hidden_services(&network),
            variable_sets: self.records.rollout.take_variable_sets(&roles),
        };
        let schedule = ApplicationSchedule {
            variables: Some(variables),
            roles,
            network: Some(network),
            ..stored::save(self.state, self.records)
        };
        self.effects.next_run_at = self.clock.next_run_at.get();
        Ok(StepOutput {
            schedule,
            status: Some(status),
            effects: self.effects,
            keeps_previous: false,
        })
    }

    fn rollout(&mut self) -> RolloutStep<'_> {
        RolloutStep {
            input: self.input,
            settings: self.settings,
            now: self.input.now,
            clock: &self.clock,
            state: &mut self.state,
            rollout: &mut self.records.rollout,
            jobs: &self.records.jobs,
            data: &self.records.data,
            network: &self.records.network,
            effects: &mut self.effects,
        }
    }

    fn jobs(&mut self) -> JobStep<'_> {
        JobStep {
            input: self.input,
            settings: self.settings,
            now: self.input.now,
            clock: &self.clock,
            state: &self.state,
            rollout: &self.records.rollout,
            jobs: &mut self.records.jobs,
            data: &self.records.data,
            network: &self.records.network,
            effects: &mut self.effects,
        }
    }

    fn data(&mut self) -> DataStep<'_> {
        DataStep {
            input: self.input,
            settings: self.settings,
            now: self.input.now,
            clock: &self.clock,
            state: &self.state,
            rollout: &self.records.rollout,
            jobs: &self.records.jobs,
            data: &mut self.records.data,
            network: &self.records.network,
            effects: &mut self.effects,
        }
    }

    fn network(&mut self) -> NetworkStep<'_> {
        NetworkStep {
            input: self.input,
            settings: self.settings,
            now: self.input.now,
            clock: &self.clock,
            state: &self.state,
            rollout: &self.records.rollout,
            jobs: &self.records.jobs,
            data: &self.records.data,
            network: &mut self.records.network,
            effects: &mut self.effects,
        }
    }
}

impl StepClock {
    /// Returns whether `period` has passed since `start`.
    fn has_elapsed(&self, start: UnixTime, period: Duration) -> bool {
        let end = start + period;
        if end > self.now {
            self.wake_at(end);
        }
        end <= self.now
    }

    fn wake_at(&self, time: UnixTime) {
        let earliest = self.next_run_at.get().map_or(time, |other| other.min(time));
        self.next_run_at.set(Some(earliest));
    }
}

/// Returns the start of a period that continues or begins now. A start in the future comes from another
/// leader's clock or from a clock jump, and must not prolong the period.
fn period_start(recorded: Option<UnixTime>, now: UnixTime) -> UnixTime {
    recorded.map_or(now, |start| start.min(now))
}
