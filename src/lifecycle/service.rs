//! The life of one instance of a service.
//!
//! [`ServiceLifecycle::handle`] records an event. [`ServiceLifecycle::poll`] returns the action that is due, which is the
//! last column. The caller polls after every event of any service, and at [`ServiceLifecycle::deadline`].
//!
//! | Phase | Started | Ready | Exited | Stop | Poll |
//! |---|---|---|---|---|---|
//! | `Waiting` | – | – | – | by the reason | `Start`, once the dependencies allow it |
//! | `Backoff` | – | – | – | by the reason | `Start`, after the delay |
//! | `Starting` | `Running` | – | by the restart policy | `Stopping` | – |
//! | `Running` | – | ready | by the restart policy | `Stopping` | `ReportUnready`, `RestartUnhealthy` |
//! | `Stopping` | signal again | – | by the reason | the new reason, and no later deadline | `Stop`, once the dependents allow it; `Kill`; `KillAgain` |
//! | `Exited` | – | – | – | by the reason | – |
//!
//! lithos stores these types, and passes them to its next release.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;

use crate::check_failure::BACKOFF_RESET_UPTIME;
use crate::{CheckFailure, CheckStatus, LifecycleRules, Outcome, ReadinessRule};

/// The minimum interval between two starts if the first may have failed at once. It prevents a tight loop.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The service starts as soon as its dependencies allow it.
    #[default]
    Waiting,
    /// The service restarts at this time.
    Backoff(MonotonicTime),
    /// The container is being set up.
    Starting,
    Running(Readiness),
    Stopping(StopReason, StopStep),
    /// The service starts again only on request.
    Exited(FinalState),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The service is not ready yet, and may have a deadline.
    Pending(Option<MonotonicTime>),
    Ready,
    /// The service has missed its deadline, but can still become ready.
    TimedOut,
}

/// The reason for a stop, which decides the phase after the exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// The service stays stopped.
    Stop,
    /// The service restarts without a delay.
    Restart,
    /// The service starts as if for the first time.
    Recreate,
    /// The restart policy applies, and the exit is a failure with any exit code.
    Failure,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopStep {
    /// The service has until this time to drain its requests, or to react to a signal from the terminal.
    Delay(MonotonicTime),
    /// The stop signal is due once the dependents have exited.
    Signal,
    /// The stop signal has been sent, and the service is killed at this time.
    Grace(Option<MonotonicTime>),
    /// The service has been killed, which is repeated at this time.
    Killed(Option<MonotonicTime>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FinalState {
    Finished,
    Failed,
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The container has been set up.
    Started,
    Ready,
    ReadinessTimeout,
    Check(CheckStatus),
    Exited(Outcome),
    /// The program has exited, and the container's own supervisor restarts it.
    RestartedInPlace(Outcome),
    /// A request to stop the service, with the earliest time for its stop signal. `Restart` and `Recreate` also start a
    /// service that has no process.
    Stop(StopReason, MonotonicTime),
    /// Replaces the end of the grace period.
    KillDeadline(MonotonicTime),
    /// The rules have been read again. The operator may have fixed the cause of a failure, so a restart gets the shortest delay.
    Reload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Start the service, and report `Started` or `Exited`.
    Start,
    /// The service has missed the timeout of [`ReadinessRule::Within`].
    ReportUnready,
    /// Make the service exit with [`Outcome::Unhealthy`].
    RestartUnhealthy,
    /// Send the stop signal.
    Stop,
    Kill,
    KillAgain,
}

/// The restarts since the service was last started on request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartCounts {
    /// The number of consecutive exits soon after a start, which determines the backoff.
    #[serde(rename = "ends")]
    pub rapid_exits: u32,
    /// The number of restarts that count against `max-restarts`.
    pub limited: u32,
    /// The number of recent restarts after a failed health check.
    pub unhealthy: u32,
}

impl RestartCounts {
    fn record_unhealthy(&mut self, outcome: Outcome) {
        if outcome == Outcome::Unhealthy {
            self.unhealthy = self.unhealthy.saturating_add(1);
        }
    }
}

/// The default is a service that waits for its first start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLifecycle {
    phase: Phase,
    started: Option<MonotonicTime>,
    counts: RestartCounts,
    /// Set only in the phase `Running`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failure: Option<CheckFailure>,
}

impl ServiceLifecycle {
    /// Continues the life of a service that another supervisor has begun.
    pub fn resume(phase: Phase, started: Option<MonotonicTime>, counts: RestartCounts) -> ServiceLifecycle {
        ServiceLifecycle {
            phase,
            started,
            counts,
            failure: None,
        }
    }

