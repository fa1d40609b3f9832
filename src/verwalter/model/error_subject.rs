//! The parts of the daemon that can have an error. Their names are keys of `errors` in `/v1/status`.

/// The part of the daemon that an error is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailingDaemonComponent {
    /// The local monitoring agent (cantal) gets no response from any of the other nodes that it was
    /// configured to join.
    Isolated,
    /// The local cantal agent is unreachable.
    Cantal,
    /// Image distribution has failed or is misconfigured.
    Distribution,
    /// The leader cannot save or verify the off-site backup of the configuration and releases.
    ClusterBackup,
    /// The cluster key cannot be reloaded.
    ClusterKey,
    /// Two nodes have the same hostname.
    Hostname,
    /// The deployment log cannot be written.
    Logs,
    /// The metrics that the scheduler requests are unavailable.
    Metrics,
    /// The operator's `query.wasm` module has failed.
    Query,
    /// An application metadata file in the `runtime/` directory cannot be read.
    Runtime,
    /// The last run of the scheduler failed.
    Scheduler,
    /// The scheduler's code cannot be loaded.
    SchedulerLoad,
    /// The schedule cannot be saved.
    Storage,
    /// A service process (daemon) is running on this node although it is scheduled only on other nodes.
    MisplacedDaemon,
    /// The election vote cannot be saved.
    Vote,
}

impl FailingDaemonComponent {
    /// Returns the key under which this kind of error appears in the `errors` object of `/v1/status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Isolated => "alone",
            Self::Cantal => "cantal",
            Self::Distribution => "carrier",
            Self::ClusterBackup => "cluster-backup",
            Self::ClusterKey => "cluster-key",
            Self::Hostname => "hostname",
            Self::Logs => "logs",
            Self::Metrics => "metrics",
            Self::Query => "query",
            Self::Runtime => "runtime",
            Self::Scheduler => "scheduler",
            Self::SchedulerLoad => "scheduler_load",
            Self::Storage => "storage",
            Self::MisplacedDaemon => "unwanted",
            Self::Vote => "vote",
        }
    }

    /// Returns whether the rollout of a new application version could have caused this kind of error. The
    /// error count that a node reports to the leader includes only these kinds, so other errors cannot
    /// trigger a rollback.
    pub fn counts_against_rollout(self) -> bool {
        match self {
            Self::Cantal
            | Self::ClusterKey
            | Self::Metrics
            | Self::Query
            | Self::Storage
            | Self::MisplacedDaemon
            | Self::Vote => true,
            Self::Isolated
            | Self::ClusterBackup
            | Self::Distribution
            | Self::Hostname
            | Self::Logs
            | Self::Runtime
            | Self::Scheduler
            | Self::SchedulerLoad => false,
        }
    }

    /// Returns whether the error prevents the scheduler from producing a schedule with its current code.
    pub fn is_scheduler_failure(self) -> bool {
        matches!(self, Self::Scheduler | Self::SchedulerLoad)
    }
}

#[cfg(test)]
mod tests {
    use super::FailingDaemonComponent::{self, *};

    #[test]
    fn names_and_rollout_effects_are_stable() {
        let harmless = [
            Isolated,
            Distribution,
            Hostname,
            Logs,
            Runtime,
            Scheduler,
            SchedulerLoad,
        ];
        let counted = [Cantal, ClusterKey, Metrics, Query, Storage, MisplacedDaemon, Vote];
        assert_eq!(
            harmless.map(FailingDaemonComponent::name).join(" "),
            "alone carrier hostname logs runtime scheduler scheduler_load"
        );
        assert_eq!(
            counted.map(FailingDaemonComponent::name).join(" "),
            "cantal cluster-key metrics query storage unwanted vote"
        );
        assert_eq!(
            harmless.map(FailingDaemonComponent::counts_against_rollout),
            [false; 7]
        );
        assert_eq!(
            counted.map(FailingDaemonComponent::counts_against_rollout),
            [true; 7]
        );
    }
}
