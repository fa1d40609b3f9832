//! Runs the readiness check of a service. Polling continues until the service is ready, even after the timeout.
//!
//! A rolling update continues when the new instance is ready. In four cases, the instance must also stay up for
//! `restart-timeout`, and for at least one second:
//!
//! - The container file has no `ready` check.
//! - The `file` is not in a `!Statedir`, `!Tmpfs` or `!Scratch` volume.
//! - The `http` port is in `tcp-ports` on the host's network, where another instance may respond.
//! - The instance has crashed before.
//!
//! A `tcp` check passes only if the service itself listens on the port. On the host's network, an `http` check
//! fails if a program outside the container owns the port.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use common::probe::{FailureKind, Probe, ProbeResult, ProbeRunner, ServicePort};
use lifecycle::health::{CheckRules, Health, HealthCheck};
use sys::poll::FdPollCondition;

use super::page_check::PageCheck;
use super::probe::{self, ServiceProbeRunner};
use crate::knot::planning::checks::ReadinessCheckSpec;

/// Interval between readiness probes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between HTTP or command probes, which cost the service more than the other kinds.
const SERVICE_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between probes after the timeout. The service may never become ready.
const LATE_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Polls a service until it is ready.
#[derive(Debug)]
pub struct ReadinessChecker {
    pub(super) check: HealthCheck,
    awaits_notification: bool,
    /// The probes that have not passed yet.
    pub(super) runners: VecDeque<ServiceProbeRunner>,
    start_port: Option<ServicePort>,
    pages: Option<PageCheck>,
    /// Whether the service has passed its own check, so that only the pages remain.
    has_passed_probes: bool,
    /// The reason for the latest failure.
    pub(super) failure_reason: Option<String>,
}

fn is_request_or_command<C>(probe: &Probe<C>) -> bool {
    matches!(probe, Probe::Http(..) | Probe::Command(_))
}

impl ReadinessChecker {
    /// Starts the check, with the timeout counting from `now`.
    pub fn start(spec: &ReadinessCheckSpec, now: Instant) -> ReadinessChecker {
        let is_costly = spec.probes.iter().any(is_request_or_command);
        let rules = CheckRules {
            start_period: spec.timeout,
            start_interval: if is_costly {
                SERVICE_PROBE_INTERVAL
            } else {
                POLL_INTERVAL
            },
            start_timeout: Some(spec.timeout),
            awaits_response: spec.start_check.await_response,
            awaits_success: spec.start_check.await_success,
            ..CheckRules::readiness(LATE_PROBE_INTERVAL)
        };
        let runners = spec
            .probes
            .iter()
            .map(|probe| ProbeRunner::new(probe.clone(), spec.probe_timeout));
        ReadinessChecker {
            check: HealthCheck::start(rules, now),
            awaits_notification: spec.awaits_notification,
            runners: runners.collect(),
            start_port: spec.start_port.clone(),
            pages: spec
                .start_port
                .as_ref()
                .map(|port| PageCheck::new(port.address, &spec.start_check)),
            has_passed_probes: false,
            failure_reason: None,
        }
    }

    /// Returns whether the check runs a command or sends requests.
    pub fn is_probing(&self) -> bool {
        self.has_passed_probes
            || self
                .runners
                .iter()
                .any(|runner| is_request_or_command(&runner.probe))
    }

