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
            Change::Answers => "answers",
            Change::Silent => "does not answer",
            Change::Cut => "does not answer here, but others hear it",
            Change::Left => "has left",
            Change::Removed => "was removed",
        };
        Event {
            time,
            subject: name.into(),
            is_wrong: matches!(change, Change::Silent | Change::Cut),
            text: format!("Machine {name} {text}"),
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
