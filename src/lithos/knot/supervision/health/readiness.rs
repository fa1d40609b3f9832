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

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::page_request::PageState;
use common::daemon::ready_notification;
use sys::listeners::ListenerOwnerCheckResult;
use sys::poll::FdPollCondition;

use crate::knot::planning::spec::{ReadinessCheckSpec, ReadinessCondition};
use crate::knot::supervision::health::listen_address;
use crate::knot::supervision::health::page_check::PageCheck;
use crate::knot::supervision::health::probe::{ProbeOutcome, ServiceProbe, ServiceProbeRunner};

/// Interval between readiness probes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between HTTP or command probes, which cost the service more than the other kinds.
const SERVICE_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between probes after the timeout. The service may never become ready.
const LATE_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A page that fails for this long makes the service unready. Each failure may send an error report, so the page is
/// requested less often than a probe runs.
const PAGE_FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the connection of a TCP readiness probe.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of polling a readiness check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadinessPollResult {
    /// The state has not changed.
    Pending,
    /// The service became ready. Returned only once.
    Ready,
    /// The service did not become ready in time. Returned only once.
    TimedOut,
}

/// Polls a service until it is ready. Inactive if there is no check or the check has finished.
#[derive(Debug, Default)]
pub struct ReadinessChecker {
    pending: Option<PendingReadinessCheck>,
    /// Runs the probe of a pending `http` or `command` check.
    pub(super) runner: Option<ServiceProbeRunner>,
    /// Set once the service has passed its own check.
    pages: Option<PageCheck>,
    /// The reason for the latest failure.
    pub(super) failure_reason: Option<String>,
}

#[derive(Debug)]
struct PendingReadinessCheck {
    /// Its `required_listener` is removed once the service listens there.
    spec: ReadinessCheckSpec,
    /// Inodes of the sockets that were listening on the checked port before the service started. They cannot
    /// belong to the service.
    preexisting_sockets: Vec<u64>,
    started_at: Instant,
    /// `None` once the timeout has been reported.
    timeout_at: Option<Instant>,
    next_probe_at: Instant,
    /// Whether the latest attempt has failed although the service responded.
    has_responded: bool,
}

/// The result of one attempt. A failure has its reason, unless the condition explains itself.
enum Attempt {
    Passed,
    /// The service may still be starting.
    NoResponse(Option<String>),
    Failed(String),
    PageFailed(String),
}

impl PendingReadinessCheck {
    fn active_timeout(&self) -> Option<Instant> {
        let is_suspended = self.spec.start_check.awaits_response && !self.has_responded;
        self.timeout_at.filter(|_| !is_suspended)
    }

    fn check_listener(&self, address: SocketAddr) -> Attempt {
        if is_service_listening(address, self.spec.ids, &self.preexisting_sockets) {
            return Attempt::Passed;
        }
        let reason = listen_address::describe_missing_listener(address);
        // Waiting would not help a service that listens on the wrong address.
        match is_port_open(address) {
            true => Attempt::Failed(reason),
            false => Attempt::NoResponse(Some(reason)),
        }
    }

    /// Returns `None` while a probe is running.
    fn check_condition(&mut self, runner: Option<&mut ServiceProbeRunner>, now: Instant) -> Option<Attempt> {
        if let Some(address) = self.spec.required_listener {
            match self.check_listener(address) {
                Attempt::Passed => self.spec.required_listener = None,
                failure => return Some(failure),
            }
        }
        Some(match &self.spec.condition {
            ReadinessCondition::Running => Attempt::Passed,
            ReadinessCondition::Tcp(address) => self.check_listener(*address),
            ReadinessCondition::File(path) if ready_notification::exists(path) => Attempt::Passed,
            ReadinessCondition::File(_) | ReadinessCondition::Notify => Attempt::NoResponse(None),
            ReadinessCondition::Service(probe) => {
                let runner = runner?;
                let is_overdue = runner.deadline().is_some_and(|deadline| now >= deadline);
                let address = match probe {
                    ServiceProbe::Http { address, .. } => Some(*address),
                    ServiceProbe::Command(..) => self.spec.start_check.address,
                };
                match runner.poll(now, now)? {
                    ProbeOutcome::Passed => Attempt::Passed,
                    ProbeOutcome::Failed(reason)
                        if is_overdue || address.is_some_and(|own| !is_port_open(own)) =>
                    {
                        Attempt::NoResponse(Some(reason))
                    }
                    ProbeOutcome::Failed(reason) | ProbeOutcome::CannotRun(reason) => Attempt::Failed(reason),
                }
            }
        })
    }
}

