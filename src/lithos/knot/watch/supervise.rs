//! A state machine for the lifecycle of a container's main process. It turns events into actions, without I/O
//! and without reading the clock.
//!
//! | State | Stop request | Liveness failure | Process exit | Deadline |
//! |---|---|---|---|---|
//! | `Running` | send stop signal, start timer | send stop signal, start timer | exit, or wait for an in-place restart | – |
//! | `Stopping` | ignored | – | exit with code 0 | kill, exit with code 3 |
//! | `Unhealthy` | enter `Stopping` with the remaining time | – | like `Running`, but always a failure | kill |
//! | `AwaitingRestart` | exit with code 0 | – | – | restart |
//!
//! The stop signal goes to the main process first, so that a server can stop its workers in its own order. A
//! wrapper such as `sh -c` or `npm start` exits without waiting for the server. The remaining processes then
//! get the stop signal and the rest of `kill-timeout`. The exit of the main process takes effect when the
//! last of them has exited.

use std::time::{Duration, Instant};

use crate::lithos::knot::decide::design::Supervision;
use crate::lithos::knot::message::Outcome;
use crate::lithos::knot::watch::health::sd_notify::LONGEST_TIME;
use crate::sys::process::Status;

/// An action that the lifecycle state machine requests from the init process. Actions are performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send the signal to the main process.
    Signal(i32),
    /// Send the signal to all processes that remain in the container.
    SignalRemaining(i32),
    /// Record the exit of the main process. `lithos_knot` keeps running if `restarts` is set.
    Record(Outcome),
    /// Report that the process ignored the stop signal. Init exits next, and the kernel then kills every
    /// process in the container.
    Overdue {
        /// The grace period that expired.
        after: Duration,
        /// The total run time of the process.
        uptime: Duration,
    },
    /// Restart the process in the same container.
    Start,
    /// Exit `lithos_knot` with this code.
    Leave(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    /// A stop was requested. The process is killed at this deadline.
    Stopping(Instant),
    /// The process is being stopped after a liveness failure. Holds the kill deadline, or `None` once SIGKILL
    /// has been sent.
    Sick(Option<Instant>),
    /// Ctrl-C terminated the main process. The remaining processes received it too, and may clean up until
    /// this deadline.
    Interrupted(Instant),
    /// The process has exited and is restarted in place at this time.
    Waiting(Instant),
}

/// The lifecycle state machine of a container's main process. It starts in the `Running` state.
#[derive(Debug, Clone)]
pub struct MainProcess {
    rules: Supervision,
    daemon: bool,
    state: State,
    started: Instant,
    /// The time at which the stop signal was sent.
    asked: Instant,
    /// Whether the process must not be restarted after it exits.
    last: bool,
    /// Exit status and OOM flag of the main process while the remaining processes are stopping.
    deferred_exit: Option<(Status, bool)>,
}

impl MainProcess {
    /// Creates the state machine for a process that started at `now`. `daemon` is `false` for a one-off
    /// command.
    pub fn new(rules: Supervision, daemon: bool, now: Instant) -> MainProcess {
        MainProcess {
            rules,
            daemon,
            state: State::Running,
            started: now,
            asked: now,
            last: false,
            deferred_exit: None,
        }
    }

