//! Drives the [`lifecycle`] of a container's main process, without I/O and without reading the clock.
//!
//! A stop request ends with exit code 0, or with code 3 after `kill-timeout`. A liveness failure stops the process in the
//! same way, but counts as a failure. Only `restart-process-only` restarts the process here, in the same container.
//!
//! The stop signal is first sent only to the main process, so that a server can stop its workers in its own
//! order. If the main process is a wrapper such as `sh -c` or `npm start`, it exits without waiting for the
//! server that it started. The remaining processes then receive the stop signal too, and may use the rest of
//! `kill-timeout`. The state machine handles the exit of the main process only after all of them have exited.

use std::time::{Duration, Instant};

use common::service::{RestartRules, ServiceRestartPolicy};
use lifecycle::{
    Action, Backoff, Event, LifecycleRules, Outcome, Phase, Readiness, RestartCounts, ServiceLifecycle,
    StopReason, StopStep, Stopwatch,
};
use sys::process::ChildWaitStatus;
use sys::time::MonotonicTime;

use crate::knot::message::ContainerExitStatus;
use crate::knot::planning::spec::ProcessSupervisionSpec;
use crate::knot::supervision::health::sd_notify::MAX_REQUESTED_TIMEOUT;

/// An action that the lifecycle state machine requests from the init process. Actions are performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum MainProcessAction {
    /// Send the signal to the main process.
    Signal(i32),
    /// Send the signal to all processes that remain in the container.
    SignalRemaining(i32),
    /// Send the signal to the processes that the main process has orphaned, and later to their own orphans.
    SignalOrphans(i32),
    /// Record the exit status of the main process. If the status has `restarts` set, the container keeps
    /// running and the process will be restarted in it.
    Record(ContainerExitStatus),
    /// Report that the main process did not exit after the stop signal. The container's init process exits
    /// next, and the kernel then kills every process in the container.
    ReportStopTimeout {
        /// The grace period that expired.
        after: Duration,
        /// The total run time of the process.
        uptime: Duration,
    },
    /// Restart the process in the same container.
    Start,
    /// Exit `lithos_knot` with this code.
    Exit(u8),
}

/// The lifecycle state machine of a container's main process. It starts in the `Running` state.
#[derive(Debug, Clone)]
pub struct MainProcessStateMachine {
    config: ProcessSupervisionSpec,
    daemon: bool,
    life: ServiceLifecycle,
    clock: Stopwatch,
    started: Instant,
    /// The time at which the stop signal was sent.
    signalled_at: Instant,
    /// Set if Ctrl-C has terminated the main process. The other processes received it too, and may clean up until then.
    interrupted_until: Option<Instant>,
    /// Whether the process must not be restarted after it exits.
    is_last_run: bool,
    /// The wait status of a main process that has exited, and whether the OOM killer was involved. Both are
    /// stored here until the container's other processes have exited too.
    deferred_exit: Option<(ChildWaitStatus, bool)>,
    pre_stop: PreStopState,
}

/// The progress of the `pre-stop` hooks, which delay the stop signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreStopState {
    Pending,
    Running,
    Done,
}

impl MainProcessStateMachine {
    /// Creates the state machine for a process that started at `now`. `daemon` is `false` for a one-off
    /// command.
    pub fn new(config: ProcessSupervisionSpec, daemon: bool, now: Instant) -> MainProcessStateMachine {
        let mut clock = Stopwatch::default();
        let started = Some(clock.read(now));
        MainProcessStateMachine {
            config,
            daemon,
            life: ServiceLifecycle::resume(
                Phase::Running(Readiness::Ready),
                started,
                RestartCounts::default(),
            ),
            clock,
            started: now,
            signalled_at: now,
            interrupted_until: None,
            is_last_run: false,
            deferred_exit: None,
            pre_stop: PreStopState::Pending,
        }
    }

