//! The result of one step.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::DataAssignment;
use verwalter_model::application::status::{ApplicationProblemSeverity, ApplicationStatus};
use verwalter_model::application::variables::{ApplicationNetwork, ScheduledProcessEntry};

use super::process::VariableSets;
use super::rollout::CrashWatch;
use super::rollout::stored::{StoredRollout, StoredState};

#[derive(Debug, Default)]
pub struct StepOutput {
    pub schedule: ApplicationSchedule,
    pub status: Option<ApplicationStatus>,
    pub effects: StepEffects,
    /// Whether the previous schedule stays valid, apart from its `state`.
    pub keeps_previous: bool,
}

/// The parts of a schedule that belong to one application.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationSchedule {
    /// `application_state.applications.APP`
    pub state: Option<StoredState>,
    /// `upgrades.APP`
    pub rollout: Option<StoredRollout>,
    /// `watched.APP`
    pub watch: Option<CrashWatch>,
    /// `roles.APP`
    pub variables: Option<SharedRoleVariables>,
    /// `nodes.NODE.roles.APP` by node
    pub roles: BTreeMap<String, NodeRole>,
    /// `roles.application-network.networks.APP`
    pub network: Option<ApplicationNetwork>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedRoleVariables {
    pub template: String,
    pub hosts: BTreeMap<String, Ipv4Addr>,
    pub aliases: BTreeMap<String, String>,
    pub hidden_from: BTreeMap<String, BTreeSet<u8>>,
    pub variable_sets: VariableSets,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRole {
    pub version: Option<String>,
    /// The installation of the node for which the entries are meant.
    pub machine_id: Option<String>,
    pub data: Option<DataAssignment>,
    pub waits_at_boot: bool,
    /// The image of each stopped service. Its entry stays in the processes file, so that lithos keeps its files.
    pub stopped_images: BTreeMap<String, String>,
    /// The images that the node must retain.
    pub images: BTreeSet<String>,
    /// The placement, in the form that the placer reads in its next run.
    pub daemons: BTreeMap<String, PlacedService>,
    pub entries: BTreeMap<String, ScheduledProcessEntry>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlacedService {
    pub instances: u32,
    pub image: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct StepEffects {
    /// Messages for the event history.
    pub changes: Vec<String>,
    pub problems: Vec<StepProblem>,
    /// The time at which a step is due even without an event.
    pub next_run_at: Option<UnixTime>,
    /// The reason for a delay. It completes "The release is waiting for".
    pub(super) waiting_for: Option<String>,
    /// The processes that wait for an unreachable node.
    pub(super) awaiting_node: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StepProblem {
    pub severity: ApplicationProblemSeverity,
    /// `None` if the problem concerns the whole application.
    pub process: Option<String>,
    pub text: String,
}

impl StepEffects {
    pub(crate) fn error(&mut self, process: Option<&str>, text: String) {
        self.report(ApplicationProblemSeverity::Error, process, text);
    }

    pub(super) fn warn(&mut self, process: Option<&str>, text: String) {
        self.report(ApplicationProblemSeverity::Warning, process, text);
    }

    fn report(&mut self, severity: ApplicationProblemSeverity, process: Option<&str>, text: String) {
        let problem = StepProblem {
            severity,
            process: process.map(String::from),
            text,
        };
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}
