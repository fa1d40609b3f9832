//! Collects the status of the root of each route, which a node requests before and after the rollout.
//!
//! A root that has responded before also becomes part of each new instance's readiness check. It has to work only while
//! an old instance can keep the visitors. The request after the rollout covers the other cases, and the services behind
//! the application's own proxy.
//!
//! The requests have the headers that Caddy would send, follow redirects within the host, and need neither DNS nor a
//! certificate. Visitors' URLs are never repeated. The check ends when the roots have passed, so it does not apply after
//! a crash or a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::daemon::page_request::{PageState, describe_status, is_response};
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::requests::{RootCheckRequest, RootResult};
use verwalter_model::application::sites::{checked_routes, example_host};
use verwalter_model::application::variables::StartCheck;
use verwalter_model::application::verdict::FailureCause;

use super::RolloutStep;
use super::judge::{Failure, MIN_FAILURE_DURATION, REPAIR_TIMEOUT};
use super::stability::ClusterReadiness;
use super::trial::HomePageWaiver;
use crate::releases::input::StepInput;
use crate::releases::network::domain_service;
use crate::releases::process::ScheduledProcess;
use crate::releases::{ApplicationView, Progress, period_start};

/// The wait for a root that may never have worked, such as that of a hanging release before its fix.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first request of a new application can be slow, and later releases need to know whether its root works.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in which a busy node must begin a check.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RootRecords {
    pub is_enabled: bool,
    /// The routes whose root has worked before the release.
    pub working: BTreeSet<String>,
    /// The status of each root before the release.
    pub statuses: BTreeMap<String, u16>,
    /// The routes whose root has responded in any check. Others may not speak HTTP/1.1 at all.
    responsive: BTreeSet<String>,
    /// The routes whose root has had a 2xx status before or after any release.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    proven: BTreeSet<String>,
    /// Whether `working` describes a release that has been stable. Otherwise any server error makes a release unstable.
    has_predecessor: bool,
    /// Whether `working` was determined for the candidate.
    pub has_baseline: bool,
    /// Whether the running release has passed.
    pub has_passed: bool,
    /// Whether each root has got past its start with the running release, even with an error.
    pub has_responded: bool,
    /// The time at which the roots have last worked after a rollout, a rollback or a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worked_at: Option<UnixTime>,
    check: Option<RootCheck>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RootCheck {
    request: RootCheckRequest,
    #[serde(default)]
    is_baseline: bool,
    /// Unlike the time in `request`, this one follows a clock that goes back.
    since: UnixTime,
    begun_at: Option<UnixTime>,
    /// Whether a root that has worked before does not respond yet.
    #[serde(default)]
    is_starting: bool,
}

impl RootCheck {
    /// Returns `None` until the node has begun the check.
    fn responses<'a>(&self, input: &'a StepInput) -> Option<&'a BTreeMap<String, RootResult>> {
        let report = input.nodes.get(&self.request.node)?.requests.roots.as_ref()?;
        (report.since == self.request.since).then_some(&report.routes)
    }
}

impl RootRecords {
    pub fn request(&self) -> Option<RootCheckRequest> {
        self.check.as_ref().map(|check| check.request.clone())
    }

    /// Returns whether the root had a 2xx status before the release.
    pub fn was_served(&self, route: &str) -> bool {
        self.statuses
            .get(route)
            .is_some_and(|status| (200..300).contains(status))
    }

    /// Returns whether any root did not work before the release.
    pub fn had_failure(&self) -> bool {
        self.statuses.keys().any(|route| !self.working.contains(route))
    }

    /// Returns whether a root that has worked once had a server error before the release, as in a provider's outage.
    pub fn was_interrupted(&self, route: &str) -> bool {
        let is_error = |status: &u16| *status >= 500 && PageState::of(*status) == PageState::Failing;
        self.proven.contains(route) && self.statuses.get(route).is_some_and(is_error)
    }

    fn has_responded_before(&self, route: &str) -> bool {
        self.statuses
            .get(route)
            .is_some_and(|status| is_response(*status))
    }

