//! Limits the transfer rate by waiting after each batch for as long as the batch takes at that rate.

use std::time::Duration;

use sys::time::MonotonicTime;

/// A bandwidth limiter.
#[derive(Debug, Default, Clone, Copy)]
pub struct TransferRateLimiter {
    free_at: MonotonicTime,
}

impl TransferRateLimiter {
    /// Returns the batch size in bytes for `rate`. Low rates use small batches to avoid long delays.
    pub fn batch_size(rate: Option<u64>) -> usize {
        rate.map_or(super::MAX_BATCH_BYTES, |rate| {
            (rate / 2).min(super::MAX_BATCH_BYTES as u64) as usize
        })
    }

    /// Records a transfer of `bytes`. `rate` is the limit in bytes per second, if there is one.
    pub fn record_transfer(&mut self, bytes: usize, rate: Option<u64>, now: MonotonicTime) {
        if let Some(rate) = rate {
            self.free_at = self.free_at.max(now) + Duration::from_millis(bytes as u64 * 1000 / rate.max(1));
        }
    }

    /// Returns the time to wait before the next batch.
    pub fn delay(self, now: MonotonicTime) -> Duration {
        self.free_at.duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_accumulate_and_idle_time_earns_no_credit() {
        let at = MonotonicTime::from_millis;
        let mut limiter = TransferRateLimiter::default();
        limiter.record_transfer(5000, None, at(70));
        assert_eq!(limiter.delay(at(70)), Duration::ZERO);
        limiter.record_transfer(5000, Some(10_000), at(1000));
        limiter.record_transfer(5000, Some(10_000), at(1100));
        assert_eq!(limiter.delay(at(1100)), Duration::from_millis(900));
        limiter.record_transfer(5000, Some(10_000), at(60_000));
        assert_eq!(limiter.delay(at(60_000)), Duration::from_millis(500));
    }
}