    pub fn poll_condition(&self) -> Option<FdPollCondition<'_>> {
        match self.runners.front() {
            Some(runner) => runner.poll_condition(),
            None => self.pages.as_ref()?.poll_condition(),
        }
    }

    /// Returns the time at which `poll` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        if self.awaits_notification {
            return self.check.timeout_at();
        }
        // The reporter publishes a slow page only at a later poll.
        let page = self.pages.as_ref().and_then(PageCheck::deadline);
        let page = page.map(|end| end.min(Instant::now() + LATE_PROBE_INTERVAL));
        let running = self.runners.front().and_then(ProbeRunner::deadline).or(page);
        self.check
            .timeout_at()
            .into_iter()
            .chain([running.unwrap_or(self.check.due_at())])
            .min()
    }

    /// Runs a probe if one is due. `has_notified` is `true` if the service has sent `READY=1`. Returns the service's health
    /// when it has become ready or has missed its timeout.
    pub fn poll(&mut self, now: Instant, has_notified: bool) -> Option<Health> {
        self.awaits_notification &= !has_notified;
        if !self.awaits_notification
            && now >= self.check.due_at()
            && let Some(result) = self.attempt(now)
        {
            let verdict = self.check.record(&result, now);
            self.failure_reason = result
                .err()
                .map(|failure| failure.reason)
                .filter(|reason| !reason.is_empty());
            if verdict.is_some() {
                return verdict;
            }
        }
        self.check.poll_timeout(now).then_some(Health::Unhealthy)
    }

    /// Returns `None` while a probe or a request is in progress.
    fn attempt(&mut self, now: Instant) -> Option<ProbeResult> {
        while let Some(runner) = self.runners.front_mut() {
            if let Err(mut failure) = probe::poll(runner, now)? {
                // A command also fails while its service is still starting.
                let is_command =
                    matches!(runner.probe, Probe::Command(_)) && failure.kind == FailureKind::Rejected;
                if is_command && self.start_port.as_ref().is_some_and(|port| !port.is_open()) {
                    failure.kind = FailureKind::NoResponse;
                }
                return Some(Err(failure));
            }
            self.runners.pop_front();
        }
        let Some(pages) = &mut self.pages else {
            return Some(Ok(()));
        };
        if !self.has_passed_probes {
            self.has_passed_probes = true;
            self.failure_reason = None;
            self.check.begin_stage(SERVICE_PROBE_INTERVAL, now);
        }
        let result = pages.poll(now);
        self.failure_reason = self.failure_reason.take().or_else(|| pages.pending_request());
        result
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    /// Returns the first result for a page that has the given status at each simulated second.
    fn first_result(status_at: impl Fn(u64) -> u16) -> Option<(u64, Health)> {
        first_result_with(false, status_at)
    }

    fn first_result_with(accepts_any_status: bool, status_at: impl Fn(u64) -> u16) -> Option<(u64, Health)> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut ready = ReadinessCheckSpec {
            timeout: Duration::from_secs(60),
            start_port: listener.local_addr().ok().map(ServicePort::at),
            ..ReadinessCheckSpec::default()
        };
        ready.start_check.await_response = true;
        ready.start_check.urls = vec!["shop.test".into()];
        ready.start_check.any_status = accepts_any_status;
        let start = Instant::now();
        let mut checker = ReadinessChecker::start(&ready, start);
        (0..100).find_map(|second| {
            let now = start + Duration::from_secs(second);
            let mut result = checker.poll(now, false);
            if checker.poll_condition().is_some() && result.is_none() {
                let (mut stream, _) = listener.accept().unwrap();
                checker.poll(now, false);
                assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
                write!(stream, "HTTP/1.1 {} Text\r\n\r\n", status_at(second)).unwrap();
            }
            while checker.poll_condition().is_some() && result.is_none() {
                result = checker.poll(now, false);
            }
            Some((second, result?))
        })
    }

    #[test]
    fn a_page_decides_between_ready_starting_and_unready() {
        use Health::{Healthy, Unhealthy};
        for status in [200, 302, 401, 404] {
            assert_eq!(first_result(|_| status), Some((0, Healthy)), "{status}");
        }
        for status in [400, 500] {
            assert_eq!(first_result(|_| status), Some((10, Unhealthy)), "{status}");
        }
        let booting = |second| if second < 81 { 502 } else { 200 };
        assert_eq!(first_result(booting), Some((82, Healthy)));
        for status in [400, 500, 503] {
            assert_eq!(
                first_result_with(true, |_| status),
                Some((0, Healthy)),
                "{status}"
            );
        }
        assert_eq!(first_result_with(true, booting), Some((82, Healthy)));
    }
}
