//! Computes stamps. A stamp is a fingerprint of the names, sizes, timestamps and inode numbers of a
//! container's files, so computing it does not read the files.
//!
//! Equal stamps imply equal version hashes, with one exception that Git's index also has. A file that was
//! modified just before it was read may change again without getting a new timestamp. The stamp of such a
//! file cannot be trusted.

use std::cell::Cell;

use sys::fs::{FileStatMetadata, FileTimestamp};
use vagga_base::ids::ContainerIdMaps;

use super::{ContainerVersionHasher, VersionHashCache, VersionHashError, VersionHashInputEncoder};
use crate::config::VaggaProject;
use crate::storage::ProjectStorage;

/// A fingerprint of a container's build steps and the metadata of its input files.
#[derive(Clone)]
pub struct BuildInputMetadataFingerprint {
    digest: ContainerVersionHasher,
    /// Number of files whose contents are part of the version hash.
    pub file_count: u64,
    /// The most recent mtime or ctime of any input file.
    pub latest_change: FileTimestamp,
}

/// Tracks the number of a container's input files and their latest change time while a fingerprint of their
/// metadata is computed.
#[derive(Default)]
pub struct InputFileMtimeCollector {
    file_count: Cell<u64>,
    latest_change: Cell<FileTimestamp>,
}

impl BuildInputMetadataFingerprint {
    /// Computes the fingerprint of the container `name` from the metadata of its input files.
    pub fn compute(
        cache: &VersionHashCache,
        project: &VaggaProject,
        storage: &ProjectStorage,
        ids: &ContainerIdMaps,
        name: &str,
    ) -> Result<BuildInputMetadataFingerprint, VersionHashError> {
        let (mut digest, collector) = (ContainerVersionHasher::new(), InputFileMtimeCollector::default());
        let mut encoder = VersionHashInputEncoder::new(cache, project, storage, ids, &mut digest)?;
        encoder.stamp_collector = Some(&collector);
        super::encode(&mut encoder, name)?;
        Ok(collector.finish(digest))
    }

    /// Returns the fingerprint as 128 hex digits.
    pub fn hex(&self) -> String {
        self.digest.clone().finish().hex()
    }
}

pub fn file_stamp(stat: &FileStatMetadata) -> String {
    let FileStatMetadata {
        dev,
        ino,
        size,
        mtime,
        ctime,
        ..
    } = stat;
    format!(
        "{dev} {ino} {size} {}.{} {}.{}",
        mtime.sec, mtime.nsec, ctime.sec, ctime.nsec
    )
}

impl InputFileMtimeCollector {
    /// Registers an input file and returns the metadata string that is hashed in place of its contents.
    pub fn add_file(&self, stat: &FileStatMetadata) -> String {
        self.file_count.set(self.file_count.get() + 1);
        self.latest_change
            .set(self.latest_change.get().max(stat.mtime).max(stat.ctime));
        file_stamp(stat)
    }

    /// Adds the file count and latest change time from `stamp`, the fingerprint of a container that this
    /// container refers to.
    pub fn add_container(&self, stamp: &BuildInputMetadataFingerprint) {
        self.file_count.set(self.file_count.get() + stamp.file_count);
        self.latest_change
            .set(self.latest_change.get().max(stamp.latest_change));
    }

    /// Combines `digest` with the collected file count and latest change time into a `BuildInputMetadataFingerprint`.
    pub fn finish(&self, digest: ContainerVersionHasher) -> BuildInputMetadataFingerprint {
        BuildInputMetadataFingerprint {
            digest,
            file_count: self.file_count.get(),
            latest_change: self.latest_change.get(),
        }
    }
}
