//! The state machine that decides the releases and jobs of one application.
//!
//! [`step`] takes the application's part of the previous schedule, the reports of the nodes and the time, and
//! returns its part of the next schedule. It performs no I/O. `toolbox/applications.lua` calls it in each run of
//! the scheduler, and chooses the nodes through [`ServicePlacer`]. `ARCHITECTURE.md` has the phase diagram.

mod addresses;
mod backups;
mod copies;
mod data_node;
mod data_operation;
mod data_stores;
mod deadline;
mod entries;
mod existing_volumes;
mod health;
pub mod input;
mod jobs;
mod judge;
mod migrate;
mod network;
pub mod output;
pub mod placement;
mod prepare;
mod process;
mod removal;
pub mod repeat;
mod replica_updates;
mod replicas;
mod request_observation;
mod requests;
mod rollback;
mod rollout;
mod root_checks;
mod slow_starts;
mod snapshot;
mod stability;
mod state;
mod status;
mod stored;
#[cfg(test)]
mod tests;
mod timers;
mod transition;
mod trial;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sys::time::UnixTime;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::variables::APPLICATION_TEMPLATE;

use self::input::StepInput;
use self::output::{ApplicationSchedule, SharedRoleVariables, StepEffects, StepOutput};
use self::placement::{ServicePlacement, ServicePlacer};
use self::state::{ApplicationRecords, ReleaseState};

/// One application during one step.
struct ReleaseMachine<'a> {
    input: &'a StepInput,
    settings: &'a ApplicationSettings,
    now: UnixTime,
    state: ReleaseState,
    records: ApplicationRecords,
    /// The nodes of each service, once this step has chosen them.
    placements: BTreeMap<String, ServicePlacement>,
    /// The reason for a delay that this step has found. It completes "The release is waiting for".
    waiting_for: Option<String>,
    effects: StepEffects,
}

/// Advances an application. After an error, the caller keeps the application's previous schedule.
pub fn step(input: &StepInput, placer: &mut dyn ServicePlacer) -> Result<StepOutput, String> {
    let Some(settings) = &input.settings else {
        return Ok(removal::step(input));
    };
    let (state, records) = removal::load_or_restore(input);
    let mut machine = ReleaseMachine {
        input,
        settings,
        now: input.now,
        state,
        records,
        placements: BTreeMap::new(),
        waiting_for: None,
        effects: StepEffects::default(),
    };
    machine.record_connected_nodes();
    machine.record_ready_images();
    machine.record_running_failures();
    machine.observe_starting_writers();
    machine.observe_jobs();
    machine.handle_requests();
    machine.observe_data();
    machine.run_data_operation();
    machine.stop_empty_copy();
    machine.observe_backups();
    machine.release_unused_addresses();
    // Releases and jobs wait while the services are stopped for a restore or a move.
    let is_suspended = machine.records.data_operation.is_some();
    if !is_suspended {
        machine.prepare();
    }
    machine.explain_wait_for_data();
    machine.keep_recovered_data_stores();
    machine.assign_replicas();
    machine.observe_replica_restarts();
    machine.place_services(placer)?;
    if is_suspended {
        machine.record_data_outage();
        machine.excuse_failing_requests();
        machine.records.failing_since.clear();
        machine.records.stall = None;
    } else {
        machine.judge_running_release();
        machine.roll_out();
        machine.enforce_deadline();
        machine.run_scheduled_commands();
        machine.report_waiting_visitors();
    }
    machine.into_output()
}

impl ReleaseMachine<'_> {
    fn into_output(mut self) -> Result<StepOutput, String> {
        let roles = self.build_roles()?;
        let network = self.build_network(&roles)?;
        self.forget_unused_releases(roles.values().filter_map(|role| role.version.as_ref()));
        self.record_backup_releases();
        self.report_skipped_snapshot();
        self.report_unstable_releases();
        self.report_finished_services();
        let status = self.status();

        // The schedule has each variable set once, in the role.
        let mut variable_sets = self.records.variable_sets.take().unwrap_or_default();
        let stores = self
            .records
            .stable_data_stores
            .values()
            .map(|store| &store.processes);
        let processes = self
            .records
            .releases
            .values()
            .chain(stores)
            .flat_map(BTreeMap::values);
        let entries = roles.values().flat_map(|role| role.entries.values());
        let mut used = BTreeSet::from_iter(processes.flat_map(|process| &process.variable_sets));
        used.extend(entries.flat_map(|entry| &entry.variable_sets));
        variable_sets.retain(|digest, _| used.contains(digest));

        let hosts = network
            .services
            .iter()
            .map(|(name, service)| (name.clone(), service.address));
        let schedule = ApplicationSchedule {
            variables: Some(SharedRoleVariables {
                template: APPLICATION_TEMPLATE.into(),
                hosts: hosts.collect(),
                variable_sets,
            }),
            roles,
            network: Some(network),
            ..stored::save(self.state, self.records)
        };
        Ok(StepOutput {
            schedule,
            status: Some(status),
            effects: self.effects,
            keeps_previous: false,
        })
    }

    fn forget_unused_releases<'a>(&mut self, node_versions: impl Iterator<Item = &'a String>) {
        let (state, records) = (&self.state, &mut self.records);
        let mut used = BTreeSet::from_iter(node_versions.map(String::as_str));
        used.extend([&*state.candidate, &state.running, state.target()]);
        used.extend(state.watch.iter().map(|watch| &*watch.previous));
        used.extend(records.rolling_back.as_deref());
        if let Some(rollout) = &state.rollout {
            used.extend(rollout.superseded_nodes.values().map(|node| &*node.version));
        }
        used.extend(
            records
                .runs
                .values()
                .filter(|run| run.is_busy())
                .map(|run| &*run.version),
        );
        records.releases.retain(|version, _| used.contains(&**version));
        records
            .backups
            .before_releases
            .retain(|version, _| used.contains(&**version));

        let exists = |name: &String| {
            records
                .releases
                .values()
                .any(|release| release.contains_key(name))
        };
        records.runs.retain(|name, _| exists(name));
        records.stable_data_stores.retain(|name, _| exists(name));
        records.succeeded.retain(|name, _| exists(name));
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
