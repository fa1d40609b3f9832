//! Previews of what an action would change. Only one preview runs at a time, to limit the load on the node.

use std::collections::VecDeque;

use serde_json::Value;

use crate::cluster::Now;
use crate::http::{Id, Response};
use crate::verwalter::scheduler::{OneShot, Scheduler, State};

const MOST: usize = 20;

/// The queue of action previews that HTTP clients have requested.
#[derive(Default)]
pub struct Previews {
    waiting: VecDeque<(Id, Value)>,
    running: Option<(Id, OneShot)>,
}

impl Previews {
    /// Queues a preview of `action` for `client`. Returns `false` if the queue is full.
    pub fn ask(&mut self, client: Id, action: Value) -> bool {
        let has_room = self.waiting.len() < MOST;
        if has_room {
            self.waiting.push_back((client, action));
        }
        has_room
    }

    /// Cancels the previews of a client that has disconnected.
    pub fn forget(&mut self, client: Id) {
        self.waiting.retain(|(waiting, _)| *waiting != client);
        self.running.take_if(|(waiting, _)| *waiting == client);
    }

    /// Cancels all previews and returns the clients that were waiting for them.
    pub fn stop(&mut self) -> Vec<Id> {
        let all = std::mem::take(self);
        let running = all.running.map(|(client, _)| client);
        let waiting = all.waiting.into_iter().map(|(client, _)| client);
        running.into_iter().chain(waiting).collect()
    }

    /// Returns the time at which `poll` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        match &self.running {
            Some((_, preview)) => Some(preview.deadline()),
            None => self.waiting.front().map(|_| 0),
        }
    }

    /// Polls the running preview or starts the next one. Returns the response once a preview has finished.
    pub fn turn(
        &mut self,
        scheduler: &Scheduler,
        now: Now,
        state: impl Fn() -> State,
    ) -> Option<(Id, Response)> {
        if let Some((client, preview)) = &mut self.running {
            let result = preview.turn(now.steady)?;
            let client = *client;
            self.running = None;
            let answer = match result {
                Ok(json) => Response::bytes(200, "application/json", json),
                Err(why) => Response::error(500, &why),
            };
            return Some((client, answer));
        }
        let (client, action) = self.waiting.pop_front()?;
        match scheduler.preview(action, &state(), now.steady) {
            Ok(preview) => self.running = Some((client, preview)),
            Err(e) => return Some((client, Response::error(500, &e.to_string()))),
        }
        None
    }
}
