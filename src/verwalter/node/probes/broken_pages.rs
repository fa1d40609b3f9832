//! Detects the pages that worked before a release, and now mostly return 404 or a server error.
//!
//! Three failed requests suffice, so a quiet site is covered. One deleted item, or one client that tries unknown IDs,
//! is no evidence however often it fails.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use sys::time::UnixTime;
use verwalter_model::application::request_log::LoggedRequest;
use verwalter_model::application::requests::{BrokenPage, RequestWatch};

use super::path_pattern::describe_page;
use super::working_pages::{MISSING_STATUS, PageHistory, RequestOutcome, page_id};

const MAX_PATTERNS: usize = 200;
/// This many failures are conclusive, and this many successes end any failure.
const MIN_FAILURES: u32 = 3;
const MIN_DURATION: Duration = Duration::from_secs(10);
/// Higher counts rank equally, so that the report does not change with the traffic.
const MAX_RANKED_FAILURES: u32 = 10;
/// A page that still works this long after the release has not been broken by it.
const PROBATION: Duration = Duration::from_secs(240);
/// A page counts as no longer requested after five of its usual intervals, within these bounds.
const MIN_SILENCE: Duration = Duration::from_secs(300);
const MAX_SILENCE: Duration = Duration::from_secs(3600);

/// The requests for one pattern, such as `GET /orders/:id`, since they began to fail.
#[derive(Default)]
struct FailingPattern {
    watch: RequestWatch,
    page: String,
    status: u16,
    /// The failures minus the successes.
    balance: i64,
    failures: u32,
    first_at: UnixTime,
    last_at: UnixTime,
    /// Whether the failures need no second item or client to confirm them.
    is_certain: bool,
    /// Up to two of the items or clients.
    witnesses: BTreeSet<u64>,
}

impl FailingPattern {
    fn is_requested(&self, now: UnixTime) -> bool {
        let interval = match self.failures {
            0 | 1 => MAX_SILENCE,
            count => self.last_at.duration_since(self.first_at) / (count - 1),
        };
        now < self.last_at + (5 * interval).clamp(MIN_SILENCE, MAX_SILENCE)
    }
}

#[derive(Default)]
pub struct BrokenPages {
    /// The key includes whether the status is 404.
    patterns: BTreeMap<(bool, String), FailingPattern>,
    now: UnixTime,
}

/// One request, with the history of its page before it.
pub struct PageRequest<'a> {
    pub request: &'a LoggedRequest<'a>,
    pub outcome: RequestOutcome,
    pub history: PageHistory,
    /// Whether several similar pages have worked.
    pub has_siblings: bool,
}

impl BrokenPages {
    /// `count` has the current watch, and the time at which this node began its count.
    pub fn observe(&mut self, visit: &PageRequest<'_>, count: Option<(RequestWatch, UnixTime)>) {
        let (request, history) = (visit.request, visit.history);
        let is_missing = request.status == MISSING_STATUS;
        if visit.outcome == RequestOutcome::Succeeded && !self.patterns.is_empty() {
            for key in [pattern(request, false), pattern(request, true)] {
                self.patterns
                    .entry(key)
                    .and_modify(|failing| failing.balance -= 1);
            }
        }
        if visit.outcome != RequestOutcome::Failed && (!is_missing || is_asset(request.path())) {
            return;
        }
        let key = pattern(request, is_missing);
        let has_worked = if is_missing {
            history.was_present
        } else {
            history.is_in_baseline
        };
        let count = count.filter(|(_, since)| has_worked && history.last_success_at < *since + PROBATION);
        if count.is_some() && self.patterns.len() < MAX_PATTERNS {
            self.patterns.entry(key.clone()).or_default();
        }
        // A request for an unknown page, as from a crawler, must not prolong the failure either.
        let Some(failing) = self
            .patterns
            .get_mut(&key)
            .filter(|_| history.last_success_at > UnixTime::ZERO)
        else {
            return;
        };
        failing.watch = count.map_or(failing.watch, |(watch, _)| watch);
        if failing.failures == 0 {
            failing.first_at = request.time();
            (failing.page, failing.status) =
                (describe_page(request.method(), request.path()), request.status);
        }
        (failing.balance, failing.last_at) = (failing.balance + 1, request.time());
        failing.failures = failing.failures.saturating_add(1);
        // The log has no query strings, so a page that has worked with the release may have its ID there.
        let varies = count.is_some_and(|(watch, since)| {
            watch.since != watch.baseline_at && history.last_success_at >= since
        });
        let is_item = varies || key.1.contains(":id") || request.method() == "GET" && visit.has_siblings;
        if is_missing && is_item {
            failing.witnesses.insert(page_id(request));
        } else if history.is_group() {
            let mut hasher = DefaultHasher::new();
            request.client().hash(&mut hasher);
            failing.witnesses.insert(hasher.finish());
        } else {
            failing.is_certain = true;
        }
        if failing.witnesses.len() > 2 {
            failing.witnesses.pop_last();
        }
    }

