//! Compares the requests of one application during a release with those before it, for the release machine.
//!
//! Only the pages that worked before the release count. Neither a URL that has always failed nor a scanner can
//! therefore count against a release.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use cluster::ClockReading;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::request_log::LoggedRequest;
use verwalter_model::application::requests::{BrokenPage, ReleaseRequests, RequestCounts, RequestWatch};

use super::broken_pages::{BrokenPages, PageRequest};
use super::error_period::ErrorPeriod;
use super::failing_pages::FailingPages;
use super::steady_traffic::SteadyTraffic;
use super::working_pages::{MISSING_STATUS, PageHistory, RequestOutcome, WorkingPages, page_id};

/// The earlier failure rate is based on about this many requests.
const MAX_BASELINE_REQUESTS: u64 = 1000;
/// An error period with this many failures determines the earlier rate alone, until it ends.
const MIN_OUTAGE_FAILURES: u64 = 3;
/// Failures with this many combinations of client and page do not come from one repeated request.
const MIN_FAILURE_SOURCES: usize = 3;
/// A page that has not worked for anybody for this long is broken.
const BROKEN_PAGE_PERIOD: Duration = Duration::from_secs(20);
/// A watch lasts for a day, but the rate matters only at its start. Later reports would only wake the leader.
const RATE_PERIOD: Duration = Duration::from_secs(900);
/// Frameworks use this status for their own maintenance mode, and proxies for rate limits.
const UNAVAILABLE_STATUS: u16 = 503;

/// The failure rate of the pages that currently work.
#[derive(Default)]
struct RecentRequests {
    round: RequestCounts,
    errors: ErrorPeriod,
    /// The requests since the last outage.
    normal: RequestCounts,
}

impl RecentRequests {
    fn finish_round(&mut self, now: MonotonicTime) {
        let round = std::mem::take(&mut self.round);
        self.errors.record(round, now);
        self.normal.add(round);
        if self.has_outage() {
            self.normal = RequestCounts::default();
        } else if self.normal.requests > MAX_BASELINE_REQUESTS {
            (self.normal.requests, self.normal.failures) =
                (self.normal.requests / 2, self.normal.failures / 2);
        }
    }

    fn has_outage(&self) -> bool {
        self.errors.may_continue() && self.errors.counts().failures >= MIN_OUTAGE_FAILURES
    }

    fn counts(&self) -> RequestCounts {
        if self.has_outage() {
            self.errors.counts()
        } else {
            self.normal
        }
    }
}

/// The details of the failures in one error period.
#[derive(Default)]
struct FailureEvidence {
    first_at: Option<UnixTime>,
    sources: BTreeSet<(String, u64)>,
    /// Whether the page of the last failure has stopped working for everybody.
    is_page_broken: bool,
    unavailable_count: u64,
    waited_secs: f64,
    pages: FailingPages,
}

impl FailureEvidence {
    fn add(&mut self, request: &LoggedRequest<'_>, page: PageHistory) {
        let first_at = *self.first_at.get_or_insert(request.time());
        if self.sources.len() < MIN_FAILURE_SOURCES {
            self.sources.insert((request.client().into(), page_id(request)));
        }
        self.is_page_broken =
            page.last_success_at < first_at || page.last_success_at + BROKEN_PAGE_PERIOD < request.time();
        self.unavailable_count += u64::from(request.status == UNAVAILABLE_STATUS);
        self.pages.add(request.method(), request.path());
        self.waited_secs += request.duration_secs;
    }

    fn is_conclusive(&self, failures: u64) -> bool {
        (self.is_page_broken || self.sources.len() >= MIN_FAILURE_SOURCES)
            && self.unavailable_count * 2 < failures
    }
}

/// The requests since the count of a [`RequestWatch`] began.
#[derive(Default)]
struct WatchedRequests {
    watch: RequestWatch,
    before: RequestCounts,
    /// A request that began earlier may have gone to the previous release.
    started_at: UnixTime,
    round: RequestCounts,
    errors: ErrorPeriod,
    evidence: FailureEvidence,
    /// Like `errors`, but continues when the count restarts.
    all_errors: ErrorPeriod,
    has_had_success: bool,
    is_ongoing: bool,
    /// Whether `RATE_PERIOD` has passed, and the failures that began within it have ended.
    has_expired: bool,
}

impl WatchedRequests {
    fn finish_round(&mut self, now: MonotonicTime) {
        let round = std::mem::take(&mut self.round);
        self.errors.record(round, now);
        self.all_errors.record(round, now);
        self.is_ongoing = self.all_errors.is_ongoing(now);
        if self.errors.counts().failures == 0 {
            self.evidence = FailureEvidence::default();
        }
    }

    fn restart(&mut self, at: UnixTime) {
        self.has_expired = false;
        (self.started_at, self.errors, self.evidence) =
            (at, ErrorPeriod::default(), FailureEvidence::default());
    }
}

