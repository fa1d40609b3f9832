//! Names of the state metrics in which verwalter reports the status of this node's schedule, for use by
//! cantal's alerts.

/// Name of the state metric that is unset while the schedule is applied. Otherwise its text gives the reason
/// why the schedule is not applied.
pub const STATE_METRIC: &str = "verwalter.schedule";
/// Text of the schedule state metric while applying is in progress and nothing has failed. Any other text
/// describes a failure.
pub const IN_PROGRESS_TEXT: &str = "still at work";
/// Name of the state metric that lists the roles that are scheduled on this node but have no instances under
/// lithos.
pub const MISSING_INSTANCES: &str = "verwalter.missing_instances";
/// Name of the state metric in which the leader publishes the scheduler's first problem, such as instances
/// that fit on no node.
pub const SCHEDULING_PROBLEM: &str = "verwalter.scheduling_problem";
