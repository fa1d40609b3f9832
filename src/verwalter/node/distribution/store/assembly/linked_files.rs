//! Remembers the verified hard links to older images, so that the final check does not read them a second time.

use std::collections::HashMap;
use std::hash::BuildHasher;

use sys::fs::FileStatMetadata;

/// A fingerprint of each file's metadata and SHA-256, by inode number.
#[derive(Debug, Default)]
pub struct VerifiedLinkedFiles(HashMap<u64, u64>);

impl VerifiedLinkedFiles {
    /// `stat` must be from before the file was read.
    pub fn record(&mut self, stat: &FileStatMetadata, content: &[u8; 32]) {
        self.0.insert(stat.ino, self.fingerprint(stat, content));
    }

    /// Returns whether the file had this content, and has not changed since.
    pub fn contains(&self, stat: &FileStatMetadata, content: &[u8; 32]) -> bool {
        self.0
            .get(&stat.ino)
            .is_some_and(|recorded| *recorded == self.fingerprint(stat, content))
    }

    fn fingerprint(&self, stat: &FileStatMetadata, content: &[u8; 32]) -> u64 {
        let times = [stat.mtime, stat.ctime].map(|time| (time.sec, time.nsec));
        self.0.hasher().hash_one((stat.dev, stat.size, times, content))
    }
}
