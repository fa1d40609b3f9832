//! Rotates output logs and request logs by size or age into `FILE.1`, `FILE.2` and so on. The log file itself is
//! never renamed, so the processes that write to it need not reopen it, and no logging proxy is needed.
//!
//! The contents are copied and then removed from the front of the file with `FALLOC_FL_COLLAPSE_RANGE` (see
//! fallocate(2), supported by ext4 and XFS), so concurrent writes are not lost. The cut is at a block
//! boundary, so a line may span two files. Concatenating the files restores the output.
//!
//! On other file systems the log is truncated instead, which loses anything written between the copy and the
//! truncation.

pub mod archive;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileLock, collapse_range, next_data_range, punch_hole, try_lock_file};
use sys::time::UnixTime;

use self::archive::{ArchiveFormat, ArchiveLimits};
use crate::lithos_config::sandbox::{OutputLogFormat, OutputLogSharingMode, SandboxConfig};
use crate::output_log::{ARCHIVE_SUFFIX, numbered_files, rotated_path};

/// A multiple of the block size of every file system that supports collapsing a range.
const BLOCK_BYTES: u64 = 4096;

/// If a log has grown to more than this multiple of its rotation size, the rotation keeps only the end of the
/// log. Otherwise a process that writes endlessly would cause endless copying and still fill the disk.
const MAX_SIZE_FACTOR: u64 = 100;

/// verwalter locks a log while it reads one chunk, so a rotation retries for a moment.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Log rotation rules by sandbox name and log path.
pub type RotationRulesBySandbox = BTreeMap<String, BTreeMap<PathBuf, LogRotationRule>>;

/// The conditions for rotating a log, and the number of rotated files to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRotationRule {
    /// Rotate when the log exceeds this many bytes.
    pub size: Option<u64>,
    /// Rotate when the log reaches this age.
    pub age: Option<Duration>,
    /// Number of rotated files to keep.
    pub keep: u32,
    /// Whether the newest lines of each process move to an archive before a rotated file is deleted.
    #[serde(default)]
    pub has_archive: bool,
}

impl LogRotationRule {
    /// The rule for a log without rotation settings. lithos applies its default size limit instead.
    pub const NONE: LogRotationRule = LogRotationRule {
        size: None,
        age: None,
        keep: 0,
        has_archive: false,
    };

    /// Returns the rule for the output logs of `sandbox`, or `None` if it has no rotation settings.
    pub fn of_sandbox(sandbox: &SandboxConfig) -> Option<LogRotationRule> {
        if sandbox.output_rotate_size.is_none() && sandbox.output_rotate_age.is_none() {
            return None;
        }
        Some(LogRotationRule {
            size: sandbox.output_rotate_size,
            age: sandbox.output_rotate_age.map(Duration::from_millis),
            keep: sandbox.output_rotate_keep,
            has_archive: sandbox.output_log == OutputLogSharingMode::Sandbox
                && sandbox.output_format == OutputLogFormat::Prefix
                && sandbox.output_rotate_keep > 0,
        })
    }
}

/// Tracks the output logs of all sandboxes to decide when each must be rotated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LogRotationScheduler {
    #[serde(skip)]
    rules: BTreeMap<PathBuf, LogRotationRule>,
    /// The time at which each log was created or last rotated.
    since: BTreeMap<PathBuf, SystemTime>,
    /// The logs that existed at the last check.
    #[serde(rename = "there")]
    existing: BTreeSet<PathBuf>,
}

impl LogRotationScheduler {
    /// Replaces the set of tracked logs and their rules.
    pub fn set_rules(&mut self, rules: BTreeMap<PathBuf, LogRotationRule>) {
        self.since.retain(|path, _| rules.contains_key(path));
        self.rules = rules;
    }

    /// Updates this tracker's log ages and set of existing logs from `copy`, a clone that checked the logs in
    /// a forked process. The ages of logs that are no longer tracked are dropped.
    pub fn merge_from(&mut self, copy: LogRotationScheduler) {
        (self.since, self.existing) = (copy.since, copy.existing);
        self.since.retain(|path, _| self.rules.contains_key(path));
    }