impl ReadinessChecker {
    /// Starts the check, with the timeout counting from `now`. `preexisting_sockets` were listening on the
    /// port before the service started.
    pub fn start(
        ready: Option<&ReadinessCheckSpec>,
        preexisting_sockets: &[u64],
        now: Instant,
    ) -> ReadinessChecker {
        let Some(spec) = ready else {
            return ReadinessChecker::default();
        };
        let runner = match &spec.condition {
            ReadinessCondition::Service(probe) => Some(
                ServiceProbeRunner::new(probe.clone(), spec.probe_timeout)
                    .ignoring_sockets(preexisting_sockets),
            ),
            _ => None,
        };
        let pending = PendingReadinessCheck {
            spec: spec.clone(),
            preexisting_sockets: preexisting_sockets.to_vec(),
            started_at: now,
            timeout_at: Some(now + spec.timeout),
            next_probe_at: now,
            has_responded: false,
        };
        ReadinessChecker {
            pending: Some(pending),
            runner,
            ..ReadinessChecker::default()
        }
    }

    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns whether the check runs a command or sends requests.
    pub fn is_probing(&self) -> bool {
        self.runner.is_some() || self.pages.is_some()
    }

    pub fn poll_condition(&self) -> Option<FdPollCondition<'_>> {
        match &self.pages {
            Some(pages) => pages.poll_condition(),
            None => self.runner.as_ref()?.poll_condition(),
        }
    }

    /// Returns the time at which `poll` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        let pending = self.pending.as_ref()?;
        let next_probe = match &self.pages {
            // The reporter publishes a slow request only at a later poll.
            Some(pages) => pages
                .deadline()
                .map(|end| end.min(Instant::now() + LATE_PROBE_INTERVAL)),
            None if pending.spec.condition == ReadinessCondition::Notify => return pending.active_timeout(),
            None => self.runner.as_ref().and_then(ServiceProbeRunner::deadline),
        };
        let next_probe = next_probe.unwrap_or(pending.next_probe_at);
        Some(
            pending
                .active_timeout()
                .map_or(next_probe, |at| at.min(next_probe)),
        )
    }

    /// Extends the timeout to at least `at`.
    pub fn extend(&mut self, at: Instant) {
        if let Some(pending) = &mut self.pending {
            pending.timeout_at = pending.timeout_at.map(|timeout_at| timeout_at.max(at));
        }
    }

    pub fn postpone_timeout(&mut self, delay: Duration) {
        if let Some(pending) = &mut self.pending {
            pending.timeout_at = pending.timeout_at.map(|timeout_at| timeout_at + delay);
        }
    }

    /// Returns `None` while no attempt is due, or one is in progress.
    fn attempt(&mut self, now: Instant, has_notified: bool) -> Option<Attempt> {
        let pending = self.pending.as_mut()?;
        let is_due = now >= pending.next_probe_at;
        if self.pages.is_none() {
            let attempt = match pending.spec.condition {
                ReadinessCondition::Notify if has_notified => Attempt::Passed,
                _ if is_due => pending.check_condition(self.runner.as_mut(), now)?,
                _ => return None,
            };
            let check = &pending.spec.start_check;
            let (Attempt::Passed, Some(address)) = (&attempt, check.address) else {
                return Some(attempt);
            };
            (self.runner, self.pages) = (None, Some(PageCheck::new(address, check)));
            (pending.next_probe_at, pending.has_responded, self.failure_reason) = (now, false, None);
        } else if !is_due {
            return None;
        }
        let pages = self.pages.as_mut()?;
        let Some((state, reason)) = pages.poll(now) else {
            self.failure_reason = self.failure_reason.take().or_else(|| pages.pending_request());
            return None;
        };
        Some(match state {
            PageState::Working => Attempt::Passed,
            PageState::Starting => Attempt::NoResponse(Some(reason)),
            PageState::Failing => Attempt::PageFailed(reason),
        })
    }

    /// Runs a probe if one is due. `has_notified` is `true` if the service has sent `READY=1`.
    pub fn poll(&mut self, now: Instant, has_notified: bool) -> ReadinessPollResult {
        let (attempt, is_probing) = (self.attempt(now, has_notified), self.is_probing());
        let Some(pending) = &mut self.pending else {
            return ReadinessPollResult::Pending;
        };
        if let Some(attempt) = attempt {
            let is_late = pending.timeout_at.is_none() || now >= pending.started_at + pending.spec.timeout;
            let interval = match attempt {
                _ if is_late => LATE_PROBE_INTERVAL,
                Attempt::PageFailed(_) => PAGE_RETRY_INTERVAL,
                _ if is_probing => SERVICE_PROBE_INTERVAL,
                _ => POLL_INTERVAL,
            };
            pending.next_probe_at = now + interval;
            let attempt = match attempt {
                Attempt::Failed(reason) if pending.spec.start_check.awaits_success => {
                    Attempt::NoResponse(Some(reason))
                }
                attempt => attempt,
            };
            pending.has_responded = !matches!(attempt, Attempt::NoResponse(_));
            self.failure_reason = match attempt {
                Attempt::Passed => {
                    *self = ReadinessChecker::default();
                    return ReadinessPollResult::Ready;
                }
                Attempt::NoResponse(reason) => {
                    if pending.spec.start_check.awaits_response {
                        pending.timeout_at = pending.timeout_at.map(|at| at.max(now + pending.spec.timeout));
                    }
                    reason
                }
                Attempt::Failed(reason) => Some(reason),
                Attempt::PageFailed(reason) => {
                    pending.timeout_at = pending.timeout_at.map(|at| at.min(now + PAGE_FAILURE_TIMEOUT));
                    Some(reason)
                }
            };
        }
        if pending.active_timeout().is_some_and(|at| now >= at) {
            pending.timeout_at = None;
            return ReadinessPollResult::TimedOut;
        }
        ReadinessPollResult::Pending
    }
}

