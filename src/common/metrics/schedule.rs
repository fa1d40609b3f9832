//! Names of the text metrics in which verwalter (the cluster scheduler) reports whether this node runs the
//! services assigned to it. The monitoring agent cantal uses these metrics for alerts.

/// Name of the text metric that reports why this node has not applied its schedule (the services assigned to
/// it). The metric is unset when the schedule has been applied successfully.
pub const STATE_METRIC: &str = "verwalter.schedule";
/// The text of the `verwalter.schedule` metric while the node is still applying its schedule (the services
/// assigned to it) and nothing has failed. Any other text describes a failure.
pub const IN_PROGRESS_TEXT: &str = "still at work";
/// Name of the text metric that lists the roles (applications) that are assigned to this node but for which
/// the lithos container supervisor has no instances.
pub const MISSING_INSTANCES: &str = "verwalter.missing_instances";
/// Name of the text metric that lists the copies among the applications, separated by spaces. Their services raise no
/// alerts.
pub const COPIES: &str = "verwalter.copies";
