//! The state of one service in a group: its configuration, its lifecycle state and its restart backoff.
//! Decisions that involve other services are made by the group.

use std::time::{Duration, Instant};

use super::Wish;
use crate::sys::process::Status;
use crate::vagga::config::command::Restart;

/// Delay before the first restart.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// Uptime after which a service counts as recovered and its restart delay is reset.
const STABLE: Duration = Duration::from_secs(10);

/// The supervision settings of one service. Other services are identified by index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Services that must be ready before this service starts.
    pub after: Vec<usize>,
    /// Timeout of the readiness check. If `None`, the service is ready as soon as it has started.
    pub ready_within: Option<Duration>,
    /// The TCP port or address of the readiness check, as written in the configuration.
    pub port: Option<String>,
    /// Whether the service is a one-off job. Its dependents start after it exits with code 0, and its exit
    /// does not stop the group.
    pub job: bool,
    /// The restart policy.
    pub restart: Restart,
}

/// The lifecycle state of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    /// The service is waiting for its dependencies to become ready.
    Waiting,
    /// The launcher has been asked to start the service.
    Starting,
    /// The service has a running process.
    Running {
        /// Start time of the process.
        since: Instant,
        /// Whether dependent services can start.
        ready: bool,
    },
    /// The service has received SIGTERM after a readiness timeout or a stop or restart request.
    Dismissed,
    /// The service has exited and is waiting to be restarted.
    Resting {
        /// Time of the restart.
        until: Instant,
    },
    /// The service has exited and will not be restarted automatically, or it was never started.
    Ended {
        /// Whether the service finished successfully.
        fine: bool,
    },
}

/// One service of a group, with its supervision state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    /// PID of the most recent process, or 0 before the first start.
    pub pid: i32,
    pub life: Life,
    pub rules: Rules,
    /// Whether the service is suspended until another service releases the terminal.
    pub waits_for_terminal: bool,
    /// Deadline for becoming ready or, while the service is terminating, for exiting.
    pub due: Option<Instant>,
    /// Description of the last exit status.
    pub last_end: Option<String>,
    /// A stop or restart request to complete when the process has exited.
    pub wish: Option<Wish>,
    /// Number of times the service has been started.
    pub starts: u32,
    /// Number of restarts since the last stable run.
    restarts: u32,
    since: Option<Instant>,
}

impl Member {
    /// Creates a service in the `Waiting` state.
    pub fn new(name: &str, rules: Rules) -> Member {
        Member {
            name: name.to_string(),
            pid: 0,
            life: Life::Waiting,
            rules,
            waits_for_terminal: false,
            due: None,
            last_end: None,
            wish: None,
            starts: 0,
            restarts: 0,
            since: None,
        }
    }

    /// Returns whether the service has a process.
    pub fn is_running(&self) -> bool {
        matches!(self.life, Life::Running { .. } | Life::Dismissed)
    }

    /// Returns whether the service has exited and no restart is scheduled.
    pub fn has_ended(&self) -> bool {
        matches!(self.life, Life::Ended { .. })
    }

    /// Returns whether the services that depend on this service can start.
    pub fn satisfies(&self) -> bool {
        matches!(
            self.life,
            Life::Running { ready: true, .. } | Life::Ended { fine: true }
        )
    }

    /// Records that the service was started as process `pid`.
    pub fn started(&mut self, pid: i32, now: Instant) {
        self.pid = pid;
        self.starts = self.starts.saturating_add(1);
        self.since = Some(now);
        self.waits_for_terminal = false;
        self.due = self.rules.ready_within.and_then(|time| now.checked_add(time));
        self.life = Life::Running {
            since: now,
            ready: self.rules.ready_within.is_none() && !self.rules.job,
        };
    }

    /// Returns whether the restart policy restarts the service after it exited with `status`. If `timed_out`
    /// is true, the exit counts as a failure regardless of the status.
    pub fn starts_again(&self, status: Status, late: bool) -> bool {
        match self.rules.restart {
            Restart::never => false,
            Restart::on_failure => late || status.exit_code() != 0,
            Restart::always => true,
        }
    }

    /// Schedules a restart and returns its delay. The delay starts at 100 ms and doubles up to a maximum of
    /// 10 s.
    pub fn rest(&mut self, now: Instant) -> Duration {
        let ran = self
            .since
            .map_or(Duration::ZERO, |since| now.duration_since(since));
        if ran >= STABLE {
            self.restarts = 0;
        }
        let pause = FIRST_PAUSE
            .saturating_mul(1u32.checked_shl(self.restarts).unwrap_or(u32::MAX))
            .min(LONGEST_PAUSE);
        self.restarts = (self.restarts + 1).min(16);
        self.due = None;
        self.life = Life::Resting { until: now + pause };
        pause
    }

    /// Marks the service as exited and cancels its timer.
    pub fn end(&mut self, fine: bool) {
        self.due = None;
        self.life = Life::Ended { fine };
    }

    /// Returns the time of the service's next restart or timeout.
    pub fn deadline(&self) -> Option<Instant> {
        match self.life {
            Life::Resting { until } => Some(until),
            _ => self.due,
        }
    }

    /// Shifts all timestamps by `duration`, so that the time during which vagga was suspended does not count.
    pub fn skip(&mut self, time: Duration) {
        self.due = self.due.map(|at| at + time);
        self.since = self.since.map(|at| at + time);
        match &mut self.life {
            Life::Resting { until: at } | Life::Running { since: at, .. } => *at += time,
            _ => {}
        }
    }
}
