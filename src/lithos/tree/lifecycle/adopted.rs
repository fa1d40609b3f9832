//! Initializes the state machine with the containers that are already running and with the saved last good
//! configuration.

use std::collections::BTreeMap;

use super::claims::Claims;
use super::desired::{split_name, Entry};
use super::group::{Group, Wanted};
use super::past::Past;
use super::slot::{Slot, State};
use super::Lifecycle;
use crate::sys::fs::Identity;

/// A container that was already running when the supervisor started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The instance name, `SANDBOX/PROCESS.N`.
    pub name: String,
    /// The PID of the container's init process.
    pub pid: i32,
    /// The JSON description of the instance that the container runs.
    pub json: String,
    /// The identity of the container's image, if known.
    pub image: Option<Identity>,
    /// The start time in monotonic milliseconds. An unknown start time is treated as the time of adoption.
    pub started: Option<u64>,
    /// The number of consecutive rapid exits before this start.
    pub ends: u32,
    /// The result of the readiness check, or `None` if it is still pending.
    pub ready: Option<bool>,
    /// The directories and IP address listed in the container's record. `None` if an older version started
    /// the container.
    pub claims: Option<Claims>,
}

impl Lifecycle {
    /// Restores the saved last good configuration for entries whose configuration is still unknown.
    pub fn restore(&mut self, last_good: BTreeMap<String, Entry>) {
        for (key, entry) in last_good {
            let group = self.groups.entry(key).or_insert_with(Group::unknown);
            if group.wanted == Wanted::Unknown {
                group.wanted = Wanted::Is(entry);
            }
        }
    }

    /// Adopts a running container. Must be called before `configure`.
    ///
    /// Returns `false` if the name is invalid or a container with that name is already alive.
    pub fn adopt(&mut self, found: Found, now: u64) -> bool {
        let Some((key, index)) = split_name(&found.name) else {
            return false;
        };
        let group = self.groups.entry(key.to_string()).or_insert_with(Group::unknown);
        if group.slots.get(&index).is_some_and(|slot| slot.json().is_some()) {
            return false;
        }
        let state = State::Running {
            pid: found.pid,
            json: found.json,
            ready: found.ready == Some(true),
            stop: false,
        };
        let slot = Slot {
            state,
            started: Some(found.started.unwrap_or(now).min(now)),
            ends: found.ends,
            kill_at: None,
            proves: None,
            image: group.entry().and_then(|entry| entry.instance(index)?.image),
            claims: found.claims,
            behind: None,
            past: Past::default(),
        };
        let slot_start = slot.started.unwrap_or(now);
        group.slots.insert(index, slot);
        group.made_from(index, found.image);
        group.learn();
        let proves = group.proves(index, slot_start).filter(|at| *at > now);
        if let Some(slot) = group.slots.get_mut(&index) {
            slot.proves = proves.filter(|_| slot.serves());
        }
        let started = slot_start;
        self.figures.count(key, |counts| {
            counts.running += 1;
            counts.last_start = counts.last_start.max(started);
        });
        true
    }
}
