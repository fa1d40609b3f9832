//! Determines whether an unhealthy service still responds on its port.
//!
//! A health check also fails if the server is busy or a dependency is down. A restart helps in neither case, so the
//! supervisor keeps the last instance of a service until this check fails too.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::http_check::{HttpCheckError, HttpExchange};
use sys::poll::FdPollCondition;

use crate::knot::planning::spec::{ProcessSupervisionSpec, ReadinessCondition};
use crate::knot::supervision::health::checks::LivenessProbe;
use crate::knot::supervision::health::probe::ServiceProbe;

/// A server of another protocol responds with an error or closes the connection, which counts too.
const REQUEST: &str =
    "GET / HTTP/1.1\r\nHost: localhost\r\nUser-Agent: health-check\r\nConnection: close\r\n\r\n";
/// Together with the delay of a restart, this is the minute for which the proxy holds a visitor's request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(50);
/// This is shorter than the delay of a restart, so that a recovery precedes it.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct ResponseCheck {
    address: SocketAddr,
    request: Option<HttpExchange>,
    next_request_at: Instant,
    /// `true` until a request has been refused or has timed out.
    pub is_responding: bool,
}

fn probe_address(probe: &ServiceProbe) -> Option<SocketAddr> {
    match probe {
        ServiceProbe::Http { address, .. } => Some(*address),
        ServiceProbe::Command(..) => None,
    }
}

impl ResponseCheck {
    /// Returns `None` if none of the service's checks names a port.
    pub fn start(config: &ProcessSupervisionSpec, now: Instant) -> Option<ResponseCheck> {
        let ready = config.ready.as_ref().and_then(|ready| match &ready.condition {
            ReadinessCondition::Tcp(address) => Some(*address),
            ReadinessCondition::Service(probe) => probe_address(probe).or(ready.required_listener),
            _ => None,
        });
        let health = config.health.as_ref().and_then(|health| match &health.probe {
            LivenessProbe::Tcp { address, .. } => Some(*address),
            LivenessProbe::Service(probe, _) => probe_address(probe),
            _ => None,
        });
        Some(ResponseCheck {
            address: ready
                .or(health)
                .or(config.ready.as_ref().and_then(|ready| ready.start_check.address))?,
            request: None,
            next_request_at: now,
            is_responding: true,
        })
    }

    pub fn poll_condition(&self) -> Option<FdPollCondition<'_>> {
        self.request.as_ref().map(HttpExchange::poll_condition)
    }

    pub fn deadline(&self) -> Instant {
        self.request
            .as_ref()
            .map_or(self.next_request_at, |request| request.deadline)
    }

    pub fn poll(&mut self, now: Instant) {
        let result = match &mut self.request {
            Some(request) => request.poll(now),
            None if now < self.next_request_at => None,
            None => match HttpExchange::begin(self.address, REQUEST.into(), now + RESPONSE_TIMEOUT) {
                Ok(request) => self.request.insert(request).poll(now),
                Err(error) => Some(Err(error)),
            },
        };
        let Some(result) = result else { return };
        self.is_responding = match result {
            Err(HttpCheckError::TimedOut) => false,
            Err(HttpCheckError::Io(e)) => e.kind() != io::ErrorKind::ConnectionRefused,
            _ => true,
        };
        (self.request, self.next_request_at) = (None, now + REQUEST_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use sys::poll::wait_with_conditions;

    use super::*;
    use crate::knot::planning::spec::ReadinessCheckSpec;

    /// Runs one request to its end. `serve` runs once the request has begun.
    fn is_responding(check: &mut ResponseCheck, serve: impl FnOnce()) -> bool {
        let now = check.deadline();
        check.poll(now);
        serve();
        while check.request.is_some() {
            wait_with_conditions(&[], check.poll_condition(), None).unwrap();
            check.poll(now);
        }
        check.is_responding
    }

    #[test]
    fn only_silence_and_a_closed_port_count_as_no_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let condition = ReadinessCondition::Tcp(listener.local_addr().unwrap());
        let mut config = ProcessSupervisionSpec::default();
        assert!(ResponseCheck::start(&config, Instant::now()).is_none());
        config.ready = Some(ReadinessCheckSpec::new(condition, (0, 0), Duration::ZERO));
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