    fn remember(&mut self, route: &str, status: u16) {
        if is_response(status) {
            self.responsive.insert(route.into());
        }
        if (200..300).contains(&status) {
            self.proven.insert(route.into());
        }
    }

    pub fn forget_baseline(&mut self) {
        self.working.clear();
        self.statuses.clear();
    }

    /// Makes the next running release pass the check again.
    pub fn forget_verdict(&mut self) {
        self.check.take_if(|check| !check.is_baseline);
        self.has_passed = false;
        self.has_responded = false;
        self.warnings.clear();
    }

    pub fn is_starting(&self) -> bool {
        self.check.as_ref().is_some_and(|check| check.is_starting)
    }

    /// Returns the start of the current check.
    pub fn check_start(&self) -> Option<UnixTime> {
        self.check.as_ref().map(|check| check.since)
    }

    pub fn state(&self, route: &str, status: u16) -> PageState {
        match self.was_served(route) {
            true => PageState::after_success(status),
            false => PageState::of(status),
        }
    }

    /// Returns the failure of a root, unless it is no worse than before. `start_timeout` limits the wait for a response.
    fn compare(&self, route: &str, response: &RootResult, start_timeout: Duration) -> Option<Failure> {
        let (status, worked_before) = (response.status, self.working.contains(route));
        let is_silent = !is_response(status) && self.responsive.contains(route);
        // Status 503 is the usual response of an application's own maintenance mode.
        let is_normal = self.has_predecessor && !self.proven.contains(route);
        if !worked_before && !is_silent && (is_normal || status < 500 || status == 503) {
            return None;
        }
        let mut failure = Failure::new(
            FailureCause::HomePage {
                status,
                worked_before,
            },
            worked_before || is_silent && self.has_responded_before(route),
        );
        failure.limit = match self.state(route, status) {
            PageState::Working => return None,
            // The page fails in both releases, perhaps because of a provider's outage.
            PageState::Failing if !worked_before && self.proven.contains(route) => {
                REPAIR_TIMEOUT.min(start_timeout)
            }
            PageState::Failing => MIN_FAILURE_DURATION,
            PageState::Starting if failure.is_regression => start_timeout,
            PageState::Starting => REPAIR_TIMEOUT,
        };
        failure.verdict.page = Some(match status {
            0 => format!("https://{route}"),
            _ => response.url.clone(),
        });
        Some(failure)
    }
}

