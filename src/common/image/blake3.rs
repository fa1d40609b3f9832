//! A minimal BLAKE3 implementation for reading container image indexes (file lists with checksums) that older
//! vagga versions wrote. It supports only the unkeyed hash with a 32-byte output.
//!
//! The code follows section 2 of the BLAKE3 paper. New indexes never use BLAKE3, so the code favors brevity
//! over speed.

const IV: [u32; 8] = [
    0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19,
];
/// The permutation of the message words between rounds.
const PERMUTATION: [usize; 16] = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8];
/// The state indexes for the quarter-rounds of one round: four columns, then four diagonals.
const QUARTER_ROUND_INDEXES: [[usize; 4]; 8] = [
    [0, 4, 8, 12],
    [1, 5, 9, 13],
    [2, 6, 10, 14],
    [3, 7, 11, 15],
    [0, 5, 10, 15],
    [1, 6, 11, 12],
    [2, 7, 8, 13],
    [3, 4, 9, 14],
];
const ROUNDS: usize = 7;
const BLOCK_BYTES: usize = 64;
const CHUNK_BYTES: usize = 1024;

const CHUNK_START: u32 = 1;
const CHUNK_END: u32 = 2;
const PARENT: u32 = 4;
const ROOT: u32 = 8;

type Blake3ChainingValue = [u32; 8];

/// The input to one call of the BLAKE3 compression function.
#[derive(Debug, Clone, Copy)]
struct Blake3CompressionInput {
    chaining: Blake3ChainingValue,
    words: [u32; 16],
    counter: u64,
    length: u32,
    flags: u32,
}

impl Blake3CompressionInput {
    fn from_block(
        chaining: Blake3ChainingValue,
        block: &[u8],
        counter: u64,
        flags: u32,
    ) -> Blake3CompressionInput {
        let mut words = [0; 16];
        for (word, bytes) in words.iter_mut().zip(block.chunks(4)) {
            for (at, byte) in bytes.iter().enumerate() {
                *word |= u32::from(*byte) << (8 * at);
            }
        }
        Blake3CompressionInput {
            chaining,
            words,
            counter,
            length: block.len() as u32,
            flags,
        }
    }

    fn from_children(left: &Blake3ChainingValue, right: &Blake3ChainingValue) -> Blake3CompressionInput {
        let mut words = [0; 16];
        for (word, value) in words.iter_mut().zip(left.iter().chain(right)) {
            *word = *value;
        }
        Blake3CompressionInput {
            chaining: IV,
            words,
            counter: 0,
            length: BLOCK_BYTES as u32,
            flags: PARENT,
        }
    }

    fn compress(&self, more_flags: u32) -> Blake3ChainingValue {
        let (low, high) = (self.counter as u32, (self.counter >> 32) as u32);
        let mut state = [0; 16];
        let tail = [
            IV[0],
            IV[1],
            IV[2],
            IV[3],
            low,
            high,
            self.length,
            self.flags | more_flags,
        ];
        for (word, value) in state.iter_mut().zip(self.chaining.iter().chain(&tail)) {
            *word = *value;
        }
        let mut words = self.words;
        for _ in 0..ROUNDS {
            for (mix, pair) in QUARTER_ROUND_INDEXES.iter().zip(words.chunks_exact(2)) {
                quarter_round(&mut state, *mix, pair[0], pair[1]);
            }
            words = PERMUTATION.map(|at| words[at]);
        }
        let mut out = [0; 8];
        let (front, back) = state.split_at(8);
        for (word, (a, b)) in out.iter_mut().zip(front.iter().zip(back)) {
            *word = a ^ b;
        }
        out
    }
}

fn quarter_round(v: &mut [u32; 16], [a, b, c, d]: [usize; 4], x: u32, y: u32) {
    for (word, (rotate_d, rotate_b)) in [(x, (16, 12)), (y, (8, 7))] {
        v[a] = v[a].wrapping_add(v[b]).wrapping_add(word);
        v[d] = (v[d] ^ v[a]).rotate_right(rotate_d);
        v[c] = v[c].wrapping_add(v[d]);
        v[b] = (v[b] ^ v[c]).rotate_right(rotate_b);
    }
}

/// An incremental BLAKE3 hasher.
#[derive(Debug, Clone)]
pub struct Blake3Hasher {
    /// The chaining values of the complete subtrees, largest first.
    subtrees: Vec<Blake3ChainingValue>,
    /// The bytes of the current chunk. A full chunk stays here until more input arrives.
    chunk: Vec<u8>,
    /// The number of chunks before the current chunk.
    completed_chunks: u64,
}

impl Blake3Hasher {
    pub fn new() -> Blake3Hasher {
        Blake3Hasher {
            subtrees: Vec::new(),
            chunk: Vec::new(),
            completed_chunks: 0,
        }
    }

    /// Adds `bytes` to the hashed input.
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.chunk.len() == CHUNK_BYTES {
                self.close_chunk();
            }
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(head);
            bytes = rest;
        }
    }

    /// Returns the digest of the input so far. More input may be added afterwards.
    pub fn digest(&self) -> [u8; 32] {
        let mut node = self.last_chunk();
        for left in self.subtrees.iter().rev() {
            node = Blake3CompressionInput::from_children(left, &node.compress(0));
        }
        let mut out = [0; 32];
        for (bytes, word) in out.chunks_exact_mut(4).zip(node.compress(ROOT)) {
            bytes.copy_from_slice(&word.to_le_bytes());
        }
        out
    }

    /// Compresses all but the last block of the current chunk. Returns the compression input for that last
    /// block, which the caller finalizes.
    fn last_chunk(&self) -> Blake3CompressionInput {
        let mut chaining = IV;
        let mut blocks = self.chunk.chunks(BLOCK_BYTES).peekable();
        let mut flags = CHUNK_START;
        while let Some(block) = blocks.next() {
            if blocks.peek().is_none() {
                return Blake3CompressionInput::from_block(
                    chaining,
                    block,
                    self.completed_chunks,
                    flags | CHUNK_END,
                );
            }
            chaining =
                Blake3CompressionInput::from_block(chaining, block, self.completed_chunks, flags).compress(0);
            flags = 0;
        }
        Blake3CompressionInput::from_block(chaining, &[], self.completed_chunks, flags | CHUNK_END)
    }

    /// Pushes the full chunk onto the subtree stack and merges subtrees of equal size. The number of merges
    /// equals the number of trailing zero bits in the chunk count.
    fn close_chunk(&mut self) {
        let mut chaining = self.last_chunk().compress(0);
        self.chunk.clear();
        self.completed_chunks += 1;
        for _ in 0..self.completed_chunks.trailing_zeros() {
            if let Some(left) = self.subtrees.pop() {
                chaining = Blake3CompressionInput::from_children(&left, &chaining).compress(0);
            }
        }
        self.subtrees.push(chaining);
    }
}

#[cfg(test)]
mod tests {
    use rustc_serialize::hex::ToHex;

    use super::*;

    #[test]
    fn digest_is_independent_of_input_splitting() {
        let data: Vec<u8> = (0..9000u32).map(|n| (n % 251) as u8).collect();
        let mut whole = Blake3Hasher::new();
        whole.update(&data);
        for piece in [1, 63, 64, 65, 1023, 1024, 1025] {
            let mut hash = Blake3Hasher::new();
            data.chunks(piece).for_each(|bytes| hash.update(bytes));
            assert_eq!(hash.digest(), whole.digest(), "{piece}");
        }
    }

    #[test]
    fn hashes_empty_input() {
        assert_eq!(
            Blake3Hasher::new().digest().to_hex(),
            "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262"
        );
    }
}
