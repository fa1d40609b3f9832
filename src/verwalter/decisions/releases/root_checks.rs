//! Collects the status of the root of each route, which a node requests before and after the rollout.
//!
//! A root that has worked before also becomes part of each new instance's readiness check, in `entries`. The request
//! after the rollout covers the services behind the application's own proxy.
//!
//! The requests have the headers that Caddy would send, follow redirects within the host, and need neither DNS nor a
//! certificate. Visitors' URLs are never repeated. The check ends when the roots have passed, so it does not apply after
//! a crash or a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::daemon::page_request::PageState;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::requests::{RootCheckRequest, RootResult};
use verwalter_model::application::sites::checked_routes;

use super::judge::{
    describe_root, Cause, Comparison, InstanceEvidence, Judgement, RootEvidence, MIN_FAILURE_DURATION,
    REPAIR_TIMEOUT,
};
use super::network::domain_service;
use super::process::ScheduledProcess;
use super::stability::ClusterReadiness;
use super::{period_start, ReleaseMachine};

/// The wait for a root that may never have worked, such as that of a hanging release before its fix.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which a busy node must begin a check.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RootRecords {
    pub is_enabled: bool,
    /// The routes whose root has worked before the release.
    pub working: BTreeSet<String>,
    /// The status of each root before the release.
    pub statuses: BTreeMap<String, u16>,
    /// Whether `working` describes a release that has been stable. Otherwise any server error makes a release unstable.
    has_predecessor: bool,
    /// Whether `working` was determined for the candidate.
    pub has_baseline: bool,
    /// Whether the running release has passed.
    pub has_passed: bool,
    check: Option<RootCheck>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct RootCheck {
    request: RootCheckRequest,
    #[serde(default)]
    is_baseline: bool,
    /// Unlike the time in `request`, this one follows a clock that goes back.
    since: UnixTime,
    begun_at: Option<UnixTime>,
    failing_since: Option<UnixTime>,
    /// Whether a root that has worked before does not respond yet.
    #[serde(default)]
    is_starting: bool,
}

impl RootRecords {
    pub fn request(&self) -> Option<RootCheckRequest> {
        self.check.as_ref().map(|check| check.request.clone())
    }

    pub fn baseline(&self) -> RootEvidence {
        let routes = self.statuses.keys();
        RootEvidence {
            responses: routes
                .map(|route| (route.clone(), self.earlier_response(route)))
                .collect(),
            excuses_errors: self.has_predecessor,
            ..RootEvidence::default()
        }
    }

    fn earlier_response(&self, route: &str) -> RootResult {
        RootResult {
            status: self.statuses.get(route).copied().unwrap_or_default(),
            ..RootResult::default()
        }
    }

    /// Returns whether the root had a 2xx status before the release.
    pub fn was_served(&self, route: &str) -> bool {
        self.earlier_response(route).is_success()
    }

    pub fn forget_baseline(&mut self) {
        self.working.clear();
        self.statuses.clear();
    }

    /// Makes the next running release pass the check again.
    pub fn forget_verdict(&mut self) {
        self.check.take_if(|check| !check.is_baseline);
        self.has_passed = false;
        self.warnings.clear();
    }

    /// Returns whether every root works, or is in maintenance mode and had not worked before either.
    fn are_acceptable(&self, routes: &[String], results: &BTreeMap<String, RootResult>) -> bool {
        routes.iter().all(|route| {
            results.get(route).is_some_and(|result| {
                let state = if self.was_served(route) {
                    PageState::after_success
                } else {
                    PageState::of
                };
                state(result.status) == PageState::Working
                    || !self.working.contains(route) && result.status == 503
            })
        })
    }

    pub fn is_failing(&self) -> bool {
        self.check
            .iter()
            .any(|check| check.is_starting || check.failing_since.is_some())
    }
}

