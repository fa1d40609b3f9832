//! A simulated proxy, which compares the requests during a release with those before it.

use std::collections::VecDeque;

use verwalter_model::application::requests::{ReleaseRequests, RequestCounts, RequestReport, RequestWatch};

const BASELINE_STEPS: usize = 20;
/// Failures count as ongoing for this long.
const ONGOING_SECS: u64 = 5;

/// The visitors of each node.
pub struct Traffic {
    pub requests_per_step: u64,
    /// The share of the requests that fails with any release.
    pub failure_percent: u64,
    pub is_single_client: bool,
}

impl Default for Traffic {
    fn default() -> Traffic {
        Traffic {
            requests_per_step: 12,
            failure_percent: 0,
            is_single_client: false,
        }
    }
}

#[derive(Default)]
pub struct SimulatedProxy {
    recent: VecDeque<RequestCounts>,
    release: Option<ReleaseRequests>,
    first_failure_secs: u64,
    last_failure_secs: Option<u64>,
}

impl SimulatedProxy {
    /// Records the requests of one step. `now_secs` is monotonic.
    pub fn record(
        &mut self,
        watch: Option<RequestWatch>,
        counts: RequestCounts,
        is_conclusive: bool,
        now_secs: u64,
    ) {
        self.follow(watch);
        self.recent.push_front(counts);
        self.recent.truncate(BASELINE_STEPS);
        let Some(release) = &mut self.release else {
            return;
        };
        if counts.failures > 0 {
            if release.after.failures == 0 {
                self.first_failure_secs = now_secs;
            }
            self.last_failure_secs = Some(now_secs);
            (release.failing_secs, release.is_conclusive) =
                (now_secs - self.first_failure_secs, is_conclusive);
        }
        if counts.failures + release.after.failures > 0 {
            release.after.add(counts);
        }
        release.is_ongoing = self
            .last_failure_secs
            .is_some_and(|time| now_secs < time + ONGOING_SECS);
    }

    fn follow(&mut self, watch: Option<RequestWatch>) {
        if self.release.map(|release| release.watch) == watch {
            return;
        }
        let earlier = self.release.take();
        let Some(watch) = watch else {
            return;
        };
        let mut release = ReleaseRequests {
            watch,
            ..ReleaseRequests::default()
        };
        match earlier.filter(|earlier| earlier.watch.baseline_at == watch.baseline_at) {
            Some(earlier) => release.before = earlier.before,
            None => {
                self.recent.iter().for_each(|counts| release.before.add(*counts));
                self.last_failure_secs = None;
            }
        }
        self.release = Some(release);
    }

    pub fn report(&self) -> RequestReport {
        RequestReport {
            release: self
                .release
                .filter(|release| release.is_ongoing || release.after.failures > 0),
            ..RequestReport::default()
        }
    }
}
