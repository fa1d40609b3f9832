//! What has happened: machines that fell silent, left or came back, alerts that began or ended. The last thousand
//! are kept.

use std::collections::VecDeque;

use serde_derive::Serialize;

use super::gossip::Change;

const MOST: usize = 1000;

/// Something that happened.
#[derive(Debug, Clone, Serialize)]
pub struct Event {
    /// Milliseconds since the epoch.
    pub time: u64,
    /// A machine or the rule of an alert.
    pub subject: String,
    /// It is wrong from here on; else it is right again.
    pub is_wrong: bool,
    /// In words.
    pub text: String,
}

impl Event {
    /// A machine of the cluster.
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

/// See the module.
#[derive(Debug, Default)]
pub struct Events {
    all: VecDeque<Event>,
}

impl Events {
    /// Newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.all.iter().rev()
    }

    /// Keeps one.
    pub fn push(&mut self, event: Event) {
        if self.all.len() >= MOST {
            self.all.pop_front();
        }
        self.all.push_back(event);
    }
}