    pub fn finish_round(&mut self, now: UnixTime) {
        self.now = now;
        self.patterns.retain(|_, failing| {
            failing.balance = failing.balance.min(MIN_FAILURES.into());
            failing.balance > 0 && failing.is_requested(now)
        });
    }

    /// Discards the failures during `watch`, except for the fact that they are recent.
    pub fn restart(&mut self, watch: RequestWatch) {
        for failing in self
            .patterns
            .values_mut()
            .filter(|failing| failing.watch.baseline_at == watch.baseline_at)
        {
            (failing.watch, failing.failures) = (watch, 0);
        }
    }

    pub fn report(&self) -> Vec<BrokenPage> {
        let baselines = BTreeSet::from_iter(self.patterns.values().map(|failing| failing.watch.baseline_at));
        baselines
            .into_iter()
            .filter_map(|baseline_at| self.summarize(baseline_at))
            .collect()
    }

    fn summarize(&self, baseline_at: UnixTime) -> Option<BrokenPage> {
        let all = self
            .patterns
            .values()
            .filter(|failing| failing.watch.baseline_at == baseline_at);
        let witnesses = BTreeSet::from_iter(all.clone().flat_map(|failing| &failing.witnesses));
        let proven = all.filter(|failing| failing.is_certain || witnesses.len() > 1);
        let counted = proven.clone().filter(|failing| failing.failures > 0);
        let last_at = proven.clone().map(|failing| failing.last_at).max()?;
        let is_conclusive = counted
            .clone()
            .map(|failing| u64::from(failing.failures))
            .sum::<u64>()
            >= MIN_FAILURES.into()
            && counted
                .clone()
                .any(|failing| failing.first_at + MIN_DURATION <= last_at);
        let is_suspect = self.now < last_at + MIN_DURATION
            && proven.clone().map(|failing| failing.balance).sum::<i64>() > 1;
        let worst = proven.max_by_key(|failing| failing.failures.min(MAX_RANKED_FAILURES))?;
        (is_conclusive || is_suspect).then(|| BrokenPage {
            watch: worst.watch,
            page: worst.page.clone(),
            status: if worst.status >= 500 || worst.status == MISSING_STATUS {
                worst.status
            } else {
                0
            },
            is_conclusive,
        })
    }
}

/// For status 404, a last segment such as `blue-shirt` counts as an ID, so that the other items outweigh a deleted one.
fn pattern(request: &LoggedRequest<'_>, is_missing: bool) -> (bool, String) {
    let page = describe_page(request.method(), request.path());
    match page.trim_end_matches('/').rsplit_once('/') {
        Some((parent, name)) if is_missing && name.contains(['-', '_']) && request.method() == "GET" => {
            (is_missing, format!("{parent}/:id"))
        }
        _ => (is_missing, page),
    }
}

/// Each build replaces the scripts, images and data files whose names have a digest.
fn is_asset(path: &str) -> bool {
    let extension = path.rsplit('/').next().and_then(|name| name.rsplit_once('.'));
    extension.is_some_and(|(_, extension)| !["html", "htm", "php"].contains(&extension))
}
