//! The file `.vagga/.versions`, which caches version hashes so that a command does not have to reread its
//! container's files. Each record maps a stamp, which is a fingerprint of the files' metadata, to a version
//! hash.
//!
//! The file has one record per line, with the newest last. All fields are hex digits:
//!
//! ```text
//! STAMP VERSION EXTRA CHECKSUM
//! ```
//!
//! `EXTRA` is a hash of the inputs that affect the image but are excluded from the version hash, or `-` if
//! there are none. `CHECKSUM` covers the other fields. A damaged record is ignored, which only causes the
//! files to be read again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustc_serialize::hex::FromHex;
use sys::fs::FileTimestamp;

use super::stamp::BuildInputMetadataFingerprint;
use super::{ContainerVersionHash, ContainerVersionHasher, VersionHashInputSink};

const VERSIONS_FILE: RecordFile = RecordFile {
    name: ".versions",
    max_records: 200,
};
/// Maximum size of a `RecordFile`. A larger file is ignored.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Upper bound on the timestamp granularity of a file system.
const MAX_TIMESTAMP_GRANULARITY: Duration = Duration::from_secs(2);

/// The hashes of a container, as recorded in `.vagga/.versions`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedContainerHashes {
    pub version: ContainerVersionHash,
    /// Hash of the inputs that affect the image but are excluded from the version hash, if there are any.
    pub extra_hash: Option<String>,
}

/// A file in `.vagga` whose lines have the form `KEY VALUE CHECKSUM`.
pub struct RecordFile {
    pub name: &'static str,
    pub max_records: usize,
}

/// Returns the version hash that was recorded for `stamp`, a fingerprint of the metadata of a container's input
/// files.
pub fn find(vagga_dir: &Path, stamp: &BuildInputMetadataFingerprint) -> Option<RecordedContainerHashes> {
    let value = VERSIONS_FILE.find(vagga_dir, &stamp.hex())?;
    let (version, extra_hash) = value.split_once(' ')?;
    Some(RecordedContainerHashes {
        version: ContainerVersionHash(version.from_hex().ok()?.try_into().ok()?),
        extra_hash: Some(extra_hash).filter(|o| *o != "-").map(String::from),
    })
}

/// Appends a record that maps `stamp`, a fingerprint of the input files' metadata, to the hashes in
/// `recorded`. `started` is the time at which the scan of that metadata began.
pub fn add(
    vagga_dir: &Path,
    stamp: &BuildInputMetadataFingerprint,
    started: SystemTime,
    recorded: &RecordedContainerHashes,
) {
    let extra_hash = recorded.extra_hash.as_deref().unwrap_or("-");
    let value = format!("{} {extra_hash}", recorded.version.hex());
    VERSIONS_FILE.add(vagga_dir, &stamp.hex(), &value, stamp.latest_change, started);
}

/// Returns whether a file with this timestamp can change again without getting a new one, according to the local clock.
pub fn is_recent(time: FileTimestamp) -> bool {
    was_recent_at(time, SystemTime::now())
}

/// Like `is_recent`, but for the time `then`. A later timestamp also counts as recent.
pub fn was_recent_at(time: FileTimestamp, then: SystemTime) -> bool {
    let then = then.duration_since(UNIX_EPOCH).unwrap_or_default();
    time.sec >= then.saturating_sub(MAX_TIMESTAMP_GRANULARITY).as_secs() as i64
}

impl RecordFile {
    /// A missing, oversized or unreadable file counts as empty.
    pub fn read(&self, vagga_dir: &Path) -> String {
        let path = vagga_dir.join(self.name);
        let small = fs::symlink_metadata(&path).is_ok_and(|m| m.is_file() && m.len() <= MAX_FILE_BYTES);
        let bytes = small.then(|| fs::read(&path).ok()).flatten();
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// Returns the most recent value of `key`.
    pub fn find(&self, vagga_dir: &Path, key: &str) -> Option<String> {
        self.read(vagga_dir).lines().rev().find_map(|line| {
            let (record, stored) = line.rsplit_once(' ')?;
            let value = record.strip_prefix(key)?.strip_prefix(' ')?;
            (stored == checksum(record)).then(|| value.into())
        })
    }

    /// Appends a record about files that were last changed at `latest_change`, and whose metadata was read after
    /// `started`. Nothing is recorded if they may have changed since then without getting a new timestamp.
    ///
    /// A write error is only logged, because the next run can read the files again.
    pub fn add(
        &self,
        vagga_dir: &Path,
        key: &str,
        value: &str,
        latest_change: FileTimestamp,
        started: SystemTime,
    ) {
        if is_recent(latest_change) {
            return;
        }
        if let Err(e) = self.try_add(vagga_dir, &format!("{key} {value}"), latest_change, started) {
            log::info!("cannot update {:?}: {e}", vagga_dir.join(self.name));
        }
    }

    fn try_add(
        &self,
        vagga_dir: &Path,
        record: &str,
        latest_change: FileTimestamp,
        started: SystemTime,
    ) -> io::Result<()> {
        // All builders have the same PID, because each has its own PID namespace.
        let unique = ContainerVersionHash::random()?.short();
        let temporary: PathBuf = vagga_dir.join(format!("{}.{unique}", self.name));
        let mut file = File::options().write(true).create_new(true).open(&temporary)?;
        let written = (|| {
            // Repeat the check for recently changed files with the file system's clock, using the mtime of the
            // file just created. On a network file system, that clock belongs to another host.
            let since = started
                .elapsed()
                .unwrap_or(Duration::MAX)
                .saturating_add(MAX_TIMESTAMP_GRANULARITY);
            let cutoff = file
                .metadata()?
                .mtime()
                .saturating_sub_unsigned(since.as_secs().saturating_add(1));
            if latest_change.sec >= cutoff {
                return Ok(false);
            }
            let (text, line) = (self.read(vagga_dir), format!("{record} {}", checksum(record)));
            let mut lines = Vec::from_iter(text.lines().chain([line.as_str()]));
            lines.drain(..lines.len().saturating_sub(self.max_records));
            file.write_all((lines.join("\n") + "\n").as_bytes())?;
            fs::rename(&temporary, vagga_dir.join(self.name)).map(|()| true)
        })();
        if !matches!(written, Ok(true)) {
            fs::remove_file(&temporary)?;
        }
        written.map(drop)
    }
}

fn checksum(line: &str) -> String {
    let mut digest = ContainerVersionHasher::new();
    digest.contents(line.as_bytes());
    digest.finish().short()
}
