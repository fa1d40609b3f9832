//! Remembers the pages of an application that have worked, and decides whether a request has failed.
//!
//! A page is a method, a domain and a path. Only its history distinguishes a hanging service from long polling, and
//! a broken release from a URL that has always failed. Pages with IDs rarely repeat, so a new page has the history of
//! the pages that resemble it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use sys::time::UnixTime;
use verwalter_model::application::request_log::LoggedRequest;

const MAX_PAGES: usize = 1000;
/// A group stands for its new pages once this many different ones have worked.
const MIN_GROUP_PAGES: u32 = 3;
/// A visitor who leaves earlier is impatient.
const MIN_WAIT_SECS: f64 = 5.0;
/// The visitor must also have waited this many times as long as the page's slowest recent response took.
const MIN_WAIT_FACTOR: f64 = 4.0;
/// Each response reduces the weight of the slowest earlier one by this factor.
const DURATION_DECAY: f64 = 0.95;
/// A page counts as broken after this many failures in a row.
const MAX_FAILURE_STREAK: u32 = 2;
/// The statuses that Caddy logs if the client has left before the response.
const NO_RESPONSE_STATUSES: [u16; 2] = [0, 499];
pub const MISSING_STATUS: u16 = 404;
/// A page that was missing counts as present again after this many successes in a row.
const MIN_PRESENT_STREAK: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RequestOutcome {
    Succeeded,
    /// The request got a server error, or waited long without a response.
    Failed,
    /// Such as a client error, a WebSocket or an impatient visitor.
    Other,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct PageHistory {
    pub last_success_at: UnixTime,
    slowest_secs: f64,
    failure_streak: u32,
    /// The number of different pages that have worked, if this is the history of a group.
    page_count: u32,
    /// Whether the page worked at the last call of `mark_baseline`.
    pub is_in_baseline: bool,
    /// The number of successes that the page needs after its last status 404.
    missing_successes: u8,
    /// Like `is_in_baseline`, and the page had not been missing recently.
    pub was_present: bool,
}

impl PageHistory {
    pub fn is_group(&self) -> bool {
        self.page_count > 0
    }

    pub fn is_working(&self) -> bool {
        self.failure_streak < MAX_FAILURE_STREAK
    }

    fn has_waited_in_vain(&self, request: &LoggedRequest<'_>) -> bool {
        // Caddy 2.6 logs a WebSocket like an abandoned request. Other requests for its path succeed meanwhile.
        let may_be_websocket = request.is_http_1() && self.last_success_at >= request.started_at();
        !may_be_websocket && request.duration_secs >= MIN_WAIT_SECS.max(MIN_WAIT_FACTOR * self.slowest_secs)
    }
}

pub fn is_success(status: u16) -> bool {
    (200..400).contains(&status)
}

/// Returns a hash, because clients choose the length of a path.
pub fn page_id(request: &LoggedRequest<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (
        request.method(),
        request.domain(),
        request.path(),
        request.is_http_1(),
    )
        .hash(&mut hasher);
    hasher.finish()
}

/// Identifies the pages that differ only in their IDs, such as `/orders/17/items` and `/orders/93/items`.
fn path_group(path: &str) -> (Option<&str>, usize) {
    let mut segments = path.split('/').skip(1);
    let section = segments
        .next()
        .filter(|first| !first.contains(|c: char| c.is_ascii_digit()));
    (section, segments.count())
}

fn group_id(request: &LoggedRequest<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (request.method(), request.domain(), path_group(request.path())).hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
pub struct WorkingPages {
    pages: BTreeMap<u64, PageHistory>,
    /// Only the requests for pages without a history of their own count here.
    groups: BTreeMap<u64, PageHistory>,
}

impl WorkingPages {
    /// Returns the outcome of the request, and the history of its page before the request.
    pub fn record(&mut self, request: &LoggedRequest<'_>) -> (RequestOutcome, Option<PageHistory>) {
        let id = page_id(request);
        let mut history = self.pages.get(&id).copied();
        let is_unanswered = NO_RESPONSE_STATUSES.contains(&request.status);
        if let Some(page) = self
            .pages
            .get_mut(&id)
            .filter(|_| request.status == MISSING_STATUS)
        {
            page.missing_successes = MIN_PRESENT_STREAK;
        }
        let outcome = match request.status {
            status if is_success(status) => RequestOutcome::Succeeded,
            500.. => RequestOutcome::Failed,
            _ if is_unanswered && history.is_some_and(|page| page.has_waited_in_vain(request)) => {
                RequestOutcome::Failed
            }
            _ => return (RequestOutcome::Other, history),
        };
        let is_new = history.is_none();
        if is_new {
            let id = group_id(request);
            history = self
                .groups
                .get(&id)
                .copied()
                .filter(|group| group.page_count >= MIN_GROUP_PAGES);
            if let Some(group) = update(&mut self.groups, id, request, outcome) {
                group.page_count = group.page_count.saturating_add(1);
            }
        }
        if let Some(page) = update(&mut self.pages, id, request, outcome).filter(|_| is_new) {
            page.is_in_baseline = history.is_some_and(|group| group.is_in_baseline);
        }
        (outcome, history)
    }

    pub fn has_worked(&self, request: &LoggedRequest<'_>) -> bool {
        self.pages.contains_key(&page_id(request)) || self.has_siblings(request)
    }

    pub fn has_siblings(&self, request: &LoggedRequest<'_>) -> bool {
        let group = self.groups.get(&group_id(request));
        group.is_some_and(|group| group.page_count >= MIN_GROUP_PAGES)
    }

    pub fn mark_baseline(&mut self) {
        for page in self.pages.values_mut().chain(self.groups.values_mut()) {
            page.is_in_baseline = page.is_working();
            page.was_present = page.is_working() && page.missing_successes == 0;
        }
    }
}

/// Adds a request to the history `id`. Returns that history if the request has succeeded.
fn update<'a>(
    histories: &'a mut BTreeMap<u64, PageHistory>,
    id: u64,
    request: &LoggedRequest<'_>,
    outcome: RequestOutcome,
) -> Option<&'a mut PageHistory> {
    if outcome == RequestOutcome::Failed {
        let page = histories.get_mut(&id)?;
        page.failure_streak = page.failure_streak.saturating_add(1);
        return None;
    }
    forget_old_pages(histories);
    let page = histories.entry(id).or_default();
    page.slowest_secs = request.duration_secs.max(page.slowest_secs * DURATION_DECAY);
    (page.last_success_at, page.failure_streak) = (request.time(), 0);
    page.missing_successes = page.missing_successes.saturating_sub(1);
    Some(page)
}

/// Removes half of the pages at once, so that a crawler does not cause a search for each request.
fn forget_old_pages(histories: &mut BTreeMap<u64, PageHistory>) {
    if histories.len() <= MAX_PAGES {
        return;
    }
    let mut by_age = Vec::from_iter(histories.iter().map(|(id, page)| (page.last_success_at, *id)));
    by_age.sort_unstable();
    for (_, id) in &by_age[..MAX_PAGES / 2] {
        histories.remove(id);
    }
}
