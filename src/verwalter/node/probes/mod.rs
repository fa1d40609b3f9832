//! Checks the path that requests take through this node: Caddy, its certificates, packet forwarding, the
//! tunnel to each other node, and the responses that visitors get.
//!
//! The checks need no leader and never block. The load balancer avoids the nodes that fail them, and a problem
//! that lasts appears in this node's health report.
//!
//! | Subject in the status | Check |
//! |---|---|
//! | `proxy` | Caddy accepts a TLS handshake on `127.0.0.1:443`, or responds to HTTP behind a proxy |
//! | a domain | Caddy has an unexpired certificate for it, and no site in `sites.d` has its name |
//! | `tunnel` | each node with instances responds through WireGuard, to small and to full-size packets |
//! | `forwarding` | no other firewall drops the connections between containers; this check needs traffic |
//! | `requests to APP` | less than 5% of the requests fail |
//!
//! A certificate with less than 14 days or a sixth of its lifetime left, whichever is shorter, is an error too. A
//! node behind a proxy, or with the global Caddy option `default_bind` or `https_port`, skips the TLS handshakes.

mod broken_pages;
mod caddy_options;
mod certificate;
mod error_period;
mod failing_pages;
mod forwarding;
mod https;
mod large_packets;
pub(crate) mod pages;
pub(crate) mod path_pattern;
pub mod plain_http;
mod proxy_log;
mod reachability;
mod release_comparison;
pub mod responses;
mod roots;
mod site_conflicts;
mod steady_traffic;
pub(crate) mod style_sheet;
mod tls_handshake;
mod token_request;
pub mod tunnel;
pub(crate) mod working_pages;

use self::roots::RootChecker;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cluster::ClockReading;
use serde_json::{Map, Value};
use sys::time::MonotonicTime;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::requests::RequestReport;
use verwalter_model::application::status::{
    ApplicationProblem, ApplicationProblemSeverity, ApplicationStatus,
};
use verwalter_model::instances::{ClusterProblem, ClusterProblemKind};
use verwalter_model::schedule::ClusterSchedule;

use self::forwarding::ForwardingCheck;
use self::https::HttpsChecks;
use self::large_packets::LargePacketProbes;
use self::plain_http::PlainHttpCheck;
use self::reachability::ReachabilityMonitor;
use self::responses::{ResponseCounts, ResponseMonitor};
use self::tunnel::TunnelProbes;
use crate::network::topology::NetworkTopology;
use crate::proxy::listener::CaddyListener;
use crate::proxy::request_log_rotation::RequestLogRotator;

pub const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// A restart or a new node causes shorter failures, which need no operator.
pub const REPORT_DELAY: Duration = Duration::from_secs(10);
/// A new domain needs this time to obtain its certificate.
const DOMAIN_REPORT_DELAY: Duration = Duration::from_secs(20);

/// The results of the checks on one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RequestPathReport {
    pub problems: Vec<ClusterProblem>,
    /// The domains without a successful TLS handshake, including those that are too new to be a problem.
    pub unverified_domains: BTreeSet<String>,
    /// Indexed by application.
    pub requests: BTreeMap<String, RequestReport>,
}

/// A failed check. `text` continues a sentence that starts with the node's name.
#[derive(Debug, PartialEq)]
struct CheckFailure {
    kind: ClusterProblemKind,
    /// A domain, or the name of the check.
    subject: String,
    text: String,
}

#[derive(Default)]
pub struct RequestPathMonitor {
    tunnels: TunnelProbes,
    large_packets: LargePacketProbes,
    unreachable_nodes: BTreeSet<String>,
    forwarding: ForwardingCheck,
    https: HttpsChecks,
    plain_http: PlainHttpCheck,
    reachability: ReachabilityMonitor,
    reachable_domain: Option<String>,
    responses: ResponseMonitor,
    request_logs: RequestLogRotator,
    roots: RootChecker,
    response_counts: Option<BTreeMap<String, ResponseCounts>>,
    /// The hash of the schedule from which `responses` has its watches.
    watched_schedule: String,
    site_conflicts: Vec<CheckFailure>,
    /// `None` on a node without applications.
    next_round_at: Option<MonotonicTime>,
    failing_since: BTreeMap<String, MonotonicTime>,
    needs_repair: bool,
    report: RequestPathReport,
}

