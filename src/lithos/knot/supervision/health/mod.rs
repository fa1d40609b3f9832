//! Health checks of a service: the readiness check, followed by the liveness check.

mod check_reports;
pub mod liveness;
mod page_check;
pub(super) mod probe;
mod readiness;
mod response_check;
pub mod sd_notify;

use std::borrow::Cow;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use common::probe::Probe;
use lifecycle::health::Health;
use sys::poll::FdPollCondition;
use sys::process::ChildWaitStatus;

use crate::knot::message::FailingCheck;
use crate::knot::planning::spec::{ContainerProcessSpec, ProcessSupervisionSpec};
use crate::knot::supervision::health::check_reports::CheckReporter;
use crate::knot::supervision::health::liveness::{LivenessChecker, LivenessProblem};
use crate::knot::supervision::health::readiness::ReadinessChecker;
use crate::knot::supervision::health::response_check::ResponseCheck;
use crate::knot::supervision::health::sd_notify::{SdNotifyBatch, SdNotifySocket};

/// An event from a service's health checks. Each event is reported once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthCheckEvent {
    /// The readiness check passed (`true`) or timed out (`false`). It can still pass after a timeout.
    Ready(bool),
    /// The failing check has changed.
    Check(Option<FailingCheck>),
    /// A result of the liveness check.
    Liveness(LivenessProblem),
    /// The stopping process requested this much additional time to exit.
    ExtendStopTimeout(Duration),
}

/// Runs the readiness and liveness checks of one process. Does nothing if neither is configured.
#[derive(Debug)]
pub struct ServiceHealthMonitor {
    config: ProcessSupervisionSpec,
    notify_socket: Option<SdNotifySocket>,
    /// `None` once the service is ready.
    readiness: Option<ReadinessChecker>,
    liveness: Option<LivenessChecker>,
    /// Runs while the service is reported as unhealthy.
    response: Option<ResponseCheck>,
    reporter: CheckReporter,
    /// Whether the process is stopping. Liveness checks are suspended during shutdown.
    is_stopping: bool,
}

impl ServiceHealthMonitor {
    /// Creates the health monitor for a service that is about to start. The container's `name` becomes part
    /// of the address of the socket that receives sd_notify(3) messages.
    ///
    /// Fails if that socket cannot be created.
    pub fn new(config: &ProcessSupervisionSpec, name: &str) -> io::Result<ServiceHealthMonitor> {
        let notifies = config
            .ready
            .as_ref()
            .is_some_and(|ready| ready.awaits_notification);
        let needs_socket = notifies || config.watchdog().is_some();
        let mut config = config.clone();
        config.probes_mut().for_each(Probe::exclude_existing_listeners);
        Ok(ServiceHealthMonitor {
            config,
            notify_socket: if needs_socket {
                Some(SdNotifySocket::listen(name)?)
            } else {
                None
            },
            readiness: None,
            liveness: None,
            response: None,
            reporter: CheckReporter::new(Instant::now()),
            is_stopping: false,
        })
    }