impl ReleaseMachine<'_> {
    /// Returns the service of each route that `version` serves.
    pub(super) fn served_routes(&self, version: &str) -> BTreeMap<&String, String> {
        let routes = checked_routes(&self.settings.domains, &self.settings.sites);
        let served = routes.filter_map(|(route, wanted)| {
            let service = domain_service(self.records.release(version), wanted).ok()?;
            self.records.service(version, &service).map(|_| (route, service))
        });
        served.collect()
    }

    fn can_check_roots(&self, host: &str) -> bool {
        let node = self.input.node_if_up(host);
        node.is_some_and(|node| node.requests.checks_roots) && self.records.connected.contains_key(host)
    }

    pub(super) fn has_checkable_roots(&self) -> bool {
        self.records.roots.is_enabled
            && !self.served_routes(&self.state.running).is_empty()
            && self.input.nodes.keys().any(|host| self.can_check_roots(host))
    }

    /// Returns whether the roots have neither passed nor failed since the rollout began.
    pub(super) fn awaits_roots(&self) -> bool {
        self.has_checkable_roots() && !self.records.roots.has_passed && !self.records.roots.is_failing()
    }

    /// Starts or continues a check. Returns its results, and whether the missing ones are overdue.
    fn request_roots(&mut self, is_baseline: bool) -> Option<(BTreeMap<String, RootResult>, bool)> {
        let (input, now) = (self.input, self.now);
        let check = self.records.roots.check.take();
        let check = check
            .filter(|check| check.is_baseline == is_baseline && self.can_check_roots(&check.request.node));
        let mut check = check.or_else(|| {
            let capable = input.nodes.iter().filter(|(host, _)| self.can_check_roots(host));
            let (host, _) = capable
                .max_by_key(|(_, node)| (!node.requests.is_path_broken, node.id == input.leader_id))?;
            Some(RootCheck {
                request: RootCheckRequest {
                    node: host.clone(),
                    since: now,
                },
                is_baseline,
                since: now,
                begun_at: None,
                failing_since: None,
                is_starting: false,
            })
        })?;
        let report = input.nodes[&check.request.node].requests.roots.as_ref();
        let report = report.filter(|report| report.since == check.request.since);
        check.since = check.since.min(now);
        check.begun_at = report.map(|_| period_start(check.begun_at, now));
        let is_overdue = match check.begun_at {
            Some(begun_at) => self.has_elapsed(begun_at, RESPONSE_TIMEOUT),
            None => self.has_elapsed(check.since, NODE_TIMEOUT),
        };
        self.records.roots.check = Some(check);
        Some((
            report.map(|report| report.routes.clone()).unwrap_or_default(),
            is_overdue,
        ))
    }

    /// Returns whether the candidate has to wait for the roots of the running release. They are requested before the
    /// jobs, because a migration can break the old code.
    pub(super) fn awaits_root_baseline(&mut self) -> bool {
        if self.records.roots.has_baseline {
            return false;
        }
        let (running, mut statuses) = (self.state.running.clone(), BTreeMap::new());
        let routes = Vec::from_iter(self.served_routes(&running).into_keys().cloned());
        let has_changes = !self
            .records
            .changed_services(&running, &self.state.candidate)
            .is_empty();
        // A job can break the running release even if no service changes.
        if self.records.roots.is_enabled && (has_changes || self.next_job().is_some()) && !routes.is_empty() {
            let (results, is_overdue) = self.request_roots(true).unwrap_or((BTreeMap::new(), true));
            if !is_overdue && !routes.iter().all(|route| results.contains_key(route)) {
                self.waiting_for = Some("the pages of the running release".into());
                return true;
            }
            statuses.extend(results.into_iter().map(|(route, result)| (route, result.status)));
        }
        // The roots may have been broken by a release that is still unproven, or by one that is being rolled back.
        let keeps_earlier = self.has_open_verdict();
        let has_predecessor = self.is_deployed(&running);
        let roots = &mut self.records.roots;
        if keeps_earlier {
            for route in &roots.working {
                let status = statuses.entry(route.clone()).or_default();
                if !(200..300).contains(status) {
                    *status = roots.earlier_response(route).status;
                }
            }
        }
        let working = statuses
            .iter()
            .filter(|(_, status)| PageState::of(**status) == PageState::Working);
        roots.working = working.map(|(route, _)| route.clone()).collect();
        roots.has_predecessor = has_predecessor || keeps_earlier && roots.has_predecessor;
        (roots.statuses, roots.has_baseline) = (statuses, true);
        roots.check.take_if(|check| check.is_baseline);
        false
    }

    /// Requests the roots of the running release once its `changed` services have replaced their predecessors. It does
    /// not wait for the `failing` services that visitors do not need.
    pub(super) fn observe_roots(
        &mut self,
        changed: &BTreeSet<String>,
        failing: &[InstanceEvidence],
        has_outage: bool,
    ) -> RootEvidence {
        let running = self.state.running.clone();
        let routes = Vec::from_iter(self.served_routes(&running).into_keys().cloned());
        let is_needed = self.has_checkable_roots()
            && !self.records.roots.has_passed
            && (!changed.is_empty() || self.rolling_back().is_some());
        // A hotfix, such as a maintenance page, can pass while a dependency is down. A check that was failing
        // before, or is unfinished afterwards, is discarded, so that the outage counts towards no timeout.
        let can_only_pass = (self.is_dependency_down() || self.has_successor(&running))
            && self.records.rollback.is_none()
            && !self.records.roots.is_failing();
        let roots = &mut self.records.roots;
        let takes_baseline = roots.check.as_ref().is_some_and(|check| check.is_baseline);
        let no_responses = RootEvidence {
            is_pending: is_needed,
            ..RootEvidence::default()
        };
        if !is_needed || has_outage && !can_only_pass || takes_baseline {
            roots.check.take_if(|check| !check.is_baseline);
            return no_responses;
        }
        let background = failing
            .iter()
            .map(|instance| &instance.failure)
            .filter(|failure| !failure.affects_visitors);
        let ignored = background.filter_map(|failure| failure.service.clone()).collect();
        if roots.check.is_none() && self.cluster_readiness(changed, &ignored) != ClusterReadiness::Settled {
            return no_responses;
        }
        let Some((mut responses, is_overdue)) = self.request_roots(false) else {
            return RootEvidence::default();
        };
        if has_outage && !self.records.roots.are_acceptable(&routes, &responses) {
            return no_responses;
        }
        let is_pending = !is_overdue && !routes.iter().all(|route| responses.contains_key(route));
        let responses = routes.into_iter().map(|route| {
            let response = responses.remove(&route).unwrap_or_default();
            (route, response)
        });
        let check = self.records.roots.check.as_ref();
        let since = check.map(|check| check.since);
        let failing_since = check.and_then(|check| check.failing_since);
        let start_timeout = self.start_timeout(&running, changed);
        // A root that has never worked gets only this time.
        self.age(since, REPAIR_TIMEOUT);
        RootEvidence {
            responses: responses.collect(),
            is_pending,
            excuses_errors: false,
            age: self.age(since, start_timeout),
            failing_for: self.age(failing_since, MIN_FAILURE_DURATION),
            start_timeout,
        }
    }

    /// Returns the time within which a root must respond.
    fn start_timeout(&self, version: &str, changed: &BTreeSet<String>) -> Duration {
        let public = self
            .records
            .services(version)
            .filter(|(name, service)| self.is_public(name, service));
        let mut backends = public.flat_map(|(_, service)| &service.spec.after);
        if backends.any(|name| changed.contains(name) && self.cluster_counts(name).failing > 0) {
            // The backend has failed, so it is not starting.
            return MIN_FAILURE_DURATION;
        }
        let services = changed
            .iter()
            .filter_map(|name| self.records.service(version, name));
        let longest = services.filter_map(ScheduledProcess::start_timeout_secs).max();
        longest.map_or(REPAIR_TIMEOUT, |secs| Duration::from_secs(secs.into()))
    }

    /// Ends the check if the roots have passed, and otherwise records since when they have been failing.
    pub(super) fn record_root_findings(&mut self, evidence: &RootEvidence, judgement: &Judgement) {
        let roots = &mut self.records.roots;
        let Some(check) = roots.check.as_mut().filter(|_| !evidence.responses.is_empty()) else {
            return;
        };
        let (failing, unresponsive) = (
            judgement.find(Cause::FailingRoot),
            judgement.find(Cause::UnresponsiveRoot),
        );
        check.failing_since = failing.map(|_| period_start(check.failing_since, self.now));
        check.is_starting =
            failing.is_none() && unresponsive.is_some_and(|finding| finding.comparison == Comparison::Worse);
        if let Some(finding) = failing.or(unresponsive) {
            let since = check.failing_since;
            self.age(since, MIN_FAILURE_DURATION);
            self.waiting_for = Some(format!("the site to work ({})", finding.failure.reason));
        } else if !evidence.is_pending {
            (roots.has_passed, roots.check) = (true, None);
            let responses = evidence.responses.iter();
            let warnings =
                responses.filter_map(|(route, result)| warning(route, result, roots.has_predecessor));
            roots.warnings = warnings.collect();
        }
    }

    /// Returns whether a silent root shows that the `changed` services are still starting, which explains the errors
    /// of visitors. The excuse is short if readiness checks have passed and no data is at stake.
    pub(super) fn is_root_starting(&self, version: &str, changed: &BTreeSet<String>) -> bool {
        let mut services = changed
            .iter()
            .filter_map(|name| self.records.service(version, name));
        let is_patient = services.clone().any(ScheduledProcess::may_migrate_volume)
            || !services.any(ScheduledProcess::has_readiness_check);
        let mut checks = self.records.roots.check.iter();
        checks.any(|check| check.is_starting && (is_patient || self.now < check.since + REPAIR_TIMEOUT))
    }
}

fn warning(route: &str, result: &RootResult, has_predecessor: bool) -> Option<String> {
    let finding = describe_root(route, result);
    Some(match (result.status, &result.missing_style_sheet) {
        (400, _) => format!(
            "{finding}; the application may not accept this host name, so check settings such as ALLOWED_HOSTS"
        ),
        (500..=502 | 504.., _) if has_predecessor => format!("{finding}, and did not work before the release either"),
        _ if result.lacks_tls => format!("only http://{route} works, because the proxy does not listen on port 443"),
        (_, Some(url)) => format!(
            "static files are missing: {url} returns status 404; build them into the image, and check that a service \
             serves them and that no mount hides them"
        ),
        _ => return None,
    })
}
