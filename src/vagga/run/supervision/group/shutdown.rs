//! The shutdown of a service group, and its exit code.

use std::time::Duration;

use lifecycle::Event;
use lifecycle::StopReason::Stop;

use super::services::note;
use super::{
    DEFAULT_GRACE_PERIOD, LauncherSupervisionMode, ServiceGroupAction, ServiceGroupStateMachine, signal_name,
};

/// Time added to the grace period before a whole container is killed. During this time, the container's init
/// process can kill the command and then give the remaining processes their own grace period.
pub(super) const KILL_MARGIN: Duration = Duration::from_secs(1);
/// Wrappers such as npm forward the SIGINT that vagga also gets from the terminal. A signal within this time
/// therefore does not count as a second Ctrl-C.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(300);

impl ServiceGroupStateMachine {
    /// Returns whether the service group has begun to shut down.
    pub fn is_stopping(&self) -> bool {
        self.exit_code.is_some()
    }

    /// Returns the service group's exit code, or `None` until all services have exited.
    pub fn exit_code(&self) -> Option<u8> {
        let all_exited = self.members.iter().all(|m| m.life.has_exited());
        let failure = self.members.iter().find_map(|m| m.failure_code);
        (all_exited && (!self.is_detached || self.is_stopping()))
            .then(|| self.exit_code.or(failure).unwrap_or(0))
    }

    pub(super) fn grace(&self) -> Duration {
        match self.policy {
            LauncherSupervisionMode::Supervise { grace, .. } => self.requested_stop_timeout.unwrap_or(grace),
            LauncherSupervisionMode::Single => DEFAULT_GRACE_PERIOD,
        }
    }

    /// Stops all services. The first call determines the group's exit code.
    ///
    /// Many programs treat a terminal's signal, such as SIGINT, as a key press and not as a request to exit. A
    /// service that has received one therefore gets SIGTERM too, but only after a grace period.
    fn begin_shutdown(&mut self, exit_code: u8, has_terminal_signal: impl Fn(usize) -> bool) {
        if self.exit_code.is_none() {
            self.exit_code = Some(exit_code);
            self.stopping_since = self.now;
        }
        for child in 0..self.members.len() {
            let mut signal_at = self.now;
            if has_terminal_signal(child) {
                signal_at += self.grace();
            }
            self.apply(child, Event::Stop(Stop, signal_at));
        }
    }

    /// Stops the group because of the service `child`.
    pub(super) fn shut_down(&mut self, child: usize, reason: &str, code: u8) -> ServiceGroupAction {
        self.begin_shutdown(code, |_| false);
        let name = self.name(child);
        let pid = self.members.get(child).map_or(0, |m| m.pid);
        ServiceGroupAction::PrintStdout(format!(
            "---------- Process {name}:{pid} {reason}. Shutting down -----------"
        ))
    }

    /// Forwards SIGINT, SIGQUIT or SIGTERM, and stops a group. A single command decides itself whether it exits.
    pub(super) fn forward_stop_signal(&mut self, signal: i32) -> Vec<ServiceGroupAction> {
        if self.policy == LauncherSupervisionMode::Single {
            return self.signal_all(signal);
        }
        let name = signal_name(signal);
        let line = format!("vagga: received {name}, waiting for processes to stop");
        self.begin_shutdown(128 + signal as u8, |_| signal != libc::SIGTERM);
        // The first SIGTERM of a service is its stop signal, which must not be sent twice.
        let receivers =
            self.indices(|m| m.is_running() && (signal != libc::SIGTERM || !m.life.awaits_stop_signal()));
        let mut actions = vec![ServiceGroupAction::PrintStderr(line)];
        actions.extend(receivers.map(|child| ServiceGroupAction::Signal(child, signal)));
        actions
    }

    /// Starts the shutdown because vagga has to exit. If the cause is SIGHUP, the service that owns the
    /// terminal receives SIGHUP, as it would from the kernel. SIGTERM would not be enough, because
    /// interactive shells ignore it.
    pub(super) fn on_terminate(&mut self, signal: i32) -> Vec<ServiceGroupAction> {
        let hangup_target = self.terminal_owner.filter(|_| signal == libc::SIGHUP);
        self.begin_shutdown(128 + signal as u8, |child| hangup_target == Some(child));
        Vec::from_iter(hangup_target.map(|child| ServiceGroupAction::Signal(child, signal)))
    }

    /// Starts the shutdown of a `keep-running` group. As in Compose, a second Ctrl-C kills the services.
    pub(super) fn stop_in_order(&mut self, signal: i32) -> Vec<ServiceGroupAction> {
        if self.is_stopping() {
            if signal != libc::SIGINT || self.now < self.stopping_since + DUPLICATE_SIGNAL_WINDOW {
                return Vec::new();
            }
            return self.running_indices().flat_map(kill_container).collect();
        }
        self.begin_shutdown(128 + signal as u8, |_| false);
        let name = signal_name(signal);
        let mut line = format!("vagga: received {name}, stopping the services");
        if signal == libc::SIGINT {
            line += " (press Ctrl-C again to kill them)";
        }
        vec![ServiceGroupAction::PrintStderr(line)]
    }

    /// Kills the services whose grace period has just ended.
    pub(super) fn kill_overdue(&self, services: &[usize]) -> Vec<ServiceGroupAction> {
        let mut actions = Vec::new();
        if self.keeps_running() {
            for &child in services {
                let text = "did not stop in time (see stop-timeout), killing it";
                actions.push(note(child, text.into()));
                actions.extend(kill_container(child));
            }
            return actions;
        }
        if !services.is_empty() && self.is_stopping() && self.policy != LauncherSupervisionMode::Single {
            let names = Vec::from_iter(services.iter().map(|child| self.name(*child))).join(", ");
            actions.push(ServiceGroupAction::PrintStdout(format!(
                "---------- Processes {names} did not stop in time (see kill-unresponsive-after). Killing them -----------"
            )));
        }
        for &child in services {
            actions.push(ServiceGroupAction::Signal(child, libc::SIGKILL));
        }
        actions
    }
}

/// The first SIGKILL targets only the command, and the second the whole container.
pub(super) fn kill_container(child: usize) -> Vec<ServiceGroupAction> {
    vec![ServiceGroupAction::Signal(child, libc::SIGKILL); 2]
}
