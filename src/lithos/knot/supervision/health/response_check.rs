//! Determines whether an unhealthy service still responds on its port.
//!
//! A health check also fails if the server is busy or a dependency is down. A restart helps in neither case, so the
//! supervisor keeps the last instance of a service until this check fails too.

use std::time::{Duration, Instant};

use common::probe::{FailureKind, Probe, ProbeRunner};

use super::probe::{self, ServiceProbeRunner};
use crate::knot::planning::checks::LivenessMethod;
use crate::knot::planning::spec::ProcessSupervisionSpec;

/// Together with the delay of a restart, this is the minute for which the proxy holds a visitor's request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(50);
/// This is shorter than the delay of a restart, so that a recovery precedes it.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct ResponseCheck {
    pub(super) runner: ServiceProbeRunner,
    next_request_at: Instant,
    /// `true` until a request has been refused or has timed out.
    pub is_responding: bool,
}

impl ResponseCheck {
    /// Returns `None` if none of the service's checks names a port.
    pub fn start(config: &ProcessSupervisionSpec, now: Instant) -> Option<ResponseCheck> {
        let ready = config
            .ready
            .iter()
            .flat_map(|ready| &ready.probes)
            .find_map(Probe::port);
        let health = config.health.as_ref().and_then(|health| match &health.method {
            LivenessMethod::Probe(probe) => probe.port(),
            _ => None,
        });
        let start = config.ready.as_ref().and_then(|ready| ready.start_port.as_ref());
        let port = ready.or(health).or(start)?;
        let home_page = port.address.port().to_string().parse().ok()?;
        Some(ResponseCheck {
            runner: ProbeRunner::new(Probe::Http(port.clone(), home_page), RESPONSE_TIMEOUT),
            next_request_at: now,
            is_responding: true,
        })
    }

    pub fn deadline(&self) -> Instant {
        self.runner.deadline().unwrap_or(self.next_request_at)
    }

    pub fn poll(&mut self, now: Instant) {
        if now >= self.next_request_at
            && let Some(result) = probe::poll(&mut self.runner, now)
        {
            // A server of another protocol responds with an error or closes the connection, which counts too.
            self.is_responding = result
                .err()
                .is_none_or(|failure| matches!(failure.kind, FailureKind::Rejected | FailureKind::CannotRun));
            self.next_request_at = now + REQUEST_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use common::probe::ServicePort;
    use sys::poll::wait_with_conditions;

    use super::*;
    use crate::knot::planning::checks::ReadinessCheckSpec;

    /// Runs one request to its end. `serve` runs once the request has begun.
    fn is_responding(check: &mut ResponseCheck, serve: impl FnOnce()) -> bool {
        let now = check.deadline();
        check.poll(now);
        serve();
        while check.runner.deadline().is_some() {
            wait_with_conditions(&[], check.runner.poll_condition(), None).unwrap();
            check.poll(now);
        }
        check.is_responding
    }

    #[test]
    fn only_silence_and_a_closed_port_count_as_no_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let probes = vec![Probe::Listens(ServicePort::in_own_network(
            listener.local_addr().unwrap(),
        ))];
        let mut config = ProcessSupervisionSpec::default();
        assert!(ResponseCheck::start(&config, Instant::now()).is_none());
        config.ready = Some(ReadinessCheckSpec {
            probes,
            ..ReadinessCheckSpec::default()
        });
        let mut check = ResponseCheck::start(&config, Instant::now()).unwrap();

        check.poll(check.deadline());
        assert!(check.is_responding);
        check.poll(check.deadline());
        assert!(!check.is_responding);
        drop(listener.accept());

        for response in ["HTTP/1.1 500 Error\r\n\r\n", ""] {
            check.is_responding = false;
            let respond = || {
                listener
                    .accept()
                    .unwrap()
                    .0
                    .write_all(response.as_bytes())
                    .unwrap()
            };
            assert!(is_responding(&mut check, respond), "{response:?}");
        }
        drop(listener);
        assert!(!is_responding(&mut check, || {}));
    }
}
