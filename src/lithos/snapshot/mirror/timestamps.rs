//! Decides whether every future change of a file will also change its ctime.
//!
//! Two kinds of writes leave the ctime unchanged. One is a write within the same clock tick as the previous change.
//! The other is a write through a shared mapping to a page that is already dirty. Flushing the file write-protects its
//! pages, so that the next write causes a page fault, which updates the ctime.

use std::collections::hash_map::{Entry, HashMap};
use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use nix::sys::statfs::{self, FsType, fstatfs};
use sys::fs::{FileKind, FileStatMetadata};
use sys::time::UnixTime;

/// Exceeds the coarsest timestamp resolution, which is one second.
pub const MIN_CTIME_AGE: Duration = Duration::from_secs(2);
/// After this many files, flushing the whole file system is cheaper than flushing each further file.
const MAX_FILE_FLUSHES: u32 = 32;
/// The file systems that are known to update the ctime on a page fault. tmpfs, for example, does not.
const RELIABLE_FILE_SYSTEMS: [FsType; 4] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
];

struct SourceFileSystem {
    is_reliable: bool,
    /// The start of the last `syncfs`. A file with an older ctime has no dirty pages.
    flushed_at: UnixTime,
    file_flushes: u32,
}

#[derive(Default)]
pub struct TimestampValidator {
    by_device: HashMap<u64, SourceFileSystem>,
}

impl TimestampValidator {
    /// Returns whether `stat` will reveal all changes that happen after this call. Call it before reading `file`.
    pub fn make_reliable(&mut self, file: BorrowedFd<'_>, stat: &FileStatMetadata) -> io::Result<bool> {
        let file_system = match self.by_device.entry(stat.dev) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(SourceFileSystem {
                is_reliable: RELIABLE_FILE_SYSTEMS.contains(&fstatfs(file)?.filesystem_type()),
                flushed_at: UnixTime::ZERO,
                file_flushes: 0,
            }),
        };
        let ctime = UnixTime::from_secs(stat.ctime.sec as u64) + Duration::from_nanos(stat.ctime.nsec.into());
        let (settled_at, now) = (ctime + MIN_CTIME_AGE, UnixTime::now());
        if !file_system.is_reliable || now < settled_at {
            return Ok(false);
        }
        if stat.kind() != FileKind::File || stat.size == 0 || settled_at <= file_system.flushed_at {
            return Ok(true);
        }
        if file_system.file_flushes < MAX_FILE_FLUSHES {
            nix::unistd::fdatasync(file)?;
            file_system.file_flushes += 1;
        } else {
            nix::unistd::syncfs(file)?;
            (file_system.flushed_at, file_system.file_flushes) = (now, 0);
        }
        Ok(true)
    }
}