    /// Returns `process` with the environment variables for sd_notify(3) and sd_watchdog_enabled(3) added, if
    /// they are needed.
    pub fn with_notify_environment<'a>(
        &self,
        process: &'a ContainerProcessSpec,
    ) -> Cow<'a, ContainerProcessSpec> {
        let mut process = Cow::Borrowed(process);
        if let Some(notify_socket) = &self.notify_socket {
            let socket = ("NOTIFY_SOCKET".to_string(), notify_socket.address().to_string());
            process.to_mut().set_environment(vec![socket]);
        }
        if let Some(interval) = self.config.watchdog() {
            let process = process.to_mut();
            process.set_environment(vec![("WATCHDOG_USEC".into(), interval.as_micros().to_string())]);
            process.pid_variables.push("WATCHDOG_PID".into());
        }
        process
    }

    /// Starts the checks once the process is running. Returns `true` if there is no readiness check, so that
    /// the process is ready immediately.
    pub fn start(&mut self, now: Instant) -> bool {
        self.readiness = self
            .config
            .ready
            .as_ref()
            .map(|spec| ReadinessChecker::start(spec, now));
        let has_no_readiness_check = self.config.ready.is_none();
        if has_no_readiness_check {
            self.start_liveness_check(now);
        }
        has_no_readiness_check
    }

    /// Returns the socket that receives the service's sd_notify(3) messages, to be polled for readability.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.notify_socket.as_ref().map(SdNotifySocket::fd)
    }

    /// Returns the events that the probes in progress are waiting for. After a readiness timeout, both checks run.
    pub fn poll_conditions(&self) -> impl Iterator<Item = FdPollCondition<'_>> {
        let readiness = self.readiness.as_ref().and_then(ReadinessChecker::poll_condition);
        let liveness = self.liveness.iter().flat_map(|liveness| &liveness.runner);
        let runners = liveness.chain(self.response.iter().map(|response| &response.runner));
        runners
            .filter_map(|runner| runner.poll_condition())
            .chain(readiness)
    }

    /// Handles the exit of a child of the init process, which may be the command of a check.
    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) {
        let readiness = self
            .readiness
            .iter_mut()
            .flat_map(|readiness| &mut readiness.runners);
        let liveness = self.liveness.iter_mut().flat_map(|liveness| &mut liveness.runner);
        readiness
            .chain(liveness)
            .for_each(|runner| runner.on_child_exit(pid, status));
    }

    /// Returns whether the service has been reported as unhealthy, and has not recovered.
    pub fn is_unhealthy(&self) -> bool {
        self.reporter.is_unhealthy()
    }

    /// Returns whether the service has yet to pass its readiness check.
    pub fn is_starting(&self) -> bool {
        self.readiness.is_some()
    }

    /// Returns the reason for the latest failure of a `tcp`, `http` or `command` readiness check.
    pub fn readiness_failure(&self) -> Option<&str> {
        self.readiness.as_ref()?.failure_reason.as_deref()
    }

    /// Returns the time at which `poll` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        let health = self.liveness.as_ref().map(LivenessChecker::deadline);
        let response = self.response.as_ref().map(ResponseCheck::deadline);
        let readiness = self.readiness.as_ref().and_then(ReadinessChecker::deadline);
        [readiness, health, response].into_iter().flatten().min()
    }

    /// Keeps a freeze, which began at some time after `since`, from counting against the service.
    pub fn resume_after_freeze(&mut self, since: Instant, now: Instant) {
        self.readiness
            .iter_mut()
            .for_each(|readiness| readiness.check.resume(since, now));
        self.liveness
            .iter_mut()
            .for_each(|liveness| liveness.resume(since, now));
        self.response = None;
    }

    /// Stops the liveness check, because the process has received its stop signal.
    pub fn mark_stopping(&mut self) {
        self.is_stopping = true;
        (self.liveness, self.response) = (None, None);
        // A readiness command would count as a remaining process and delay the stop.
        self.readiness.take_if(|readiness| readiness.is_probing());
    }

    /// Stops all checks, because the process has exited.
    pub fn cancel(&mut self) {
        self.mark_stopping();
        self.readiness = None;
        self.notify_socket = None;
    }

    /// Reads the service's pending sd_notify(3) messages, runs the health checks that are due, and returns
    /// the resulting events.
    pub fn poll(&mut self, now: Instant) -> Vec<HealthCheckEvent> {
        let notifications = self
            .notify_socket
            .as_ref()
            .map(SdNotifySocket::receive)
            .unwrap_or_default();
        let mut events = Vec::new();
        if let Some(extension) = notifications.timeout_extension {
            self.readiness
                .iter_mut()
                .for_each(|readiness| readiness.check.extend_timeout(now + extension));
            events.extend(
                self.is_stopping
                    .then_some(HealthCheckEvent::ExtendStopTimeout(extension)),
            );
        }
        if let Some(readiness) = &mut self.readiness
            && let Some(health) = readiness.poll(now, notifications.ready)
        {
            let is_ready = health == Health::Healthy;
            self.readiness.take_if(|_| is_ready);
            events.push(HealthCheckEvent::Ready(is_ready));
            // Start the liveness check even after a readiness timeout, because the process may have hung
            // during startup. A check that only reports would add nothing to that timeout.
            if is_ready || !self.config.reports_health {
                self.start_liveness_check(now);
            }
        }
        events.extend(
            self.poll_liveness(notifications, now)
                .map(HealthCheckEvent::Liveness),
        );
        if !self.is_stopping {
            let liveness = self.liveness.as_ref().filter(|_| self.config.reports_health);
            let unhealthy_reason = liveness.and_then(|liveness| liveness.unhealthy_reason.as_deref());
            let response = self.response.take();
            self.response =
                unhealthy_reason.and_then(|_| response.or_else(|| ResponseCheck::start(&self.config, now)));
            self.response.iter_mut().for_each(|response| response.poll(now));
            let is_responding = self
                .response
                .as_ref()
                .is_some_and(|response| response.is_responding);
            let check = unhealthy_reason
                .or(self.readiness_failure())
                .map(|reason| FailingCheck {
                    is_unhealthy: unhealthy_reason.is_some(),
                    is_unresponsive: unhealthy_reason.is_some() && !is_responding,
                    reason: reason.into(),
                });
            // This event comes first, because the report of readiness may close the channel.
            events.splice(..0, self.reporter.update(check, now));
        }
        events
    }

    fn start_liveness_check(&mut self, now: Instant) {
        self.liveness = match &self.config.health {
            Some(health) if !self.is_stopping => Some(LivenessChecker::start(health.clone(), now)),
            _ => None,
        };
    }

    /// An interval of 0 disables the watchdog.
    fn set_watchdog_interval(&mut self, interval: Duration, now: Instant) {
        self.config.health.take_if(|_| interval.is_zero());
        if let Some(health) = &mut self.config.health {
            health.interval = interval;
        }
        if self.liveness.is_some() {
            self.start_liveness_check(now);
        }
    }

    fn poll_liveness(&mut self, notifications: SdNotifyBatch, now: Instant) -> Option<LivenessProblem> {
        if let Some(interval) = notifications.interval
            && self.config.watchdog().is_some()
        {
            self.set_watchdog_interval(interval, now);
        }
        if self.config.watchdog().is_some() && !self.is_stopping {
            if notifications.watchdog_triggered {
                return Some(LivenessProblem::Unhealthy(
                    "the process sent WATCHDOG=trigger to report its own failure; see the container's log"
                        .into(),
                ));
            }
            if let (true, Some(watch)) = (notifications.heartbeat, &mut self.liveness) {
                watch.record_heartbeat(now);
            }
        }
        let problem = self.liveness.as_mut()?.poll(now);
        problem.filter(|problem| {
            !self.config.reports_health || matches!(problem, LivenessProblem::CannotProbe(_))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::knot::planning::checks::{LivenessCheckSpec, LivenessMethod, ReadinessCheckSpec};
    use crate::knot::supervision::health::sd_notify::tests::send_notification;

    fn supervision_spec(awaits_notification: bool, watchdog: bool) -> ProcessSupervisionSpec {
        let timeout = Duration::from_secs(60);
        ProcessSupervisionSpec {
            ready: awaits_notification.then_some(ReadinessCheckSpec {
                awaits_notification,
                timeout,
                ..ReadinessCheckSpec::default()
            }),
            health: watchdog.then_some(LivenessCheckSpec {
                method: LivenessMethod::Watchdog,
                timeout,
                interval: Duration::from_secs(10),
                failures: 1,
            }),
            ..ProcessSupervisionSpec::default()
        }
    }

    fn is_unhealthy(events: &[HealthCheckEvent]) -> bool {
        matches!(
            events,
            [HealthCheckEvent::Liveness(LivenessProblem::Unhealthy(_))]
        )
    }

    #[test]
    fn no_checks_means_no_deadline() {
        let mut monitor = ServiceHealthMonitor::new(&supervision_spec(false, false), "a/b.0").unwrap();
        let now = Instant::now();
        assert!(monitor.start(now));
        assert!(
            monitor.deadline().is_none()
                && monitor.fd().is_none()
                && monitor.poll_conditions().next().is_none()
        );
        assert_eq!(monitor.poll(now), []);
    }

    #[test]
    fn watchdog_starts_after_ready_notification() {
        let mut monitor = ServiceHealthMonitor::new(&supervision_spec(true, true), "a/b.0").unwrap();
        let start = Instant::now();
        let at = |n| start + Duration::from_secs(n);
        assert!(!monitor.start(start));
        assert_eq!(monitor.poll(at(30)), [], "not ready, so not dead");
        let address = monitor.notify_socket.as_ref().unwrap().address().to_string();
        send_notification(&address, "READY=1");
        assert_eq!(monitor.poll(at(30)), [HealthCheckEvent::Ready(true)]);
        assert_eq!(monitor.deadline(), Some(at(40)));
        send_notification(&address, "WATCHDOG=1");
        assert_eq!(monitor.poll(at(40)), [], "what was said in time is heard in time");
        assert!(is_unhealthy(&monitor.poll(at(50))));
        send_notification(&address, "WATCHDOG=trigger");
        assert!(is_unhealthy(&monitor.poll(at(51))));
        monitor.mark_stopping();
        send_notification(&address, "WATCHDOG=trigger");
        assert_eq!((monitor.poll(at(70)), monitor.deadline()), (vec![], None));
        for _ in 0..1000 {
            send_notification(&address, "STATUS=still fine");
            assert_eq!(monitor.poll(at(70)), []);
        }
    }

    #[test]
    fn service_can_extend_timeouts_and_change_watchdog_interval() {
        let mut monitor = ServiceHealthMonitor::new(&supervision_spec(true, true), "a/b.0").unwrap();
        let start = Instant::now();
        let at = |n| start + Duration::from_secs(n);
        monitor.start(start);
        let address = monitor.notify_socket.as_ref().unwrap().address().to_string();
        send_notification(&address, "EXTEND_TIMEOUT_USEC=30000000");
        assert_eq!(monitor.poll(at(50)), []);
        assert_eq!(monitor.poll(at(79)), [], "it had 60 s");
        send_notification(&address, "READY=1\nWATCHDOG_USEC=40000000");
        assert_eq!(monitor.poll(at(79)), [HealthCheckEvent::Ready(true)]);
        assert_eq!(monitor.deadline(), Some(at(119)));
        send_notification(&address, "WATCHDOG_USEC=0");
        assert_eq!((monitor.poll(at(80)), monitor.deadline()), (vec![], None));
        monitor.mark_stopping();
        send_notification(&address, "EXTEND_TIMEOUT_USEC=7000000");
        assert_eq!(
            monitor.poll(at(90)),
            [HealthCheckEvent::ExtendStopTimeout(Duration::from_secs(7))]
        );
    }

    #[test]
    fn liveness_check_starts_after_readiness_timeout() {
        let mut monitor = ServiceHealthMonitor::new(&supervision_spec(true, true), "a/b.0").unwrap();
        let start = Instant::now();
        monitor.start(start);
        let late = start + Duration::from_secs(60);
        assert_eq!(monitor.poll(late), [HealthCheckEvent::Ready(false)]);
        assert!(is_unhealthy(&monitor.poll(late + Duration::from_secs(10))));
    }

    #[test]
    fn sets_notify_and_watchdog_environment() {
        let process = ContainerProcessSpec::default();
        let without_checks = ServiceHealthMonitor::new(&supervision_spec(false, false), "a/b.0").unwrap();
        assert!(matches!(
            without_checks.with_notify_environment(&process),
            Cow::Borrowed(_)
        ));
        let monitor = ServiceHealthMonitor::new(&supervision_spec(false, true), "a/b.0").unwrap();
        let updated = monitor.with_notify_environment(&process);
        let names: Vec<_> = updated
            .environment
            .iter()
            .map(|(name, _)| name.as_str())
            .collect();
        assert_eq!(names, ["NOTIFY_SOCKET", "WATCHDOG_USEC"]);
        assert_eq!(updated.environment[1].1, "10000000");
        assert_eq!(updated.pid_variables, ["WATCHDOG_PID"]);
    }
}
