//! The status of this node's roles, as reported to the operator.

use cluster::ClockReading;
use serde_derive::Serialize;
use sys::time::{MonotonicTime, UnixTime};

use super::ScheduleApplier;
use super::queue::{RoleRenderPhase, RoleRenderQueueRecord};

/// The status of one role on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RoleStatus {
    /// The name of the role.
    pub role: String,
    /// The progress of applying the role (application): waiting, in progress, applied or failed.
    pub state: RoleRenderPhase,
    /// Whether the role is no longer scheduled on this node and is being removed.
    pub is_leaving: bool,
    /// The error of the last attempt to render or remove the role (application). The error stays set while a
    /// retry is running.
    pub error: Option<String>,
    /// The time at which the role entered `state`.
    pub since: UnixTime,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The time of the next retry.
    pub retry_at: Option<UnixTime>,
    /// The ID of the last deployment (batch of renders) that included this role (application), as it appears
    /// in the logs.
    pub deployment: Option<String>,
    /// The files that were changed outside verwalter since the role was rendered.
    pub drift: Vec<String>,
    /// Whether the operator has restored an earlier state of the role (application), which overrides the
    /// schedule.
    pub is_held: bool,
    /// The image that has yet to arrive on this node for the role (application), with the transfer progress.
    /// The role keeps its previous variables in the meantime.
    pub awaits_image: Option<String>,
}

impl RoleRenderPhase {
    /// Reads the render state from a serialized [`RoleStatus`]. Returns `None` for a state that this version
    /// of verwalter does not define.
    pub fn from_status(status: &serde_json::Value) -> Option<RoleRenderPhase> {
        serde::Deserialize::deserialize(&status["state"]).ok()
    }
}

/// Returns the status of all roles on this node, sorted by name. Includes roles that are being removed.
pub fn role_statuses(applier: &ScheduleApplier, now: MonotonicTime) -> Vec<RoleStatus> {
    let clock = ClockReading {
        wall: UnixTime::now(),
        monotonic: now,
    };
    let to_wall_time = |at| clock.to_wall_time(at);
    let status = |(name, role): (&String, &RoleRenderQueueRecord)| RoleStatus {
        role: name.clone(),
        state: role.state(),
        is_leaving: role.is_leaving(),
        error: role.error.clone(),
        since: to_wall_time(role.since),
        failures: role.failures,
        retry_at: role.retry_at().map(to_wall_time),
        deployment: role.deployment.clone(),
        drift: applier.drift.changed_files(name),
        is_held: applier.sources.is_restored(name),
        awaits_image: applier.images.awaited_by(name),
    };
    applier.queue.roles().iter().map(status).collect()
}