impl<'r> ApplicationView<'_, 'r> {
    /// Returns the service of each route that `version` serves.
    pub(super) fn served_routes(&self, version: &str) -> BTreeMap<&'r String, String> {
        let routes = checked_routes(&self.settings.domains, &self.settings.sites);
        let served = routes.filter_map(|(route, wanted)| {
            let service = domain_service(self.rollout.release(version), wanted).ok()?;
            self.rollout.service(version, &service).map(|_| (route, service))
        });
        served.collect()
    }

    fn can_check_roots(&self, host: &str) -> bool {
        let node = self.input.node_if_up(host);
        node.is_some_and(|node| node.requests.checks_roots) && self.network.is_connected(host)
    }

    pub(super) fn has_checkable_roots(&self) -> bool {
        self.rollout.roots.is_enabled
            && !self.served_routes(&self.state.running).is_empty()
            && self.input.nodes.keys().any(|host| self.can_check_roots(host))
    }

    /// Returns whether the roots have yet to pass.
    pub(super) fn awaits_roots(&self) -> bool {
        self.rollout.stabilization.is_some() && self.has_checkable_roots() && !self.rollout.roots.has_passed
    }

    /// Returns whether the roots have yet to respond, with any status.
    pub fn awaits_root_response(&self) -> bool {
        self.awaits_roots() && !self.rollout.roots.has_responded
    }

    /// Returns the additional readiness conditions of a service whose release is unproven. A proven release has none,
    /// so they cannot keep a site down after a crash or a reboot.
    pub fn start_check(
        &self,
        version: &str,
        name: &str,
        service: &ScheduledProcess,
        has_surge: bool,
    ) -> Option<StartCheck> {
        let (state, records) = (self.state, self.rollout);
        let (version, is_new) = if records.early_services.contains_key(name) {
            (&*state.candidate, true)
        } else if version != state.running {
            (version, true)
        } else {
            let is_changed = records.stabilization.as_ref()?.changed.contains(name);
            is_changed.then_some((version, self.rollout.outcome(version).is_none()))?
        };
        let waiver = records.trial.waiver.filter(|_| is_new);
        let mut routes = self.served_routes(version);
        routes.retain(|route, served_by| {
            records.roots.is_enabled
                // lithos has no TLS, so only the node requests such a root.
                && !self.serves_tls(version)
                && waiver != Some(HomePageWaiver::Response)
                && served_by == name
                && records.roots.has_responded_before(route)
        });
        let spec = &service.spec;
        let keeps_predecessor = has_surge || spec.is_replicated || spec.instances > 1 && !spec.has_volume;
        // A failing service explains the error, so a hotfix does not wait. `always` would roll back without evidence.
        let awaits_recovery = state
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.to == version)
            && records.outage.is_none()
            && !records.trial.always_rolls_back
            && !records
                .failures_before
                .keys()
                .any(|host| self.rollout.has_failed_before(host, name));
        let should_work = |route: &String| {
            records.roots.working.contains(route) || awaits_recovery && records.roots.was_interrupted(route)
        };
        let must_work =
            is_new && waiver.is_none() && keeps_predecessor && routes.keys().any(|route| should_work(route));
        routes.retain(|route, _| !must_work || should_work(route));
        let served = routes
            .keys()
            .filter(|route| must_work && records.roots.was_served(route));
        let check = StartCheck {
            awaits_response: service.start_timeout_secs().is_some(),
            awaits_success: service.may_migrate_volume(),
            accepts_any_status: !must_work && !routes.is_empty(),
            port: service.spec.port,
            urls: routes.keys().map(|route| example_host(route)).collect(),
            served_urls: served.map(|route| example_host(route)).collect(),
        };
        (check.awaits_response || !check.urls.is_empty()).then_some(check)
    }
}

