//! Compares the evidence about a release with the evidence about its predecessor.
//!
//! [`compare`] is the only definition of "works". The rollout, the period after it and the check of a rollback all call
//! it. `evidence` collects its input, and `rollback` acts on its result.
//!
//! | Evidence | The release is worse if | That is conclusive after |
//! |---|---|---|
//! | Instances | one fails on a node on which the predecessor's did not | [`MIN_FAILURE_DURATION`] |
//! | | one has not responded | its start timeout |
//! | Roots | one that has worked returns 400 or 5xx, or redirects endlessly | [`MIN_FAILURE_DURATION`] |
//! | | one that has returned 2xx returns 403 or 404 | [`MIN_FAILURE_DURATION`] |
//! | | one that has worked does not respond | the start timeout |
//! | Requests | their failure rate has risen, and nothing else explains that | enough failures over [`MIN_FAILURE_DURATION`] |
//!
//! Visitors come first: a release that may have repaired the site is not worse because of a service that they do not need.

use std::collections::BTreeMap;
use std::time::Duration;

use common::daemon::page_request::{describe_status, PageState};
use verwalter_model::application::requests::{RequestCounts, RootResult};

/// A failure must last this long to cause a rollback. A node retries a role five seconds after an error.
pub const MIN_FAILURE_DURATION: Duration = Duration::from_secs(10);
/// The time that a release gets to repair a failure that causes no rollback.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// A lower failure rate does not make a new release worse, even if no request failed before it.
pub const MIN_FAILURE_PERCENT: u64 = 20;
/// The failure rate must be this many times the earlier one, or exceed it by this many percentage points.
const MIN_INCREASE_FACTOR: u64 = 3;
const SUFFICIENT_INCREASE: u64 = 40;
const MIN_FAILURES: u64 = 10;
/// A service that hangs completes few requests, so fewer failures suffice if they have waited long in total.
const MIN_SLOW_FAILURES: u64 = 3;
const MIN_WAITED_SECS: u64 = 30;

#[derive(Debug, Default)]
pub struct ReleaseEvidence {
    /// The instances and nodes that are failing.
    pub instances: Vec<InstanceEvidence>,
    /// Whether any of the services that the release has changed is not failing.
    pub has_working_service: bool,
    pub roots: RootEvidence,
    pub requests: RequestEvidence,
}

#[derive(Debug, Clone)]
pub struct InstanceEvidence {
    pub failure: Failure,
    pub duration: Duration,
    /// Whether something other than the release explains the failure, such as the outage of a dependency.
    pub is_excused: bool,
}

#[derive(Debug, Default)]
pub struct RootEvidence {
    /// The latest response by route.
    pub responses: BTreeMap<String, RootResult>,
    /// Whether the check has yet to begin, or still waits for a first response.
    pub is_pending: bool,
    /// Whether this release has been stable, so that its successor is not blamed for a root that fails with both.
    pub excuses_errors: bool,
    /// The time since the check began, and the time since a root began to return errors.
    pub age: Duration,
    pub failing_for: Duration,
    pub start_timeout: Duration,
}

/// The visitors' requests. The counts cover only the pages that worked with the predecessor.
#[derive(Debug, Default)]
pub struct RequestEvidence {
    pub counts: RequestCounts,
    /// The time between the first and the last failure in `counts`, and the total time for which they have waited.
    pub failing_secs: u64,
    pub waited_secs: u64,
    /// Whether neither an outage, a single client nor the application's maintenance mode explains those failures.
    pub is_attributable: bool,
    /// The counts of the nodes on which requests are failing right now, for whatever reason.
    pub ongoing: Option<RequestCounts>,
    /// Whether any page is failing, including one that has never worked.
    pub has_errors: bool,
    /// The method and the path that fail most.
    pub failing_page: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Cause {
    /// An instance is in a crash loop or fails its check, or a node has other errors.
    Instances,
    LostNode,
    SlowStart,
    FailingRoot,
    UnresponsiveRoot,
    Requests,
}

#[derive(Debug, Clone)]
pub struct Failure {
    pub cause: Cause,
    pub reason: String,
    pub node: Option<String>,
    pub service: Option<String>,
    /// `false` for a lost node, and for a service that visitors are not known to need, such as a worker.
    pub affects_visitors: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Comparison {
    Better,
    Same,
    Worse,
    Unknown,
}

/// A failure of the release, and how it compares with the predecessor.
#[derive(Debug)]
pub struct Finding {
    pub failure: Failure,
    pub comparison: Comparison,
    /// Whether further waiting would not change the finding.
    pub is_conclusive: bool,
}

#[derive(Debug)]
pub struct Judgement {
    pub comparison: Comparison,
    /// The reasons, most important first.
    pub findings: Vec<Finding>,
    /// Whether the predecessor failed its visitors, and a service of the release may have repaired that.
    may_be_fix: bool,
}

impl Failure {
    /// Returns a failure that belongs to no single node or service.
    pub fn of_site(cause: Cause, reason: String) -> Failure {
        Failure {
            cause,
            reason,
            node: None,
            service: None,
            affects_visitors: true,
        }
    }

