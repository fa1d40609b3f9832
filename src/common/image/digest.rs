//! The hash functions for image indexes and file contents. Both produce 32-byte digests.

use std::fs::File;
use std::io::{self, Read};

pub const DIGEST_BYTES: usize = 32;

/// Returns the BLAKE2b-256 digest of `bytes`, which image indexes use for their blocks and their footer.
pub fn blake2b(bytes: &[u8]) -> [u8; DIGEST_BYTES] {
    let hash = blake2b_simd::Params::new().hash_length(DIGEST_BYTES).hash(bytes);
    let mut digest = [0; DIGEST_BYTES];
    digest.copy_from_slice(hash.as_bytes());
    digest
}

/// Computes the SHA-256 of file contents. On a CPU without SHA instructions, `ring` is several times as fast as `sha2`.
pub struct ContentHasher(ring::digest::Context);

impl Default for ContentHasher {
    fn default() -> ContentHasher {
        ContentHasher(ring::digest::Context::new(&ring::digest::SHA256))
    }
}

impl std::fmt::Debug for ContentHasher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ContentHasher")
    }
}

impl ContentHasher {
    pub fn with_prefix(prefix: impl AsRef<[u8]>) -> ContentHasher {
        let mut hasher = ContentHasher::default();
        hasher.update(prefix);
        hasher
    }

    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    pub fn finish(self) -> [u8; DIGEST_BYTES] {
        let mut digest = [0; DIGEST_BYTES];
        digest.copy_from_slice(self.0.finish().as_ref());
        digest
    }
}

/// Returns the digests of the blocks of `file`. The length of the buffer `block` is the block size, and
/// `on_block` is called with every block. Fails if the file is no longer `size` bytes long.
pub fn hash_file_blocks(
    file: &mut File,
    size: u64,
    block: &mut [u8],
    on_block: &mut dyn FnMut(&[u8]),
) -> io::Result<Vec<[u8; DIGEST_BYTES]>> {
    let mut out = Vec::new();
    let mut remaining = size;
    while remaining > 0 {
        let length = usize::try_from(remaining).map_or(block.len(), |remaining| remaining.min(block.len()));
        let part = block.get_mut(..length).unwrap_or_default();
        file.read_exact(part)?;
        out.push(blake2b(part));
        on_block(part);
        remaining -= length as u64;
    }
    match file.read(&mut [0])? {
        0 => Ok(out),
        _ => Err(io::Error::other(
            "the file grew while it was being read; try again when nothing is writing to it",
        )),
    }
}
