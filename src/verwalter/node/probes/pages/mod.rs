//! Counts the requests of an application by page.

mod slow_pages;
pub mod store;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use cluster::ClockReading;
use sys::time::MonotonicTime;
use verwalter_model::application::pages::{
    CLIENT_ERRORS, OTHER_PAGES, PageTable, PageTotals, SampledRequest,
};
use verwalter_model::application::request_log::LoggedRequest;
use verwalter_model::application::requests::SlowPage;

use self::slow_pages::SlowPageDetector;
use self::store::PageStore;
use super::path_pattern::describe_page;
use super::working_pages::RequestOutcome;

const MAX_PAGES: usize = 200;
/// Smaller than `MAX_PAGES`, so that a table always has free entries for new pages.
const MAX_KNOWN_PAGES: usize = 150;
/// A crawler requests a path once or twice. It cannot displace a page with this many requests in its history.
const MIN_ESTABLISHED_REQUESTS: u64 = 5;
const MAX_PATH_CHARS: usize = 120;
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
/// The history that defines the usual duration of a page. It is read again each day.
const USUAL_PERIOD: Duration = Duration::from_hours(7 * 24);
const RELOAD_INTERVAL: Duration = Duration::from_hours(24);

#[derive(Default)]
pub struct PageRecorder {
    unsaved: PageTable,
    /// The busiest pages of the last week, without samples.
    usual: PageTable,
    slow_pages: SlowPageDetector,
    next_save_at: MonotonicTime,
    next_compaction_at: MonotonicTime,
    next_reload_at: MonotonicTime,
}

impl PageRecorder {
    pub fn add(&mut self, request: &LoggedRequest<'_>, outcome: RequestOutcome) {
        let page = match (outcome, request.status) {
            (RequestOutcome::Succeeded | RequestOutcome::Failed, _) => {
                describe_page(request.method(), request.path())
            }
            (RequestOutcome::Other, 400..499) => CLIENT_ERRORS.into(),
            // The duration of a WebSocket is not a response time.
            (RequestOutcome::Other, _) => return,
        };
        let duration_ms = (request.duration_secs * 1000.0).round() as u64;
        let sample = || SampledRequest {
            time: request.time(),
            path: request.path().chars().take(MAX_PATH_CHARS).collect(),
            status: request.status,
            duration_ms,
        };
        let is_error = outcome == RequestOutcome::Failed;
        self.unsaved
            .add(page, PageTotals::of_request(is_error, duration_ms, sample));
        if self.unsaved.0.len() > 10 * MAX_PAGES {
            trim(&mut self.unsaved, &self.usual);
        }
    }

    pub fn slow_page(&self) -> Option<&SlowPage> {
        self.slow_pages.report()
    }

    /// Saves the new requests, if that is due.
    pub fn finish_round(&mut self, store: &PageStore, now: ClockReading) -> io::Result<()> {
        self.slow_pages.expire(now.monotonic);
        let is_due = |next_at: &mut MonotonicTime, interval: Duration| {
            let is_due = now.monotonic >= *next_at;
            if is_due {
                *next_at = now.monotonic + interval;
            }
            is_due
        };
        if !self.unsaved.0.is_empty() && is_due(&mut self.next_save_at, SAVE_INTERVAL) {
            if is_due(&mut self.next_reload_at, RELOAD_INTERVAL) {
                self.usual = PageTable::default();
                self.learn(store.report(now.wall - USUAL_PERIOD).pages.0.iter());
            }
            let recent = std::mem::take(&mut self.unsaved);
            let mut normal = Vec::from_iter(&recent.0);
            normal.retain(|(page, totals)| {
                let usual = self.usual.0.get(*page);
                usual.is_none_or(|usual| self.slow_pages.observe(page, totals, usual, now.monotonic))
            });
            self.learn(normal.into_iter());
            store.add(recent, now.wall, |table| trim(table, &self.usual))?;
        }
        if is_due(&mut self.next_compaction_at, COMPACTION_INTERVAL) {
            store.compact(now.wall, |table| trim(table, &self.usual))?;
        }
        Ok(())
    }

    fn learn<'a>(&mut self, pages: impl Iterator<Item = (&'a String, &'a PageTotals)>) {
        for (page, totals) in pages.filter(|(page, _)| *page != CLIENT_ERRORS) {
            let totals = PageTotals {
                requests: totals.requests,
                total_ms: totals.total_ms,
                ..PageTotals::default()
            };
            self.usual.add(page.clone(), totals);
        }
        self.usual.trim(MAX_KNOWN_PAGES, |page, totals| {
            (page != OTHER_PAGES, totals.requests)
        });
        self.usual.0.remove(OTHER_PAGES);
    }
}

fn trim(table: &mut PageTable, usual: &PageTable) {
    table.trim(MAX_PAGES, |page, totals| {
        let history = usual.0.get(page);
        let is_established = history.is_some_and(|history| history.requests >= MIN_ESTABLISHED_REQUESTS);
        (
            is_established || page == CLIENT_ERRORS,
            totals.errors + totals.slow,
            totals.requests,
        )
    });
}