#[derive(Default)]
pub struct ReleaseComparison {
    pages: WorkingPages,
    broken: BrokenPages,
    recent: RecentRequests,
    traffic: SteadyTraffic,
    watched: Option<WatchedRequests>,
    /// The changes of the watch, with their times. The log is read later, and may have requests from before them.
    pending: VecDeque<(Option<RequestWatch>, UnixTime)>,
}

impl ReleaseComparison {
    pub fn set_watch(&mut self, watch: Option<RequestWatch>, now: UnixTime) {
        let current = self.watched.as_ref().map(|watched| watched.watch);
        if watch != self.pending.back().map_or(current, |(pending, _)| *pending) {
            self.pending.push_back((watch, now));
        }
    }

    pub fn observe(&mut self, request: &LoggedRequest<'_>, now: MonotonicTime) -> RequestOutcome {
        while self.pending.front().is_some_and(|(_, at)| *at <= request.time()) {
            self.apply_next_watch(now);
        }
        let (outcome, history) = self.pages.record(request);
        let visit = PageRequest {
            request,
            outcome,
            history: history.unwrap_or_default(),
            has_siblings: request.status == MISSING_STATUS && self.pages.has_siblings(request),
        };
        let count = self
            .watched
            .as_ref()
            .map(|watched| (watched.watch, watched.started_at));
        self.broken.observe(&visit, count);
        if outcome == RequestOutcome::Succeeded {
            self.traffic.record_success(request.time());
            if let Some(watched) = &mut self.watched {
                watched.has_had_success = true;
            }
        }
        let Some(page) = history.filter(|_| outcome != RequestOutcome::Other) else {
            return outcome;
        };
        if outcome == RequestOutcome::Failed {
            let waited = request.time().duration_since(request.started_at());
            self.traffic.record_failure(request.time(), waited);
        }
        let counts = RequestCounts {
            requests: 1,
            failures: u64::from(outcome == RequestOutcome::Failed),
        };
        if page.is_working() || outcome == RequestOutcome::Succeeded {
            self.recent.round.add(counts);
        }
        let watched = self.watched.as_mut();
        if let Some(watched) =
            watched.filter(|watched| page.is_in_baseline && request.started_at() >= watched.started_at)
        {
            watched.round.add(counts);
            if outcome == RequestOutcome::Failed {
                watched.evidence.add(request, page);
            }
        }
        outcome
    }

    pub fn has_worked(&self, request: &LoggedRequest<'_>) -> bool {
        self.pages.has_worked(request)
    }

    pub fn finish_round(&mut self, discards_failures: bool, now: ClockReading) {
        while !self.pending.is_empty() {
            self.apply_next_watch(now.monotonic);
        }
        self.recent.finish_round(now.monotonic);
        self.broken.finish_round(now.wall);
        if let Some(watched) = &mut self.watched {
            watched.finish_round(now.monotonic);
            watched.is_ongoing |= watched.has_had_success && self.traffic.has_stopped(now.wall);
            watched.has_expired |=
                now.wall > watched.started_at + RATE_PERIOD && watched.errors.counts().failures == 0;
            if discards_failures {
                watched.restart(now.wall);
                self.broken.restart(watched.watch);
            }
        }
    }

    fn apply_next_watch(&mut self, now: MonotonicTime) {
        let Some((watch, at)) = self.pending.pop_front() else {
            return;
        };
        match (watch, &mut self.watched) {
            (None, _) => self.watched = None,
            (Some(watch), Some(watched)) if watched.watch.baseline_at == watch.baseline_at => {
                watched.finish_round(now);
                watched.restart(at);
                watched.watch = watch;
                self.broken.restart(watch);
            }
            (Some(watch), _) => {
                self.recent.finish_round(now);
                self.pages.mark_baseline();
                self.watched = Some(WatchedRequests {
                    watch,
                    before: self.recent.counts(),
                    started_at: at,
                    ..WatchedRequests::default()
                });
            }
        }
    }

    /// Returns the page that fails most among those that worked before the release.
    pub fn failing_page(&self) -> Option<&String> {
        let watched = self.watched.as_ref().filter(|watched| !watched.has_expired)?;
        watched.evidence.pages.worst()
    }

    pub fn broken_pages(&self) -> Vec<BrokenPage> {
        self.broken.report()
    }

    /// Returns `None` unless requests have failed during a watch.
    pub fn report(&self) -> Option<ReleaseRequests> {
        let watched = self.watched.as_ref().filter(|watched| !watched.has_expired)?;
        let after = watched.errors.counts();
        (after.failures > 0 || watched.is_ongoing).then(|| ReleaseRequests {
            watch: watched.watch,
            before: watched.before,
            after,
            failing_secs: watched.errors.duration().as_secs(),
            waited_secs: watched.evidence.waited_secs as u64,
            is_ongoing: watched.is_ongoing,
            is_conclusive: watched.evidence.is_conclusive(after.failures),
        })
    }
}

#[cfg(test)]
mod tests;