    pub fn concerns_root(&self) -> bool {
        matches!(self.cause, Cause::FailingRoot | Cause::UnresponsiveRoot)
    }
}

impl Judgement {
    /// Returns the most important failure that conclusively makes the whole release worse.
    pub fn regression(&self) -> Option<&Failure> {
        self.regressions()
            .find(|failure| failure.affects_visitors || !self.may_be_fix)
    }

    /// Returns the conclusive failures that the predecessor did not have.
    pub fn regressions(&self) -> impl Iterator<Item = &Failure> {
        let findings = self.findings.iter();
        let conclusive =
            findings.filter(|finding| finding.comparison == Comparison::Worse && finding.is_conclusive);
        conclusive.map(|finding| &finding.failure)
    }

    pub fn find(&self, cause: Cause) -> Option<&Finding> {
        self.findings
            .iter()
            .find(|finding| finding.failure.cause == cause)
    }

    /// Returns a failure that visitors meet, and whose own time limit has passed.
    pub fn overdue_failure(&self) -> Option<&Failure> {
        let conclusive = self.findings.iter().filter(|finding| finding.is_conclusive);
        conclusive.map(|finding| &finding.failure).find(|failure| {
            failure.concerns_root() || failure.cause == Cause::SlowStart && failure.affects_visitors
        })
    }

    /// Returns a failure of instances or requests, which gets [`REPAIR_TIMEOUT`] if it causes no rollback.
    pub fn repairable_failure(&self) -> Option<&Failure> {
        let causes = [Cause::Instances, Cause::SlowStart, Cause::Requests];
        let finding = causes.into_iter().find_map(|cause| self.find(cause))?;
        Some(&finding.failure)
    }

    /// Returns whether a service that visitors do not need has conclusively failed. `None` stands for a lost node.
    pub fn has_background_failure(&self, service: Option<&str>) -> bool {
        let mut failures = self.regressions();
        failures.any(|failure| !failure.affects_visitors && failure.service.as_deref() == service)
    }

    /// Returns the failures that make the release worse, or will if they last.
    pub fn new_failures(&self) -> impl Iterator<Item = &Failure> {
        let findings = self.findings.iter();
        let worse = findings.filter(|finding| finding.comparison == Comparison::Worse);
        worse.map(|finding| &finding.failure)
    }

