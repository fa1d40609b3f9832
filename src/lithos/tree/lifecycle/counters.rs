//! The counters that `lithos_tree` publishes as metrics. The supervisor's state machine updates them and the
//! metrics publisher reads them. They never influence a decision.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;

/// The metric counters of one processes file entry (`SANDBOX/PROCESS`). They keep their values across
/// configuration reloads for as long as the entry is configured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerStartExitCounters {
    /// The number of starts, including failed starts.
    pub started: u64,
    /// The number of container exits, including failed starts.
    pub deaths: u64,
    /// The number of exits that count as failures.
    pub failures: u64,
    /// The number of exits in which the OOM killer killed a process.
    pub ooms: u64,
    /// The number of exits caused by a failed liveness check.
    pub unhealthy: u64,
    /// The number of restarts after an exit that lithos did not request, whether in the same container or in
    /// a new one.
    pub restarts: u64,
    /// The number of running containers.
    pub running: u64,
    /// The time of the last start, or zero if there was none.
    pub last_start: MonotonicTime,
}

/// All counters that `lithos_tree` publishes as metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SupervisorCounters {
    /// The number of supervisor starts, including reloads.
    pub restarts: u64,
    /// The number of sandbox files in the last configuration read.
    pub sandboxes: u64,
    /// The number of configured daemon instances.
    pub containers: u64,
    /// The number of containers that are waiting for their restart delay to expire.
    pub queue: u64,
    /// The number of stray `lithos_knot` processes that this supervisor does not manage.
    pub unknown: u64,
    /// The number of main loop iterations.
    pub turns: u64,
    /// The counters summed over all processes file entries, including entries that have been removed.
    pub total: ContainerStartExitCounters,
    /// The counters of each processes file entry, keyed by `SANDBOX/PROCESS`.
    pub entries: BTreeMap<String, ContainerStartExitCounters>,
}

impl SupervisorCounters {
    /// Applies `change` to the counters of the processes file entry `entry`, and to the totals over all
    /// entries.
    pub fn update(&mut self, entry: &str, change: impl Fn(&mut ContainerStartExitCounters)) {
        change(&mut self.total);
        match self.entries.get_mut(entry) {
            Some(counts) => change(counts),
            None => change(self.entries.entry(entry.to_string()).or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_counters_deserialize_as_zero() {
        let partial = r#"{"total":{"started":2,"ooms":1,"other":5},"entries":{"app/web":{"deaths":1}}}"#;
        let counters: SupervisorCounters = serde_json::from_str(partial).unwrap();
        assert_eq!((counters.total.ooms, counters.total.unhealthy), (1, 0));
        assert_eq!(
            (
                counters.entries["app/web"].deaths,
                counters.entries["app/web"].unhealthy
            ),
            (1, 0)
        );
    }
}