    fn rules(&self) -> LifecycleRules {
        let restarts = self.config.restart_in_place && self.daemon && !self.is_last_run;
        LifecycleRules {
            restart: RestartRules {
                policy: if restarts {
                    ServiceRestartPolicy::always
                } else {
                    ServiceRestartPolicy::never
                },
                max_restarts: None,
            },
            backoff: Backoff {
                first: self.config.restart_timeout,
                ..Backoff::default()
            },
            stop_timeout: Some(self.config.kill_timeout),
            ..LifecycleRules::default()
        }
    }

    fn apply(&mut self, event: impl FnOnce(MonotonicTime) -> Event, now: Instant) {
        let time = self.clock.read(now);
        self.life.handle(event(time), &self.rules(), time);
    }

    fn is_stop_requested(&self) -> bool {
        matches!(self.life.phase(), Phase::Stopping(StopReason::Stop, _))
    }

    /// Returns the time at which `deadline_passed` must be called, unless another event occurs first.
    pub fn deadline(&self) -> Option<Instant> {
        self.interrupted_until
            .or_else(|| self.clock.instant(self.life.deadline()?))
    }

    /// Returns `true` while the main process exists.
    pub fn is_running(&self) -> bool {
        self.life.is_alive() && self.deferred_exit.is_none()
    }

    /// Gives a stopping process at least `extension` more time to exit, counted from `now`. The deadline is
    /// never extended beyond `MAX_REQUESTED_TIMEOUT` after the stop signal.
    ///
    /// Returns the new deadline, or `None` if the process is not stopping.
    pub fn extend_stop_deadline(&mut self, extension: Duration, now: Instant) -> Option<Instant> {
        let Phase::Stopping(_, StopStep::Grace(Some(current))) = self.life.phase() else {
            return None;
        };
        let requested = (now + extension).min(self.signalled_at + MAX_REQUESTED_TIMEOUT);
        let deadline = self.clock.read(requested).max(current);
        self.apply(|_| Event::KillDeadline(deadline), now);
        self.deadline()
    }

    /// Handles a request to stop the container.
    pub fn stop(&mut self, now: Instant) -> Vec<MainProcessAction> {
        self.is_last_run = true;
        // A repeated request must not shorten an extended deadline.
        if self.is_stop_requested() || self.interrupted_until.is_some() {
            return Vec::new();
        }
        if !self.life.is_alive() {
            return vec![MainProcessAction::Exit(0)];
        }
        let drain_time = if self.config.drain_timeout.is_zero() {
            Duration::ZERO
        } else {
            self.config.max_drain_time()
        };
        self.apply(|time| Event::Stop(StopReason::Stop, time + drain_time), now);
        self.deadline_passed(now)
    }

    /// Returns whether the process keeps serving after a stop request, until its stop signal.
    pub fn is_draining(&self) -> bool {
        self.life.awaits_stop_signal()
    }

    /// Moves the stop signal of a draining process forward to `at`.
    pub fn end_drain(&mut self, at: Instant) {
        if self.is_draining() {
            self.apply(|time| Event::Stop(StopReason::Stop, time), at);
        }
    }

    /// Returns `true` once, when only the `pre-stop` hooks delay the stop signal. The caller then runs them.
    pub fn begin_pre_stop(&mut self) -> bool {
        let is_due = matches!(self.life.phase(), Phase::Stopping(_, StopStep::Signal));
        if !is_due || self.pre_stop != PreStopState::Pending {
            return false;
        }
        self.pre_stop = PreStopState::Running;
        true
    }

    pub fn end_pre_stop(&mut self, now: Instant) -> Vec<MainProcessAction> {
        self.pre_stop = PreStopState::Done;
        self.deadline_passed(now)
    }

    /// Handles a failed liveness check or `post-start` hook.
    pub fn on_unhealthy(&mut self, now: Instant) -> Vec<MainProcessAction> {
        if !self.is_running() {
            return Vec::new();
        }
        self.apply(|time| Event::Stop(StopReason::Failure, time), now);
        self.deadline_passed(now)
    }

