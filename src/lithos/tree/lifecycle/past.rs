//! Tracks the exits of a container since its last configuration change, for status reports.
//!
//! A worker that exits normally after each batch is reported as continuously ready.

use serde_derive::{Deserialize, Serialize};

use super::slot::{Slot, State};
use super::End;
use crate::metrics::instance::{Cause, Instance, Phase, LONGEST_PACE, MOST_RESTARTS};

/// The minimum uptime for exit code 0 to count as a completed run if `normal-exit-codes` does not list it.
///
/// A server that prints its usage or forks into the background also exits with 0, but does so immediately.
const MIN_UNDECLARED_RUN_TIME: u64 = 1000;

/// A summary of the container exits that lithos did not request. Completed runs of a worker do not count as
/// restarts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Past {
    restarts: u32,
    cause: Option<Cause>,
    /// The time of the last exit, in milliseconds of the monotonic clock.
    ended: u64,
    /// The time between the last two exits, in seconds.
    pace: u32,
    /// Whether the container failed to become ready within its readiness timeout.
    pub late: bool,
    /// Set while the instance is a worker whose last run completed normally. Such a worker counts as ready between runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker_ready_since: Option<u64>,
}

impl Past {
    /// Records an unrequested exit that is followed by a restart.
    pub fn add(&mut self, cause: Cause, now: u64) {
        let pause = now.saturating_sub(self.ended).div_ceil(1000).max(1);
        if self.restarts > 0 {
            self.pace = u32::try_from(pause).unwrap_or(LONGEST_PACE).min(LONGEST_PACE);
        }
        *self = Past {
            restarts: (self.restarts + 1).min(MOST_RESTARTS),
            cause: Some(cause),
            ended: now,
            worker_ready_since: None,
            ..*self
        };
    }

    /// Clears the healthy-worker state before a configuration change, so that the next run must pass its
    /// readiness check.
    pub fn forget_completed_runs(&mut self) {
        self.worker_ready_since = None;
    }

    /// Returns whether nothing has been recorded.
    pub fn is_empty(&self) -> bool {
        *self == Past::default()
    }
}

impl Slot {
    /// Returns whether the exit completes a batch of work, meaning that the process became ready and then
    /// exited normally.
    pub fn completes_run(&self, end: &End) -> bool {
        let is_normal = match end.cause {
            Cause::Code(_) if end.normal => true,
            Cause::Code(0) => end.uptime >= MIN_UNDECLARED_RUN_TIME,
            _ => false,
        };
        is_normal && self.serves()
    }

    /// Records an exit after which the same configuration starts again. `completed` is the result of
    /// `completes_run` before the state changed.
    pub fn record_exit(&mut self, cause: Cause, completed: bool, now: u64) {
        if !completed {
            return self.past.add(cause, now);
        }
        let started = self.started.unwrap_or(now);
        self.past.worker_ready_since.get_or_insert(started);
        // The cause of a failure stays visible for as long as the failure is counted.
        if self.past.restarts == 0 {
            self.past.cause = Some(cause);
        }
    }

    /// Returns whether the instance is a worker whose last run completed and whose current run has not
    /// failed.
    pub fn is_healthy_worker(&self) -> bool {
        self.past.worker_ready_since.is_some() && !self.past.late && !self.is_stopping()
    }

