//! The state of one service in a service group: its configuration, its lifecycle state and its restart
//! backoff. `ServiceGroupStateMachine` makes the decisions that involve other services.

use std::time::{Duration, Instant};

use common::service::RestartRules;
use sys::process::ChildWaitStatus;

use super::ServiceControlRequest;

/// Delay before the first restart.
const INITIAL_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(10);
/// Uptime after which a service counts as recovered and its restart delay is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(10);

/// The supervision settings of one service. Other services are identified by index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceSupervisionRules {
    /// Services that must be ready before this service starts.
    pub after: Vec<usize>,
    /// Services whose program must have started before this service starts.
    pub after_start: Vec<usize>,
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
    pub restart: RestartRules,
}

/// The state of a service's `healthcheck`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceHealthcheckState {
    Starting,
    Healthy,
    Unhealthy,
}

/// The lifecycle state of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceLifecyclePhase {
    /// The service is waiting for its dependencies to become ready.
    Waiting,
    /// The service's start has been requested, but its process is not running yet.
    Starting,
    /// The service has a running process.
    Running {
        /// Start time of the process.
        since: Instant,
        /// Whether dependent services can start.
        ready: bool,
    },
    /// The service has received SIGTERM after a readiness timeout or a stop or restart request.
    Terminating,
    /// The service has exited and is waiting to be restarted.
    Backoff {
        /// Time of the restart.
        until: Instant,
    },
    /// The service has exited and will not be restarted automatically, or it was never started.
    Exited {
        /// Whether the service finished successfully.
        success: bool,
    },
}

/// One service of a service group, with its supervision state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceGroupMember {
    pub name: String,
    /// PID of the service's most recent process, or 0 before the first start.
    pub pid: i32,
    pub state: ServiceLifecyclePhase,
    pub rules: ServiceSupervisionRules,
    /// Whether the service is suspended until another service releases the terminal.
    pub waits_for_terminal: bool,
    /// Deadline for becoming ready or, while the service is terminating, for exiting.
    pub timeout_at: Option<Instant>,
    /// Description of the exit status of the service's most recent process.
    pub last_exit: Option<String>,
    /// A stop or restart request to complete when the process has exited.
    pub pending_request: Option<ServiceControlRequest>,
    /// Number of times the service has been started.
    pub start_count: u32,
    /// Number of restarts since the service last stayed up for `STABLE_UPTIME`.
    pub consecutive_restarts: u32,
    /// Number of restarts by the restart policy since the user last started the service.
    pub automatic_restarts: u32,
    /// Whether the user has requested this service. A `keep-running` group can start the others later.
    pub is_selected: bool,
    /// Whether the most recent start got as far as running the program.
    pub has_executed: bool,
    pub health: Option<ServiceHealthcheckState>,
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
    started_at: Option<Instant>,
}

impl ServiceGroupMember {
    /// Creates a service in the `Waiting` state.
    pub fn new(name: &str, rules: ServiceSupervisionRules) -> ServiceGroupMember {
        ServiceGroupMember {
            name: name.to_string(),
            pid: 0,
            state: ServiceLifecyclePhase::Waiting,
            rules,
            waits_for_terminal: false,
            timeout_at: None,
            last_exit: None,
            pending_request: None,
            start_count: 0,
            consecutive_restarts: 0,
            automatic_restarts: 0,
            is_selected: true,
            has_executed: false,
            health: None,
            check_failure: None,
            failure_code: None,
            exit_code: None,
            skipped_dependencies: Vec::new(),
            runs_once: false,
            is_removed: false,
            started_at: None,
        }
    }

    /// Returns whether the service has a process.
    pub fn is_running(&self) -> bool {
        matches!(
            self.state,
            ServiceLifecyclePhase::Running { .. } | ServiceLifecyclePhase::Terminating
        )
    }

    /// Returns whether the service has exited and no restart is scheduled.
    pub fn has_exited(&self) -> bool {
        matches!(self.state, ServiceLifecyclePhase::Exited { .. })
    }

