//! Schedules the TLS handshakes with the local proxy, one at a time.
//!
//! The working domains take turns, so their cost does not grow with their number. The expiry of a certificate is
//! noticed without another handshake.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use cluster::ClockReading;
use sys::calendar::UtcDateTime;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::sites::example_host;
use verwalter_model::instances::ClusterProblemKind;

use super::CheckFailure;
use super::certificate::CertificateValidity;
use super::reachability::ReachabilityMonitor;
use super::tls_handshake::{HandshakeError, TlsHandshake};

/// The minimum time between a handshake and the next one for a working domain.
const ROUTINE_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between two handshakes for a failing domain.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
struct DomainState {
    /// `None` before the first handshake, or if the proxy has refused the last one.
    certificate: Option<CertificateValidity>,
    checked_at: Option<MonotonicTime>,
}

#[derive(Default)]
pub struct HttpsChecks {
    domains: BTreeMap<String, DomainState>,
    /// The handshake in progress, with its domain and the time of its next poll.
    running: Option<(TlsHandshake, String, MonotonicTime)>,
    proxy_error: Option<String>,
    finished_at: Option<MonotonicTime>,
}

impl HttpsChecks {
    pub fn set_domains(&mut self, domains: &BTreeSet<&str>) {
        self.domains.retain(|domain, _| domains.contains(&**domain));
        for domain in domains {
            self.domains.entry(domain.to_string()).or_default();
        }
        self.proxy_error.take_if(|_| domains.is_empty());
    }

    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.running.as_ref().map(|(_, _, poll_at)| *poll_at)
    }

    pub fn advance(&mut self, now: ClockReading) {
        if let Some((mut handshake, domain, _)) = self.running.take() {
            let Some(result) = handshake.poll(now.monotonic) else {
                let delay = now.monotonic.duration_since(handshake.started_at()) / 2;
                self.running = Some((handshake, domain, now.monotonic + delay.max(MIN_POLL_INTERVAL)));
                return;
            };
            self.record(&domain, result, now.monotonic);
        }
        if let Some(domain) = self.due_domain(now) {
            match TlsHandshake::begin(
                (Ipv4Addr::LOCALHOST, 443).into(),
                &example_host(&domain),
                now.monotonic,
            ) {
                Ok(handshake) => self.running = Some((handshake, domain, now.monotonic)),
                Err(error) => self.record(&domain, Err(error), now.monotonic),
            }
        }
    }

    fn due_domain(&self, now: ClockReading) -> Option<String> {
        let has_passed =
            |since: Option<MonotonicTime>, interval| since.is_none_or(|at| now.monotonic >= at + interval);
        // While the proxy is down, one handshake per round is enough.
        if self.proxy_error.is_some() && !has_passed(self.finished_at, RETRY_INTERVAL) {
            return None;
        }
        let is_routine_due = has_passed(self.finished_at, ROUTINE_INTERVAL);
        let is_due = |state: &DomainState| match state.certificate {
            Some(certificate) if !certificate.is_expired(now.wall) => {
                is_routine_due || has_passed(state.checked_at, ROUTINE_INTERVAL * self.domains.len() as u32)
            }
            _ => has_passed(state.checked_at, RETRY_INTERVAL),
        };
        let due = self.domains.iter().filter(|(_, state)| is_due(state));
        due.min_by_key(|(_, state)| state.checked_at)
            .map(|(domain, _)| domain.clone())
    }

    fn record(
        &mut self,
        domain: &str,
        result: Result<CertificateValidity, HandshakeError>,
        now: MonotonicTime,
    ) {
        (self.finished_at, self.proxy_error) = (Some(now), None);
        if let Err(HandshakeError::NoProxy(reason)) = result {
            self.proxy_error = Some(reason);
            // The proxy may return without its certificates.
            self.domains
                .values_mut()
                .for_each(|state| *state = DomainState::default());
        } else if let Some(state) = self.domains.get_mut(domain) {
            (state.certificate, state.checked_at) = (result.ok(), Some(now));
        }
    }

    pub fn unverified_domains(&self, now: UnixTime) -> BTreeSet<String> {
        let domains = self.domains.iter();
        let unverified =
            domains.filter(|(_, state)| state.certificate.is_none_or(|found| found.is_expired(now)));
        unverified.map(|(domain, _)| domain.clone()).collect()
    }

    /// Unlike [`HttpsChecks::unverified_domains`], this omits the domains that have not been checked yet.
    pub fn domains_without_certificate(&self, now: UnixTime) -> BTreeSet<String> {
        let mut domains = self.unverified_domains(now);
        domains.retain(|domain| {
            self.domains
                .get(domain)
                .is_some_and(|state| state.checked_at.is_some())
        });
        domains
    }

    pub(super) fn failures(&self, now: UnixTime, reachability: &ReachabilityMonitor) -> Vec<CheckFailure> {
        if let Some(reason) = &self.proxy_error {
            return vec![CheckFailure {
                kind: ClusterProblemKind::Proxy,
                subject: "proxy".into(),
                text: format!(
                    "cannot serve HTTPS: {reason}; see `journalctl -u caddy` and run `systemctl restart caddy` there"
                ),
            }];
        }
        let checked = self
            .domains
            .iter()
            .filter(|(_, state)| state.checked_at.is_some());
        let failures = checked.filter_map(|(domain, state)| {
            certificate_failure(domain, state.certificate, reachability.hint(domain), now)
        });
        failures.collect()
    }
}

