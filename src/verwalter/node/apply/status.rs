//! The status of this node's roles, as reported to the operator.

use cluster::ClockReading;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::api::RoleStatus;

use super::ScheduleApplier;
use super::queue::RoleRenderQueueRecord;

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
