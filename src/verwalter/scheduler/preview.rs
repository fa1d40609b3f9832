//! What an action would change, before an operator requests it.

use std::collections::BTreeMap;
use std::io;

use serde_json::Value;

use super::frame::Kind;
use super::one_shot::OneShot;
use super::{Scheduler, State};

impl Scheduler {
    /// Begins to find out what a state with this action would change. The poller of the scheduler tells when
    /// there is something to do for [`OneShot::turn`], which returns JSON with `changes`, `notes`, `answer` and
    /// `log`, or why the scheduler fails.
    ///
    /// Errors: there is no process to be had.
    pub fn preview(&self, action: Value, state: &State, now: u64) -> io::Result<OneShot> {
        let actions = BTreeMap::from([(state.now, action)]);
        let text = state.to_json(&actions, &self.shown.runtime);
        OneShot::start(
            &self.command,
            (&self.poller, self.token),
            ("the scheduler", self.limits),
            (Kind::Preview, &text),
            now,
        )
    }
}