fn certificate_failure(
    domain: &str,
    certificate: Option<CertificateValidity>,
    hint: Option<&str>,
    now: UnixTime,
) -> Option<CheckFailure> {
    let expiry = |found: CertificateValidity| UtcDateTime::from_seconds(found.not_after.as_secs() as i64);
    let (kind, problem) = match certificate {
        None => (
            ClusterProblemKind::Domain,
            format!("has no certificate for {domain}"),
        ),
        Some(found) if found.is_expired(now) => (
            ClusterProblemKind::Domain,
            format!("has a certificate for {domain} that expired at {}", expiry(found)),
        ),
        Some(found) if found.is_renewal_overdue(now) => (
            ClusterProblemKind::Renewal,
            format!(
                "has not renewed the certificate for {domain}, which expires at {}",
                expiry(found)
            ),
        ),
        Some(_) => return None,
    };
    let hint = hint.unwrap_or("check that the domain points at a node whose ports 80 and 443 are open");
    Some(CheckFailure {
        kind,
        subject: domain.into(),
        text: format!(
            "{problem}; {hint}, and see `journalctl -u caddy` there; replace your own certificate with \
             `verwalter domains add`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn at(seconds: u64) -> ClockReading {
        ClockReading {
            monotonic: MonotonicTime::from_millis(seconds * 1000),
            wall: UnixTime::from_secs(seconds),
        }
    }

    /// Runs the rounds of `seconds`, and returns the number of handshakes.
    fn run(checks: &mut HttpsChecks, seconds: std::ops::Range<u64>, error: Option<HandshakeError>) -> usize {
        let certificate = CertificateValidity {
            not_before: UnixTime::ZERO,
            not_after: UnixTime::from_secs(90 * DAY),
        };
        let mut count = 0;
        for now in seconds.step_by(2).map(at) {
            while let Some(domain) = checks.due_domain(now) {
                checks.record(&domain, error.clone().map_or(Ok(certificate), Err), now.monotonic);
                count += 1;
            }
        }
        count
    }

    fn checks_of(count: usize) -> HttpsChecks {
        let names = Vec::from_iter((0..count).map(|number| format!("{number}.example.com")));
        let mut checks = HttpsChecks::default();
        checks.set_domains(&names.iter().map(String::as_str).collect());
        checks
    }

    #[test]
    fn the_number_of_handshakes_does_not_grow_with_the_domains() {
        for count in [1, 3, 30] {
            let mut checks = checks_of(count);
            assert_eq!(run(&mut checks, 0..2, None), count);
            run(&mut checks, 2..600, None);
            assert!(
                (100..=130).contains(&run(&mut checks, 600..1200, None)),
                "{count}"
            );
            let dead = HandshakeError::NoProxy("Caddy is not running".into());
            assert!(run(&mut checks, 1200..1220, Some(dead)) <= 10, "{count}");
        }
    }

    #[test]
    fn each_state_of_a_certificate_has_its_own_problem() {
        let mut checks = checks_of(1);
        let problem = |checks: &HttpsChecks, days| {
            let failure = checks
                .failures(at(days * DAY).wall, &ReachabilityMonitor::default())
                .pop();
            failure
                .map(|failure| failure.text.split(';').next().unwrap().to_owned())
                .unwrap_or_default()
        };
        assert_eq!(
            (
                &*problem(&checks, 0),
                checks.unverified_domains(UnixTime::ZERO).len()
            ),
            ("", 1)
        );
        run(&mut checks, 0..2, Some(HandshakeError::Refused));
        assert_eq!(problem(&checks, 0), "has no certificate for 0.example.com");
        run(&mut checks, 2..4, None);
        assert_eq!(
            (
                &*problem(&checks, 70),
                checks.unverified_domains(UnixTime::ZERO).len()
            ),
            ("", 0)
        );
        assert!(problem(&checks, 80).starts_with("has not renewed"));
        assert!(problem(&checks, 91).ends_with("that expired at 1970-04-01T00:00:00Z"));
    }
}
