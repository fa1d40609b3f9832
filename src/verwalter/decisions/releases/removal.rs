//! Removes an application whose sandbox is gone, and restores its state if the sandbox reappears.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use verwalter_model::application::variables::ApplicationNetwork;

use super::data::DataRecords;
use super::input::StepInput;
use super::network::NetworkRecords;
use super::output::{ApplicationSchedule, StepOutput};
use super::rollout::stored::{self, StoredState};
use super::rollout::{Phase, ReleaseState, RolloutRecords};
use super::{ApplicationRecords, period_start};

/// A new leader that lacks a sandbox waits this long, because its configuration may be outdated.
const REMOVAL_DELAY: Duration = Duration::from_secs(60);
const STATE_RETENTION: Duration = Duration::from_secs(600);
/// The time that the nodes get to delete the sandbox, which lithos considers invalid without its bridge.
const SANDBOX_REMOVAL_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Presence {
    /// The machine ID of the last leader that had the sandbox.
    seen_by: Option<String>,
    missing_since: Option<UnixTime>,
    is_removed: bool,
    /// Whether the sandbox has `copy-of`, so that the removal erases the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_copy: bool,
    /// The time at which the last node removed the application's role.
    emptied_at: Option<UnixTime>,
    retained: Option<Box<RetainedState>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RetainedState {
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
    let records = &mut previous.records;
    let was_removed = records.presence.is_removed;
    if !was_removed {
        if !is_removal_confirmed(input, &mut records.presence) {
            (output.schedule.state, output.keeps_previous) = (Some(previous), true);
            return output;
        }
        output.effects.changes.push("the application was removed".into());
        records.presence.retained = (!records.presence.is_copy).then(|| retain(input));
        if records.presence.is_copy {
            records.data = DataRecords::default();
        }
    }
    let records = previous.records;
    let nodes = records.network.after_removal(|host| {
        let node = input.nodes.get(host);
        node.is_some_and(|node| !(was_removed && node.is_up && node.is_applied && node.services.is_empty()))
    });
    let emptied_at = nodes
        .is_none()
        .then(|| period_start(records.presence.emptied_at, input.now));
    // The empty network stays until every node has removed the role. lithos needs the bridge to stop the containers.
    let is_needed = !input.is_network_claimed
        && emptied_at.is_none_or(|since| input.now < since + SANDBOX_REMOVAL_PERIOD);
    let network = input.previous.network.as_ref().filter(|_| is_needed);
    let network = network.map(|previous| ApplicationNetwork {
        network: previous.network.clone(),
        bridge: previous.bridge.clone(),
        ..ApplicationNetwork::default()
    });
    let remaining = ApplicationRecords {
        data: records.data.after_removal(),
        network: nodes.filter(|_| network.is_some()).unwrap_or_default(),
        presence: Presence {
            is_removed: true,
            emptied_at: emptied_at.filter(|_| network.is_some()),
            retained: records
                .presence
                .retained
                .filter(|retained| retained.is_valid(input.now)),
            ..Presence::default()
        },
        ..ApplicationRecords::default()
    };
    if network.is_some() || remaining.presence.retained.is_some() || remaining.data.node().is_some() {
        output.schedule = ApplicationSchedule {
            network,
            ..stored::save(ReleaseState::default(), remaining)
        };
    }
    output
}

fn is_removal_confirmed(input: &StepInput, records: &mut Presence) -> bool {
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
    if let (Phase::Empty, Some(earlier)) = (state.phase(), records.presence.retained.take()) {
        return earlier;
    }
    records.network = records.network.with_nodes_of(NetworkRecords::default());
    records.jobs.interrupt(input.now);
    Box::new(RetainedState {
        removed_at: input.now,
        state: stored::save(state, records).state,
    })
}

/// Loads the state of an application that has a sandbox. An application that was removed and created again has
/// other releases, and gets back only its data node and its service addresses.
pub(super) fn load_or_restore(input: &StepInput, is_copy: bool) -> (ReleaseState, ApplicationRecords) {
    let (mut state, mut records) = stored::load(&input.previous);
    // The releases may arrive later than the sandbox, so the retained state stays until there is a candidate.
    let retained = records.presence.retained.take();
    let mut retained =
        retained.filter(|retained| *state.phase() == Phase::Empty && retained.is_valid(input.now));
    if let Some(stored) = retained.as_ref().map(|retained| retained.state.clone()) {
        let (old_state, mut old) = stored::load(&ApplicationSchedule {
            state: stored,
            ..ApplicationSchedule::default()
        });
        old.data = old.data.with_node_of(&records.data);
        if is_still_uploaded(input, old_state.candidate(), &old.rollout) {
            old.network = old.network.with_nodes_of(records.network);
            (state, records, retained) = (old_state, old, None);
        } else {
            records.data = records.data.with_node_of(&old.data);
            records.network.keep_service_addresses(old.network);
        }
    }
    records.presence = Presence {
        seen_by: Some(input.leader_id.clone()),
        is_copy,
        retained,
        ..Presence::default()
    };
    (state, records)
}

fn is_still_uploaded(input: &StepInput, version: &str, records: &RolloutRecords) -> bool {
    let Some(uploaded) = input.uploaded.get(version) else {
        return false;
    };
    records
        .release(version)
        .iter()
        .filter(|(_, process)| process.kept_from.is_none())
        .all(|(name, old)| {
            uploaded.processes.get(name).is_some_and(|new| {
                new.fingerprint(Some(&uploaded.variable_sets)) == old.fingerprint(records.variable_sets())
            })
        })
}
