//! Counts how often this node has sent each block of an image.
//!
//! The blocks that were sent least often are sent first. As a result, blocks that no peer has yet spread
//! quickly. The peers forward the other blocks among themselves.

use verwalter_decisions::image_exchange::BLOCKS_PER_STRIPE;

/// The number of times that each block was sent, indexed by block number.
#[derive(Debug, Default)]
pub struct BlockSendCounts(Vec<u8>);

impl BlockSendCounts {
    /// Chooses the block in `numbers` at which to start sending. Finds the sequences of adjacent list entries
    /// that have the lowest send count, and returns the index at which one of them starts. If there are
    /// several such sequences, `random_seed` selects one.
    pub fn least_sent_run(&self, numbers: &[usize], random_seed: usize) -> Option<usize> {
        let send_count = |number: &usize| self.0.get(*number).copied().unwrap_or(0);
        let min_count = numbers.iter().map(send_count).min()?;
        let mut before = None;
        let run_starts = numbers.iter().enumerate().filter(|(_, number)| {
            let is_next = before == number.checked_sub(1) && *number % BLOCKS_PER_STRIPE != 0;
            before = Some(**number).filter(|number| send_count(number) == min_count);
            before.is_some() && !is_next
        });
        let run_starts: Vec<usize> = run_starts.map(|(index, _)| index).collect();
        run_starts
            .get(random_seed.checked_rem(run_starts.len())?)
            .copied()
    }

    /// Increments the count of each block in `numbers`.
    pub fn record_sent(&mut self, numbers: &[usize]) {
        let end = numbers.iter().max().map_or(0, |last| last + 1);
        self.0.resize(self.0.len().max(end), 0);
        for number in numbers {
            if let Some(count) = self.0.get_mut(*number) {
                *count = count.saturating_add(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_block_is_sent_once_before_any_is_sent_twice() {
        let (mut counts, all) = (
            BlockSendCounts::default(),
            Vec::from_iter(0..5 * BLOCKS_PER_STRIPE),
        );
        let mut stripes: Vec<usize> = (0..5)
            .map(|turn| {
                let from = counts.least_sent_run(&all, turn * 7).unwrap();
                counts.record_sent(&all[from..from + BLOCKS_PER_STRIPE]);
                from / BLOCKS_PER_STRIPE
            })
            .collect();
        stripes.sort_unstable();
        assert_eq!(
            (stripes, counts.least_sent_run(&[], 1)),
            (vec![0, 1, 2, 3, 4], None)
        );
    }
}
