//! Keeps bytes to a rate: after each piece there is a pause in which it could have travelled.

/// Times are milliseconds of a steady clock.
#[derive(Debug, Default, Clone, Copy)]
pub struct Pace {
    free_at: u64,
}

impl Pace {
    /// Bytes of a piece, so that a slow rate has no long pauses.
    pub fn piece(rate: Option<u64>) -> usize {
        rate.map_or(super::PIECE, |rate| (rate / 2).min(super::PIECE as u64) as usize)
    }

    /// Counts bytes. `rate`: bytes a second, if there is a limit.
    pub fn spend(&mut self, bytes: usize, rate: Option<u64>, now: u64) {
        if let Some(rate) = rate {
            self.free_at = self.free_at.max(now) + bytes as u64 * 1000 / rate.max(1);
        }
    }

    /// How long to wait before the next piece.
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
