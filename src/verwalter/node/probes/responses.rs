//! Assigns Caddy's requests to their applications, counts the responses, and reports failing requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::ClockReading;
use cluster::status_errors::REQUESTS_SUBJECT_PREFIX;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::request_log::{self, LoggedRequest};
use verwalter_model::application::requests::{RequestCounts, RequestReport};
use verwalter_model::application::sites::split_route;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::application::variables::ApplicationNetwork;
use verwalter_model::instances::ClusterProblemKind;

use super::CheckFailure;
use super::error_period::{ErrorPeriod, RESPONSES_PER_ERROR};
use super::failing_pages::FailingPages;
use super::pages::PageRecorder;
use super::pages::store::PageStore;
use super::proxy_log::ProxyLogFollower;
use super::reachability::refused_domain;
use super::release_comparison::ReleaseComparison;
use super::working_pages::RequestOutcome;
use crate::network::topology::NetworkTopology;

pub const DURATION_BOUNDS_SECS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

const GATEWAY_STATUSES: [u16; 3] = [502, 503, 504];
/// A single error does not delay the verdict on a release.
const MIN_RECENT_ERRORS: u64 = 2;
/// A service counts as serving for this long after a successful request.
const SERVING_PERIOD: Duration = Duration::from_secs(30);

/// Caddy's log needs the message only for handshake errors. An application's log omits it.
const MESSAGE_FIELD: &str = r#""msg":"handled request","#;

/// The responses of one application during one round of checks.
#[derive(Debug, Default, PartialEq)]
pub struct ResponseCounts {
    /// From 1xx to 5xx.
    pub by_status_class: [u64; 5],
    /// The last bucket has the durations above all bounds.
    pub by_duration: [u64; DURATION_BOUNDS_SECS.len() + 1],
    pub duration_sum_secs: f64,
}

impl ResponseCounts {
    fn add(&mut self, request: &LoggedRequest<'_>, outcome: RequestOutcome) {
        // A request that has waited in vain counts like a gateway timeout.
        let class = match outcome {
            RequestOutcome::Failed => 5,
            _ => usize::from(request.status / 100).clamp(1, 5),
        };
        self.by_status_class[class - 1] += 1;
        // The duration of a WebSocket is not a response time.
        if class > 1 {
            self.by_duration[DURATION_BOUNDS_SECS.partition_point(|bound| *bound < request.duration_secs)] +=
                1;
            self.duration_sum_secs += request.duration_secs;
        }
    }
}

#[derive(Default)]
struct ApplicationRequests {
    errors: ErrorPeriod,
    /// The services whose requests have failed during `errors`.
    failing_services: BTreeSet<String>,
    failing_pages: FailingPages,
    /// Whether a request during `errors` should have worked.
    has_unexpected_failure: bool,
    has_recent_errors: bool,
    roots_worked_at: Option<UnixTime>,
    /// The services with failing instances, each with the time of its last successful request since then.
    impaired_services: BTreeMap<String, Option<MonotonicTime>>,
    comparison: ReleaseComparison,
    pages: PageRecorder,
}

#[derive(Default)]
pub struct ResponseMonitor {
    log: Option<ProxyLogFollower>,
    applications: BTreeMap<String, ApplicationRequests>,
    refused_domains: BTreeSet<String>,
}

