//! Detects that steady traffic has stopped getting responses.
//!
//! Caddy logs a hanging request only when it ends, which is after the stability period of a release. Until then,
//! the missing responses are the only sign of a service that hangs.

use std::time::Duration;

use sys::time::UnixTime;

const WINDOW_SECS: u32 = 12;
/// Traffic is steady if this many seconds of the window have a successful request.
const MIN_BUSY_SECS: u32 = 6;
/// A gap is unusual if it is this many percent of the average interval between the busy seconds.
const UNUSUAL_GAP_PERCENT: u32 = 125;
/// Most clients and servers give up within this time.
const MAX_SILENCE: Duration = Duration::from_secs(35);

#[derive(Default)]
pub struct SteadyTraffic {
    last_success_at: UnixTime,
    /// Bit N is set if a request succeeded N seconds before the second of `last_success_at`.
    busy_seconds: u32,
    /// The time by which a request that still hangs should have appeared in the log.
    silence_ends_at: UnixTime,
}

impl SteadyTraffic {
    pub fn record_success(&mut self, at: UnixTime) {
        let elapsed_secs = (at.as_millis() / 1000).saturating_sub(self.last_success_at.as_millis() / 1000);
        let earlier = self.busy_seconds << elapsed_secs.min(WINDOW_SECS.into());
        self.busy_seconds = (earlier | 1) % (1 << WINDOW_SECS);
        self.last_success_at = at;
        self.silence_ends_at = at + MAX_SILENCE;
    }

    /// A client that has waited in vain may be waiting just as long for its next request.
    pub fn record_failure(&mut self, at: UnixTime, waited: Duration) {
        self.silence_ends_at = self.silence_ends_at.max(at + MAX_SILENCE.min(2 * waited));
    }

    pub fn has_stopped(&self, now: UnixTime) -> bool {
        let busy_secs = self.busy_seconds.count_ones();
        busy_secs >= MIN_BUSY_SECS && {
            let average_interval = Duration::from_secs(WINDOW_SECS.into()) / busy_secs;
            let unusual_at = self.last_success_at + average_interval * UNUSUAL_GAP_PERCENT / 100;
            (unusual_at..self.silence_ends_at).contains(&now)
        }
    }
}
