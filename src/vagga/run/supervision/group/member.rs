//! One service of a service group: its settings, its lifecycle and the results of its last run.

use std::time::{Duration, Instant};

use common::service::RestartRules;
use lifecycle::{Phase, ServiceLifecycle};

/// The supervision settings of one service. Other services are identified by index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceSupervisionRules {
    /// Services that must be ready before this service starts.
    pub after: Vec<usize>,
    /// Services whose program must have started before this service starts.
    pub after_start: Vec<usize>,
    /// Services from `after` that this service stops waiting for once they have failed.
    pub start_despite: Vec<usize>,
    /// Whether the container reports that its program runs. Otherwise the fork counts as the start.
    pub reports_exec: bool,
    /// Replaces the group's grace period.
    pub stop_timeout: Option<Duration>,
    /// Timeout of the readiness check. If `None`, the service is ready as soon as it has started.
    pub readiness_timeout: Option<Duration>,
    /// The TCP port or address of the readiness check, as written in the configuration.
    pub port: Option<String>,
    /// Whether the service is a job that runs once to completion. Services that depend on it start after it
    /// exits with code 0, and its exit does not stop the service group.
    pub job: bool,
    /// The service that this job prepares.
    pub pre_start_of: Option<usize>,
    pub restart: RestartRules,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceGroupMember {
    pub name: String,
    pub rules: ServiceSupervisionRules,
    pub life: ServiceLifecycle,
    /// PID of the service's most recent process, or 0 before the first start.
    pub pid: i32,
    /// Start time of the most recent process.
    pub since: Option<Instant>,
    /// Whether the service is suspended until another service releases the terminal.
    pub waits_for_terminal: bool,
    /// Description of the exit status of the service's most recent process.
    pub last_exit: Option<String>,
    /// Number of times the service has been started.
    pub start_count: u32,
    /// Whether the user has yet to request this service. Only a `keep-running` group has such services.
    pub is_unselected: bool,
    /// Whether the most recent start got as far as running the program.
    pub has_executed: bool,
    pub has_healthcheck: bool,
    /// The result and output of the last `healthcheck` that left the service unhealthy.
    pub check_failure: Option<String>,
    /// The exit code of the most recent start, if it failed in a `keep-running` group.
    pub failure_code: Option<u8>,
    /// The exit code of the most recent process, once it has exited.
    pub exit_code: Option<u8>,
    /// The dependencies that `--no-deps` has left out of the most recent start request.
    pub skipped_dependencies: Vec<usize>,
    /// Whether the most recent start request has turned the restart policy off.
    pub runs_once: bool,
    /// Whether the service has left the configuration. It keeps its index.
    pub is_removed: bool,
}

impl ServiceGroupMember {
    /// Returns whether the service has a process.
    pub fn is_running(&self) -> bool {
        matches!(self.life.phase(), Phase::Running(_) | Phase::Stopping(..))
    }

    /// Returns whether the program has started, even if it has exited since. A requested restart resets this.
    pub fn has_started(&self) -> bool {
        self.has_executed && !matches!(self.life.phase(), Phase::Starting | Phase::Stopping(..))
    }

    pub fn is_waiting(&self) -> bool {
        self.life.phase() == Phase::Waiting
    }
}