    /// Prevents any further restart of the process.
    pub fn disable_restart(&mut self) -> Vec<MainProcessAction> {
        self.is_last_run = true;
        match self.life.phase() {
            Phase::Backoff(_) => vec![MainProcessAction::Exit(0)],
            _ => Vec::new(),
        }
    }

    /// Records that the process was restarted.
    pub fn on_restart(&mut self, now: Instant) {
        self.apply(|_| Event::Started, now);
        self.pre_stop = PreStopState::Pending;
        self.started = now;
    }

    /// Handles the exit of the main process while other processes are still running in the container.
    pub fn on_exit_with_remaining(
        &mut self,
        status: ChildWaitStatus,
        oom: bool,
        now: Instant,
    ) -> Vec<MainProcessAction> {
        let action = match self.life.phase() {
            Phase::Stopping(_, StopStep::Killed(_)) => {
                Some(MainProcessAction::SignalRemaining(libc::SIGKILL))
            }
            Phase::Stopping(_, StopStep::Grace(_)) => {
                Some(MainProcessAction::SignalOrphans(self.config.stop_signal))
            }
            Phase::Running(_) if self.is_last_run && status == ChildWaitStatus::Signaled(libc::SIGINT) => {
                self.interrupted_until = Some(now + self.config.kill_timeout);
                None
            }
            _ => return self.on_exit(status, oom, now),
        };
        self.deferred_exit = Some((status, oom));
        action.into_iter().collect()
    }

    /// Handles the exit of the container's last remaining process. If the main process exited earlier and was
    /// waiting for the others, its exit is handled now.
    pub fn on_remaining_exited(&mut self, now: Instant) -> Vec<MainProcessAction> {
        match self.deferred_exit.take() {
            Some((status, oom)) => self.on_exit(status, oom, now),
            None => Vec::new(),
        }
    }

    /// Handles the exit of the main process. `oom` is `true` if the OOM killer killed any process in the
    /// container.
    pub fn on_exit(&mut self, status: ChildWaitStatus, oom: bool, now: Instant) -> Vec<MainProcessAction> {
        let stop = self.is_stop_requested();
        let unhealthy = self.life.is_stopping() && !stop;
        // These rules have no limit and no backoff, so they treat all outcomes alike.
        self.apply(|_| Event::Exited(Outcome::Failure), now);
        let mut outcome = ContainerExitStatus {
            code: None,
            signal: None,
            oom,
            normal: stop || !unhealthy && self.is_normal(status),
            uptime: now.saturating_duration_since(self.started).as_secs_f64(),
            stop,
            timeout: false,
            restarts: !self.life.has_exited(),
            unhealthy,
        };
        match status {
            ChildWaitStatus::Exited(code) => outcome.code = Some(code),
            ChildWaitStatus::Signaled(signal) | ChildWaitStatus::Stopped(signal) => {
                outcome.signal = Some(signal)
            }
            ChildWaitStatus::Continued => {}
        }
        let code = outcome.knot_exit_code();
        if outcome.restarts {
            return vec![MainProcessAction::Record(outcome)];
        }
        vec![MainProcessAction::Record(outcome), MainProcessAction::Exit(code)]
    }

    /// Returns the actions that are due if the current deadline has passed.
    pub fn deadline_passed(&mut self, now: Instant) -> Vec<MainProcessAction> {
        if self.interrupted_until.is_some_and(|until| now >= until) {
            return self.on_remaining_exited(now);
        }
        let time = self.clock.read(now);
        let awaits_hooks = !self.config.pre_stop.is_empty() && self.pre_stop != PreStopState::Done;
        match self
            .life
            .poll(&self.rules(), awaits_hooks && self.life.is_stopping(), time)
        {
            Some(Action::Start) => vec![MainProcessAction::Start],
            Some(Action::Stop) => {
                self.signalled_at = now;
                vec![MainProcessAction::Signal(self.config.stop_signal)]
            }
            Some(Action::Kill) if self.is_stop_requested() => {
                let uptime = now.saturating_duration_since(self.started);
                let after = self.config.kill_timeout;
                vec![
                    MainProcessAction::ReportStopTimeout { after, uptime },
                    MainProcessAction::Exit(3),
                ]
            }
            Some(Action::Kill) => match self.deferred_exit {
                Some(_) => vec![MainProcessAction::SignalRemaining(libc::SIGKILL)],
                None => vec![MainProcessAction::Signal(libc::SIGKILL)],
            },
            Some(Action::KillAgain | Action::ReportUnready | Action::RestartUnhealthy) | None => Vec::new(),
        }
    }

