//! Signal escalation during the shutdown of a service group. Services that ignore a terminal signal such as
//! SIGINT receive SIGTERM, and services that ignore SIGTERM receive SIGKILL.

use std::time::{Duration, Instant};

use super::{DEFAULT_GRACE_PERIOD, LauncherSupervisionMode, ServiceGroupAction, ServiceGroupStateMachine};

/// Time added to the grace period before a whole container is killed. During this time, the container's init
/// process can kill the command and then give the remaining processes their own grace period.
pub(super) const KILL_MARGIN: Duration = Duration::from_secs(1);

/// The next signal to send during a service group's shutdown, and the time at which it is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownEscalationTimer {
    next: ShutdownEscalationStep,
    at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownEscalationStep {
    /// Send SIGTERM. This step follows a terminal signal such as SIGINT, which many programs treat as a key
    /// press and not as a request to exit.
    Terminate,
    Kill,
    /// Kill all remaining processes in the containers, not only each service's main process.
    KillAll,
}

impl ShutdownEscalationTimer {
    /// Returns the timer for the next shutdown signal, given that `signal` has just been sent to the
    /// services.
    fn after(signal: i32, now: Instant, grace: Duration) -> ShutdownEscalationTimer {
        let next = match signal {
            libc::SIGINT | libc::SIGQUIT | libc::SIGHUP => ShutdownEscalationStep::Terminate,
            _ => ShutdownEscalationStep::Kill,
        };
        ShutdownEscalationTimer {
            next,
            at: now + grace,
        }
    }

    /// Returns the time at which the next shutdown signal is due.
    pub fn deadline(self) -> Instant {
        self.at
    }

    /// Returns this timer delayed by `duration`, the time during which vagga was suspended.
    pub fn postponed(self, duration: Duration) -> ShutdownEscalationTimer {
        ShutdownEscalationTimer {
            at: self.at + duration,
            ..self
        }
    }
}

impl ServiceGroupStateMachine {
    /// Starts the service group's shutdown after `signal` was sent to the services. The first call determines
    /// the group's exit code. Services that are not running will no longer be started.
    pub(super) fn begin_shutdown(&mut self, exit_code: u8, signal: i32, now: Instant) {
        let timer = ShutdownEscalationTimer::after(signal, now, self.grace());
        match self.shutdown_timer {
            // The shutdown timer was going to send SIGTERM next, but the services have just received that
            // signal. Make the timer send SIGKILL instead.
            Some(ShutdownEscalationTimer {
                next: ShutdownEscalationStep::Terminate,
                ..
            }) if timer.next == ShutdownEscalationStep::Kill => self.shutdown_timer = Some(timer),
            None if self.exit_code.is_none() => self.shutdown_timer = Some(timer),
            _ => {}
        }
        if self.exit_code.is_none() {
            self.exit_code = Some(exit_code);
            for member in &mut self.members {
                member.timeout_at = None;
                if !member.is_running() {
                    member.mark_exited(false);
                }
            }
        }
    }

    pub(super) fn grace(&self) -> Duration {
        match self.policy {
            LauncherSupervisionMode::Supervise { grace, .. } => self.requested_stop_timeout.unwrap_or(grace),
            LauncherSupervisionMode::Single => DEFAULT_GRACE_PERIOD,
        }
    }

    /// Sends the next signal to the remaining services if the shutdown timer has expired.
    pub(super) fn escalate_shutdown(&mut self, now: Instant) -> Vec<ServiceGroupAction> {
        let Some(stop) = self.shutdown_timer.filter(|stop| stop.at <= now) else {
            return Vec::new();
        };
        let (next, delay) = match stop.next {
            ShutdownEscalationStep::Terminate => (ShutdownEscalationStep::Kill, self.grace()),
            ShutdownEscalationStep::Kill | ShutdownEscalationStep::KillAll => {
                (ShutdownEscalationStep::KillAll, self.grace() + KILL_MARGIN)
            }
        };
        let running = self.members.iter().filter(|m| m.is_running());
        let names: Vec<&str> = running.map(|m| m.name.as_str()).collect();
        if names.is_empty() {
            self.shutdown_timer = None;
            return Vec::new();
        }
        self.shutdown_timer = Some(ShutdownEscalationTimer {
            next,
            at: now + delay,
        });
        let line = format!(
            "---------- Processes {} did not stop in time (see kill-unresponsive-after). Killing them -----------",
            names.join(", ")
        );
        let should_print =
            stop.next == ShutdownEscalationStep::Kill && self.policy != LauncherSupervisionMode::Single;
        let signal = match stop.next {
            ShutdownEscalationStep::Terminate => libc::SIGTERM,
            ShutdownEscalationStep::Kill | ShutdownEscalationStep::KillAll => libc::SIGKILL,
        };
        let mut actions: Vec<ServiceGroupAction> = Vec::new();
        if should_print {
            actions.push(ServiceGroupAction::PrintStdout(line));
        }
        actions.extend(self.signal_all(signal));
        actions
    }
}
