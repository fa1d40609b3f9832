//! A seeded random number generator, used for random delays and random choices. A fixed seed makes
//! simulations reproducible. The generator is not suitable for secrets.

/// A seeded SplitMix64 random number generator (Steele, Lea, Flood: Fast Splittable Pseudorandom Number
/// Generators, 2014).
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator. The same seed always gives the same sequence. Daemons get their seed from
    /// `sys::random::bytes`.
    pub fn new(seed: u64) -> SeededRng {
        SeededRng(seed)
    }

    /// Returns a uniformly distributed `u64`.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number in `low..high`, or `low` if the range is empty.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        let width = high.saturating_sub(low).max(1);
        low + self.next_u64() % width
    }
}

#[cfg(test)]
mod tests {
    use super::SeededRng;

    #[test]
    fn is_deterministic_and_covers_the_range_evenly() {
        let draw = |seed| {
            let mut random = SeededRng::new(seed);
            (0..1000).map(|_| random.between(5, 15)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        for value in 5..15 {
            let count = draw(1).iter().filter(|n| **n == value).count();
            assert!((60..140).contains(&count), "{value} came {count} times");
        }
        assert_eq!(SeededRng::new(1).between(7, 7), 7);
    }
}