impl RequestPathMonitor {
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let polls = [self.https.deadline(), self.roots.deadline()];
        // Without a topology, no check can advance.
        Some(
            polls
                .into_iter()
                .flatten()
                .fold(self.next_round_at?, MonotonicTime::min),
        )
    }

    /// Runs the checks that are due. Returns whether the report has changed.
    pub fn turn(&mut self, topology: Option<&NetworkTopology>, now: ClockReading) -> bool {
        let Some(topology) = topology else {
            return self.next_round_at.is_some() && std::mem::take(self).report != self.report;
        };
        if self.deadline().is_some_and(|due| now.monotonic < due) {
            return false;
        }
        if self.next_round_at.is_none_or(|due| now.monotonic >= due) {
            self.next_round_at = Some(now.monotonic + ROUND_INTERVAL);
            self.probe_tunnels(topology);
            self.needs_repair |= self.forwarding.run_round(now.monotonic).is_err();
            let has_network_failure = !self.network_failures(topology).is_empty();
            let counts = self.responses.run_round(topology, has_network_failure, now);
            self.request_logs.run_round(counts.keys(), now.monotonic);
            self.response_counts = Some(counts);
            self.check_proxy(topology);
            self.watch_missing_certificates(topology, now);
        }
        self.https.advance(now);
        self.roots.advance(topology, now.monotonic);
        let problems = self.lasting_problems(topology, now);
        let report = RequestPathReport {
            requests: self.request_reports(topology, &problems),
            problems,
            unverified_domains: self.https.unverified_domains(now.wall),
        };
        std::mem::replace(&mut self.report, report) != self.report
    }

    fn check_proxy(&mut self, topology: &NetworkTopology) {
        let mut domains = topology.domains();
        self.site_conflicts = site_conflicts::find(&domains);
        // The renderer reports a damaged file.
        let listener = CaddyListener::load().unwrap_or_default();
        self.plain_http.run_round(listener.plain_http_address());
        if listener.is_behind_proxy() || !caddy_options::listens_on_default_address() {
            domains.clear();
        }
        self.https.set_domains(&domains);
    }

    fn watch_missing_certificates(&mut self, topology: &NetworkTopology, now: ClockReading) {
        let mut missing = self.https.domains_without_certificate(now.wall);
        for (domain, site) in topology.networks().flat_map(|(_, _, network)| &network.sites) {
            // No HTTP challenge can provide these certificates.
            if site.certificate.is_some() || domain.starts_with('*') {
                missing.remove(domain);
            }
        }
        self.reachability
            .set_domains(missing, &self.https.unverified_domains(now.wall), now.monotonic);
        for domain in self.responses.take_refused_domains() {
            self.reachability.record_visitor(&domain);
        }
        self.reachability.request_tokens(now);
        self.reachable_domain = self.reachability.take_attempt(now.monotonic);
    }

    /// Starts and ends the comparisons and checks that the releases in `schedule` ask for.
    pub fn follow_schedule(&mut self, schedule: &ClusterSchedule, now: ClockReading) {
        if self.watched_schedule == schedule.stamp().hash {
            return;
        }
        self.watched_schedule.clone_from(&schedule.stamp().hash);
        let statuses = ApplicationStatus::all(schedule.data());
        self.responses.follow_statuses(&statuses, now.wall);
        let root_checks = statuses
            .into_iter()
            .filter_map(|(name, status)| Some((name, status.root_check?)));
        self.roots.set_requests(root_checks.collect(), now.monotonic);
    }

    fn request_reports(
        &self,
        topology: &NetworkTopology,
        problems: &[ClusterProblem],
    ) -> BTreeMap<String, RequestReport> {
        let reports = topology.networks().map(|(name, _, network)| {
            let mut effects = problems
                .iter()
                .filter_map(|problem| effect(problem, name, &network.domains));
            let report = RequestReport {
                is_path_broken: effects.any(|effect| {
                    effect.severity == ApplicationProblemSeverity::Error || effect.broken_domain.is_some()
                }),
                checks_roots: true,
                roots: self.roots.report(name, topology.node()),
                ..self.responses.report(name)
            };
            (name.to_owned(), report)
        });
        reports.collect()
    }

    fn network_failures(&self, topology: &NetworkTopology) -> Vec<CheckFailure> {
        let tunnel = self.tunnels.failure(|node| topology.is_unreachable(node));
        let failures = [tunnel, self.large_packets.failure(), self.forwarding.failure()];
        failures.into_iter().flatten().collect()
    }

    fn probe_tunnels(&mut self, topology: &NetworkTopology) {
        let mut targets = topology.tunnel_targets();
        self.tunnels.run_round(targets.clone());
        self.tunnels
            .confirm_suspects(|node| topology.is_unreachable(node));
        targets.retain(|node, _| !self.tunnels.has_missed_last_round(node));
        self.large_packets.run_round(targets);
        self.unreachable_nodes
            .clone_from(self.tunnels.unreachable_nodes());
        self.unreachable_nodes
            .extend(self.large_packets.failing_nodes().cloned());
    }

    fn lasting_problems(&mut self, topology: &NetworkTopology, now: ClockReading) -> Vec<ClusterProblem> {
        let mut failures = self.https.failures(now.wall, &self.reachability);
        failures.extend(self.plain_http.failure());
        failures.extend(self.network_failures(topology));
        failures.extend(self.responses.failures());
        let previous = std::mem::take(&mut self.failing_since);
        let mut problems = Vec::new();
        for failure in failures.iter().chain(&self.site_conflicts) {
            let since = previous.get(&failure.subject).copied().unwrap_or(now.monotonic);
            let is_duplicate = self
                .failing_since
                .insert(failure.subject.clone(), since)
                .is_some();
            let delay = match failure.kind {
                ClusterProblemKind::Domain => DOMAIN_REPORT_DELAY,
                ClusterProblemKind::Responses => Duration::ZERO,
                _ => REPORT_DELAY,
            };
            if !is_duplicate && now.monotonic >= since + delay {
                problems.push(ClusterProblem {
                    node: topology.node().into(),
                    daemon: failure.subject.clone(),
                    text: failure.text.clone(),
                    kind: failure.kind,
                    ..ClusterProblem::default()
                });
            }
        }
        problems
    }

    pub fn report(&self) -> &RequestPathReport {
        &self.report
    }

    /// Returns whether the failing requests of `application` are all for pages that have never worked.
    pub fn fails_only_unknown_pages(&self, application: &str) -> bool {
        self.responses.fails_only_unknown_pages(application)
    }

    /// Returns the responses that the last turn has counted, if it ran a round.
    pub fn take_response_counts(&mut self) -> Option<BTreeMap<String, ResponseCounts>> {
        self.response_counts.take()
    }

    /// Returns the nodes that this node cannot reach through the tunnel, or only with small packets.
    pub fn unreachable_nodes(&self) -> &BTreeSet<String> {
        &self.unreachable_nodes
    }

    /// Returns whether another program has removed the firewall rules or disabled forwarding since the last call.
    pub fn take_repair_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_repair)
    }

    /// Returns a domain without a certificate that has become reachable since the last call.
    pub fn take_reachable_domain(&mut self) -> Option<String> {
        self.reachable_domain.take()
    }

    /// Returns whether connections between containers have passed all firewalls of this node.
    pub fn is_forwarding_proven(&self) -> bool {
        self.forwarding.is_proven()
    }
}

