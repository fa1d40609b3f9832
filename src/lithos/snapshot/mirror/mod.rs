//! Keeps a directory tree identical to the volumes.
//!
//! Most changes are copied while the containers run, and a final pass copies the rest while they are frozen. A file
//! of the mirror is modified only where it differs, so that a backup program can skip it by its inode and ctime.
//! The final pass does not read the contents of the mirror, which may not fit into the page cache beside the volumes.

mod attributes;
mod content;
mod digests;
mod index;
mod pass;
mod timestamps;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use sys::fs::{replace, with_path_context};

use self::digests::{BlockHasher, DigestCache};
use self::index::MirrorIndex;
use self::pass::MirrorPass;
use self::timestamps::{MIN_CTIME_AGE, TimestampValidator};
use super::destination::{DATA, SnapshotDestination};
use super::reserve::FreeSpaceReserve;

pub struct VolumeMirror<'a> {
    source: BorrowedFd<'a>,
    destination: &'a SnapshotDestination,
    reserve: FreeSpaceReserve,
    index: MirrorIndex,
    hasher: BlockHasher,
    digests: DigestCache,
    timestamps: TimestampValidator,
    /// Whether the latest pass of this run was complete, so that the index describes the mirror exactly.
    is_verified: bool,
    /// Whether any file did not match the index. An interrupted run may have left such a file unflushed, even if this
    /// run did not have to modify it.
    has_changes: bool,
}

impl<'a> VolumeMirror<'a> {
    pub fn open(
        source: BorrowedFd<'a>,
        destination: &'a SnapshotDestination,
        reserve: FreeSpaceReserve,
    ) -> io::Result<VolumeMirror<'a>> {
        if destination.is_subvolume(DATA) {
            destination.clear()?;
        }
        let stored = std::fs::read(destination.index_path()).unwrap_or_default();
        Ok(VolumeMirror {
            source,
            destination,
            reserve,
            index: MirrorIndex::decode(&stored).unwrap_or_default(),
            hasher: BlockHasher::new()?,
            digests: DigestCache::default(),
            timestamps: TimestampValidator::default(),
            is_verified: false,
            has_changes: false,
        })
    }

    /// Copies the changes while the containers keep writing. The result is not consistent.
    pub fn update_while_running(&mut self) -> io::Result<()> {
        let started_at = Instant::now();
        self.run_unfrozen_pass()?;
        if self.has_changes && started_at.elapsed() > MIN_CTIME_AGE {
            // A long pass leaves new changes and unwritten pages behind. Both would lengthen the pause.
            self.flush()?;
            self.run_unfrozen_pass()?;
        }
        Ok(())
    }

    /// Makes the mirror identical to the source, and returns the total length of the files. Fails as soon as
    /// `is_frozen` returns `false`.
    pub fn update_while_frozen(&mut self, is_frozen: &dyn Fn() -> bool) -> io::Result<u64> {
        MirrorPass::run(self, Some(is_frozen))
    }

    /// Makes the mirror durable, and then the index that describes it.
    pub fn save(&mut self) -> io::Result<()> {
        if !self.has_changes {
            return Ok(());
        }
        self.flush()?;
        let (path, bytes) = (self.destination.index_path(), self.index.encode());
        self.reserve.allocate(bytes.len() as u64)?;
        replace(&path, &bytes, 0o600).map_err(|e| with_path_context(e, "write", &path))
    }

    fn run_unfrozen_pass(&mut self) -> io::Result<()> {
        match MirrorPass::run(self, None) {
            // A container moved the directory that was being copied. The next pass copies the remaining files.
            Err(e) if e.kind() == io::ErrorKind::StaleNetworkFileHandle => Ok(()),
            result => result.map(drop),
        }
    }

    fn flush(&self) -> io::Result<()> {
        let flushed = nix::unistd::syncfs(self.destination.as_fd()).map_err(io::Error::from);
        flushed.map_err(|e| io::Error::new(e.kind(), format!("cannot write the mirror to disk: {e}")))
    }
}
