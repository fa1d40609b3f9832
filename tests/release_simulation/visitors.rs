//! Simulated visitors, and the report about their requests that a node derives from the proxy's log.

use verwalter_model::application::requests::{ReleaseRequests, RequestCounts, RequestWatch};

use super::server::Page;

/// The percentage of the requests that each page gets.
pub const TRAFFIC: [(Page, u64); 2] = [(Page::Root, 65), (Page::Checkout, 35)];
const RECOVERY_SECS: u64 = 10;

#[derive(Default)]
pub struct Visitors {
    /// Whether each page has worked at its last request, and at the start of the watch.
    is_working: [bool; 2],
    is_in_baseline: [bool; 2],
    release: Option<ReleaseRequests>,
    first_failure_secs: u64,
    last_failure_secs: u64,
}

impl Visitors {
    pub fn failure_percent(&self) -> u64 {
        let pages = TRAFFIC.iter().zip(self.is_working);
        pages
            .map(|((_, percent), works)| percent * u64::from(!works))
            .sum()
    }

    pub fn record(&mut self, watch: Option<RequestWatch>, is_working: [bool; 2], now_secs: u64) {
        let earlier = self.release.map(|release| release.watch);
        if earlier.map(|watch| watch.baseline_at) != watch.map(|watch| watch.baseline_at) {
            (self.is_in_baseline, self.last_failure_secs) = (self.is_working, 0);
        }
        if earlier != watch || now_secs >= self.last_failure_secs + RECOVERY_SECS {
            self.release = watch.map(|watch| ReleaseRequests {
                watch,
                is_conclusive: true,
                ..ReleaseRequests::default()
            });
        }
        self.is_working = is_working;
        let Some(release) = &mut self.release else {
            return;
        };
        let mut round = RequestCounts::default();
        for (index, (_, percent)) in TRAFFIC
            .iter()
            .enumerate()
            .filter(|(index, _)| self.is_in_baseline[*index])
        {
            round.requests += percent / 5;
            round.failures += percent / 5 * u64::from(!is_working[index]);
        }
        if round.failures > 0 {
            if release.after.failures == 0 {
                self.first_failure_secs = now_secs;
            }
            self.last_failure_secs = now_secs;
            release.after.add(round);
            release.failing_secs = now_secs - self.first_failure_secs;
        }
        release.is_ongoing = round.failures > 0;
    }

    pub fn report(&self) -> Option<ReleaseRequests> {
        self.release.filter(|release| release.after.failures > 0)
    }
}