fn is_port_open(address: SocketAddr) -> bool {
    !ready_notification::listening_addresses(address.port()).is_empty()
}

/// Returns `true` if a process in the container, rather than another program on the host, listens on
/// `address`.
///
/// If the socket's owner cannot be determined, the socket must accept connections and must not be one of
/// `preexisting_sockets`.
fn is_service_listening(address: SocketAddr, ids: (u32, u32), preexisting_sockets: &[u64]) -> bool {
    let address = listen_address::find(address, |other| {
        listen_address::socket_owner(other, ids) == Some(ListenerOwnerCheckResult::Candidate)
    });
    if ready_notification::listener_owner(&address) == ListenerOwnerCheckResult::NoListener {
        return false;
    }
    match listen_address::socket_owner(address, ids).unwrap_or(ListenerOwnerCheckResult::Unknown) {
        ListenerOwnerCheckResult::Candidate => true,
        ListenerOwnerCheckResult::NoListener | ListenerOwnerCheckResult::Other => false,
        ListenerOwnerCheckResult::Unknown => {
            let sockets = ready_notification::listening_sockets(&address);
            sockets.iter().any(|socket| !preexisting_sockets.contains(socket))
                && ready_notification::accepts_connection(&[address], CONNECT_TIMEOUT)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use common::daemon::page_request::PageUrl;
    use nix::unistd::{getegid, geteuid};

    use super::*;
    use crate::knot::planning::spec::StartCheckSpec;

    fn tcp_check(address: SocketAddr) -> ReadinessCheckSpec {
        let ids = (geteuid().as_raw(), getegid().as_raw());
        ReadinessCheckSpec::new(ReadinessCondition::Tcp(address), ids, Duration::from_secs(5))
    }

    /// Returns the first result for a page that has the given status at each simulated second.
    fn first_result(status_at: impl Fn(u64) -> u16) -> Option<(u64, ReadinessPollResult)> {
        first_result_with(false, status_at)
    }

    fn first_result_with(
        accepts_any_status: bool,
        status_at: impl Fn(u64) -> u16,
    ) -> Option<(u64, ReadinessPollResult)> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut ready = tcp_check(listener.local_addr().unwrap());
        (ready.condition, ready.timeout) = (ReadinessCondition::Running, Duration::from_secs(60));
        ready.start_check = StartCheckSpec {
            awaits_response: true,
            address: listener.local_addr().ok(),
            pages: vec![PageUrl::parse("shop.test").unwrap()],
            accepts_any_status,
            ..StartCheckSpec::default()
        };
        let start = Instant::now();
        let mut checker = ReadinessChecker::start(Some(&ready), &[], start);
        (0..100).find_map(|second| {
            let now = start + Duration::from_secs(second);
            let mut result = checker.poll(now, false);
            if checker.poll_condition().is_some() && result == ReadinessPollResult::Pending {
                let (mut stream, _) = listener.accept().unwrap();
                checker.poll(now, false);
                assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
                write!(stream, "HTTP/1.1 {} Text\r\n\r\n", status_at(second)).unwrap();
            }
            while checker.poll_condition().is_some() && result == ReadinessPollResult::Pending {
                result = checker.poll(now, false);
            }
            (result != ReadinessPollResult::Pending).then_some((second, result))
        })
    }

    #[test]
    fn a_page_decides_between_ready_starting_and_unready() {
        use ReadinessPollResult::{Ready, TimedOut};
        for status in [200, 302, 401, 404] {
            assert_eq!(first_result(|_| status), Some((0, Ready)), "{status}");
        }
        for status in [400, 500] {
            assert_eq!(first_result(|_| status), Some((10, TimedOut)), "{status}");
        }
        let booting = |second| if second < 81 { 502 } else { 200 };
        assert_eq!(first_result(booting), Some((82, Ready)));
        for status in [400, 500, 503] {
            assert_eq!(first_result_with(true, |_| status), Some((0, Ready)), "{status}");
        }
        assert_eq!(first_result_with(true, booting), Some((82, Ready)));
    }

    #[test]
    fn the_timeout_of_an_awaited_service_counts_only_while_it_responds() {
        use ReadinessPollResult::{Pending, TimedOut};
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        // Nothing can listen on port 0. The other port is open, but not on the checked address.
        for (port, awaits_success, expected) in [
            (0, false, Pending),
            (port, false, TimedOut),
            (port, true, Pending),
        ] {
            let mut ready = tcp_check(([192, 0, 2, 1], port).into());
            ready.start_check.awaits_response = true;
            ready.start_check.awaits_success = awaits_success;
            let start = Instant::now();
            let mut checker = ReadinessChecker::start(Some(&ready), &[], start);
            let results = [0, 900].map(|secs| checker.poll(start + Duration::from_secs(secs), false));
            assert_eq!(results, [Pending, expected]);
        }
    }

    #[test]
    fn port_is_ready_once_it_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ready = tcp_check(listener.local_addr().unwrap());
        let now = Instant::now();
        let begin = || ReadinessChecker::start(Some(&ready), &[], now);
        let mut checker = begin();
        assert_eq!(checker.poll(now, false), ReadinessPollResult::Ready);
        assert_eq!(
            checker.poll(now, false),
            ReadinessPollResult::Pending,
            "said once"
        );
        drop(listener);
        let mut checker = begin();
        assert_eq!(checker.poll(now, true), ReadinessPollResult::Pending);
        assert_eq!(
            checker.poll(now + Duration::from_secs(6), false),
            ReadinessPollResult::TimedOut
        );
    }
}
