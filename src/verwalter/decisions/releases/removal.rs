//! Removes an application whose sandbox is gone, and restores its state if the sandbox reappears.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationJobState;
use verwalter_model::application::variables::ApplicationNetwork;

use super::data_node::DataNodeRecord;
use super::input::StepInput;
use super::output::{ApplicationSchedule, StepOutput};
use super::period_start;
use super::state::{ApplicationRecords, Phase, ReleaseState};
use super::stored::{self, StoredState};

/// A new leader that lacks a sandbox waits this long, because its configuration may be outdated.
const REMOVAL_DELAY: Duration = Duration::from_secs(60);
const STATE_RETENTION: Duration = Duration::from_secs(600);
/// The time that the nodes get to delete the sandbox, which lithos considers invalid without its bridge.
const SANDBOX_REMOVAL_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RetainedState {
    removed_at: UnixTime,
    #[serde(rename = "records")]
    state: Option<StoredState>,
}

impl RetainedState {
    fn is_valid(&self, now: UnixTime) -> bool {
        now < self.removed_at + STATE_RETENTION && self.removed_at < now + STATE_RETENTION
    }
}

/// Advances an application without a sandbox. Its role is removed at once, and its network later.
pub fn step(input: &StepInput) -> StepOutput {
    let mut output = StepOutput::default();
    let mut previous = input.previous.state.clone().unwrap_or_default();
    if !previous.records.is_removed {
        if !is_removal_confirmed(input, &mut previous.records) {
            (output.schedule.state, output.keeps_previous) = (Some(previous), true);
            return output;
        }
        output.effects.changes.push("the application was removed".into());
        let records = &mut previous.records;
        records.retained = (!records.is_copy).then(|| retain(input));
        records.data.take_if(|_| records.is_copy);
    }
    let mut records = previous.records;
    let network = retire_network(input, &mut records);
    let mut remaining = ApplicationRecords {
        is_removed: true,
        data: records.data.map(DataNodeRecord::after_removal),
        retained: records.retained.filter(|retained| retained.is_valid(input.now)),
        ..ApplicationRecords::default()
    };
    if network.is_some() {
        (remaining.connected, remaining.emptied_at) = (records.connected, records.emptied_at);
    }
    if network.is_some() || remaining.retained.is_some() || remaining.data.is_some() {
        output.schedule = ApplicationSchedule {
            network,
            ..stored::save(ReleaseState::default(), remaining)
        };
    }
    output
}

fn is_removal_confirmed(input: &StepInput, records: &mut ApplicationRecords) -> bool {
    if input.are_sandboxes_unknown {
        return false;
    }
    let since = *records
        .missing_since
        .insert(period_start(records.missing_since, input.now));
    records.seen_by.as_ref() == Some(&input.leader_id) || input.now >= since + REMOVAL_DELAY
}

fn retain(input: &StepInput) -> Box<RetainedState> {
    let (state, mut records) = stored::load(&input.previous);
    if let (Phase::Empty, Some(earlier)) = (&state.phase, records.retained.take()) {
        return earlier;
    }
    records.connected.clear();
    records.draining.clear();
    for run in records
        .runs
        .values_mut()
        .filter(|run| run.state == ApplicationJobState::Running)
    {
        (run.state, run.since, run.missing_since) = (ApplicationJobState::Interrupted, input.now, None);
    }
    Box::new(RetainedState {
        removed_at: input.now,
        state: stored::save(state, records).state,
    })
}

/// Returns the empty network until every node has removed the role. lithos needs the bridge to stop the containers.
fn retire_network(input: &StepInput, records: &mut ApplicationRecords) -> Option<ApplicationNetwork> {
    let previous = input
        .previous
        .network
        .as_ref()
        .filter(|_| !input.is_network_claimed)?;
    records.connected.retain(|host, _| {
        input.nodes.get(host).is_some_and(|node| {
            !(records.is_removed && node.is_up && node.is_applied && node.services.is_empty())
        })
    });
    records.emptied_at = records
        .connected
        .is_empty()
        .then(|| period_start(records.emptied_at, input.now));
    if records
        .emptied_at
        .is_some_and(|since| input.now >= since + SANDBOX_REMOVAL_PERIOD)
    {
        return None;
    }
    Some(ApplicationNetwork {
        network: previous.network.clone(),
        bridge: previous.bridge.clone(),
        ..ApplicationNetwork::default()
    })
}

/// Loads the state of an application that has a sandbox. An application that was removed and created again has
/// other releases, and gets back only its data node and its service addresses.
pub fn load_or_restore(input: &StepInput) -> (ReleaseState, ApplicationRecords) {
    let (mut state, mut records) = stored::load(&input.previous);
    // The releases may arrive later than the sandbox, so the retained state stays until there is a candidate.
    records
        .retained
        .take_if(|retained| state.phase != Phase::Empty || !retained.is_valid(input.now));
    if let Some(retained) = &records.retained {
        let (old_state, old) = stored::load(&ApplicationSchedule {
            state: retained.state.clone(),
            ..ApplicationSchedule::default()
        });
        records.data = records.data.or(old.data.clone());
        if is_still_uploaded(input, &old_state.candidate, &old) {
            (state, records) = (
                old_state,
                ApplicationRecords {
                    data: records.data,
                    connected: records.connected,
                    ..old
                },
            );
        } else {
            records.service_numbers = old.service_numbers;
        }
    }
    records.seen_by = Some(input.leader_id.clone());
    (records.missing_since, records.is_removed, records.emptied_at) = (None, false, None);
    (state, records)
}

fn is_still_uploaded(input: &StepInput, version: &str, records: &ApplicationRecords) -> bool {
    let Some(uploaded) = input.uploaded.get(version) else {
        return false;
    };
    records
        .release(version)
        .iter()
        .filter(|(_, process)| process.kept_from.is_none())
        .all(|(name, old)| {
            uploaded.processes.get(name).is_some_and(|new| {
                new.fingerprint(Some(&uploaded.variable_sets))
                    == old.fingerprint(records.variable_sets.as_ref())
            })
        })
}