    /// Returns the instance's status and the time of its last start or exit, in milliseconds of the monotonic
    /// clock.
    pub fn fares(&self) -> (Instance, u64) {
        let Past {
            restarts,
            cause,
            ended,
            pace,
            late,
            worker_ready_since,
        } = self.past;
        let phase = match self.state {
            _ if self.is_stopping() => Phase::Stopping,
            _ if self.is_healthy_worker() => Phase::Ready,
            State::Waiting { .. } if restarts > 0 => Phase::Restarting,
            State::Waiting { .. } => Phase::Waiting,
            State::Running { ready: true, .. } => Phase::Ready,
            _ if late => Phase::Unready,
            _ => Phase::Starting,
        };
        let instance = Instance {
            phase,
            restarts,
            cause,
            pace,
        };
        let started = worker_ready_since.or(self.started).unwrap_or_default();
        (instance, started.max(ended))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{entry, running, said};
    use super::super::{Backoff, End, Event, Lifecycle, Reading};
    use crate::metrics::instance::Cause;

    fn text(lifecycle: &Lifecycle) -> (String, u64) {
        let (_, _, (instance, since)) = lifecycle.fares().next().unwrap();
        (instance.to_string(), since)
    }

    #[test]
    fn ends_are_counted_until_the_configuration_is_another() {
        let mut lifecycle = running(entry("a", 1));
        let end = |cause| {
            Event::Ended(End {
                cause,
                ..End::FAILURE
            })
        };
        assert_eq!(text(&lifecycle), ("ready".into(), 0));
        lifecycle.handle("app/web.0", end(Cause::Code(1)), 500);
        assert_eq!(
            text(&lifecycle),
            ("restarting, exit code 1, 1 restart".into(), 500)
        );
        lifecycle.tick(2000);
        assert!(text(&lifecycle).0.starts_with("starting, "));
        lifecycle.handle("app/web.0", Event::Started(7), 2100);
        lifecycle.handle("app/web.0", end(Cause::Memory), 3500);
        assert_eq!(
            text(&lifecycle).0,
            "restarting, out of memory, 2 restarts, every 3 s"
        );
        lifecycle.configure(&said(Some(Reading::Good(entry("b", 1)))), 3600);
        assert_eq!(text(&lifecycle).0, "starting");
        lifecycle.handle("app/web.0", Event::Started(8), 3700);
        lifecycle.handle("app/web.0", Event::Ready(false), 9000);
        assert_eq!(text(&lifecycle).0, "not ready");
    }

    /// Builds a state machine with one ready instance that has a readiness check and a restart backoff.
    fn worker() -> Lifecycle {
        let mut entry = entry("a", 1);
        for instance in &mut entry.instances {
            instance.waits = true;
            instance.restart_timeout = 1000;
            instance.backoff = Some(Backoff {
                max: 60_000,
                jitter: 0,
            });
        }
        let mut lifecycle = running(entry);
        lifecycle.handle("app/web.0", Event::Ready(true), 0);
        lifecycle
    }

    fn exit(code: u8, normal: bool, uptime: u64) -> End {
        End {
            cause: Cause::Code(code),
            normal,
            uptime,
            ..End::FAILURE
        }
    }

    fn start_again(lifecycle: &mut Lifecycle, now: u64) {
        assert_eq!(lifecycle.tick(now).len(), 1, "no start is due at {now}");
        lifecycle.handle("app/web.0", Event::Started(7), now);
    }

    #[test]
    fn worker_that_exits_normally_stays_ready_and_gets_no_backoff() {
        for (end, code) in [(exit(0, false, 1500), 0), (exit(3, true, 10), 3)] {
            let mut lifecycle = worker();
            let ready = (format!("ready, exit code {code}"), 0);
            for now in (2000..20_000).step_by(2000) {
                lifecycle.handle("app/web.0", Event::Ended(end), now - 1500);
                assert_eq!(text(&lifecycle), ready);
                start_again(&mut lifecycle, now);
                assert_eq!(text(&lifecycle), ready);
                lifecycle.handle("app/web.0", Event::Ready(true), now);
            }
            lifecycle.handle("app/web.0", Event::Restarted(end), 20_000);
            assert_eq!(text(&lifecycle), ready);
            lifecycle.handle("app/web.0", Event::Ready(false), 21_000);
            assert!(text(&lifecycle).0.starts_with("not ready"));
            lifecycle.handle("app/web.0", Event::Ended(exit(1, false, 1500)), 22_000);
            assert_eq!(text(&lifecycle).0, "starting, exit code 1, 1 restart");
        }
    }

    #[test]
    fn exit_code_0_is_a_failure_before_readiness_or_immediately_after_the_start() {
        let mut lifecycle = worker();
        lifecycle.handle("app/web.0", Event::Ended(exit(0, false, 10)), 10);
        assert_eq!(text(&lifecycle).0, "restarting, exit code 0, 1 restart");
        start_again(&mut lifecycle, 1000);
        lifecycle.handle("app/web.0", Event::Ended(exit(0, true, 500)), 1500);
        assert_eq!(
            text(&lifecycle).0,
            "restarting, exit code 0, 2 restarts, every 2 s"
        );
    }
}
