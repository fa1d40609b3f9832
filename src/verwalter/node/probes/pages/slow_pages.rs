//! Detects a page that has become slow, compared with its own history.

use std::collections::BTreeMap;
use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::application::pages::{PageTotals, SLOW_REQUEST};
use verwalter_model::application::requests::SlowPage;

const MIN_USUAL_REQUESTS: u64 = 20;
const MIN_SLOWDOWN_FACTOR: u32 = 5;
const MIN_SLOW_REQUESTS: u64 = 5;
/// A release or a backup causes shorter slowdowns.
const MIN_DURATION: Duration = Duration::from_secs(60);
/// A reported page must be fast for this long, so that one incident gives one warning.
const RECOVERY_PERIOD: Duration = Duration::from_secs(120);
/// A page that is no longer requested is no longer slow.
const MAX_PAUSE: Duration = Duration::from_secs(900);

struct Slowdown {
    since: MonotonicTime,
    last_slow_at: MonotonicTime,
    totals: PageTotals,
    is_conclusive: bool,
}

#[derive(Default)]
pub struct SlowPageDetector {
    slowdowns: BTreeMap<String, Slowdown>,
    /// It stays the same during an incident, because each change is a new report of the node.
    reported: Option<SlowPage>,
}

impl SlowPageDetector {
    /// Examines the `recent` requests of a page. Returns whether they are normal, and so belong to its history.
    pub fn observe(
        &mut self,
        page: &str,
        recent: &PageTotals,
        usual: &PageTotals,
        now: MonotonicTime,
    ) -> bool {
        let is_slow = usual.requests >= MIN_USUAL_REQUESTS
            && recent.slow * 2 >= recent.requests
            && recent.mean() >= SLOW_REQUEST.max(usual.mean() * MIN_SLOWDOWN_FACTOR);
        if !is_slow {
            let is_over = |old: &Slowdown| !old.is_conclusive || now >= old.last_slow_at + RECOVERY_PERIOD;
            if self.slowdowns.get(page).is_some_and(is_over) {
                self.slowdowns.remove(page);
            }
            return true;
        }
        let slowdown = self.slowdowns.entry(page.into()).or_insert_with(|| Slowdown {
            since: now,
            last_slow_at: now,
            totals: PageTotals::default(),
            is_conclusive: false,
        });
        slowdown.last_slow_at = now;
        slowdown.totals.add(recent.clone());
        slowdown.is_conclusive =
            slowdown.totals.slow >= MIN_SLOW_REQUESTS && now >= slowdown.since + MIN_DURATION;
        if slowdown.is_conclusive && self.report().is_none() {
            self.reported = Some(SlowPage {
                page: page.into(),
                mean: self.slowdowns[page].totals.mean(),
                usual_mean: usual.mean(),
            });
        }
        false
    }

    pub fn expire(&mut self, now: MonotonicTime) {
        self.slowdowns
            .retain(|_, slowdown| now < slowdown.last_slow_at + MAX_PAUSE);
    }

    pub fn report(&self) -> Option<&SlowPage> {
        let is_ongoing = |slow: &&SlowPage| {
            self.slowdowns
                .get(&slow.page)
                .is_some_and(|found| found.is_conclusive)
        };
        self.reported.as_ref().filter(is_ongoing)
    }
}
