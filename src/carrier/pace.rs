//! Limits the transfer rate by waiting after each batch for as long as the batch takes at that rate.

/// A bandwidth limiter. All times are monotonic milliseconds.
#[derive(Debug, Default, Clone, Copy)]
pub struct Pace {
    free_at: u64,
}

impl Pace {
    /// Returns the batch size in bytes for `rate`. Low rates use small batches to avoid long delays.
    pub fn piece(rate: Option<u64>) -> usize {
        rate.map_or(super::PIECE, |rate| (rate / 2).min(super::PIECE as u64) as usize)
    }

    /// Records a transfer of `bytes`. `rate` is the limit in bytes per second, if there is one.
    pub fn spend(&mut self, bytes: usize, rate: Option<u64>, now: u64) {
        if let Some(rate) = rate {
            self.free_at = self.free_at.max(now) + bytes as u64 * 1000 / rate.max(1);
        }
    }

    /// Returns the number of milliseconds to wait before the next batch.
    pub fn pause(self, now: u64) -> u64 {
        self.free_at.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_add_up_and_idle_time_is_not_saved() {
        let mut pace = Pace::default();
        pace.spend(5000, None, 70);
        assert_eq!(pace.pause(70), 0);
        pace.spend(5000, Some(10_000), 1000);
        pace.spend(5000, Some(10_000), 1100);
        assert_eq!(pace.pause(1100), 900);
        pace.spend(5000, Some(10_000), 60_000);
        assert_eq!(pace.pause(60_000), 500);
    }
}