    pub fn has_passed(&self) -> bool {
        self.findings.is_empty() && matches!(self.comparison, Comparison::Better | Comparison::Same)
    }
}

/// Failure rates below `min_failure_percent` do not make the release worse.
pub fn compare(before: &ReleaseEvidence, after: &ReleaseEvidence, min_failure_percent: u64) -> Judgement {
    let instances = after.instances.iter();
    let mut findings = Vec::from_iter(instances.map(|instance| compare_instance(before, instance)));
    let routes = after.roots.responses.keys();
    findings.extend(routes.filter_map(|route| compare_root(&before.roots, &after.roots, route)));
    findings.extend(compare_requests(
        &before.requests,
        &after.requests,
        min_failure_percent,
    ));
    findings.sort_by_key(|finding| {
        let is_worse = finding.comparison == Comparison::Worse;
        (
            !finding.is_conclusive,
            !is_worse,
            !finding.failure.affects_visitors,
        )
    });

    let may_be_fix = before.fails_visitors() && after.has_working_service;
    let is_worse = |finding: &Finding| {
        finding.comparison == Comparison::Worse && (finding.failure.affects_visitors || !may_be_fix)
    };
    let is_open = |finding: &Finding| finding.comparison == Comparison::Unknown;
    let comparison = if findings.iter().any(is_worse) {
        Comparison::Worse
    } else if after.roots.is_pending || findings.iter().any(is_open) {
        Comparison::Unknown
    } else if before.fails_visitors() && !after.fails_visitors() {
        Comparison::Better
    } else if findings
        .iter()
        .any(|finding| finding.comparison == Comparison::Worse)
    {
        Comparison::Unknown
    } else if !before.instances.is_empty() && after.instances.is_empty() {
        Comparison::Better
    } else {
        Comparison::Same
    };
    Judgement {
        comparison,
        findings,
        may_be_fix,
    }
}

impl ReleaseEvidence {
    fn fails_visitors(&self) -> bool {
        let mut roots = self.roots.responses.values();
        self.requests.has_errors || roots.any(|root| is_server_error(root.status))
    }
}

/// Status 503 is the usual response of an application's own maintenance mode.
fn is_server_error(status: u16) -> bool {
    status >= 500 && status != 503
}

fn compare_instance(before: &ReleaseEvidence, instance: &InstanceEvidence) -> Finding {
    let failure = instance.failure.clone();
    let has_failed_before = before.instances.iter().any(|earlier| {
        let earlier = &earlier.failure;
        earlier.cause == failure.cause && earlier.node == failure.node && earlier.service == failure.service
    });
    let comparison = if has_failed_before {
        Comparison::Same
    } else if instance.is_excused {
        Comparison::Unknown
    } else {
        Comparison::Worse
    };
    Finding {
        is_conclusive: failure.cause == Cause::SlowStart || instance.duration >= MIN_FAILURE_DURATION,
        failure,
        comparison,
    }
}

fn compare_root(before: &RootEvidence, after: &RootEvidence, route: &str) -> Option<Finding> {
    let response = &after.responses[route];
    let earlier = before.responses.get(route);
    let has_worked = earlier.is_some_and(|earlier| PageState::of(earlier.status) == PageState::Working);
    if !has_worked && (before.excuses_errors || !is_server_error(response.status)) {
        return None;
    }
    let state = match earlier.is_some_and(RootResult::is_success) {
        true => PageState::after_success(response.status),
        false => PageState::of(response.status),
    };
    let (cause, is_conclusive) = match state {
        PageState::Working => return None,
        PageState::Failing => (Cause::FailingRoot, after.failing_for >= MIN_FAILURE_DURATION),
        PageState::Starting if has_worked => (Cause::UnresponsiveRoot, after.age >= after.start_timeout),
        PageState::Starting => (Cause::UnresponsiveRoot, after.age >= REPAIR_TIMEOUT),
    };
    let mut reason = describe_root(route, response);
    if has_worked && is_conclusive {
        reason += ", but worked before the release";
    }
    Some(Finding {
        failure: Failure::of_site(cause, reason),
        comparison: if has_worked {
            Comparison::Worse
        } else {
            Comparison::Same
        },
        is_conclusive,
    })
}

pub fn describe_root(route: &str, response: &RootResult) -> String {
    match response.status {
        0 => format!("https://{route} does not respond"),
        status => describe_status(&response.url, status),
    }
}

fn compare_requests(before: &RequestEvidence, after: &RequestEvidence, min_percent: u64) -> Option<Finding> {
    let earlier_percent = before.counts.failure_percent();
    let risen_percent = (MIN_INCREASE_FACTOR * earlier_percent).min(earlier_percent + SUFFICIENT_INCREASE);
    let threshold = risen_percent.max(min_percent);
    let describe = |counts: RequestCounts| {
        format!(
            "{}% of the requests fail ({} of {}), compared with {earlier_percent}% before the release",
            counts.failure_percent(),
            counts.failures,
            counts.requests,
        )
    };
    let failures = after.counts.failures;
    let has_enough_failures =
        failures >= MIN_FAILURES || failures >= MIN_SLOW_FAILURES && after.waited_secs >= MIN_WAITED_SECS;
    let is_worse = after.is_attributable
        && has_enough_failures
        && after.failing_secs >= MIN_FAILURE_DURATION.as_secs()
        && after.counts.failure_percent() >= threshold;
    let mut reason = match after.ongoing {
        _ if is_worse => describe(after.counts),
        // The count has just restarted after failures, or the requests hang and have not ended yet.
        Some(counts) if counts.requests == 0 && threshold <= 100 => "requests have stopped succeeding".into(),
        Some(counts) if counts.failure_percent() >= threshold => describe(counts),
        _ if after.has_errors && !before.has_errors => {
            "visitors get server errors, which they did not before the release".into()
        }
        _ => return None,
    };
    reason.extend(
        after
            .failing_page
            .iter()
            .map(|page| format!("; {page} fails most often")),
    );
    Some(Finding {
        failure: Failure::of_site(Cause::Requests, reason),
        comparison: if is_worse {
            Comparison::Worse
        } else {
            Comparison::Unknown
        },
        is_conclusive: is_worse,
    })
}

#[cfg(test)]
mod tests;
