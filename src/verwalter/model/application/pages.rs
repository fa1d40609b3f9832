//! The requests of an application by page. A page is a method and a path pattern, such as `GET /orders/:id`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::{UnixTime, millis};

/// A request that takes at least this long is slow.
pub const SLOW_REQUEST: Duration = Duration::from_secs(1);
/// Collects the requests of the pages that do not fit into a table.
pub const OTHER_PAGES: &str = "other pages";
/// Collects the responses with a 4xx status. Scanners choose their paths, so they get no page.
pub const CLIENT_ERRORS: &str = "client errors (4xx)";
const MAX_SAMPLES: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampledRequest {
    pub time: UnixTime,
    pub path: String,
    /// 0 if there was no response.
    pub status: u16,
    pub duration_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PageTotals {
    pub requests: u64,
    /// The requests with a 5xx status, or whose client gave up after a long wait.
    pub errors: u64,
    pub slow: u64,
    pub total_ms: u64,
    /// Newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub last_errors: Vec<SampledRequest>,
    /// Slowest first. Only slow requests are included.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slowest: Vec<SampledRequest>,
}

impl PageTotals {
    /// Returns the totals of one request. Most requests need no `sample`.
    pub fn of_request(is_error: bool, duration_ms: u64, sample: impl Fn() -> SampledRequest) -> PageTotals {
        let is_slow = duration_ms >= millis(SLOW_REQUEST);
        PageTotals {
            requests: 1,
            errors: is_error.into(),
            slow: is_slow.into(),
            total_ms: duration_ms,
            last_errors: Vec::from_iter(is_error.then(&sample)),
            slowest: Vec::from_iter(is_slow.then(&sample)),
        }
    }

    pub fn mean(&self) -> Duration {
        Duration::from_millis(self.total_ms / self.requests.max(1))
    }

    pub fn add(&mut self, other: PageTotals) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.slow = self.slow.saturating_add(other.slow);
        self.total_ms = self.total_ms.saturating_add(other.total_ms);
        self.last_errors.extend(other.last_errors);
        self.last_errors.sort_by_key(|request| Reverse(request.time));
        self.last_errors.truncate(MAX_SAMPLES);
        self.slowest.extend(other.slowest);
        self.slowest.sort_by_key(|request| Reverse(request.duration_ms));
        self.slowest.truncate(MAX_SAMPLES);
    }
}

#[derive(Debug, Clone, Copy)]
pub enum PageRanking {
    Failing,
    Slowest,
    Busiest,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageTable(pub BTreeMap<String, PageTotals>);

impl PageTable {
    pub fn add(&mut self, page: String, totals: PageTotals) {
        self.0.entry(page).or_default().add(totals);
    }

    pub fn merge(&mut self, other: PageTable) {
        for (page, totals) in other.0 {
            self.add(page, totals);
        }
    }

    pub fn top(&self, ranking: PageRanking, count: usize) -> Vec<(&String, &PageTotals)> {
        let score = |totals: &PageTotals| match ranking {
            PageRanking::Failing => totals.errors,
            PageRanking::Slowest => totals.slow,
            PageRanking::Busiest => totals.requests,
        };
        let mut pages = Vec::from_iter(self.0.iter().filter(|(_, totals)| score(totals) > 0));
        pages.sort_by_key(|(_, totals)| Reverse(score(totals)));
        pages.truncate(count);
        pages
    }

    /// Keeps the `count` pages with the highest `rank`. The other requests move to [`OTHER_PAGES`].
    pub fn trim<Rank: Ord>(&mut self, count: usize, rank: impl Fn(&str, &PageTotals) -> Rank) {
        if self.0.len() <= count {
            return;
        }
        let mut pages = Vec::from_iter(std::mem::take(&mut self.0));
        pages.sort_by_cached_key(|(page, totals)| Reverse(rank(page, totals)));
        for (index, (page, totals)) in pages.into_iter().enumerate() {
            self.add(if index < count { page } else { OTHER_PAGES.into() }, totals);
        }
    }

    /// Keeps the first `count` pages of each ranking.
    pub fn keep_top(&mut self, count: usize) {
        let rankings = [PageRanking::Failing, PageRanking::Slowest, PageRanking::Busiest];
        let top = rankings.into_iter().flat_map(|ranking| self.top(ranking, count));
        let kept = BTreeSet::from_iter(top.map(|(page, _)| page.clone()));
        self.trim(kept.len(), |page, _| kept.contains(page));
    }
}

/// The pages of one node, or of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageReport {
    /// The start of the oldest stored period in the report. It can precede the requested time.
    pub since: Option<UnixTime>,
    pub pages: PageTable,
}

impl PageReport {
    pub fn merge(&mut self, other: PageReport) {
        self.since = self.since.into_iter().chain(other.since).min();
        self.pages.merge(other.pages);
    }
}
