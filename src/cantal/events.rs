//! The agent's event log, which keeps the last 1000 changes of node status and alert state.

use std::collections::VecDeque;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use crate::gossip::PeerStatusChange;

const MAX_EVENTS: usize = 1000;

/// An event log entry for a change in the status of a node or an alert.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MonitoringEvent {
    pub time: UnixTime,
    /// Name of the affected node or alert rule.
    pub subject: String,
    /// True if the event starts a problem, such as an outage or a firing alert.
    #[serde(rename = "is_wrong")]
    pub is_problem: bool,
    /// A human-readable description of the event.
    pub text: String,
}

impl MonitoringEvent {
    /// Creates the event for a change in the status of the node `name`.
    pub fn node_status(time: UnixTime, name: &str, change: PeerStatusChange) -> MonitoringEvent {
        let text = match change {
            PeerStatusChange::Up => "is up",
            PeerStatusChange::Unreachable => "is unreachable",
            PeerStatusChange::Partitioned => "is unreachable from this node, but other nodes can reach it",
            PeerStatusChange::Left => "has left the cluster",
            PeerStatusChange::Removed => "was removed",
        };
        MonitoringEvent {
            time,
            subject: name.into(),
            is_problem: matches!(
                change,
                PeerStatusChange::Unreachable | PeerStatusChange::Partitioned
            ),
            text: format!("node {name} {text}"),
        }
    }
}

/// A ring buffer of the most recent monitoring events.
#[derive(Debug, Default)]
pub struct MonitoringEventLog {
    entries: VecDeque<MonitoringEvent>,
    /// The number of events since the start of the agent.
    revision: u64,
}

impl MonitoringEventLog {
    /// Restores a saved log. Invalid JSON is ignored.
    pub fn restore(text: &[u8]) -> MonitoringEventLog {
        MonitoringEventLog {
            entries: serde_json::from_slice(text).unwrap_or_default(),
            revision: 0,
        }
    }

    pub fn to_saved_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.entries).unwrap_or_default()
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Iterates over the events, newest first.
    pub fn iter(&self) -> impl Iterator<Item = &MonitoringEvent> {
        self.entries.iter().rev()
    }

    /// Appends `event`, and drops the oldest event if the log is full.
    pub fn push(&mut self, event: MonitoringEvent) {
        if self.entries.len() >= MAX_EVENTS {
            self.entries.pop_front();
        }
        self.entries.push_back(event);
        self.revision += 1;
    }
}
