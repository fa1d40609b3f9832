//! How large a file system is, and what is left of it (statvfs(3)).

use std::path::Path;

use nix::sys::statvfs::statvfs;
use serde_derive::{Deserialize, Serialize};

/// See the module.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Space {
    /// Bytes in all; 0 where it does not tell.
    pub size: u64,
    /// Bytes that are free for root.
    pub free: u64,
    /// Bytes that are free for all others.
    pub available: u64,
    /// Inodes in all; 0 where there is no limit.
    pub files: u64,
    /// Those that are free.
    pub files_free: u64,
}

/// Of the file system that a path is on. It waits for as long as that does not answer.
// They are other types on machines of 32 bits.
#[allow(clippy::unnecessary_cast)]
pub fn space(path: &Path) -> nix::Result<Space> {
    let about = statvfs(path)?;
    let bytes = |blocks| (blocks as u64).saturating_mul(about.fragment_size() as u64);
    Ok(Space {
        size: bytes(about.blocks()),
        free: bytes(about.blocks_free()),
        available: bytes(about.blocks_available()),
        files: about.files() as u64,
        files_free: about.files_free() as u64,
    })
}
