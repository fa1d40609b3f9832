//! Requests this node's token through `http://DOMAIN`, on the path that an ACME challenge takes. It never blocks.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use cluster::ClockReading;
use common::daemon::http_check::HttpExchange;
use sys::host_program;
use sys::time::MonotonicTime;

use crate::proxy::node_token::NodeToken;

/// Applies to the lookup, and again to the requests.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ADDRESSES: usize = 8;

/// The outcome for a domain is the greatest one among its addresses. A silent address does not count, because the
/// node may lack IPv6. A wrong response does, because the certificate authority may choose that address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TokenOutcome {
    NoAddress,
    NoResponse,
    Returned,
    OtherResponse,
    /// A CDN cannot pass a redirected challenge on over HTTPS while the node has no certificate.
    Redirected,
}

impl TokenOutcome {
    fn of_response(status: u16, response: &[u8], token: &NodeToken) -> TokenOutcome {
        match status {
            200 if String::from_utf8_lossy(response).contains(&token.body) => TokenOutcome::Returned,
            300..=399 => TokenOutcome::Redirected,
            _ => TokenOutcome::OtherResponse,
        }
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            TokenOutcome::NoAddress => "the domain does not resolve, so add its DNS record",
            TokenOutcome::NoResponse => {
                "a test request got no response, so check that the domain points at a node whose ports 80 and 443 are open"
            }
            TokenOutcome::Returned => {
                "the node's own test request arrives, so check that ports 80 and 443 are open to the internet"
            }
            TokenOutcome::OtherResponse => {
                "another server responds to a test request, so point all DNS records of the domain, or its CDN, at a node"
            }
            TokenOutcome::Redirected => {
                "another server redirects a test request, so point the domain at a node, or exempt \
                 /.well-known/acme-challenge/ from the redirects of its CDN"
            }
        }
    }
}

pub(super) struct TokenRequest {
    token: NodeToken,
    text: String,
    /// The resolver may block, so a child process calls it.
    lookup: Option<Child>,
    exchanges: Vec<HttpExchange>,
    outcome: TokenOutcome,
    lookup_deadline: MonotonicTime,
}

impl TokenRequest {
    pub(super) fn begin(domain: &str, token: NodeToken, now: ClockReading) -> io::Result<TokenRequest> {
        let mut getent = host_program::command("getent");
        getent
            .args(["ahosts", domain])
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        Ok(TokenRequest {
            lookup: Some(getent.spawn()?),
            // The query bypasses the cache of a CDN.
            text: format!(
                "GET {}?{} HTTP/1.1\r\nHost: {domain}\r\nUser-Agent: health-check\r\nConnection: close\r\n\r\n",
                token.path,
                now.wall.as_secs()
            ),
            token,
            exchanges: Vec::new(),
            outcome: TokenOutcome::NoAddress,
            lookup_deadline: now.monotonic + TIMEOUT,
        })
    }

    /// Returns `None` while the request is in progress.
    pub(super) fn poll(&mut self, now: MonotonicTime) -> Option<TokenOutcome> {
        if let Some(child) = self.lookup.take_if(|child| !matches!(child.try_wait(), Ok(None))) {
            let output = child
                .wait_with_output()
                .map(|output| output.stdout)
                .unwrap_or_default();
            self.connect(&String::from_utf8_lossy(&output));
        }
        if self.lookup.is_some() {
            return (now >= self.lookup_deadline).then_some(self.outcome);
        }
        self.exchanges.retain_mut(|exchange| {
            let result = exchange.poll(Instant::now());
            if let Some(Ok(status)) = result {
                let outcome = TokenOutcome::of_response(status, &exchange.response, &self.token);
                self.outcome = self.outcome.max(outcome);
            }
            result.is_none()
        });
        self.exchanges.is_empty().then_some(self.outcome)
    }

    fn connect(&mut self, getent_output: &str) {
        let addresses: BTreeSet<IpAddr> = getent_output
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse().ok())
            .collect();
        for address in addresses.into_iter().take(MAX_ADDRESSES) {
            self.outcome = TokenOutcome::NoResponse;
            let exchange = HttpExchange::begin(
                SocketAddr::new(address, 80),
                self.text.clone(),
                Instant::now() + TIMEOUT,
            );
            self.exchanges.extend(exchange.ok());
        }
    }
}

impl Drop for TokenRequest {
    fn drop(&mut self) {
        if let Some(child) = &mut self.lookup {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