impl ResponseMonitor {
    /// Returns the domains for which a visitor got no certificate since the last call.
    pub(super) fn take_refused_domains(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.refused_domains)
    }

    pub fn follow_statuses(&mut self, statuses: &BTreeMap<String, ApplicationStatus>, now: UnixTime) {
        for (name, requests) in &mut self.applications {
            let status = statuses.get(name);
            requests
                .comparison
                .set_watch(status.and_then(|status| status.request_watch), now);
            let worked_at = status.and_then(|status| status.roots_worked_at);
            if worked_at.is_some() && std::mem::replace(&mut requests.roots_worked_at, worked_at) != worked_at
            {
                requests.errors.expect_recovery();
            }
            let earlier = std::mem::take(&mut requests.impaired_services);
            let impaired = status
                .iter()
                .flat_map(|status| &status.services)
                .filter(|(_, health)| health.failing > 0);
            requests.impaired_services = impaired
                .map(|(name, _)| (name.clone(), earlier.get(name).copied().flatten()))
                .collect();
        }
    }

    /// Returns the responses since the last round, for each application that has a domain. While this node's network
    /// fails, its failed requests do not count against a release.
    pub fn run_round(
        &mut self,
        topology: &NetworkTopology,
        has_network_failure: bool,
        now: ClockReading,
    ) -> BTreeMap<String, ResponseCounts> {
        let (mut owners, mut rounds) = (BTreeMap::new(), BTreeMap::new());
        let mut previous = std::mem::take(&mut self.applications);
        for (name, _, network) in topology
            .networks()
            .filter(|(_, _, network)| !network.domains.is_empty() && !network.has_own_proxy)
        {
            owners.extend(network.domains.keys().map(|domain| (domain.as_str(), name)));
            let requests = previous.remove(name).unwrap_or_default();
            rounds.insert(
                name,
                (network, requests, ResponseCounts::default(), String::new()),
            );
        }
        // Caddy creates the file at the first request.
        let _ = self.log.get_or_insert_default().read_new_lines(|line| {
            let Some(request) = LoggedRequest::parse(line) else {
                self.refused_domains.extend(refused_domain(line, topology));
                return;
            };
            let domain = request.domain();
            let by_wildcard = || owners.get_key_value(&*format!("*.{}", domain.split_once('.')?.1));
            let Some((site, name)) = owners.get_key_value(&*domain).or_else(by_wildcard) else {
                return;
            };
            let Some((network, requests, counts, lines)) = rounds.get_mut(name) else {
                return;
            };
            let outcome = match network.maintenance {
                Some(_) => RequestOutcome::Other,
                None => requests.comparison.observe(&request, now.monotonic),
            };
            if outcome == RequestOutcome::Failed {
                let service = routed_service(network, site, request.path());
                requests
                    .failing_services
                    .extend(service.filter(|name| !name.is_empty()).cloned());
                requests.failing_pages.add(request.method(), request.path());
                // A restarted daemon has no history, so the home page and an unavailable service always count.
                requests.has_unexpected_failure |= request.path() == "/"
                    || GATEWAY_STATUSES.contains(&request.status)
                    || requests.comparison.has_worked(&request);
            }
            if outcome == RequestOutcome::Succeeded && !requests.impaired_services.is_empty() {
                let service = routed_service(network, site, request.path());
                if let Some(succeeded_at) = service.and_then(|name| requests.impaired_services.get_mut(name))
                {
                    *succeeded_at = Some(now.monotonic);
                }
            }
            counts.add(&request, outcome);
            requests.pages.add(&request, outcome);
            lines.extend(line.splitn(2, MESSAGE_FIELD));
        });
        let mut all_counts = BTreeMap::new();
        for (name, (network, mut requests, counts, lines)) in rounds {
            if let Some(log) = request_log::path(name).filter(|_| !lines.is_empty()) {
                // A full disk has its own alert.
                request_log::append(&log, &lines)
                    .unwrap_or_else(|e| log::debug!("cannot write {}: {e}", log.display()));
            }
            if let Some(store) = PageStore::of(name)
                && let Err(e) = requests.pages.finish_round(&store, now)
            {
                log::debug!("cannot write {}: {e}", store.dir.display());
            }
            if network.maintenance.is_none() && !network.services.is_empty() {
                let round = RequestCounts {
                    requests: counts.by_status_class.iter().sum(),
                    failures: counts.by_status_class[4],
                };
                requests.errors.record(round, now.monotonic);
            } else {
                requests.errors = ErrorPeriod::default();
            }
            if requests.errors.counts().failures == 0 {
                requests.failing_services.clear();
                requests.has_unexpected_failure = false;
                requests.failing_pages = FailingPages::default();
            }
            requests.has_recent_errors = requests.errors.is_ongoing(now.monotonic)
                && requests.errors.counts().failures >= MIN_RECENT_ERRORS;
            for succeeded_at in requests.impaired_services.values_mut() {
                succeeded_at.take_if(|at| now.monotonic >= *at + SERVING_PERIOD);
            }
            requests.comparison.finish_round(has_network_failure, now);
            self.applications.insert(name.into(), requests);
            all_counts.insert(name.to_owned(), counts);
        }
        all_counts
    }

    pub(super) fn report(&self, application: &str) -> RequestReport {
        let Some(requests) = self.applications.get(application) else {
            return RequestReport::default();
        };
        let failing = requests
            .failing_services
            .iter()
            .filter(|_| requests.errors.is_outage());
        let serving = requests
            .impaired_services
            .iter()
            .filter(|(_, succeeded_at)| succeeded_at.is_some());
        let has_errors = requests.has_recent_errors || requests.errors.is_outage();
        let failing_page = requests.failing_pages.worst().filter(|_| has_errors);
        RequestReport {
            failing_page: requests.comparison.failing_page().or(failing_page).cloned(),
            failing_services: failing.cloned().collect(),
            has_recent_errors: requests.has_recent_errors,
            serving_services: serving.map(|(name, _)| name.clone()).collect(),
            broken_pages: requests.comparison.broken_pages(),
            release: requests.comparison.report(),
            slow_page: requests.pages.slow_page().cloned(),
            ..RequestReport::default()
        }
    }

    pub(super) fn fails_only_unknown_pages(&self, application: &str) -> bool {
        self.applications
            .get(application)
            .is_some_and(|requests| !requests.has_unexpected_failure)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = CheckFailure> + '_ {
        let failing = self
            .applications
            .iter()
            .filter(|(_, requests)| requests.errors.is_outage());
        failing.map(|(name, requests)| {
            // An exact rate would change the node's report in every round.
            let share = match requests.errors.counts().failure_percent() {
                90.. => "nearly all".into(),
                50.. => "most".into(),
                _ => format!("at least {}%", 100 / RESPONSES_PER_ERROR),
            };
            let page = requests.failing_pages.worst();
            let page = page.map(|page| format!(", most often for {page}")).unwrap_or_default();
            let services = Vec::from_iter(requests.failing_services.iter().map(|service| format!("{name}/{service}")));
            let target = if services.is_empty() { name.clone() } else { services.join(" and ") };
            CheckFailure {
                kind: ClusterProblemKind::Responses,
                subject: subject(name),
                text: format!(
                    "returns server errors (5xx) or no response for {share} of the requests to {target}{page}; see \
                     `vagga logs --on {name} {}`",
                    request_log::PROCESS_NAME
                ),
            }
        })
    }
}

/// Returns the service of the longest route of `site` that matches `path`.
pub(crate) fn routed_service<'a>(
    network: &'a ApplicationNetwork,
    site: &str,
    path: &str,
) -> Option<&'a String> {
    let matching = network.domains.iter().filter(|(route, _)| {
        let (domain, prefix) = split_route(route);
        let rest = path.strip_prefix(prefix);
        domain == site && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    Some(matching.max_by_key(|(route, _)| route.len())?.1)
}

pub fn subject(application: &str) -> String {
    format!("{REQUESTS_SUBJECT_PREFIX}{application}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_belongs_to_the_service_of_the_longest_route() {
        let domains = json!({"a.test": "web", "a.test/api": "api", "b.test": "admin"});
        let network = ApplicationNetwork {
            domains: serde_json::from_value(domains).unwrap(),
            ..ApplicationNetwork::default()
        };
        let services =
            ["/", "/api", "/api/1", "/apis"].map(|path| routed_service(&network, "a.test", path).unwrap());
        assert_eq!(services, ["web", "api", "api", "web"]);
    }
}