    /// Returns the time at which `deadline_passed` must be called, unless another event occurs first.
    pub fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Running => None,
            State::Stopping(at) | State::Interrupted(at) | State::Waiting(at) => Some(at),
            State::Sick(at) => at,
        }
    }

    /// Returns `true` while the main process exists.
    pub fn is_running(&self) -> bool {
        !matches!(self.state, State::Waiting(_)) && self.deferred_exit.is_none()
    }

    /// Extends the stop deadline to at least `extension` from `now`, up to `MAX_REQUESTED_TIMEOUT` after the
    /// stop signal.
    ///
    /// Returns the new deadline, or `None` if the process is not stopping.
    pub fn extend(&mut self, more: Duration, now: Instant) -> Option<Instant> {
        match &mut self.state {
            State::Stopping(at) | State::Sick(Some(at)) => {
                *at = (*at).max((now + more).min(self.asked + LONGEST_TIME));
                Some(*at)
            }
            _ => None,
        }
    }

    /// Handles a request to stop the container.
    pub fn stop(&mut self, now: Instant) -> Vec<Action> {
        self.last = true;
        match self.state {
            State::Running => {
                self.asked = now;
                self.state = State::Stopping(now + self.rules.kill_timeout);
                vec![Action::Signal(self.rules.stop_signal)]
            }
            State::Stopping(_) | State::Interrupted(_) => Vec::new(),
            State::Sick(at) => {
                self.state = State::Stopping(at.unwrap_or(now + self.rules.kill_timeout));
                Vec::new()
            }
            State::Waiting(_) => vec![Action::Leave(0)],
        }
    }

    /// Handles a failed liveness check.
    pub fn unhealthy(&mut self, now: Instant) -> Vec<Action> {
        if self.state != State::Running {
            return Vec::new();
        }
        self.asked = now;
        self.state = State::Sick(Some(now + self.rules.kill_timeout));
        vec![Action::Signal(self.rules.stop_signal)]
    }

    /// Prevents any further restart of the process.
    pub fn last_run(&mut self) -> Vec<Action> {
        self.last = true;
        match self.state {
            State::Waiting(_) => vec![Action::Leave(0)],
            _ => Vec::new(),
        }
    }

    /// Records that the process was restarted.
    pub fn started(&mut self, now: Instant) {
        self.state = State::Running;
        self.started = now;
    }

    /// Like `on_exit`, but for when other processes are still running in the container.
    pub fn ended_before_others(&mut self, status: Status, oom: bool, now: Instant) -> Vec<Action> {
        let signals = match self.state {
            State::Sick(None) => vec![libc::SIGKILL],
            // A suspended process handles the stop signal only after SIGCONT.
            State::Stopping(_) | State::Sick(_) => vec![self.rules.stop_signal, libc::SIGCONT],
            State::Running if self.last && status == Status::Signaled(libc::SIGINT) => {
                self.state = State::Interrupted(now + self.rules.kill_timeout);
                Vec::new()
            }
            _ => return self.ended(status, oom, now),
        };
        self.deferred_exit = Some((status, oom));
        signals.into_iter().map(Action::SignalRemaining).collect()
    }

    /// Completes a deferred exit, if there is one, once no other process needs to be waited for.
    pub fn others_ended(&mut self, now: Instant) -> Vec<Action> {
        match self.deferred_exit.take() {
            Some((status, oom)) => self.ended(status, oom, now),
            None => Vec::new(),
        }
    }

    /// Handles the exit of the main process. `oom` is `true` if the OOM killer killed any process in the
    /// container.
    pub fn ended(&mut self, status: Status, oom: bool, now: Instant) -> Vec<Action> {
        let stop = matches!(self.state, State::Stopping(_));
        let unhealthy = matches!(self.state, State::Sick(_));
        let mut outcome = Outcome {
            code: None,
            signal: None,
            oom,
            normal: stop || !unhealthy && self.is_normal(status),
            uptime: now.saturating_duration_since(self.started).as_secs_f64(),
            stop,
            timeout: false,
            restarts: self.rules.in_place && self.daemon && !self.last,
            unhealthy,
        };
        match status {
            Status::Exited(code) => outcome.code = Some(code),
            Status::Signaled(signal) | Status::Stopped(signal) => outcome.signal = Some(signal),
            Status::Continued => {}
        }
        let code = outcome.knot_code();
        if outcome.restarts {
            self.state = State::Waiting((self.started + self.rules.restart_timeout).max(now));
            return vec![Action::Record(outcome)];
        }
        vec![Action::Record(outcome), Action::Leave(code)]
    }

    /// Returns the actions that are due if the current deadline has passed.
    pub fn deadline_passed(&mut self, now: Instant) -> Vec<Action> {
        match self.state {
            State::Stopping(at) if now >= at => {
                let uptime = now.saturating_duration_since(self.started);
                let after = self.rules.kill_timeout;
                vec![Action::Overdue { after, uptime }, Action::Leave(3)]
            }
            State::Sick(Some(at)) if now >= at => {
                self.state = State::Sick(None);
                match self.deferred_exit {
                    Some(_) => vec![Action::SignalRemaining(libc::SIGKILL)],
                    None => vec![Action::Signal(libc::SIGKILL)],
                }
            }
            State::Interrupted(at) if now >= at => self.others_ended(now),
            State::Waiting(at) if now >= at => vec![Action::Start],
            _ => Vec::new(),
        }
    }

    /// Returns `true` if an exit that lithos did not request counts as a success. Death by SIGTERM does,
    /// because it implies a deliberate action by an operator.
    fn is_normal(&self, status: Status) -> bool {
        match status {
            Status::Signaled(signal) => signal == libc::SIGTERM,
            Status::Exited(0) if self.rules.normal.is_empty() => !self.daemon,
            Status::Exited(code) => self.rules.normal.contains(&code),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> Supervision {
        Supervision {
            stop_signal: libc::SIGTERM,
            kill_timeout: Duration::from_secs(2),
            restart_timeout: Duration::from_secs(1),
            ..Supervision::default()
        }
    }

    fn code(actions: &[Action]) -> Option<u8> {
        actions.iter().find_map(|action| match action {
            Action::Leave(code) => Some(*code),
            _ => None,
        })
    }

    #[test]
    fn ends_become_exit_codes() {
        let now = Instant::now();
        let end = |daemon: bool, normal: &[u8], status| {
            let rules = Supervision {
                normal: normal.iter().copied().collect(),
                ..rules()
            };
            code(&MainProcess::new(rules, daemon, now).ended(status, false, now)).unwrap()
        };
        assert_eq!(end(true, &[], Status::Exited(0)), 2, "a daemon should not end");
        assert_eq!(end(true, &[0], Status::Exited(0)), 0);
        assert_eq!(end(false, &[], Status::Exited(0)), 0);
        assert_eq!(
            end(false, &[1], Status::Exited(0)),
            2,
            "a set replaces the implicit 0"
        );
        assert_eq!(end(true, &[200], Status::Exited(200)), 0);
        assert_eq!(end(true, &[200], Status::Exited(5)), 2);
        assert_eq!(end(true, &[], Status::Signaled(libc::SIGTERM)), 0);
        assert_eq!(end(true, &[], Status::Signaled(libc::SIGKILL)), 2);
    }

    #[test]
    fn stop_is_forwarded_once_and_then_enforced() {
        let now = Instant::now();
        let mut main = MainProcess::new(rules(), true, now);
        assert_eq!(main.deadline(), None);
        assert_eq!(main.stop(now), [Action::Signal(libc::SIGTERM)]);
        let at = main.deadline().unwrap();
        assert_eq!(main.stop(now + Duration::from_secs(1)), []);
        assert_eq!(main.deadline(), Some(at), "later requests give no more time");
        assert_eq!(main.deadline_passed(now), []);
        assert_eq!(code(&main.deadline_passed(at)), Some(3));
        let mut main = MainProcess::new(rules(), true, now);
        main.stop(now);
        let actions = main.ended(Status::Exited(9), false, now);
        assert_eq!(code(&actions), Some(0), "whatever the code");
        assert!(matches!(&actions[0], Action::Record(o) if o.stop && o.normal));
    }

    #[test]
    fn who_asks_for_more_time_to_end_has_it_but_not_for_ever() {
        let now = Instant::now();
        let mut main = MainProcess::new(rules(), true, now);
        let seconds = Duration::from_secs;
        assert_eq!(main.extend(seconds(9), now), None, "it has all the time");
        main.stop(now);
        assert_eq!(main.extend(seconds(1), now), Some(now + seconds(2)), "never less");
        assert_eq!(main.extend(seconds(9), now), Some(now + seconds(9)));
        assert_eq!(main.deadline_passed(now + seconds(8)), []);
        let late = now + seconds(86_399);
        assert_eq!(main.extend(seconds(100), late), Some(now + seconds(86_400)));
    }

    #[test]
    fn restart_in_place_waits_for_the_throttle_and_not_longer() {
        let now = Instant::now();
        let rules = Supervision {
            in_place: true,
            ..rules()
        };
        let mut main = MainProcess::new(rules.clone(), true, now);
        let actions = main.ended(Status::Exited(5), false, now);
        assert!(matches!(&actions[..], [Action::Record(o)] if o.restarts));
        assert_eq!(main.deadline(), Some(now + Duration::from_secs(1)));
        let later = now + Duration::from_secs(1);
        assert_eq!(main.deadline_passed(later), [Action::Start]);
        main.started(later);
        let long = later + Duration::from_secs(3);
        main.ended(Status::Exited(5), false, long);
        assert_eq!(main.deadline_passed(long), [Action::Start], "at once");
        assert_eq!(main.stop(long), [Action::Leave(0)]);
        let mut command = MainProcess::new(rules, false, now);
        assert_eq!(code(&command.ended(Status::Exited(5), false, now)), Some(2));
    }

    #[test]
    fn what_is_not_healthy_is_asked_then_killed_and_has_failed() {
        let now = Instant::now();
        let mut main = MainProcess::new(rules(), true, now);
        assert_eq!(main.unhealthy(now), [Action::Signal(libc::SIGTERM)]);
        assert_eq!(main.unhealthy(now), [], "once");
        let failed = |actions: &[Action]| matches!(&actions[0], Action::Record(o) if o.unhealthy && !o.normal && !o.stop);
        let mut asked = main.clone();
        let end = asked.ended(Status::Signaled(libc::SIGTERM), false, now);
        assert!(failed(&end) && code(&end) == Some(2), "SIGTERM was ours");
        let at = main.deadline().unwrap();
        assert_eq!(main.deadline_passed(at), [Action::Signal(libc::SIGKILL)]);
        assert_eq!((main.deadline(), main.deadline_passed(at)), (None, vec![]));
        let end = main.ended(Status::Signaled(libc::SIGKILL), false, at);
        assert!(failed(&end) && code(&end) == Some(2));
    }

    #[test]
    fn what_is_not_healthy_restarts_in_place_or_stops_when_asked() {
        let now = Instant::now();
        let rules = Supervision {
            in_place: true,
            ..rules()
        };
        let mut main = MainProcess::new(rules, true, now);
        main.unhealthy(now);
        let mut stopped = main.clone();
        let end = main.ended(Status::Exited(0), false, now);
        assert!(matches!(&end[..], [Action::Record(o)] if o.unhealthy && o.restarts && !o.normal));
        assert_eq!(main.unhealthy(now), [], "there is no process");
        let at = stopped.deadline();
        assert_eq!(stopped.stop(now + Duration::from_secs(1)), [], "it was asked");
        assert_eq!(stopped.deadline(), at);
        assert_eq!(code(&stopped.ended(Status::Exited(1), false, now)), Some(0));
    }

    #[test]
    fn interrupt_only_prevents_the_restart() {
        let now = Instant::now();
        let rules = Supervision {
            in_place: true,
            ..rules()
        };
        let mut main = MainProcess::new(rules, true, now);
        assert_eq!(main.last_run(), []);
        assert_eq!(code(&main.ended(Status::Exited(1), false, now)), Some(2));
    }

    #[test]
    fn remaining_processes_get_the_stop_signal_and_the_rest_of_the_timeout() {
        let now = Instant::now();
        let terminated = Status::Signaled(libc::SIGTERM);
        let signals = [libc::SIGTERM, libc::SIGCONT].map(Action::SignalRemaining);
        let (later, deadline) = (now + Duration::from_secs(1), now + Duration::from_secs(2));

        let mut main = MainProcess::new(rules(), true, now);
        assert_eq!(main.others_ended(now), []);
        let unrequested = main.clone().ended_before_others(terminated, false, now);
        assert_eq!(code(&unrequested), Some(0), "only a stop waits");
        main.stop(now);
        assert_eq!(main.ended_before_others(terminated, false, later), signals);
        assert_eq!((main.is_running(), main.deadline()), (false, Some(deadline)));
        assert_eq!(code(&main.clone().deadline_passed(deadline)), Some(3));
        assert_eq!(code(&main.others_ended(later)), Some(0));

        let mut main = MainProcess::new(rules(), true, now);
        main.unhealthy(now);
        assert_eq!(main.ended_before_others(terminated, false, later), signals);
        assert_eq!(
            main.deadline_passed(deadline),
            [Action::SignalRemaining(libc::SIGKILL)]
        );
        assert!(matches!(&main.others_ended(deadline)[0], Action::Record(outcome) if outcome.unhealthy));
    }

    #[test]
    fn remaining_processes_may_clean_up_after_ctrl_c() {
        let now = Instant::now();
        let mut main = MainProcess::new(rules(), false, now);
        main.last_run();
        assert_eq!(
            main.ended_before_others(Status::Signaled(libc::SIGINT), false, now),
            []
        );
        let actions = main.deadline_passed(now + Duration::from_secs(2));
        assert!(matches!(&actions[0], Action::Record(outcome) if outcome.signal == Some(libc::SIGINT)));
        assert_eq!(code(&actions), Some(2));
    }
}
