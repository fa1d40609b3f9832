//! Limits the transfer rate by waiting after each batch for as long as the batch takes at that rate.

/// A bandwidth limiter. All times are monotonic milliseconds.
#[derive(Debug, Default, Clone, Copy)]
pub struct TransferRateLimiter {
    free_at: u64,
}

impl TransferRateLimiter {
    /// Returns the batch size in bytes for `rate`. Low rates use small batches to avoid long delays.
    pub fn batch_size(rate: Option<u64>) -> usize {
        rate.map_or(super::MAX_BATCH_BYTES, |rate| {
            (rate / 2).min(super::MAX_BATCH_BYTES as u64) as usize
        })
    }

    /// Records a transfer of `bytes`. `rate` is the limit in bytes per second, if there is one.
    pub fn record_transfer(&mut self, bytes: usize, rate: Option<u64>, now: u64) {
        if let Some(rate) = rate {
            self.free_at = self.free_at.max(now) + bytes as u64 * 1000 / rate.max(1);
        }
    }

    /// Returns the number of milliseconds to wait before the next batch.
    pub fn delay_ms(self, now: u64) -> u64 {
        self.free_at.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_accumulate_and_idle_time_earns_no_credit() {
        let mut limiter = TransferRateLimiter::default();
        limiter.record_transfer(5000, None, 70);
        assert_eq!(limiter.delay_ms(70), 0);
        limiter.record_transfer(5000, Some(10_000), 1000);
        limiter.record_transfer(5000, Some(10_000), 1100);
        assert_eq!(limiter.delay_ms(1100), 900);
        limiter.record_transfer(5000, Some(10_000), 60_000);
        assert_eq!(limiter.delay_ms(60_000), 500);
    }
}