    /// Returns `true` if no log has a rotation rule.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the logs that must be passed to `rotate_all`, and resets their age.
    pub fn take_due(&mut self, now: SystemTime) -> Vec<PendingLogRotation> {
        let mut due = Vec::new();
        for (path, rule) in &self.rules {
            let since = *self
                .since
                .entry(path.clone())
                .or_insert_with(|| last_rotated_or_created(path).unwrap_or(now));
            // A file that cannot be examined counts as due, so that the rotation attempt reports the error.
            if is_due(path, rule, since, now).unwrap_or(true) {
                self.since.insert(path.clone(), now);
                due.push((path.clone(), *rule));
            }
        }
        due
    }

    /// Returns `true` if a tracked log was deleted or renamed since the last check.
    pub fn detect_missing_log(&mut self) -> bool {
        let paths = self.rules.keys();
        let existing = paths
            .filter(|path| fs::symlink_metadata(path).is_ok())
            .cloned()
            .collect();
        let before = std::mem::replace(&mut self.existing, existing);
        before
            .iter()
            .any(|path| self.rules.contains_key(path) && !self.existing.contains(path))
    }

    /// Discards the recorded ages after a failed rotation, so that they are read from disk again.
    pub fn reset_ages(&mut self) {
        self.since.clear();
    }
}

/// The path and rule of a log that is due for rotation.
pub type PendingLogRotation = (PathBuf, LogRotationRule);

/// Rotates the logs in `due` and returns one message per problem. The run time is proportional to the size of
/// the logs.
pub fn rotate_all(due: &[PendingLogRotation], format: &dyn ArchiveFormat) -> Vec<String> {
    let failure = |(path, rule): &PendingLogRotation| {
        let reason = match rotate_one(path, rule, format) {
            Ok(0) => return None,
            Ok(dropped) => {
                format!(
                    "the first {dropped} bytes were dropped because the log had grown far beyond output-rotate-size, \
                 or the disk is full"
                )
            }
            Err(e) => e.to_string(),
        };
        Some(format!("rotating {}: {reason}", path.display()))
    };
    due.iter().filter_map(failure).collect()
}

/// Returns the time of the log's last rotation, or else its creation time.
fn last_rotated_or_created(path: &Path) -> Option<SystemTime> {
    let last = fs::symlink_metadata(rotated_path(path, 1)).and_then(|metadata| metadata.modified());
    let birth = || fs::symlink_metadata(path).and_then(|metadata| metadata.created());
    last.or_else(|_| birth()).ok()
}

/// Returns `true` if the log exceeds the size or age in `rule`. Missing, empty and non-regular files are
/// never due.
fn is_due(path: &Path, rule: &LogRotationRule, since: SystemTime, now: SystemTime) -> io::Result<bool> {
    let metadata = match fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        result => result?,
    };
    let large = rule.size.is_some_and(|size| metadata.size() > size);
    // If the clock was set back, the log does not count as old.
    let old = rule
        .age
        .is_some_and(|age| now.duration_since(since).is_ok_and(|passed| passed >= age));
    Ok(metadata.is_file() && metadata.size() > 0 && (large || old))
}

/// Rotates one log and returns the number of bytes that were dropped.
fn rotate_one(path: &Path, rule: &LogRotationRule, format: &dyn ArchiveFormat) -> io::Result<u64> {
    // A helper process that was started before its daemon restarted may still be rotating this log. Skip
    // the log if it stays locked.
    let Some(lock) = lock_log(path)? else {
        return Ok(0);
    };
    // The rotation continues without the archive, because a full disk needs it most.
    let archived = archive_expired_files(path, rule, format);
    let dropped = rotate_locked(path, lock.file(), rule)?;
    match archived {
        Err(e) if dropped == 0 => Err(io::Error::other(format!(
            "cannot update the archive, so the oldest lines were deleted: {e}"
        ))),
        _ => Ok(dropped),
    }
}

