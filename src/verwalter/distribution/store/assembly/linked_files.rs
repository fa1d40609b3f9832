//! Remembers the digests of the files that an assembly has verified and hard-linked from older images, so that
//! the final check of the image does not read them a second time.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use sha2::{Digest as _, Sha256};

use crate::image::content_digest::{hash_contents, READ_BUFFER_BYTES};
use crate::sys::at;
use crate::sys::fs::FileStatMetadata;

#[derive(Debug, Default)]
pub struct VerifiedLinkedFiles {
    /// The metadata and SHA-256 of each file, by inode number.
    files: HashMap<u64, (FileStatMetadata, [u8; 32])>,
    buffer: Vec<u8>,
}

impl VerifiedLinkedFiles {
    /// Returns the SHA-256 of `file`, which is read unless its digest is known.
    pub fn digest(&mut self, file: &File) -> io::Result<[u8; 32]> {
        if let Some(digest) = self.known_digest(&at::fstat(file.as_fd())?) {
            return Ok(digest);
        }
        self.buffer.resize(READ_BUFFER_BYTES, 0);
        hash_contents(Sha256::new(), file, &mut self.buffer)
    }

    /// Records the digest of `file`. Call this after creating the link, which changes the file's ctime.
    pub fn record(&mut self, file: &File, digest: [u8; 32]) {
        if let Ok(stat) = at::fstat(file.as_fd()) {
            self.files.insert(stat.ino, (stat, digest));
        }
    }

    /// Returns the recorded digest of a file, unless the file has changed since.
    pub fn known_digest(&self, stat: &FileStatMetadata) -> Option<[u8; 32]> {
        let identity = |stat: &FileStatMetadata| (stat.dev, stat.size, stat.mtime, stat.ctime);
        let (recorded, digest) = self.files.get(&stat.ino)?;
        (identity(recorded) == identity(stat)).then_some(*digest)
    }
}
