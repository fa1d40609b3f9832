//! Keeps the blocks that a client uploads while it still builds an application's first release.
//!
//! The blocks are in a file without a name, which disappears with the process. They belong to no image until an assembly
//! finds their digests in the index of an accepted release.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use common::image::layout::block_digest;
use sys::time::MonotonicTime;

/// The client may have given up, or its build may have failed.
const IDLE_TTL: Duration = Duration::from_secs(3600);
/// Bounds the memory of the table, which needs about 50 bytes for each block.
const MAX_BLOCKS: usize = 500_000;

#[derive(Debug)]
pub struct PreloadedBlocks {
    file: File,
    offsets: HashMap<[u8; 32], u64>,
    size: u64,
    pub expires_at: MonotonicTime,
}

impl PreloadedBlocks {
    pub fn create(image_dir: &Path, now: MonotonicTime) -> io::Result<PreloadedBlocks> {
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .mode(0o600)
            .custom_flags(libc::O_TMPFILE);
        Ok(PreloadedBlocks {
            file: options.open(image_dir)?,
            offsets: HashMap::new(),
            size: 0,
            expires_at: now + IDLE_TTL,
        })
    }

    pub fn contains(&self, digest: &[u8; 32]) -> bool {
        self.offsets.contains_key(digest)
    }

    pub fn add(&mut self, blocks: &[&[u8]], now: MonotonicTime) -> io::Result<()> {
        if self.offsets.len() + blocks.len() > MAX_BLOCKS {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        self.file.write_all_at(&blocks.concat(), self.size)?;
        for block in blocks {
            self.offsets.insert(block_digest(block), self.size);
            self.size += block.len() as u64;
        }
        self.expires_at = now + IDLE_TTL;
        Ok(())
    }

    /// Returns the file and the offset of a block. The caller verifies the content.
    pub fn find(&self, digest: &[u8; 32]) -> Option<(&File, u64)> {
        Some((&self.file, *self.offsets.get(digest)?))
    }
}
