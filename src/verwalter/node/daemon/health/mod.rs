//! Tracks the health of instances and nodes, records cluster events and publishes the daemon's metrics.

mod application_report;
pub mod daemon_metrics;
pub mod history;
pub mod instance_events;
pub mod instances;
mod local_node;
mod missing_instances;
mod request_metrics;
pub mod snapshot_events;