fn lock_log(path: &Path) -> io::Result<Option<FileLock>> {
    for _ in 0..LOCK_ATTEMPTS {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_CLOEXEC)
            .open(path)?;
        if let Some(lock) = try_lock_file(file, true)? {
            return Ok(Some(lock));
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Ok(None)
}

/// Merges the rotated files that this rotation would delete into the archive, and deletes them.
fn archive_expired_files(log: &Path, rule: &LogRotationRule, format: &dyn ArchiveFormat) -> io::Result<()> {
    let path = rotated_path(log, ARCHIVE_SUFFIX);
    if !rule.has_archive {
        return remove_if_exists(&path);
    }
    let expired = numbered_files(log)
        .into_iter()
        .skip(rule.keep.saturating_sub(1) as usize);
    let expired = Vec::from_iter(expired.rev());
    if expired.is_empty() {
        return Ok(());
    }
    let old_archive = path.exists().then(|| path.clone());
    let sources = Vec::from_iter(old_archive.into_iter().chain(expired.iter().cloned()));
    let limits = ArchiveLimits {
        max_bytes: rule.size.unwrap_or(0),
        // An operator who rotates by age relies on old lines being deleted.
        oldest_time: rule.age.map_or(UnixTime::ZERO, |age| {
            UnixTime::now() - age.saturating_mul(rule.keep)
        }),
    };
    let sandbox = log.file_stem().unwrap_or_default().to_string_lossy();
    let new_archive = UnfinishedRotatedLogFile::new(log)?;
    archive::write(
        &sources,
        &sandbox,
        format,
        &limits,
        &mut BufWriter::new(&new_archive.file),
    )?;
    // The archive is the only copy of lines that may be months old.
    new_archive.file.sync_data()?;
    new_archive.finish(&path)?;
    expired.iter().try_for_each(fs::remove_file)
}

fn rotate_locked(path: &Path, file: &File, rule: &LogRotationRule) -> io::Result<u64> {
    let size = file.metadata()?.size();
    let max_bytes = match rule.size {
        Some(size) if rule.keep > 0 => size.saturating_mul(MAX_SIZE_FACTOR),
        _ => u64::MAX,
    };
    let mut dropped = size.saturating_sub(max_bytes) / BLOCK_BYTES * BLOCK_BYTES;
    loop {
        let Err(e) = move_contents(path, file, dropped, rule.keep) else {
            return Ok(dropped);
        };
        // The disk is full, so there is no space for the rotated copy. Free some by dropping the older half
        // of the log's remaining data.
        let half = (size.saturating_sub(dropped) / 2).div_ceil(BLOCK_BYTES) * BLOCK_BYTES;
        let is_full = matches!(e.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT));
        if !is_full || half == 0 || dropped >= size || punch_hole(file.as_fd(), 0, dropped + half).is_err() {
            return Err(e);
        }
        dropped += half;
    }
}

/// Moves the contents of the log to the rotated file `FILE.1`. The first `dropped` bytes are discarded
/// instead.
fn move_contents(path: &Path, file: &File, dropped: u64, keep: u32) -> io::Result<()> {
    let size = file.metadata()?.size();
    // The kernel rejects a `FALLOC_FL_COLLAPSE_RANGE` range that reaches the end of the file.
    let collapsible_bytes = size.saturating_sub(1) / BLOCK_BYTES * BLOCK_BYTES;
    let mut rotated = match keep {
        0 => None,
        _ => Some(UnfinishedRotatedLogFile::new(path)?),
    };
    if let Some(rotated) = &mut rotated {
        rotated.copy_range(file, dropped, collapsible_bytes)?;
    }
    let cut = match collapsible_bytes {
        0 => Err(io::ErrorKind::Unsupported.into()),
        _ => collapse_range(file.as_fd(), 0, collapsible_bytes),
    };
    if let Err(e) = cut {
        if !matches!(e.kind(), io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput) {
            return Err(e);
        }
        if let Some(rotated) = &mut rotated {
            let size = file.metadata()?.size();
            rotated.copy_range(file, collapsible_bytes, size)?;
        }
        file.set_len(0)?;
    }
    renumber_rotated_files(path, keep)?;
    rotated.map_or(Ok(()), |rotated| rotated.finish(&rotated_path(path, 1)))
}

/// A rotated log file that is being written. It has a temporary name until it is complete.
struct UnfinishedRotatedLogFile {
    path: PathBuf,
    file: File,
    done: bool,
}