    /// Returns whether the services that depend on this service can start.
    pub fn satisfies_dependents(&self) -> bool {
        match self.state {
            ServiceLifecyclePhase::Running { ready, .. } => ready && self.has_executed,
            ServiceLifecyclePhase::Exited { success } => success && self.health.is_none(),
            _ => false,
        }
    }

    /// Returns whether the program has started, even if it has exited since. A requested restart resets this.
    pub fn has_started(&self) -> bool {
        use ServiceLifecyclePhase::{Starting, Terminating, Waiting};
        self.has_executed && !matches!(self.state, Waiting | Starting | Terminating)
    }

    /// Makes a service without a process wait for its dependencies, as before its first start.
    pub fn mark_waiting(&mut self) {
        self.state = ServiceLifecyclePhase::Waiting;
        self.automatic_restarts = 0;
        self.timeout_at = None;
        self.has_executed = false;
    }

    /// Records that the service has received its stop signal.
    pub fn mark_terminating(
        &mut self,
        now: Instant,
        requested_timeout: Option<Duration>,
        group_grace: Duration,
    ) {
        self.state = ServiceLifecyclePhase::Terminating;
        self.timeout_at = Some(
            now + requested_timeout
                .or(self.rules.stop_timeout)
                .unwrap_or(group_grace),
        );
    }

    /// Records that the service was started as process `pid`.
    pub fn mark_started(&mut self, pid: i32, now: Instant) {
        self.pid = pid;
        self.has_executed = !self.rules.reports_exec;
        self.failure_code = None;
        self.exit_code = None;
        self.start_count = self.start_count.saturating_add(1);
        self.started_at = Some(now);
        self.waits_for_terminal = false;
        self.timeout_at = self
            .rules
            .readiness_timeout
            .and_then(|time| now.checked_add(time));
        self.state = ServiceLifecyclePhase::Running {
            since: now,
            ready: self.rules.readiness_timeout.is_none() && !self.rules.job && self.health.is_none(),
        };
    }

    /// Returns whether the restart policy restarts the service after it exited with `status`. If `timed_out`
    /// is true, the service missed its readiness timeout, and the exit counts as a failure regardless of the
    /// status.
    pub fn should_restart(&self, status: ChildWaitStatus, timed_out: bool) -> bool {
        let has_failed = timed_out || status.exit_code() != 0;
        !self.runs_once
            && self
                .rules
                .restart
                .allow_restart(has_failed, self.automatic_restarts)
    }

    /// Schedules a restart and returns its delay. The delay starts at 100 ms and doubles up to a maximum of
    /// 10 s.
    pub fn schedule_restart(&mut self, now: Instant) -> Duration {
        let uptime = self
            .started_at
            .map_or(Duration::ZERO, |since| now.duration_since(since));
        if uptime >= STABLE_UPTIME {
            self.consecutive_restarts = 0;
        }
        let delay = INITIAL_RESTART_DELAY
            .saturating_mul(1u32.checked_shl(self.consecutive_restarts).unwrap_or(u32::MAX))
            .min(MAX_RESTART_DELAY);
        self.automatic_restarts = self.automatic_restarts.saturating_add(1);
        self.consecutive_restarts = (self.consecutive_restarts + 1).min(16);
        self.timeout_at = None;
        self.state = ServiceLifecyclePhase::Backoff { until: now + delay };
        delay
    }

    /// Marks the service as exited and cancels its pending readiness or termination timeout.
    pub fn mark_exited(&mut self, success: bool) {
        self.timeout_at = None;
        self.state = ServiceLifecyclePhase::Exited { success };
    }

    /// Returns the time of the service's next restart or timeout.
    pub fn deadline(&self) -> Option<Instant> {
        match self.state {
            ServiceLifecyclePhase::Backoff { until } => Some(until),
            _ => self.timeout_at,
        }
    }

    /// Shifts all timestamps by `duration`, so that the time during which vagga was suspended does not count.
    pub fn postpone(&mut self, duration: Duration) {
        self.timeout_at = self.timeout_at.map(|at| at + duration);
        self.started_at = self.started_at.map(|at| at + duration);
        match &mut self.state {
            ServiceLifecyclePhase::Backoff { until: at }
            | ServiceLifecyclePhase::Running { since: at, .. } => *at += duration,
            _ => {}
        }
    }
}
