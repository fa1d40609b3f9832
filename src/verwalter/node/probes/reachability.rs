//! Notices when a domain without a certificate becomes reachable, so that Caddy can try again at once.
//!
//! After failed validations, Caddy pauses for up to six hours. Two signals end the pause, because neither is enough:
//!
//! * The node's token starts to return through `http://DOMAIN`. This needs no visitor, and works on a node at which the
//!   domain does not point. But the request bypasses an outer firewall, and may not return through NAT.
//! * Another host starts a TLS handshake for the domain. But that client may have bypassed DNS.
//!
//! Let's Encrypt allows five failed validations per hour for each account and name. Each node has its own account, and
//! an attempt can fail twice. Each signal therefore causes at most one attempt per hour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cluster::ClockReading;
use serde_derive::Deserialize;
use sys::time::MonotonicTime;

use super::token_request::{TokenOutcome, TokenRequest};
use crate::network::topology::NetworkTopology;
use crate::proxy::node_token::NodeToken;

const REQUEST_INTERVAL: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// A reload would cancel an attempt that is still in progress.
const ATTEMPT_DURATION: Duration = Duration::from_secs(30);
/// The backoff doubles with each failed attempt, because a reload closes the WebSockets of all domains.
const MIN_BACKOFF: Duration = Duration::from_secs(3600);
const MAX_BACKOFF: Duration = Duration::from_secs(24 * 3600);

/// Returns the domain of a `line` of Caddy's log, if the line reports that another host got no certificate for it.
pub(super) fn refused_domain(line: &str, topology: &NetworkTopology) -> Option<String> {
    #[derive(Deserialize)]
    struct LogEntry {
        msg: String,
    }
    let entry: LogEntry = serde_json::from_str(line).ok()?;
    let (client, domain) = entry
        .msg
        .strip_prefix("http: TLS handshake error from ")?
        .split_once(": no certificate available for ")?;
    let client = client.parse::<SocketAddr>().ok()?.ip().to_canonical();
    let domain = domain.trim_matches('\'').to_ascii_lowercase();
    let is_container =
        matches!(client, IpAddr::V4(ip) if topology.networks().any(|(_, subnet, _)| subnet.contains(ip)));
    if client.is_loopback() || is_container || !topology.domains().contains(domain.as_str()) {
        return None;
    }
    let is_own = sys::interfaces::addresses().is_ok_and(|own| own.contains(&client));
    (!is_own).then_some(domain)
}

#[derive(Default)]
struct ReachabilitySignal {
    /// Whether the signal has occurred since the last attempt.
    is_pending: bool,
    backoff: Duration,
    blocked_until: MonotonicTime,
}

impl ReachabilitySignal {
    fn take_attempt(&mut self, now: MonotonicTime) -> bool {
        if !self.is_pending || now < self.blocked_until {
            return false;
        }
        self.is_pending = false;
        self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.blocked_until = now + self.backoff;
        true
    }
}

#[derive(Default)]
struct DomainReachability {
    token: ReachabilitySignal,
    visitor: ReachabilitySignal,
    outcome: Option<TokenOutcome>,
    request: Option<TokenRequest>,
    next_request_at: MonotonicTime,
}

impl DomainReachability {
    fn record(&mut self, outcome: TokenOutcome) {
        // The first outcome describes the state in which Caddy has made its own attempt.
        if self
            .outcome
            .replace(outcome)
            .is_some_and(|previous| previous != outcome)
        {
            self.token.is_pending = outcome == TokenOutcome::Returned;
        }
    }

    /// One attempt uses up both signals if both are pending.
    fn take_attempt(&mut self, now: MonotonicTime) -> bool {
        [self.token.take_attempt(now), self.visitor.take_attempt(now)].contains(&true)
    }
}

#[derive(Default)]
pub(super) struct ReachabilityMonitor {
    domains: BTreeMap<String, DomainReachability>,
    attempt_ends_at: MonotonicTime,
}