    /// Records `event`. An event that does not apply to the current phase is ignored.
    pub fn handle(&mut self, event: Event, rules: &LifecycleRules, now: MonotonicTime) {
        use Phase::{Backoff, Exited, Running, Starting, Stopping};
        let earliest_retry = self.started.unwrap_or(now) + rules.backoff.first.max(MIN_RETRY_INTERVAL);
        let phase = match (self.phase, event) {
            (Starting, Event::Started) => Running(match rules.readiness {
                ReadinessRule::AtStart => Readiness::Ready,
                ReadinessRule::Reported => Readiness::Pending(None),
                ReadinessRule::Within(timeout) => Readiness::Pending(Some(now + timeout)),
            }),
            (Running(_), Event::Ready) => Running(Readiness::Ready),
            (Running(_), Event::ReadinessTimeout) => Running(Readiness::TimedOut),
            (Running(_), Event::Check(status)) => return self.record_check(status, now),
            (Running(readiness), Event::RestartedInPlace(outcome)) => {
                self.counts.record_unhealthy(outcome);
                self.failure = None;
                self.counts.rapid_exits = self.counts.rapid_exits.max(1);
                Running(match readiness {
                    Readiness::Ready => Readiness::Pending(None),
                    other => other,
                })
            }
            (Starting | Running(_), Event::Exited(outcome)) => self.after_exit(outcome, rules, now),
            (Starting | Running(_), Event::Stop(reason, at)) => Stopping(reason, StopStep::Delay(at)),

            // The first signal may have reached only the process that set up the container.
            (Stopping(reason, _), Event::Started) => Stopping(reason, StopStep::Signal),
            (Stopping(StopReason::Failure, _), Event::Exited(_)) => {
                self.after_exit(Outcome::Failure, rules, now)
            }
            (Stopping(reason, _), Event::Exited(_)) => self.after_stop(reason, now),
            (Stopping(..), Event::Stop(StopReason::Failure, _)) => return,
            (Stopping(_, step), Event::Stop(reason, at)) => Stopping(reason, step.repeated(at, rules)),
            (Stopping(reason, StopStep::Grace(_) | StopStep::Killed(_)), Event::KillDeadline(at)) => {
                Stopping(reason, StopStep::Grace(Some(at)))
            }

            (_, Event::Stop(reason, _)) => self.after_stop(reason, now),
            (Backoff(until), Event::Reload) => Backoff(until.min(earliest_retry)),
            (Exited(FinalState::Finished), Event::Reload)
                if rules.allow_restart(Outcome::Success, self.counts.limited) =>
            {
                Backoff(earliest_retry)
            }
            _ => return,
        };
        self.enter(phase);
    }

    /// Returns an action that is due, and assumes that the caller performs it. `is_blocked` holds back a start for a
    /// dependency, or a stop signal for a dependent.
    pub fn poll(&mut self, rules: &LifecycleRules, is_blocked: bool, now: MonotonicTime) -> Option<Action> {
        use Phase::{Backoff, Running, Starting, Stopping, Waiting};
        let after = |duration: Option<Duration>| duration.map(|duration| now + duration);
        let (phase, action) = match self.phase {
            Backoff(until) | Stopping(_, StopStep::Delay(until)) if now < until => return None,
            Backoff(_) if is_blocked && rules.restart_awaits_dependencies => (Waiting, None),
            Waiting if is_blocked => return None,
            Waiting | Backoff(_) => {
                self.started = Some(now);
                (Starting, Some(Action::Start))
            }
            Running(Readiness::Pending(Some(deadline))) if deadline <= now => {
                let phase = if rules.stops_if_unready {
                    Stopping(StopReason::Failure, StopStep::Signal)
                } else {
                    Running(Readiness::TimedOut)
                };
                (phase, Some(Action::ReportUnready))
            }
            Running(_) => {
                let failure = self.failure.as_mut()?;
                let has_expired = failure.poll(rules.unhealthy, self.counts.unhealthy, now);
                return has_expired.then_some(Action::RestartUnhealthy);
            }
            Stopping(reason, StopStep::Delay(_) | StopStep::Signal) if is_blocked => {
                (Stopping(reason, StopStep::Signal), None)
            }
            Stopping(reason, StopStep::Delay(_) | StopStep::Signal) => {
                let step = StopStep::Grace(after(rules.stop_timeout));
                (Stopping(reason, step), Some(Action::Stop))
            }
            Stopping(reason, StopStep::Grace(Some(at))) if at <= now => {
                let step = StopStep::Killed(after(rules.kill_interval));
                (Stopping(reason, step), Some(Action::Kill))
            }
            Stopping(reason, StopStep::Killed(Some(at))) if at <= now => {
                let step = StopStep::Killed(after(rules.kill_interval));
                (Stopping(reason, step), Some(Action::KillAgain))
            }
            _ => return None,
        };
        self.enter(phase);
        action
    }

