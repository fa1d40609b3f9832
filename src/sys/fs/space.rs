//! Reports the size and free space of a file system, using statvfs(3).

use std::path::Path;

use nix::sys::statvfs::statvfs;
use serde_derive::{Deserialize, Serialize};

/// The capacity and free space of a file system, in bytes and inodes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct FileSystemSpace {
    /// Total size in bytes, or 0 if the file system does not report it.
    pub size: u64,
    /// Free bytes, including those reserved for root.
    pub free: u64,
    /// Free bytes available to unprivileged users.
    pub available: u64,
    /// Total number of inodes, or 0 if there is no limit.
    pub files: u64,
    /// Number of free inodes.
    pub files_free: u64,
}

/// Returns the capacity and free space of the file system that contains `path`. Blocks while that file system
/// is unresponsive.
// The `statvfs` field types differ on 32-bit targets.
#[allow(clippy::unnecessary_cast)]
pub fn space(path: &Path) -> nix::Result<FileSystemSpace> {
    let stats = statvfs(path)?;
    let bytes = |blocks| (blocks as u64).saturating_mul(stats.fragment_size() as u64);
    Ok(FileSystemSpace {
        size: bytes(stats.blocks()),
        free: bytes(stats.blocks_free()),
        available: bytes(stats.blocks_available()),
        files: stats.files() as u64,
        files_free: stats.files_free() as u64,
    })
}