    /// Returns `true` if `status` counts as a success for a process that lithos did not ask to stop.
    /// Termination by SIGTERM is a success, because it implies a deliberate action by an operator.
    fn is_normal(&self, status: ChildWaitStatus) -> bool {
        match status {
            ChildWaitStatus::Signaled(signal) => signal == libc::SIGTERM,
            ChildWaitStatus::Exited(0) if self.config.normal_exit_codes.is_empty() => !self.daemon,
            ChildWaitStatus::Exited(code) => self.config.normal_exit_codes.contains(&code),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn default_spec() -> ProcessSupervisionSpec {
        ProcessSupervisionSpec {
            stop_signal: libc::SIGTERM,
            kill_timeout: Duration::from_secs(2),
            restart_timeout: Duration::from_secs(1),
            ..ProcessSupervisionSpec::default()
        }
    }

    fn exit_code(actions: &[MainProcessAction]) -> Option<u8> {
        actions.iter().find_map(|action| match action {
            MainProcessAction::Exit(code) => Some(*code),
            _ => None,
        })
    }

    #[test]
    fn drain_timeout_delays_the_stop_signal_and_the_kill() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let spec = ProcessSupervisionSpec {
            drain_timeout: 3 * second,
            ..default_spec()
        };
        assert_eq!(spec.initial_runtime_state().kill_timeout, 5 * second);
        let mut main = MainProcessStateMachine::new(spec, true, start);
        assert_eq!(main.stop(start), []);
        assert_eq!(main.stop(start + second), []);
        assert_eq!(main.deadline(), Some(start + 3 * second));
        assert_eq!(
            exit_code(&main.clone().on_exit(ChildWaitStatus::Exited(1), false, start)),
            Some(0)
        );
        assert_eq!(
            main.deadline_passed(start + 3 * second),
            [MainProcessAction::Signal(libc::SIGTERM)]
        );
        assert_eq!(main.deadline(), Some(start + 5 * second));
    }

    #[test]
    fn maps_process_exit_to_knot_exit_code() {
        let now = Instant::now();
        let end = |daemon: bool, normal: &[u8], status| {
            let rules = ProcessSupervisionSpec {
                normal_exit_codes: normal.iter().copied().collect(),
                ..default_spec()
            };
            exit_code(&MainProcessStateMachine::new(rules, daemon, now).on_exit(status, false, now)).unwrap()
        };
        assert_eq!(
            end(true, &[], ChildWaitStatus::Exited(0)),
            2,
            "a daemon should not end"
        );
        assert_eq!(end(true, &[0], ChildWaitStatus::Exited(0)), 0);
        assert_eq!(end(false, &[], ChildWaitStatus::Exited(0)), 0);
        assert_eq!(
            end(false, &[1], ChildWaitStatus::Exited(0)),
            2,
            "a set replaces the implicit 0"
        );
        assert_eq!(end(true, &[200], ChildWaitStatus::Exited(200)), 0);
        assert_eq!(end(true, &[200], ChildWaitStatus::Exited(5)), 2);
        assert_eq!(end(true, &[], ChildWaitStatus::Signaled(libc::SIGTERM)), 0);
        assert_eq!(end(true, &[], ChildWaitStatus::Signaled(libc::SIGKILL)), 2);
    }

    #[test]
    fn stop_is_forwarded_once_and_then_enforced() {
        let now = Instant::now();
        let mut main = MainProcessStateMachine::new(default_spec(), true, now);
        assert_eq!(main.deadline(), None);
        assert_eq!(main.stop(now), [MainProcessAction::Signal(libc::SIGTERM)]);
        let at = main.deadline().unwrap();
        assert_eq!(main.stop(now + Duration::from_secs(1)), []);
        assert_eq!(main.deadline(), Some(at), "later requests give no more time");
        assert_eq!(main.deadline_passed(now), []);
        assert_eq!(exit_code(&main.deadline_passed(at)), Some(3));
        let mut main = MainProcessStateMachine::new(default_spec(), true, now);
        main.stop(now);
        let actions = main.on_exit(ChildWaitStatus::Exited(9), false, now);
        assert_eq!(exit_code(&actions), Some(0), "whatever the code");
        assert!(matches!(&actions[0], MainProcessAction::Record(o) if o.stop && o.normal));
    }

    #[test]
    fn stop_deadline_can_be_extended_up_to_limit() {
        let now = Instant::now();
        let mut main = MainProcessStateMachine::new(default_spec(), true, now);
        let seconds = Duration::from_secs;
        assert_eq!(
            main.extend_stop_deadline(seconds(9), now),
            None,
            "it has all the time"
        );
        main.stop(now);
        assert_eq!(
            main.extend_stop_deadline(seconds(1), now),
            Some(now + seconds(2)),
            "never less"
        );
        assert_eq!(main.extend_stop_deadline(seconds(9), now), Some(now + seconds(9)));
        assert_eq!(main.deadline_passed(now + seconds(8)), []);
        let late = now + seconds(86_399);
        assert_eq!(
            main.extend_stop_deadline(seconds(100), late),
            Some(now + seconds(86_400))
        );
    }

    #[test]
    fn restart_in_place_waits_only_for_restart_timeout() {
        let now = Instant::now();
        let rules = ProcessSupervisionSpec {
            restart_in_place: true,
            ..default_spec()
        };
        let mut main = MainProcessStateMachine::new(rules.clone(), true, now);
        let actions = main.on_exit(ChildWaitStatus::Exited(5), false, now);
        assert!(matches!(&actions[..], [MainProcessAction::Record(o)] if o.restarts));
        assert_eq!(main.deadline(), Some(now + Duration::from_secs(1)));
        let later = now + Duration::from_secs(1);
        assert_eq!(main.deadline_passed(later), [MainProcessAction::Start]);
        main.on_restart(later);
        let long = later + Duration::from_secs(3);
        main.on_exit(ChildWaitStatus::Exited(5), false, long);
        assert_eq!(
            main.clone().deadline_passed(long),
            [MainProcessAction::Start],
            "at once"
        );
        assert_eq!(main.stop(long), [MainProcessAction::Exit(0)]);
        let mut command = MainProcessStateMachine::new(rules, false, now);
        assert_eq!(
            exit_code(&command.on_exit(ChildWaitStatus::Exited(5), false, now)),
            Some(2)
        );
    }

    #[test]
    fn unhealthy_process_is_signaled_then_killed_and_counts_as_failed() {
        let now = Instant::now();
        let mut main = MainProcessStateMachine::new(default_spec(), true, now);
        assert_eq!(main.on_unhealthy(now), [MainProcessAction::Signal(libc::SIGTERM)]);
        assert_eq!(main.on_unhealthy(now), [], "once");
        let failed = |actions: &[MainProcessAction]| matches!(&actions[0], MainProcessAction::Record(o) if o.unhealthy && !o.normal && !o.stop);
        let mut signaled = main.clone();
        let end = signaled.on_exit(ChildWaitStatus::Signaled(libc::SIGTERM), false, now);
        assert!(failed(&end) && exit_code(&end) == Some(2), "SIGTERM was ours");
        let at = main.deadline().unwrap();
        assert_eq!(
            main.deadline_passed(at),
            [MainProcessAction::Signal(libc::SIGKILL)]
        );
        assert_eq!((main.deadline(), main.deadline_passed(at)), (None, vec![]));
        let end = main.on_exit(ChildWaitStatus::Signaled(libc::SIGKILL), false, at);
        assert!(failed(&end) && exit_code(&end) == Some(2));
    }

    #[test]
    fn unhealthy_process_restarts_in_place_unless_stopped() {
        let now = Instant::now();
        let rules = ProcessSupervisionSpec {
            restart_in_place: true,
            ..default_spec()
        };
        let mut main = MainProcessStateMachine::new(rules, true, now);
        main.on_unhealthy(now);
        let mut stopped = main.clone();
        let end = main.on_exit(ChildWaitStatus::Exited(0), false, now);
        assert!(matches!(&end[..], [MainProcessAction::Record(o)] if o.unhealthy && o.restarts && !o.normal));
        assert_eq!(main.on_unhealthy(now), [], "there is no process");
        let at = stopped.deadline();
        assert_eq!(stopped.stop(now + Duration::from_secs(1)), [], "it was asked");
        assert_eq!(stopped.deadline(), at);
        assert_eq!(
            exit_code(&stopped.on_exit(ChildWaitStatus::Exited(1), false, now)),
            Some(0)
        );
    }

    #[test]
    fn interrupt_only_prevents_the_restart() {
        let now = Instant::now();
        let rules = ProcessSupervisionSpec {
            restart_in_place: true,
            ..default_spec()
        };
        let mut main = MainProcessStateMachine::new(rules, true, now);
        assert_eq!(main.disable_restart(), []);
        assert_eq!(
            exit_code(&main.on_exit(ChildWaitStatus::Exited(1), false, now)),
            Some(2)
        );
    }

    #[test]
    fn remaining_processes_get_the_stop_signal_and_the_rest_of_the_timeout() {
        let now = Instant::now();
        let terminated = ChildWaitStatus::Signaled(libc::SIGTERM);
        let signals = [MainProcessAction::SignalOrphans(libc::SIGTERM)];
        let (later, deadline) = (now + Duration::from_secs(1), now + Duration::from_secs(2));

        let mut main = MainProcessStateMachine::new(default_spec(), true, now);
        assert_eq!(main.on_remaining_exited(now), []);
        let unrequested = main.clone().on_exit_with_remaining(terminated, false, now);
        assert_eq!(exit_code(&unrequested), Some(0), "only a stop waits");
        main.stop(now);
        assert_eq!(main.on_exit_with_remaining(terminated, false, later), signals);
        assert_eq!((main.is_running(), main.deadline()), (false, Some(deadline)));
        assert_eq!(exit_code(&main.clone().deadline_passed(deadline)), Some(3));
        assert_eq!(exit_code(&main.on_remaining_exited(later)), Some(0));

        let mut main = MainProcessStateMachine::new(default_spec(), true, now);
        main.on_unhealthy(now);
        assert_eq!(main.on_exit_with_remaining(terminated, false, later), signals);
        assert_eq!(
            main.deadline_passed(deadline),
            [MainProcessAction::SignalRemaining(libc::SIGKILL)]
        );
        assert!(
            matches!(&main.on_remaining_exited(deadline)[0], MainProcessAction::Record(outcome) if outcome.unhealthy)
        );
    }

    #[test]
    fn remaining_processes_may_clean_up_after_ctrl_c() {
        let now = Instant::now();
        let mut main = MainProcessStateMachine::new(default_spec(), false, now);
        main.disable_restart();
        assert_eq!(
            main.on_exit_with_remaining(ChildWaitStatus::Signaled(libc::SIGINT), false, now),
            []
        );
        let actions = main.deadline_passed(now + Duration::from_secs(2));
        assert!(
            matches!(&actions[0], MainProcessAction::Record(outcome) if outcome.signal == Some(libc::SIGINT))
        );
        assert_eq!(exit_code(&actions), Some(2));
    }
}