    /// Returns the time at which [`Self::poll`] may have another action.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        match self.phase {
            Phase::Backoff(at) | Phase::Stopping(_, StopStep::Delay(at)) => Some(at),
            Phase::Stopping(_, StopStep::Grace(at) | StopStep::Killed(at)) => at,
            Phase::Running(Readiness::Pending(Some(at))) => Some(at),
            _ => self.failure?.restart_at,
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the time of the last start.
    pub fn started(&self) -> Option<MonotonicTime> {
        self.started
    }

    pub fn counts(&self) -> RestartCounts {
        self.counts
    }

    /// Returns whether a process exists or is being created.
    pub fn is_alive(&self) -> bool {
        matches!(
            self.phase,
            Phase::Starting | Phase::Running(_) | Phase::Stopping(..)
        )
    }

    /// Returns whether the service is ready and healthy, and has not been asked to stop.
    pub fn is_serving(&self) -> bool {
        self.phase == Phase::Running(Readiness::Ready) && !self.is_unhealthy()
    }

    pub fn is_unhealthy(&self) -> bool {
        self.failure.is_some_and(|failure| failure.is_unhealthy)
    }

    pub fn is_stopping(&self) -> bool {
        matches!(self.phase, Phase::Stopping(..))
    }

    /// Returns whether the service is stopping, but has not received its stop signal.
    pub fn awaits_stop_signal(&self) -> bool {
        matches!(
            self.phase,
            Phase::Stopping(_, StopStep::Delay(_) | StopStep::Signal)
        )
    }

    /// Returns whether the service has exited and no restart is scheduled.
    pub fn has_exited(&self) -> bool {
        matches!(self.phase, Phase::Exited(_))
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        if !matches!(phase, Phase::Running(_)) {
            self.failure = None;
        }
    }

    fn uptime(&self, now: MonotonicTime) -> Duration {
        now.duration_since(self.started.unwrap_or(now))
    }

    fn record_check(&mut self, status: CheckStatus, now: MonotonicTime) {
        if status == CheckStatus::Passing {
            self.failure = None;
            return;
        }
        if self.failure.is_none() && self.uptime(now) >= BACKOFF_RESET_UPTIME {
            self.counts.unhealthy = 0;
        }
        self.failure.get_or_insert_default().is_unhealthy = status == CheckStatus::Unhealthy;
    }

    /// Applies the restart policy to an exit that nobody has requested.
    fn after_exit(&mut self, outcome: Outcome, rules: &LifecycleRules, now: MonotonicTime) -> Phase {
        if !rules.allow_restart(outcome, self.counts.limited) {
            return Phase::Exited(match outcome {
                Outcome::Success => FinalState::Finished,
                _ => FinalState::Failed,
            });
        }
        let is_routine = outcome == Outcome::Success && rules.repeats_batches;
        if is_routine || self.uptime(now) >= rules.backoff.longest_delay() {
            self.counts.rapid_exits = 0;
        }
        let counts = &mut self.counts;
        counts.rapid_exits = counts.rapid_exits.saturating_add(1);
        counts.limited = counts.limited.saturating_add(rules.is_limited(outcome).into());
        counts.record_unhealthy(outcome);
        let started = self.started.unwrap_or(now);
        let until = rules.backoff.restart_time(counts.rapid_exits, started, now);
        Phase::Backoff(match outcome {
            Outcome::SetupFailure => until.max(started + MIN_RETRY_INTERVAL),
            _ => until,
        })
    }

    /// Completes a request once the service has no process.
    fn after_stop(&mut self, reason: StopReason, now: MonotonicTime) -> Phase {
        let phase = match (reason, self.phase) {
            (StopReason::Failure, phase) | (StopReason::Stop, phase @ Phase::Exited(_)) => return phase,
            (StopReason::Stop, _) => Phase::Exited(FinalState::Stopped),
            // Only a service that has passed its dependencies can skip them.
            (StopReason::Restart, phase) if phase != Phase::Waiting && self.started.is_some() => {
                Phase::Backoff(now)
            }
            (StopReason::Restart | StopReason::Recreate, _) => Phase::Waiting,
        };
        self.counts = RestartCounts::default();
        phase
    }
}

impl StopStep {
    /// Applies another stop request, whose signal would be due `at`. It can shorten the stop, but not extend it.
    fn repeated(self, at: MonotonicTime, rules: &LifecycleRules) -> StopStep {
        match (self, rules.stop_timeout) {
            (StopStep::Delay(until), _) => StopStep::Delay(until.min(at)),
            (StopStep::Grace(Some(until)), Some(timeout)) => StopStep::Grace(Some(until.min(at + timeout))),
            // No timer would end this stop. The service may have survived the kill.
            (StopStep::Grace(None) | StopStep::Killed(None), _) => StopStep::Signal,
            _ => self,
        }
    }
}
