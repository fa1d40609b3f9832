//! The agent's event log, which keeps the last 1000 changes of node status and alert state.

use std::collections::VecDeque;

use serde_derive::Serialize;

use super::gossip::Change;

const MOST: usize = 1000;

/// An event log entry for a change in the status of a node or an alert.
#[derive(Debug, Clone, Serialize)]
pub struct Event {
    /// Time of the event, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Name of the affected node or alert rule.
    pub subject: String,
    /// True if the event starts a problem, such as an outage or a firing alert.
    pub is_wrong: bool,
    /// A human-readable description of the event.
    pub text: String,
}

impl Event {
    /// Creates the event for a change in the status of the node `name`.
    pub fn machine(time: u64, name: &str, change: Change) -> Event {
        let text = match change {
            Change::Answers => "is up",
            Change::Silent => "is unreachable",
            Change::Cut => "is unreachable from this node, but other nodes can reach it",
            Change::Left => "has left the cluster",
            Change::Removed => "was removed",
        };
        Event {
            time,
            subject: name.into(),
            is_wrong: matches!(change, Change::Silent | Change::Cut),
            text: format!("node {name} {text}"),
        }
    }
}

/// A ring buffer of the most recent monitoring events.
#[derive(Debug, Default)]
pub struct Events {
    all: VecDeque<Event>,
}

impl Events {
    /// Iterates over the events, newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.all.iter().rev()
    }

    /// Appends `event`, and drops the oldest event if the log is full.
    pub fn push(&mut self, event: Event) {
        if self.all.len() >= MOST {
            self.all.pop_front();
        }
        self.all.push_back(event);
    }
}
