//! What verwalter publishes about the schedule of its machine, as a metric `state`, for the alerts of cantal. It is in no state while
//! the schedule is applied; else the text says why not.

/// Name of the state.
pub const NAME: &str = "verwalter.schedule";
/// The text while nothing has failed. All other texts name a failure.
pub const UNDER_WAY: &str = "still at work";
/// Name of the state that lists the roles that are scheduled on this node but have no instances under lithos.
pub const MISSING_INSTANCES: &str = "verwalter.missing_instances";
/// Name of the state in which the leader publishes the scheduler's first problem, such as instances that fit on no node.
pub const PROBLEM: &str = "verwalter.scheduling_problem";