impl UnfinishedRotatedLogFile {
    fn new(log: &Path) -> io::Result<UnfinishedRotatedLogFile> {
        let path = log.with_added_extension("new");
        remove_if_exists(&path)?;
        let mode = fs::symlink_metadata(log)?.mode() & 0o777;
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path)?;
        Ok(UnfinishedRotatedLogFile {
            path,
            file,
            done: false,
        })
    }

    /// Appends the bytes from `begin` to `end` of the file `from`, skipping holes.
    ///
    /// A process that has the log open can create a hole of any size with ftruncate(2). Copying it could take
    /// hours and fill the disk.
    fn copy_range(&mut self, mut from: &File, begin: u64, end: u64) -> io::Result<()> {
        let mut offset = begin;
        while let Some(part) = next_data_range(from, offset, end)? {
            from.seek(SeekFrom::Start(part.start))?;
            let length = part.end - part.start;
            let copied = io::copy(&mut io::Read::take(from, length), &mut self.file)?;
            if copied != length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            offset = part.end;
        }
        Ok(())
    }

    fn finish(mut self, destination: &Path) -> io::Result<()> {
        fs::rename(&self.path, destination)?;
        self.done = true;
        Ok(())
    }
}

impl Drop for UnfinishedRotatedLogFile {
    fn drop(&mut self) {
        if !self.done {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Renames `FILE.1` to `FILE.2` and so on, to make room for a new `FILE.1`. Deletes any rotated file whose
/// number would exceed `keep`.
fn renumber_rotated_files(log: &Path, keep: u32) -> io::Result<()> {
    for number in (1..=numbered_files(log).len() as u32).rev() {
        let old = rotated_path(log, number);
        if number >= keep {
            fs::remove_file(old)?
        } else {
            fs::rename(old, rotated_path(log, number + 1))?
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use sys::testing::TestTempDir;

    use super::archive::ServiceOutputFormat;
    use super::*;

    const NOW: fn() -> SystemTime = SystemTime::now;

    fn rotation(path: &Path, size: Option<u64>, age: Option<Duration>, keep: u32) -> LogRotationScheduler {
        let mut rotation = LogRotationScheduler::default();
        let files = BTreeMap::from([(
            path.to_path_buf(),
            LogRotationRule {
                size,
                age,
                keep,
                has_archive: false,
            },
        )]);
        rotation.set_rules(files);
        rotation
    }

    fn rotate_due(rotation: &mut LogRotationScheduler, now: SystemTime) -> Vec<String> {
        rotate_all(&rotation.take_due(now), &ServiceOutputFormat)
    }

    fn read_concatenated(path: &Path, newest: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in (1..=newest).rev() {
            bytes.extend(fs::read(rotated_path(path, number)).unwrap_or_default());
        }
        bytes.extend(fs::read(path).unwrap());
        bytes
    }

    #[test]
    fn rotation_loses_no_data_from_open_writer() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        let mut writer = OpenOptions::new().append(true).create(true).open(&path).unwrap();
        let mut rotation = rotation(&path, Some(10_000), None, 3);
        let mut written = Vec::new();
        for number in 0..3000 {
            let line = format!("this is line {number}\n");
            writer.write_all(line.as_bytes()).unwrap();
            written.extend(line.into_bytes());
            if number % 100 == 0 {
                assert_eq!(rotate_due(&mut rotation, NOW()), [""; 0]);
            }
        }
        assert!(fs::metadata(&path).unwrap().len() < 20_000);
        assert!(fs::symlink_metadata(rotated_path(&path, 4)).is_err());
        let retained = read_concatenated(&path, 3);
        assert!(
            retained.len() > 20_000 && written.ends_with(&retained),
            "not the end of what was written"
        );
    }

    #[test]
    fn skips_holes_of_any_size() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        fs::write(&path, "begin\n").unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.set_len(1 << 40).unwrap();
        assert_eq!(
            rotate_due(&mut rotation(&path, None, Some(Duration::ZERO), 3), NOW()),
            [""; 0]
        );
        let rotated = fs::read(rotated_path(&path, 1)).unwrap();
        assert!(rotated.starts_with(b"begin\n") && rotated.len() as u64 <= BLOCK_BYTES);
        assert!(fs::metadata(&path).unwrap().len() <= BLOCK_BYTES);
    }

    #[test]
    fn keeps_only_tail_of_huge_log() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        fs::write(&path, [vec![b'x'; 1_000_000], b"the end\n".to_vec()].concat()).unwrap();
        let problems = rotate_due(&mut rotation(&path, Some(1000), None, 3), NOW());
        assert!(problems[0].contains("bytes were dropped"), "{problems:?}");
        let retained = read_concatenated(&path, 1);
        assert!(retained.ends_with(b"xthe end\n") && (90_000..110_000).contains(&retained.len()));
    }

    #[test]
    fn small_log_is_rotated_by_age() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        fs::write(&path, "x\n").unwrap();
        let day = Duration::from_secs(86_400);
        let mut rotation = rotation(&path, Some(100), Some(day), 2);
        rotate_due(&mut rotation, NOW());
        assert!(fs::symlink_metadata(rotated_path(&path, 1)).is_err());
        rotate_due(&mut rotation, NOW() + day + Duration::from_secs(9));
        assert_eq!(
            (
                fs::read(rotated_path(&path, 1)).unwrap(),
                fs::read(&path).unwrap()
            ),
            (b"x\n".to_vec(), vec![])
        );
        // An empty log is not rotated.
        rotate_due(&mut rotation, NOW() + 3 * day);
        assert!(fs::symlink_metadata(rotated_path(&path, 2)).is_err());
    }

    #[test]
    fn missing_log_is_reported_once() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        let mut rotation = rotation(&path, Some(100), None, 1);
        assert!(!rotation.detect_missing_log(), "nobody has written to it yet");
        fs::write(&path, "x").unwrap();
        assert!(!rotation.detect_missing_log());
        fs::remove_file(&path).unwrap();
        assert!(rotation.detect_missing_log() && !rotation.detect_missing_log());
    }