/// Returns the text of each file that the Caddyfile imports from `dir`.
fn read_caddy_files(dir: &str) -> BTreeMap<PathBuf, String> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .filter(|path| path.is_file() && path.extension() == Some("caddy".as_ref()))
        .filter_map(|path| Some((path.clone(), common::text::decode_lossy(&fs::read(path).ok()?))))
        .collect()
}

/// Returns the status of each application in `schedule`, with the `problems` of the request path that affect it.
pub fn application_statuses(
    schedule: &Map<String, Value>,
    settings: &BTreeMap<String, ApplicationSettings>,
    problems: &[ClusterProblem],
) -> BTreeMap<String, ApplicationStatus> {
    let mut statuses = ApplicationStatus::all(schedule);
    for (name, status) in &mut statuses {
        if let Some(settings) = settings.get(name) {
            let affecting = problems
                .iter()
                .filter_map(|problem| effect(problem, name, &settings.domains));
            status.problems.extend(affecting);
        }
    }
    statuses
}

/// A domain's problem is only a warning, because people deploy before they change their DNS records.
fn effect(
    problem: &ClusterProblem,
    application: &str,
    domains: &BTreeMap<String, String>,
) -> Option<ApplicationProblem> {
    use ApplicationProblemSeverity::{Error, Warning};
    let is_own_domain = domains.contains_key(&problem.daemon);
    let severity = match problem.kind {
        ClusterProblemKind::Network => Error,
        ClusterProblemKind::Proxy if !domains.is_empty() => Error,
        ClusterProblemKind::Domain | ClusterProblemKind::Renewal if is_own_domain => Warning,
        ClusterProblemKind::Responses if problem.daemon == responses::subject(application) => Warning,
        _ => return None,
    };
    Some(ApplicationProblem {
        severity,
        message: format!("{} {}", problem.node, problem.text),
        has_server_errors: problem.kind == ClusterProblemKind::Responses,
        broken_domain: (problem.kind == ClusterProblemKind::Domain).then(|| problem.daemon.clone()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_problem_affects_only_the_applications_that_depend_on_it() {
        use ApplicationProblemSeverity::{Error, Warning};
        let public = from_value(json!({"shop.example.com": ""})).unwrap();
        for (kind, subject, on_public, on_private) in [
            ("network", "tunnel", Some(Error), Some(Error)),
            ("proxy", "proxy", Some(Error), None),
            ("domain", "shop.example.com", Some(Warning), None),
            ("domain", "blog.example.com", None, None),
            ("responses", "requests to shop", Some(Warning), Some(Warning)),
            ("responses", "requests to blog", None, None),
            ("silent", "", None, None),
        ] {
            let problem = from_value(json!({"node": "beta", "kind": kind, "daemon": subject})).unwrap();
            let severity = |domains| effect(&problem, "shop", domains).map(|problem| problem.severity);
            let private = BTreeMap::new();
            assert_eq!(
                (severity(&public), severity(&private)),
                (on_public, on_private),
                "{kind}"
            );
        }
    }
}
