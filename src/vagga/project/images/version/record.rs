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

const VERSIONS_FILE: &str = ".versions";
/// Maximum number of cached version hashes kept in `.vagga/.versions`.
const MAX_RECORDS: usize = 200;
/// Maximum size of `.vagga/.versions`. A larger file is ignored.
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

/// The lines of `.vagga/.versions` that have a valid checksum.
#[derive(Default)]
pub struct ContainerVersionRecords(Vec<String>);

impl ContainerVersionRecords {
    /// Reads `.versions` from `vagga_dir`. A missing, oversized or unreadable file yields no records.
    pub fn read(vagga_dir: &Path) -> ContainerVersionRecords {
        let path = vagga_dir.join(VERSIONS_FILE);
        let small = fs::symlink_metadata(&path).is_ok_and(|m| m.is_file() && m.len() <= MAX_FILE_BYTES);
        let text = if small {
            fs::read(&path).unwrap_or_default()
        } else {
            Vec::new()
        };
        let text = String::from_utf8_lossy(&text);
        let valid = text.lines().filter(|line| {
            let parts = line.rsplit_once(' ');
            parts.is_some_and(|(rest, stored)| stored == checksum(rest))
        });
        ContainerVersionRecords(valid.map(String::from).collect())
    }

    /// Returns the most recent version hash that was recorded for `stamp`, a fingerprint of the metadata of a
    /// container's input files.
    pub fn find(&self, stamp: &BuildInputMetadataFingerprint) -> Option<RecordedContainerHashes> {
        let stamp = stamp.hex();
        let line = self.0.iter().rev().find(|line| line.starts_with(&stamp))?;
        let words: Vec<&str> = line.split(' ').collect();
        let [_, version, extra_hash, _] = *words.as_slice() else {
            return None;
        };
        Some(RecordedContainerHashes {
            version: ContainerVersionHash(version.from_hex().ok()?.try_into().ok()?),
            extra_hash: Some(extra_hash).filter(|o| *o != "-").map(String::from),
        })
    }
}

/// Appends a record that maps `stamp`, a fingerprint of the input files' metadata, to the hashes in
/// `recorded`. `started` is the time at which the scan of that metadata began. Nothing is recorded if the
/// files may have changed since then.
///
/// A write error is only logged, because the next run can read the files again.
pub fn add(
    vagga_dir: &Path,
    stamp: &BuildInputMetadataFingerprint,
    started: SystemTime,
    recorded: &RecordedContainerHashes,
) {
    if let Err(e) = try_add(vagga_dir, stamp, started, recorded) {
        log::info!("cannot cache the version in {vagga_dir:?}: {e}");
    }
}

/// Returns whether a file with this timestamp can change again without getting a new one, according to the local clock.
pub fn is_recent(time: FileTimestamp) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    time.sec >= now.saturating_sub(MAX_TIMESTAMP_GRANULARITY).as_secs() as i64
}

fn try_add(
    vagga_dir: &Path,
    stamp: &BuildInputMetadataFingerprint,
    started: SystemTime,
    recorded: &RecordedContainerHashes,
) -> io::Result<()> {
    if is_recent(stamp.latest_change) {
        return Ok(());
    }
    let temporary: PathBuf = vagga_dir.join(format!("{VERSIONS_FILE}.{}", std::process::id()));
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
            .saturating_sub_unsigned(since.as_secs() + 1);
        if stamp.latest_change.sec >= cutoff {
            return Ok(false);
        }
        let extra_hash = recorded.extra_hash.as_deref().unwrap_or("-");
        let line = format!("{} {} {extra_hash}", stamp.hex(), recorded.version.hex());
        let mut records = ContainerVersionRecords::read(vagga_dir).0;
        records.push(format!("{line} {}", checksum(&line)));
        let excess = records.len().saturating_sub(MAX_RECORDS);
        records.drain(..excess);
        file.write_all((records.join("\n") + "\n").as_bytes())?;
        fs::rename(&temporary, vagga_dir.join(VERSIONS_FILE)).map(|()| true)
    })();
    if !matches!(written, Ok(true)) {
        fs::remove_file(&temporary)?;
    }
    written.map(drop)
}

fn checksum(line: &str) -> String {
    let mut digest = ContainerVersionHasher::new();
    digest.contents(line.as_bytes());
    digest.finish().short()
}
