//! Remembers the contents of the mirror's files as block digests, so that later passes of a run read only the source.
//!
//! A cryptographic hash would take several times as long as reading a cached file, and so lengthen the pause. The
//! digest is therefore NH, the universal hash of UMAC (RFC 4418), with 64-bit words. Its key is random for each run and
//! never leaves the process. Two different blocks have the same digest with a probability of at most 2^-64.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use sys::fs::FileStatMetadata;
use sys::random;
use sys::time::UnixTime;

pub const BLOCK_BYTES: usize = 4096;
/// A file that has not changed for this long is unlikely to change before the freeze.
const RECENT_CHANGE: Duration = Duration::from_secs(3600);
/// Above this size, which describes 8 GiB of data, only the digests that are certain to be needed are added.
const MAX_CACHE_BYTES: usize = 64 << 20;

/// The offset and digest of each block of a file that is not all zeros, in ascending order.
pub type FileDigests = Vec<(u64, u128)>;

pub struct BlockHasher {
    key: Vec<[u64; 2]>,
    zero_block: u128,
}

impl BlockHasher {
    pub fn new() -> io::Result<BlockHasher> {
        let bytes = random::bytes::<BLOCK_BYTES>()?;
        let word = |bytes: &[u8]| u64::from_ne_bytes(std::array::from_fn(|index| bytes[index]));
        let key = bytes
            .chunks(16)
            .map(|pair| [word(pair), word(&pair[8..])])
            .collect();
        let mut hasher = BlockHasher { key, zero_block: 0 };
        hasher.zero_block = hasher.digest(&[]);
        Ok(hasher)
    }

    /// A block of zeros has the digest 0. A short block is padded with zeros.
    pub fn digest(&self, block: &[u8]) -> u128 {
        if block.len() < BLOCK_BYTES {
            let mut padded = [0; BLOCK_BYTES];
            padded[..block.len()].copy_from_slice(block);
            return self.digest(&padded);
        }
        let (mut sum, mut block, mut key) = (0u128, block, &self.key[..]);
        // Slice patterns are also fast in an unoptimized build, unlike iterators.
        while let ([a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, bytes @ ..], [words, keys @ ..]) =
            (block, key)
        {
            let left = u64::from_le_bytes([*a, *b, *c, *d, *e, *f, *g, *h]).wrapping_add(words[0]);
            let right = u64::from_le_bytes([*i, *j, *k, *l, *m, *n, *o, *p]).wrapping_add(words[1]);
            sum = sum.wrapping_add(left as u128 * right as u128);
            (block, key) = (bytes, keys);
        }
        sum.wrapping_sub(self.zero_block)
    }
}

/// The digests of the copies that this run has updated, by inode.
#[derive(Default)]
pub struct DigestCache {
    files: HashMap<u64, FileDigests>,
    bytes: usize,
}

impl DigestCache {
    /// Must be called before a copy changes, so that an interrupted update leaves no outdated digests.
    pub fn take(&mut self, inode: u64) -> Option<FileDigests> {
        let digests = self.files.remove(&inode)?;
        self.bytes -= memory_of(&digests);
        Some(digests)
    }

    /// `is_indexed` means that the next pass skips the file unless `source` changes.
    pub fn insert(
        &mut self,
        inode: u64,
        mut digests: FileDigests,
        source: &FileStatMetadata,
        is_indexed: bool,
    ) {
        let age = UnixTime::now().duration_since(UnixTime::from_secs(source.ctime.sec as u64));
        if !is_indexed || age < RECENT_CHANGE && self.bytes < MAX_CACHE_BYTES {
            digests.shrink_to_fit();
            self.bytes += memory_of(&digests);
            self.files.insert(inode, digests);
        }
    }
}

fn memory_of(digests: &[(u64, u128)]) -> usize {
    size_of::<(u64, FileDigests)>() + size_of_val(digests)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn every_byte_and_its_position_affect_the_digest() {
        let hasher = BlockHasher::new().unwrap();
        let mut digests = HashSet::from([0]);
        for offset in 0..BLOCK_BYTES {
            let mut block = [0; BLOCK_BYTES];
            block[offset] = 1;
            assert!(digests.insert(hasher.digest(&block)), "{offset}");
        }
        assert_eq!(hasher.digest(&[0; BLOCK_BYTES]), 0);
        assert_eq!(hasher.digest(b"row"), hasher.digest(b"row\0\0"));
        assert_ne!(hasher.digest(b"row"), BlockHasher::new().unwrap().digest(b"row"));
    }
}