    #[test]
    fn keep_zero_deletes_all_rotated_files() {
        let dir = TestTempDir::new();
        let path = dir.0.join("app.log");
        fs::write(&path, vec![b'x'; 50_000]).unwrap();
        fs::write(rotated_path(&path, 1), "old").unwrap();
        assert_eq!(
            rotate_due(&mut rotation(&path, Some(100), None, 0), NOW()),
            [""; 0]
        );
        assert!(fs::metadata(&path).unwrap().len() <= BLOCK_BYTES);
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 1);
    }

    #[test]
    fn ignores_symlinks_and_missing_files() {
        let dir = TestTempDir::new();
        let (victim, path) = (dir.0.join("victim"), dir.0.join("app.log"));
        fs::write(&victim, vec![b'x'; 50_000]).unwrap();
        std::os::unix::fs::symlink(&victim, &path).unwrap();
        assert_eq!(
            rotate_due(&mut rotation(&path, Some(100), None, 3), NOW()),
            [""; 0]
        );
        assert_eq!(fs::metadata(&victim).unwrap().len(), 50_000);
        assert_eq!(
            rotate_due(&mut rotation(&dir.0.join("none"), Some(1), None, 3), NOW()),
            [""; 0]
        );
    }

    #[test]
    fn a_noisy_service_does_not_push_out_a_quiet_one() {
        let dir = TestTempDir::new();
        let path = dir.0.join("shop.log");
        let mut options = OpenOptions::new();
        let mut writer = options.append(true).create(true).mode(0o640).open(&path).unwrap();
        let mut rule = LogRotationRule {
            size: Some(10_000),
            age: None,
            keep: 2,
            has_archive: true,
        };
        let line = |process: &str, number: u32| format!("2031-04-05T06:07:08Z shop/{process}.0: {number}");
        for number in 0..6000 {
            writeln!(writer, "{}", line("web", number)).unwrap();
            if number % 300 == 299 {
                writeln!(writer, "{}", line("worker", number)).unwrap();
                assert_eq!(rotate_all(&[(path.clone(), rule)], &ServiceOutputFormat), [""; 0]);
            }
        }
        let archive = dir.0.join("shop.log.archive");
        let metadata = fs::metadata(&archive).unwrap();
        assert!(metadata.len() < 10_000 && metadata.mode() & 0o007 == 0);
        let text = [fs::read(&archive).unwrap(), read_concatenated(&path, 9)].concat();
        let text = String::from_utf8(text).unwrap();
        let (worker, web): (Vec<_>, Vec<_>) = text.lines().partition(|line| line.contains("worker"));
        let expected = (299..6000).step_by(300).map(|number| line("worker", number));
        assert_eq!(worker, Vec::from_iter(expected));
        assert!(web[0].contains("deleted older lines of \"shop/web.*\""));
        let expected = (6001 - web.len() as u32..6000).map(|number| line("web", number));
        assert_eq!(web[1..], Vec::from_iter(expected));

        rule.has_archive = false;
        assert_eq!(rotate_all(&[(path, rule)], &ServiceOutputFormat), [""; 0]);
        assert!(!archive.exists());
    }
}
