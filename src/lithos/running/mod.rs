//! Discovers running `lithos_tree` and `lithos_knot` processes and the processes in their containers by
//! reading `/proc`.
//!
//! This module is read-only and needs no configuration. A process that exits during a scan never causes an
//! error.

mod hierarchy;
mod scan;

use std::time::Duration;

#[cfg(test)]
pub(crate) use hierarchy::samples;
pub use hierarchy::{
    ProcessTreeCpuMemory, RunningContainer, RunningSupervisor, group_by_supervisor, instances, knot_pids,
    sort_containers,
};
pub use scan::{KNOT_PROCESS_NAME, ProcessTableSnapshot, TREE_PROCESS_NAME, scan};

/// The number of `/proc/PID/stat` clock ticks per second. `USER_HZ` is 100 on all supported architectures
/// (see time(7)).
pub const CLOCK_TICKS_PER_SECOND: u64 = 100;

pub fn ticks_to_duration(ticks: u64) -> Duration {
    Duration::from_millis(ticks.saturating_mul(1000 / CLOCK_TICKS_PER_SECOND))
}
