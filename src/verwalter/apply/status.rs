//! What the operator sees of the roles of this machine.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_derive::Serialize;

use super::queue::{Role, State};
use super::Apply;

/// A role of this machine, for the operator. Times are ms since the epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RoleStatus {
    /// Its name.
    pub role: String,
    /// Progress in rendering the role.
    pub state: State,
    /// It is no longer in the schedule of this machine and is being removed.
    pub is_leaving: bool,
    /// What went wrong the last time; also while it is tried again.
    pub error: Option<String>,
    /// Since when it is in this state.
    pub since: u64,
    /// Failures in a row.
    pub failures: u32,
    /// When it is tried again.
    pub retry_at: Option<u64>,
    /// The last deployment that it belonged to, as in the logs.
    pub deployment: Option<String>,
    /// Files that others have changed since the role was rendered.
    pub drift: Vec<String>,
    /// An earlier state holds in place of what the schedule says.
    pub is_held: bool,
    /// It keeps its former variables until an image is here: which, and how much of it is.
    pub awaits_image: Option<String>,
}

impl State {
    /// Reads the state from a serialized [`RoleStatus`]. Returns `None` for a state that this release does not define.
    pub fn of_status(status: &serde_json::Value) -> Option<State> {
        serde::Deserialize::deserialize(&status["state"]).ok()
    }
}

/// All roles of this machine, those included that are being removed, in the order of names.
pub fn of(apply: &Apply, now: u64) -> Vec<RoleStatus> {
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let clock = clock.as_millis() as u64;
    let wall = |at: u64| clock.saturating_add(at).saturating_sub(now);
    let status = |(name, role): (&String, &Role)| RoleStatus {
        role: name.clone(),
        state: role.state(),
        is_leaving: role.is_leaving(),
        error: role.error.clone(),
        since: wall(role.since),
        failures: role.failures,
        retry_at: role.retry_at().map(wall),
        deployment: role.deployment.clone(),
        drift: apply.drift.changed(name),
        is_held: apply.sources.is_held(name),
        awaits_image: apply.images.awaited_by(name),
    };
    apply.queue.roles().iter().map(status).collect()
}
