//! Names of the state metrics in which verwalter reports the status of this node's schedule, for use by
//! cantal's alerts.

/// Name of the state metric that reports why this node's schedule has not been applied. The metric is unset
/// when the schedule has been applied successfully.
pub const STATE_METRIC: &str = "verwalter.schedule";
/// The text of the `verwalter.schedule` metric while the schedule is still being applied and nothing has
/// failed. Any other text describes a failure.
pub const IN_PROGRESS_TEXT: &str = "still at work";
/// Name of the state metric that lists the roles that are scheduled on this node but have no instances under
/// lithos.
pub const MISSING_INSTANCES: &str = "verwalter.missing_instances";
/// Name of the state metric in which the leader publishes the scheduler's first problem, such as instances
/// that fit on no node.
pub const SCHEDULING_PROBLEM: &str = "verwalter.scheduling_problem";
