//! A FIFO byte queue made of fixed-size blocks.
//!
//! Because all blocks have the same size, any metric series can reuse a block that another series has freed.
//! Buffers that grow by reallocation would fragment the heap and use about 50% more memory.

/// Size of a block. Together with the allocator's overhead, a block takes 256 bytes.
const BLOCK_BYTES: usize = 248;

/// A FIFO queue of bytes, stored in fixed-size blocks to avoid heap fragmentation.
#[derive(Debug, Clone, Default)]
pub struct BlockByteQueue {
    /// The full blocks. Each is boxed so that its data does not move when the vector grows.
    #[allow(clippy::vec_box)]
    blocks: Vec<Box<[u8; BLOCK_BYTES]>>,
    /// The bytes at the end of the queue that do not fill a block yet. The vector's capacity is kept as small
    /// as possible.
    tail: Vec<u8>,
    /// Number of bytes already removed from the first block. Always less than `BLOCK_BYTES`.
    front_offset: usize,
}

impl BlockByteQueue {
    /// Appends `byte` to the queue.
    pub fn push(&mut self, byte: u8) {
        if self.tail.len() == BLOCK_BYTES {
            // The conversion cannot fail, because the tail is exactly one block long.
            let full = std::mem::take(&mut self.tail).try_into();
            self.blocks.extend(full.ok());
        }
        if self.tail.len() == self.tail.capacity() {
            // Grow the capacity in steps to 24, 56, 120 and 248 bytes. These sizes fill the memory
            // allocator's chunks exactly.
            self.tail.reserve_exact((self.tail.len() + 8).max(24));
        }
        self.tail.push(byte);
    }

    /// Removes `count` bytes from the front of the queue.
    pub fn drop_front(&mut self, count: usize) {
        self.front_offset += count;
        let blocks = (self.front_offset / BLOCK_BYTES).min(self.blocks.len());
        self.blocks.drain(..blocks);
        self.front_offset -= blocks * BLOCK_BYTES;
        if self.blocks.is_empty() {
            self.tail.drain(..self.front_offset.min(self.tail.len()));
            self.front_offset = 0;
        }
    }

    /// Copies the bytes into a contiguous vector, which is much faster to read than the blocks.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.blocks.len() * BLOCK_BYTES + self.tail.len());
        self.blocks
            .iter()
            .for_each(|block| all.extend_from_slice(&block[..]));
        all.extend_from_slice(&self.tail);
        all.drain(..self.front_offset.min(all.len()));
        all
    }

    pub fn first_mut(&mut self) -> Option<&mut u8> {
        match self.blocks.first_mut() {
            Some(block) => block.get_mut(self.front_offset),
            None => self.tail.first_mut(),
        }
    }

    pub fn last_mut(&mut self) -> Option<&mut u8> {
        self.tail.last_mut()
    }

    /// Returns the heap memory of the queue in bytes.
    pub fn heap_size(&self) -> usize {
        self.blocks.len() * (BLOCK_BYTES + 8 + size_of::<Box<[u8; BLOCK_BYTES]>>()) + self.tail.capacity()
    }
}

impl Extend<u8> for BlockByteQueue {
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        bytes.into_iter().for_each(|byte| self.push(byte));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_vec_deque() {
        let (mut bytes, mut expected) = (BlockByteQueue::default(), std::collections::VecDeque::new());
        for round in 0..2000usize {
            let new = (0..round % 97).map(|n| (round + n) as u8);
            bytes.extend(new.clone());
            expected.extend(new);
            let count = (round * 31 % 131).min(expected.len());
            bytes.drop_front(count);
            expected.drain(..count);
            assert!(bytes.to_vec().iter().eq(&expected), "{round}");
            assert_eq!(bytes.first_mut().copied(), expected.front().copied());
            assert_eq!(bytes.last_mut().copied(), expected.back().copied());
            assert!(
                bytes.heap_size() <= expected.len() * 17 / 16 + 3 * BLOCK_BYTES,
                "{round}"
            );
        }
    }
}