impl RolloutStep<'_> {
    /// Starts or continues a check. Returns its results, and whether the missing ones are overdue.
    pub(super) fn request_roots(
        &mut self,
        is_baseline: bool,
    ) -> Option<(BTreeMap<String, RootResult>, bool)> {
        let (input, now) = (self.input, self.now);
        let check = self.rollout.roots.check.take();
        let check = check.filter(|check| {
            check.is_baseline == is_baseline && self.view().can_check_roots(&check.request.node)
        });
        let mut check = check.or_else(|| {
            let capable = input
                .nodes
                .iter()
                .filter(|(host, _)| self.view().can_check_roots(host));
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
                is_starting: false,
            })
        })?;
        let responses = check.responses(input);
        check.since = check.since.min(now);
        check.begun_at = responses.map(|_| period_start(check.begun_at, now));
        let is_first_release = !is_baseline && self.rollout.results.is_empty();
        let is_overdue = match check.begun_at {
            Some(begun_at) if is_first_release => self.clock.has_elapsed(begun_at, FIRST_RESPONSE_TIMEOUT),
            Some(begun_at) => self.clock.has_elapsed(begun_at, RESPONSE_TIMEOUT),
            None => self.clock.has_elapsed(check.since, NODE_TIMEOUT),
        };
        self.rollout.roots.check = Some(check);
        Some((responses.cloned().unwrap_or_default(), is_overdue))
    }

    /// Records the status of the roots of the running release. They are requested before the jobs, because a
    /// migration can break the old code.
    pub fn record_root_baseline(&mut self) -> Progress {
        if self.rollout.roots.has_baseline {
            return Progress::Done;
        }
        let (running, mut statuses) = (self.state.running.clone(), BTreeMap::new());
        let routes = Vec::from_iter(self.view().served_routes(&running).into_keys().cloned());
        let has_changes = !self
            .rollout
            .changed_services(&running, &self.state.candidate)
            .is_empty();
        // A job can break the running release even if no service changes.
        if self.rollout.roots.is_enabled
            && (has_changes || self.view().next_job().is_some())
            && !routes.is_empty()
        {
            let (results, is_overdue) = self.request_roots(true).unwrap_or((BTreeMap::new(), true));
            if !is_overdue && !routes.iter().all(|route| results.contains_key(route)) {
                self.effects.waiting_for = Some("the pages of the running release".into());
                return Progress::Waiting;
            }
            statuses.extend(results.into_iter().map(|(route, result)| (route, result.status)));
        }
        // The roots may have been broken by a release that is still unproven, or by one that is being rolled back.
        let keeps_earlier = self.state.rollout.is_some()
            || !self.has_verdict(&running)
            || self.rollout.rolling_back.is_some();
        let has_predecessor = self.is_deployed(&running);
        let roots = &mut self.rollout.roots;
        if keeps_earlier {
            for route in &roots.working {
                let status = statuses.entry(route.clone()).or_default();
                if !(200..300).contains(status) {
                    *status = roots.statuses.get(route).copied().unwrap_or_default();
                }
            }
        }
        let working = statuses
            .iter()
            .filter(|(_, status)| PageState::of(**status) == PageState::Working);
        roots.working = working.map(|(route, _)| route.clone()).collect();
        for (route, status) in &statuses {
            roots.remember(route, *status);
        }
        roots
            .responsive
            .retain(|route| roots.is_enabled && routes.contains(route));
        roots.proven.retain(|route| roots.responsive.contains(route));
        roots.has_predecessor = has_predecessor || keeps_earlier && roots.has_predecessor;
        (roots.statuses, roots.has_baseline) = (statuses, true);
        roots.check.take_if(|check| check.is_baseline);
        Progress::Done
    }

    /// Requests the roots of the running release once its `changed` services have replaced their predecessors, without
    /// waiting for the `ignored` ones. Ends the check if the roots pass.
    pub(super) fn advance_root_check(&mut self, changed: &BTreeSet<String>, ignored: &BTreeSet<String>) {
        let is_due = match &self.rollout.roots.check {
            Some(check) => !check.is_baseline,
            None => self.cluster_readiness(changed, ignored) == ClusterReadiness::Settled,
        };
        if !self.view().awaits_roots() {
            self.rollout.roots.check.take_if(|check| !check.is_baseline);
        }
        let results = (is_due && self.view().awaits_roots()).then(|| self.request_roots(false));
        let Some((responses, is_overdue)) = results.flatten() else {
            return;
        };
        let failures = self.failing_roots(changed);
        let has_response = |route: &String| responses.contains_key(route);
        let is_complete = is_overdue
            || self
                .view()
                .served_routes(&self.state.running)
                .into_keys()
                .all(has_response);
        let is_starting = |failure: &Failure| matches!(failure.verdict.cause, FailureCause::HomePage { status, .. } if PageState::of(status) == PageState::Starting);

        let roots = &mut self.rollout.roots;
        if let Some(check) = &mut roots.check {
            check.is_starting = failures
                .iter()
                .any(|failure| failure.is_regression && is_starting(failure));
        }
        roots.has_responded |= is_complete && !failures.iter().any(is_starting);
        if let Some(failure) = failures.first() {
            let problem = failure.verdict.describe_cause(&self.input.name);
            self.effects.waiting_for = Some(format!("the site to work ({problem})"));
        } else if is_complete {
            (roots.has_passed, roots.check) = (true, None);
            for (route, result) in &responses {
                roots.remember(route, result.status);
            }
            let is_working = |result: &RootResult| PageState::of(result.status) == PageState::Working;
            if !responses.is_empty() && responses.values().all(is_working) {
                roots.worked_at = Some(self.now);
            }
            let warnings = responses
                .iter()
                .filter_map(|(route, result)| warning(route, result, roots.has_predecessor));
            roots.warnings = warnings.collect();
        }
    }

    pub(super) fn failing_roots(&self, changed: &BTreeSet<String>) -> Vec<Failure> {
        let roots = &self.rollout.roots;
        let Some(check) = roots.check.as_ref().filter(|check| !check.is_baseline) else {
            return Vec::new();
        };
        let (responses, start_timeout) = (check.responses(self.input), self.start_timeout(changed));
        let failures = self
            .view()
            .served_routes(&self.state.running)
            .into_keys()
            .filter_map(|route| {
                let response = responses.and_then(|responses| responses.get(route));
                roots.compare(route, &response.cloned().unwrap_or_default(), start_timeout)
            });
        failures.collect()
    }

    /// Returns the services of the running release whose root has responded earlier, and no longer does.
    pub(super) fn services_with_silent_root(&self) -> Vec<String> {
        let check = self.rollout.roots.check.as_ref();
        let Some(check) = check.filter(|check| !check.is_baseline && self.state.rollout.is_none()) else {
            return Vec::new();
        };
        let is_overdue = check
            .begun_at
            .is_some_and(|time| self.clock.has_elapsed(time, RESPONSE_TIMEOUT));
        let mut routes = self.view().served_routes(&self.state.running);
        routes.retain(|route, _| {
            let response = check
                .responses(self.input)
                .and_then(|responses| responses.get(*route));
            self.rollout.roots.responsive.contains(*route)
                && response.map_or(is_overdue, |response| !is_response(response.status))
        });
        routes.into_values().collect()
    }

    /// Returns the time within which a root must respond.
    fn start_timeout(&self, changed: &BTreeSet<String>) -> Duration {
        let version = &self.state.running;
        let public = self
            .rollout
            .services(version)
            .filter(|(name, service)| self.view().is_public(name, service));
        let mut backends = public.flat_map(|(_, service)| &service.spec.after);
        let has_failed_backend =
            backends.any(|name| changed.contains(name) && self.input.cluster_counts(name).failing > 0);
        if has_failed_backend || self.rollout.trial.waiver.is_some() && !self.rollout.is_rolling_back() {
            // Neither of these failures is a slow start.
            return MIN_FAILURE_DURATION;
        }
        let services = changed
            .iter()
            .filter_map(|name| self.rollout.service(version, name));
        let mut restarted = changed
            .iter()
            .filter(|name| !self.has_kept_running(version, name))
            .filter_map(|name| self.rollout.service(version, name));
        // Visitors do not wait long for a release whose readiness checks have passed, if no data is at stake.
        let is_urgent = self.input.has_failing_pages()
            && restarted.any(ScheduledProcess::has_readiness_check)
            && !services.clone().any(ScheduledProcess::may_migrate_volume);
        let longest = services.filter_map(ScheduledProcess::start_timeout_secs).max();
        let timeout = longest.map_or(REPAIR_TIMEOUT, |secs| Duration::from_secs(secs.into()));
        match is_urgent {
            true => timeout.min(REPAIR_TIMEOUT + MIN_FAILURE_DURATION),
            false => timeout,
        }
    }
}

fn warning(route: &str, result: &RootResult, has_predecessor: bool) -> Option<String> {
    let finding = describe_status(&result.url, result.status);
    Some(match (result.status, &result.missing_style_sheet) {
        (400, _) => format!(
            "{finding}; the application may not accept this host name, so check settings such as ALLOWED_HOSTS"
        ),
        (500..=502 | 504.., _) if has_predecessor => {
            format!("{finding}, and did not work before the release either")
        }
        _ if result.lacks_tls => {
            format!("only http://{route} works, because the proxy does not listen on port 443")
        }
        (_, Some(url)) => format!(
            "static files are missing: {url} returns status 404; build them into the image, and check that a service \
             serves them and that no mount hides them"
        ),
        _ => return None,
    })
}
