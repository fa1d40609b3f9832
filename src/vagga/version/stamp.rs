//! Fingerprints a container's files by name, size, timestamps and inode number, without reading them.
//!
//! Equal stamps imply equal versions, with the same exception as in git's index: a file that was modified
//! just before it was read may change again within one timestamp tick, so its stamp cannot be trusted.

use std::cell::Cell;

use super::{Digest, Encoder, Memory, VersionError};
use crate::sys::fs::{Stat, Time};
use crate::vagga::config::Project;
use crate::vagga::ids::IdMaps;
use crate::vagga::storage::Storage;

/// A fingerprint of a container's build steps and the metadata of its input files.
#[derive(Clone)]
pub struct Stamp {
    digest: Digest,
    /// Number of files whose contents are part of the version hash.
    pub files: u64,
    /// The most recent mtime or ctime of any input file.
    pub latest: Time,
}

/// Tracks the number of input files and their latest change while a metadata stamp is computed.
#[derive(Default)]
pub struct Seen {
    files: Cell<u64>,
    latest: Cell<Time>,
}

impl Stamp {
    /// Computes the stamp of the container `name` from the metadata of its input files.
    pub fn of(
        memory: &Memory,
        project: &Project,
        storage: &Storage,
        ids: &IdMaps,
        name: &str,
    ) -> Result<Stamp, VersionError> {
        let (mut digest, seen) = (Digest::new(), Seen::default());
        let mut encoder = Encoder::new(memory, project, storage, ids, &mut digest)?;
        encoder.seen = Some(&seen);
        super::encode(&mut encoder, name)?;
        Ok(seen.stamp(digest))
    }

    /// Returns the stamp as 128 hex digits.
    pub fn hex(&self) -> String {
        self.digest.clone().finish().hex()
    }
}

impl Seen {
    /// Registers an input file and returns the metadata string that is hashed in place of its contents.
    pub fn file(&self, stat: &Stat) -> String {
        self.files.set(self.files.get() + 1);
        self.latest.set(self.latest.get().max(stat.mtime).max(stat.ctime));
        let Stat {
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

    /// Registers the input files of a referenced container.
    pub fn container(&self, stamp: &Stamp) {
        self.files.set(self.files.get() + stamp.files);
        self.latest.set(self.latest.get().max(stamp.latest));
    }

    /// Combines `digest` with the collected file count and change time into a stamp.
    pub fn stamp(&self, digest: Digest) -> Stamp {
        Stamp {
            digest,
            files: self.files.get(),
            latest: self.latest.get(),
        }
    }
}
