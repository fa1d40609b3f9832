//! Checks that Caddy responds on a node behind a proxy. The request names no domain, so it reaches no application.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::http_check::{HttpCheckError, HttpCheckRequest, HttpCheckTarget};
use verwalter_model::instances::ClusterProblemKind;

use super::CheckFailure;
use crate::proxy::listener::UNKNOWN_DOMAIN_STATUS;

/// A request advances only once per round.
const TIMEOUT: Duration = Duration::from_secs(7);

fn target(address: SocketAddr) -> Result<HttpCheckTarget, String> {
    address.port().to_string().parse()
}

fn evaluate(result: Result<(), HttpCheckError>) -> Result<(), String> {
    match result {
        Err(HttpCheckError::Status(UNKNOWN_DOMAIN_STATUS)) => Ok(()),
        Err(HttpCheckError::Io(e)) if e.kind() == ErrorKind::ConnectionRefused => {
            Err("Caddy is not running".into())
        }
        Ok(()) | Err(HttpCheckError::Status(_)) => Err("another program responds there".into()),
        Err(e) => Err(format!("Caddy does not respond ({e})")),
    }
}

/// Runs one check, and waits for its result.
pub fn check(address: SocketAddr) -> Result<(), String> {
    evaluate(target(address)?.check(address, TIMEOUT))
}

#[derive(Default)]
pub(super) struct PlainHttpCheck {
    request: Option<HttpCheckRequest>,
    problem: Option<String>,
}

impl PlainHttpCheck {
    pub(super) fn run_round(&mut self, address: Option<SocketAddr>) {
        let Some(address) = address else {
            *self = PlainHttpCheck::default();
            return;
        };
        if let Some(result) = self.advance(address) {
            self.request = None;
            self.problem = evaluate(result)
                .err()
                .map(|reason| format!("cannot serve HTTP on {address}: {reason}"));
        }
    }

    fn advance(&mut self, address: SocketAddr) -> Option<Result<(), HttpCheckError>> {
        if self.request.is_none() {
            match HttpCheckRequest::begin(address, &target(address).ok()?, Instant::now() + TIMEOUT) {
                Ok(request) => self.request = Some(request),
                Err(e) => return Some(Err(e)),
            }
        }
        self.request.as_mut()?.poll(Instant::now())
    }

    pub(super) fn failure(&self) -> Option<CheckFailure> {
        self.problem.as_ref().map(|problem| CheckFailure {
            kind: ClusterProblemKind::Proxy,
            subject: "proxy".into(),
            text: format!("{problem}; see `journalctl -u caddy` and run `systemctl restart caddy` there"),
        })
    }
}
