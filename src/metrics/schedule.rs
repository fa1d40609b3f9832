//! What verwalter publishes about the schedule of its machine, as a metric `state`, for the alerts of cantal. It is in no state while
//! the schedule is applied; else the text says why not.

/// Name of the state.
pub const NAME: &str = "verwalter.schedule";
/// The text while nothing has failed. All other texts name a failure.
pub const UNDER_WAY: &str = "still at work";
