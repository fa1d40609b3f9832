//! Counts how often this node has sent each block of an image.
//!
//! The least-sent blocks go first. Blocks that only this node has then spread quickly, and peers forward the
//! rest.

use crate::carrier::exchange::STRIPE;

/// The number of times that each block was sent, indexed by block number.
#[derive(Debug, Default)]
pub struct Given(Vec<u8>);

impl Given {
    /// Returns the index in `numbers` at which a run of least-sent blocks starts. `random_seed` selects one
    /// of the runs.
    pub fn least(&self, numbers: &[usize], chance: usize) -> Option<usize> {
        let times = |number: &usize| self.0.get(*number).copied().unwrap_or(0);
        let least = numbers.iter().map(times).min()?;
        let mut before = None;
        let begins = numbers.iter().enumerate().filter(|(_, number)| {
            let is_next = before == number.checked_sub(1) && *number % STRIPE != 0;
            before = Some(**number).filter(|number| times(number) == least);
            before.is_some() && !is_next
        });
        let begins: Vec<usize> = begins.map(|(place, _)| place).collect();
        begins.get(chance.checked_rem(begins.len())?).copied()
    }

    /// Increments the count of each block in `numbers`.
    pub fn count(&mut self, numbers: &[usize]) {
        let end = numbers.iter().max().map_or(0, |last| last + 1);
        self.0.resize(self.0.len().max(end), 0);
        for number in numbers {
            if let Some(times) = self.0.get_mut(*number) {
                *times = times.saturating_add(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_block_is_given_once_before_any_is_given_twice() {
        let (mut given, all) = (Given::default(), Vec::from_iter(0..5 * STRIPE));
        let mut begins: Vec<usize> = (0..5)
            .map(|turn| {
                let from = given.least(&all, turn * 7).unwrap();
                given.count(&all[from..from + STRIPE]);
                from / STRIPE
            })
            .collect();
        begins.sort_unstable();
        assert_eq!((begins, given.least(&[], 1)), (vec![0, 1, 2, 3, 4], None));
    }
}
