//! A FIFO byte queue made of fixed-size blocks.
//!
//! Any series can reuse a block that another series has freed. Buffers that grow by reallocation would
//! fragment the heap and use about 50% more memory.

/// Size of a block. Together with the allocator's overhead, a block takes 256 bytes.
const BLOCK: usize = 248;

/// A FIFO queue of bytes, stored in fixed-size blocks to avoid heap fragmentation.
#[derive(Debug, Clone, Default)]
pub struct Bytes {
    /// The full blocks. Each is boxed so that its data does not move when the vector grows.
    #[allow(clippy::vec_box)]
    blocks: Vec<Box<[u8; BLOCK]>>,
    /// The bytes after the last full block. The capacity is kept as small as possible.
    last: Vec<u8>,
    /// Number of bytes already removed from the first block. Always less than `BLOCK_BYTES`.
    gone: usize,
}

impl Bytes {
    /// Appends `byte` to the queue.
    pub fn push(&mut self, byte: u8) {
        if self.last.len() == BLOCK {
            // The conversion cannot fail, because the tail is exactly one block long.
            let full = std::mem::take(&mut self.last).try_into();
            self.blocks.extend(full.ok());
        }
        if self.last.len() == self.last.capacity() {
            // Grow to 24, 56, 120 and 248 bytes, which fill the allocator's chunks exactly.
            self.last.reserve_exact((self.last.len() + 8).max(24));
        }
        self.last.push(byte);
    }

    /// Removes `count` bytes from the front of the queue.
    pub fn forget(&mut self, count: usize) {
        self.gone += count;
        let blocks = (self.gone / BLOCK).min(self.blocks.len());
        self.blocks.drain(..blocks);
        self.gone -= blocks * BLOCK;
        if self.blocks.is_empty() {
            self.last.drain(..self.gone.min(self.last.len()));
            self.gone = 0;
        }
    }

    /// Copies the bytes into a contiguous vector, which is much faster to read than the blocks.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.blocks.len() * BLOCK + self.last.len());
        self.blocks
            .iter()
            .for_each(|block| all.extend_from_slice(&block[..]));
        all.extend_from_slice(&self.last);
        all.drain(..self.gone.min(all.len()));
        all
    }

    pub fn first_mut(&mut self) -> Option<&mut u8> {
        match self.blocks.first_mut() {
            Some(block) => block.get_mut(self.gone),
            None => self.last.first_mut(),
        }
    }

    pub fn last_mut(&mut self) -> Option<&mut u8> {
        self.last.last_mut()
    }

    /// Returns the heap memory of the queue in bytes.
    pub fn size(&self) -> usize {
        self.blocks.len() * (BLOCK + 8 + size_of::<Box<[u8; BLOCK]>>()) + self.last.capacity()
    }
}

impl Extend<u8> for Bytes {
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        bytes.into_iter().for_each(|byte| self.push(byte));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_goes_in_the_same_order() {
        let (mut bytes, mut expected) = (Bytes::default(), std::collections::VecDeque::new());
        for turn in 0..2000usize {
            let new = (0..turn % 97).map(|n| (turn + n) as u8);
            bytes.extend(new.clone());
            expected.extend(new);
            let count = (turn * 31 % 131).min(expected.len());
            bytes.forget(count);
            expected.drain(..count);
            assert!(bytes.to_vec().iter().eq(&expected), "{turn}");
            assert_eq!(bytes.first_mut().copied(), expected.front().copied());
            assert_eq!(bytes.last_mut().copied(), expected.back().copied());
            assert!(bytes.size() <= expected.len() * 17 / 16 + 3 * BLOCK, "{turn}");
        }
    }
}
