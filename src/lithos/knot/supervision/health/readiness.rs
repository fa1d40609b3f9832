//! Runs the readiness check of a service. Polling continues until the service is ready, even after the timeout.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::ready_notification;
use sys::listeners::ListenerOwnerCheckResult;

use crate::knot::planning::spec::{ReadinessCheckSpec, ReadinessCondition};
use crate::knot::supervision::health::listen_address;
use crate::knot::supervision::health::probe::{ProbeOutcome, ServiceProbeRunner};

/// Interval between readiness probes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between HTTP or command probes, which cost the service more than the other kinds.
const SERVICE_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between probes after the timeout. The service may never become ready.
const LATE_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Time allowed for one HTTP or command probe. The first request to an application is often slow.
const SERVICE_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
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
    /// The reason for the latest failure.
    pub(super) failure_reason: Option<String>,
}

#[derive(Debug)]
struct PendingReadinessCheck {
    condition: ReadinessCondition,
    /// The address on which the service has yet to listen before `condition` is checked.
    required_listener: Option<SocketAddr>,
    ids: (u32, u32),
    /// Inodes of the sockets that were listening on the checked port before the service started. They cannot
    /// belong to the service.
    preexisting_sockets: Vec<u64>,
    /// `None` once the timeout has been reported.
    timeout_at: Option<Instant>,
    next_probe_at: Instant,
}

impl ReadinessChecker {
    /// Starts the check, with the timeout counting from `now`. `preexisting_sockets` were listening on the
    /// port before the service started.
    pub fn start(
        ready: Option<&ReadinessCheckSpec>,
        preexisting_sockets: &[u64],
        now: Instant,
    ) -> ReadinessChecker {
        let pending = ready.map(|ready| PendingReadinessCheck {
            condition: ready.condition.clone(),
            required_listener: ready.required_listener,
            ids: ready.ids,
            preexisting_sockets: preexisting_sockets.to_vec(),
            timeout_at: Some(now + ready.timeout),
            next_probe_at: now,
        });
        let runner = match ready.map(|ready| &ready.condition) {
            Some(ReadinessCondition::Service(probe)) => Some(
                ServiceProbeRunner::new(probe.clone(), SERVICE_PROBE_TIMEOUT)
                    .ignoring_sockets(preexisting_sockets),
            ),
            _ => None,
        };
        ReadinessChecker {
            pending,
            runner,
            failure_reason: None,
        }
    }

    /// Returns the time at which `poll` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        let pending = self.pending.as_ref()?;
        let probe_end = self.runner.as_ref().and_then(ServiceProbeRunner::deadline);
        let next_probe = (pending.condition != ReadinessCondition::Notify)
            .then(|| probe_end.unwrap_or(pending.next_probe_at));
        next_probe.into_iter().chain(pending.timeout_at).min()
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

    /// Runs a probe if one is due. `has_notified` is `true` if the service has sent `READY=1`.
    pub fn poll(&mut self, now: Instant, has_notified: bool) -> ReadinessPollResult {
        let Some(pending) = &mut self.pending else {
            return ReadinessPollResult::Pending;
        };
        let interval = match (pending.timeout_at, &self.runner) {
            (None, _) => LATE_PROBE_INTERVAL,
            (Some(_), Some(_)) => SERVICE_PROBE_INTERVAL,
            (Some(_), None) => POLL_INTERVAL,
        };
        if let Some(address) = pending.required_listener.filter(|_| now >= pending.next_probe_at) {
            if is_service_listening(address, pending.ids, &pending.preexisting_sockets) {
                (pending.required_listener, self.failure_reason) = (None, None);
            } else {
                self.failure_reason = Some(listen_address::describe_missing_listener(address));
                pending.next_probe_at = now + interval;
            }
        }
        let is_ready = match &pending.condition {
            ReadinessCondition::Notify => has_notified,
            _ if now < pending.next_probe_at => false,
            ReadinessCondition::Tcp(address) => {
                let is_listening = is_service_listening(*address, pending.ids, &pending.preexisting_sockets);
                self.failure_reason =
                    (!is_listening).then(|| listen_address::describe_missing_listener(*address));
                is_listening
            }
            ReadinessCondition::File(path) => ready_notification::exists(path),
            ReadinessCondition::Service(_) => match self
                .runner
                .as_mut()
                .and_then(|runner| runner.poll(now, pending.next_probe_at))
            {
                None => false,
                Some(ProbeOutcome::Passed) => true,
                Some(ProbeOutcome::Failed(reason) | ProbeOutcome::CannotRun(reason)) => {
                    self.failure_reason = Some(reason);
                    pending.next_probe_at = now + interval;
                    false
                }
            },
        };
        if self.runner.is_none() && now >= pending.next_probe_at {
            pending.next_probe_at = now + interval;
        }
        if is_ready {
            *self = ReadinessChecker::default();
            return ReadinessPollResult::Ready;
        }
        if pending.timeout_at.take_if(|at| now >= *at).is_some() {
            return ReadinessPollResult::TimedOut;
        }
        ReadinessPollResult::Pending
    }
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
    use nix::unistd::{getegid, geteuid};

    use super::*;

    #[test]
    fn port_is_ready_once_it_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ready = ReadinessCheckSpec {
            required_listener: None,
            condition: ReadinessCondition::Tcp(listener.local_addr().unwrap()),
            ids: (geteuid().as_raw(), getegid().as_raw()),
            timeout: Duration::from_secs(5),
        };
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
