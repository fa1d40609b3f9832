//! The hash functions used in image indexes, which list the files of an image with their block checksums. All
//! of them produce 32-byte digests.

use std::fs::File;
use std::io::{self, Read};

use blake2::digest::consts::U32;
use blake2::{Blake2b, Digest as _};
use sha2::Sha512_256;

pub const DIGEST_BYTES: usize = 32;

/// A hash function that can be named in the header of an image index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexHashAlgorithm {
    /// `blake2b/256`, which is used for new indexes.
    Blake2b,
    /// `sha512/256`.
    Sha512,
    /// `blake3/256`. Older vagga versions, which wrote these indexes, did not reset the hasher between
    /// blocks. The digest of a file's block *k* therefore covers blocks 1 to *k*.
    Blake3,
}

impl IndexHashAlgorithm {
    const NAMES: [(IndexHashAlgorithm, &'static str); 3] = [
        (IndexHashAlgorithm::Blake2b, "blake2b/256"),
        (IndexHashAlgorithm::Sha512, "sha512/256"),
        (IndexHashAlgorithm::Blake3, "blake3/256"),
    ];

    /// Returns the hash function that `name` denotes in an index header.
    pub fn from_name(name: &str) -> Option<IndexHashAlgorithm> {
        let found = IndexHashAlgorithm::NAMES.iter().find(|(_, n)| *n == name);
        found.map(|(kind, _)| *kind)
    }

    /// Returns the name that an index header uses for this hash function.
    pub fn name(self) -> &'static str {
        let found = IndexHashAlgorithm::NAMES.iter().find(|(kind, _)| *kind == self);
        found.map_or("", |(_, name)| name)
    }

    /// Returns the digest of `bytes`.
    pub fn digest(self, bytes: &[u8]) -> [u8; DIGEST_BYTES] {
        FileBlockHasher::new(self).hash_block(bytes)
    }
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

/// Computes the digests of the consecutive blocks of one file.
#[derive(Debug)]
pub struct FileBlockHasher {
    kind: IndexHashAlgorithm,
    cumulative: blake3::Hasher,
}

impl FileBlockHasher {
    /// Creates a hasher for the first block of a file.
    pub fn new(kind: IndexHashAlgorithm) -> FileBlockHasher {
        FileBlockHasher {
            kind,
            cumulative: blake3::Hasher::new(),
        }
    }

    /// Hashes the next block and returns its digest as it appears in the index.
    pub fn hash_block(&mut self, block: &[u8]) -> [u8; DIGEST_BYTES] {
        match self.kind {
            IndexHashAlgorithm::Blake2b => Blake2b::<U32>::digest(block).into(),
            IndexHashAlgorithm::Sha512 => Sha512_256::digest(block).into(),
            IndexHashAlgorithm::Blake3 => {
                self.cumulative.update(block);
                self.cumulative.finalize().into()
            }
        }
    }
}

/// Returns the digests of the blocks of `file`. The length of the buffer `block` is the block size, and
/// `on_block` is called with every block. Fails if the file is no longer `size` bytes long.
pub fn hash_file_blocks(
    file: &mut File,
    size: u64,
    hash: IndexHashAlgorithm,
    block: &mut [u8],
    on_block: &mut dyn FnMut(&[u8]),
) -> io::Result<Vec<[u8; DIGEST_BYTES]>> {
    let mut blocks = FileBlockHasher::new(hash);
    let mut out = Vec::new();
    let mut remaining = size;
    while remaining > 0 {
        let length = usize::try_from(remaining).map_or(block.len(), |remaining| remaining.min(block.len()));
        let part = block.get_mut(..length).unwrap_or_default();
        file.read_exact(part)?;
        out.push(blocks.hash_block(part));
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

#[cfg(test)]
mod tests {
    use rustc_serialize::hex::ToHex;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.to_hex()
    }

    #[test]
    fn matches_known_digests() {
        let text = b"hello world\n";
        for (kind, digest) in [
            (
                IndexHashAlgorithm::Sha512,
                "bf73ee1fb7e8bf8fcdd5da06dd547052cd0f929a88f4aead68b218d3bde91134",
            ),
            (
                IndexHashAlgorithm::Blake3,
                "dc5a4edb8240b018124052c330270696f96771a63b45250a5c17d3000e823355",
            ),
        ] {
            assert_eq!(hex(&kind.digest(text)), digest);
            assert_eq!(IndexHashAlgorithm::from_name(kind.name()), Some(kind));
        }
        assert_eq!(IndexHashAlgorithm::from_name("md5"), None);
    }

    #[test]
    fn only_blake3_digests_are_cumulative() {
        let (first, second) = (vec![0; 32768], b"x");
        let mut blocks = FileBlockHasher::new(IndexHashAlgorithm::Blake3);
        assert_eq!(
            hex(&blocks.hash_block(&first)),
            "ac169ead597dac88b2d7223edd85c9895392532cfc7a3c5c29a3fbe3ccba37f2"
        );
        assert_eq!(
            hex(&blocks.hash_block(second)),
            "8e890228f732ca1827d694860ecd0366f13dcaa6f4ebfa421d836356a56382d5"
        );
        assert_eq!(
            hex(&IndexHashAlgorithm::Blake3.digest(second)),
            "3ae7d805f6789a6402acb70ad4096a85a56bf6804eaf25c0493ac697548d30b5"
        );
        let mut blocks = FileBlockHasher::new(IndexHashAlgorithm::Sha512);
        blocks.hash_block(&first);
        assert_eq!(
            blocks.hash_block(second),
            IndexHashAlgorithm::Sha512.digest(second)
        );
    }
}