impl ReachabilityMonitor {
    /// Watches the domains whose certificate is `missing`. A domain keeps its backoff while it is `unverified`, such
    /// as during a restart of Caddy.
    pub(super) fn set_domains(
        &mut self,
        missing: BTreeSet<String>,
        unverified: &BTreeSet<String>,
        now: MonotonicTime,
    ) {
        self.domains.retain(|domain, _| unverified.contains(domain));
        for domain in missing {
            self.domains.entry(domain).or_insert_with(|| {
                // Caddy makes the first attempt by itself.
                self.attempt_ends_at = now + ATTEMPT_DURATION;
                DomainReachability::default()
            });
        }
    }

    pub(super) fn record_visitor(&mut self, domain: &str) {
        if let Some(state) = self.domains.get_mut(domain) {
            state.visitor.is_pending = true;
        }
    }

    pub(super) fn request_tokens(&mut self, now: ClockReading) {
        let mut domains = Vec::from_iter(&mut self.domains);
        domains.sort_by_key(|(_, state)| (state.request.is_none(), state.next_request_at));
        for (domain, state) in domains.into_iter().take(MAX_CONCURRENT_REQUESTS) {
            if let Some(outcome) = state
                .request
                .as_mut()
                .and_then(|request| request.poll(now.monotonic))
            {
                state.request = None;
                state.record(outcome);
            } else if state.request.is_none() && now.monotonic >= state.next_request_at {
                state.next_request_at = now.monotonic + REQUEST_INTERVAL;
                state.request = TokenRequest::begin(domain, NodeToken::of_this_node(), now).ok();
            }
        }
    }

    /// Returns a domain for which Caddy must be reloaded. One reload serves all domains.
    pub(super) fn take_attempt(&mut self, now: MonotonicTime) -> Option<String> {
        if now < self.attempt_ends_at {
            return None;
        }
        let mut reachable = None;
        for (domain, state) in &mut self.domains {
            if state.take_attempt(now) {
                self.attempt_ends_at = now + ATTEMPT_DURATION;
                reachable = Some(domain.clone());
            }
        }
        reachable
    }

    pub(super) fn hint(&self, domain: &str) -> Option<&'static str> {
        self.domains.get(domain)?.outcome.map(TokenOutcome::hint)
    }
}

#[cfg(test)]
mod tests {
    use super::TokenOutcome::{NoResponse, Returned};
    use super::*;

    const DOMAIN: &str = "shop.test";

    /// Returns the seconds of the attempts within four hours, for a domain that never gets a certificate.
    fn attempts(returns_token: fn(u64) -> bool, has_visitor: fn(u64) -> bool) -> Vec<u64> {
        let mut monitor = ReachabilityMonitor::default();
        let domains = BTreeSet::from([DOMAIN.to_owned()]);
        let has_attempt = |second: &u64| {
            let now = MonotonicTime::from_millis(second * 1000);
            monitor.set_domains(domains.clone(), &domains, now);
            let outcome = if returns_token(*second) {
                Returned
            } else {
                NoResponse
            };
            monitor.domains.get_mut(DOMAIN).unwrap().record(outcome);
            if has_visitor(*second) {
                monitor.record_visitor(DOMAIN);
            }
            monitor.take_attempt(now).is_some()
        };
        (0..4 * 3600).step_by(10).filter(has_attempt).collect()
    }

    #[test]
    fn an_unchanged_outcome_causes_no_attempt() {
        assert!(attempts(|_| false, |_| false).is_empty());
        assert!(attempts(|_| true, |_| false).is_empty());
    }

    #[test]
    fn a_misleading_signal_leaves_an_attempt_for_the_other_one() {
        assert_eq!(
            attempts(|second| second >= 100, |second| second == 200),
            [100, 200]
        );
        assert_eq!(
            attempts(|second| second >= 110, |second| second == 100),
            [100, 130]
        );
    }

    #[test]
    fn constant_signals_stay_within_the_rate_limit() {
        assert_eq!(attempts(|second| second % 20 == 10, |_| true), [30, 3630, 10830]);
    }
}
