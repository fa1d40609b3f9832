//! Rotates output logs by size or age into `FILE.1`, `FILE.2` and so on. Writers keep their open file, so
//! they need no reopening and no intermediate process.
//!
//! The contents are copied and then removed from the front of the file with `FALLOC_FL_COLLAPSE_RANGE` (see
//! fallocate(2), supported by ext4 and XFS), so concurrent writes are not lost. The cut is at a block
//! boundary, so a line may span two files. Concatenating the files restores the output.
//!
//! On other file systems the log is truncated instead, which loses anything written between the copy and the
//! truncation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_derive::{Deserialize, Serialize};

use crate::sys::fs::{collapse, lock_file, make_hole, next_data};

/// A multiple of the block size of every file system that supports collapsing a range.
const BLOCK: u64 = 4096;

/// If a log exceeds its rotation size by more than this factor, only its tail is kept. Otherwise a process
/// that writes endlessly would cause endless copying and still fill the disk.
const MOST: u64 = 100;

/// Log rotation rules by sandbox name and log path.
pub type Rules = BTreeMap<String, BTreeMap<PathBuf, Rule>>;

/// The conditions for rotating a log, and the number of rotated files to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// Rotate when the log exceeds this many bytes.
    pub size: Option<u64>,
    /// Rotate when the log reaches this age.
    pub age: Option<Duration>,
    /// Number of rotated files to keep.
    pub keep: u32,
}

impl Rule {
    /// The rule for a log without rotation settings. The default size limit in `super::limit` applies
    /// instead.
    pub const NONE: Rule = Rule {
        size: None,
        age: None,
        keep: 0,
    };
}

/// Tracks the output logs of all sandboxes to decide when each must be rotated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Rotation {
    #[serde(skip)]
    rules: BTreeMap<PathBuf, Rule>,
    /// The time at which each log was created or last rotated.
    since: BTreeMap<PathBuf, SystemTime>,
    /// The logs that existed at the last check.
    there: BTreeSet<PathBuf>,
}

impl Rotation {
    /// Replaces the set of tracked logs and their rules.
    pub fn set(&mut self, rules: BTreeMap<PathBuf, Rule>) {
        self.since.retain(|path, _| rules.contains_key(path));
        self.rules = rules;
    }

    /// Merges the observations of a forked `copy`, whose set of logs may differ.
    pub fn learn(&mut self, copy: Rotation) {
        (self.since, self.there) = (copy.since, copy.there);
        self.since.retain(|path, _| self.rules.contains_key(path));
    }

    /// Returns `true` if no log has a rotation rule.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the logs that must be passed to `rotate_all`, and resets their age.
    pub fn due(&mut self, now: SystemTime) -> Vec<Due> {
        let mut due = Vec::new();
        for (path, rule) in &self.rules {
            let since = *self
                .since
                .entry(path.clone())
                .or_insert_with(|| began(path).unwrap_or(now));
            // A file that cannot be examined counts as due, so that the rotation attempt reports the error.
            if is_due(path, rule, since, now).unwrap_or(true) {
                self.since.insert(path.clone(), now);
                due.push((path.clone(), *rule));
            }
        }
        due
    }

    /// Returns `true` if a tracked log was deleted or renamed since the last check.
    pub fn has_lost(&mut self) -> bool {
        let paths = self.rules.keys();
        let there = paths
            .filter(|path| fs::symlink_metadata(path).is_ok())
            .cloned()
            .collect();
        let before = std::mem::replace(&mut self.there, there);
        before
            .iter()
            .any(|path| self.rules.contains_key(path) && !self.there.contains(path))
    }

    /// Discards the recorded ages after a failed rotation, so that they are read from disk again.
    pub fn forget(&mut self) {
        self.since.clear();
    }
}

/// The path and rule of a log that is due for rotation.
pub type Due = (PathBuf, Rule);

/// Rotates the logs in `due` and returns one message per problem. The time taken is proportional to their
/// size.
pub fn put_aside(due: &[Due]) -> Vec<String> {
    let failure = |(path, rule): &Due| {
        let why = match put_one_aside(path, rule) {
            Ok(0) => return None,
            Ok(lost) => {
                format!("the first {lost} bytes were dropped because the log had grown far beyond output-rotate-size, \
                 or the disk is full")
            }
            Err(e) => e.to_string(),
        };
        Some(format!("rotating {}: {why}", path.display()))
    };
    due.iter().filter_map(failure).collect()
}

/// Returns the time of the log's last rotation, or else its creation time.
fn began(path: &Path) -> Option<SystemTime> {
    let last = fs::symlink_metadata(numbered(path, 1)).and_then(|about| about.modified());
    let birth = || fs::symlink_metadata(path).and_then(|about| about.created());
    last.or_else(|_| birth()).ok()
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_os_string();
    name.push(format!(".{number}"));
    name.into()
}

/// Returns `true` if the log exceeds the size or age in `rule`. Missing, empty and non-regular files are
/// never due.
fn is_due(path: &Path, rule: &Rule, since: SystemTime, now: SystemTime) -> io::Result<bool> {
    let about = match fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        result => result?,
    };
    let large = rule.size.is_some_and(|size| about.size() > size);
    // If the clock was set back, the log does not count as old.
    let old = rule
        .age
        .is_some_and(|age| now.duration_since(since).is_ok_and(|passed| passed >= age));
    Ok(about.is_file() && about.size() > 0 && (large || old))
}

/// Rotates one log and returns the number of bytes that were dropped.
fn put_one_aside(path: &Path, rule: &Rule) -> io::Result<u64> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    // After a reload, an earlier process may still be rotating this log.
    let Some(lock) = lock_file(file, true)? else {
        return Ok(0);
    };
    let file = lock.file();
    let size = file.metadata()?.size();
    let most = match rule.size {
        Some(size) if rule.keep > 0 => size.saturating_mul(MOST),
        _ => u64::MAX,
    };
    let mut lost = size.saturating_sub(most) / BLOCK * BLOCK;
    loop {
        let Err(e) = move_aside(path, file, lost, rule.keep) else {
            return Ok(lost);
        };
        // A full disk has no space for the copy. Free some by dropping the older half of the remaining data.
        let half = (size.saturating_sub(lost) / 2).div_ceil(BLOCK) * BLOCK;
        let is_full = matches!(e.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT));
        if !is_full || half == 0 || lost >= size || make_hole(file.as_fd(), 0, lost + half).is_err() {
            return Err(e);
        }
        lost += half;
    }
}

/// Moves the log's contents, except for the first `dropped` bytes, to rotated file number 1.
fn move_aside(path: &Path, file: &File, lost: u64, keep: u32) -> io::Result<()> {
    let size = file.metadata()?.size();
    // The kernel rejects a collapse range that reaches the end of the file.
    let whole = size.saturating_sub(1) / BLOCK * BLOCK;
    let mut aside = match keep {
        0 => None,
        _ => Some(Aside::new(path)?),
    };
    if let Some(aside) = &mut aside {
        aside.add(file, lost, whole)?;
    }
    let cut = match whole {
        0 => Err(io::ErrorKind::Unsupported.into()),
        _ => collapse(file.as_fd(), 0, whole),
    };
    if let Err(e) = cut {
        if !matches!(e.kind(), io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput) {
            return Err(e);
        }
        if let Some(aside) = &mut aside {
            let size = file.metadata()?.size();
            aside.add(file, whole, size)?;
        }
        file.set_len(0)?;
    }
    match aside {
        Some(aside) => aside.finish(path, keep),
        None => shift(path, 0),
    }
}

/// A rotated log file that is being written. It has a temporary name until it is complete.
struct Aside {
    path: PathBuf,
    file: File,
    done: bool,
}

impl Aside {
    fn new(log: &Path) -> io::Result<Aside> {
        let mut name = log.as_os_str().to_os_string();
        name.push(".new");
        let path = PathBuf::from(name);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let mode = fs::symlink_metadata(log)?.mode() & 0o777;
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path)?;
        Ok(Aside {
            path,
            file,
            done: false,
        })
    }

    /// Appends the bytes from `begin` to `end` of the file `from`, skipping holes.
    ///
    /// A process that has the log open can create a hole of any size with ftruncate(2). Copying it could take
    /// hours and fill the disk.
    fn add(&mut self, mut from: &File, begin: u64, end: u64) -> io::Result<()> {
        let mut at = begin;
        while let Some(part) = next_data(from, at, end)? {
            from.seek(SeekFrom::Start(part.start))?;
            let wanted = part.end - part.start;
            let copied = io::copy(&mut io::Read::take(from, wanted), &mut self.file)?;
            if copied != wanted {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            at = part.end;
        }
        Ok(())
    }

    fn finish(mut self, log: &Path, keep: u32) -> io::Result<()> {
        shift(log, keep)?;
        fs::rename(&self.path, numbered(log, 1))?;
        self.done = true;
        Ok(())
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        if !self.done {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Renumbers the rotated files to free number 1, and deletes any that would exceed `keep`.
fn shift(log: &Path, keep: u32) -> io::Result<()> {
    let mut last = 0;
    while fs::symlink_metadata(numbered(log, last + 1)).is_ok() {
        last += 1;
    }
    for number in (1..=last).rev() {
        let old = numbered(log, number);
        match number >= keep {
            true => fs::remove_file(old)?,
            false => fs::rename(old, numbered(log, number + 1))?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::io::Write;

    const NOW: fn() -> SystemTime = SystemTime::now;

    fn rotation(path: &Path, size: Option<u64>, age: Option<Duration>, keep: u32) -> Rotation {
        let mut rotation = Rotation::default();
        let files = BTreeMap::from([(path.to_path_buf(), Rule { size, age, keep })]);
        rotation.set(files);
        rotation
    }

    fn look(rotation: &mut Rotation, now: SystemTime) -> Vec<String> {
        put_aside(&rotation.due(now))
    }

    fn all(path: &Path, newest: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in (1..=newest).rev() {
            bytes.extend(fs::read(numbered(path, number)).unwrap_or_default());
        }
        bytes.extend(fs::read(path).unwrap());
        bytes
    }

    #[test]
    fn a_file_that_is_open_elsewhere_loses_nothing() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        let mut writer = OpenOptions::new().append(true).create(true).open(&path).unwrap();
        let mut rotation = rotation(&path, Some(10_000), None, 3);
        let mut written = Vec::new();
        for number in 0..3000 {
            let line = format!("this is line {number}\n");
            writer.write_all(line.as_bytes()).unwrap();
            written.extend(line.into_bytes());
            if number % 100 == 0 {
                assert_eq!(look(&mut rotation, NOW()), [""; 0]);
            }
        }
        assert!(fs::metadata(&path).unwrap().len() < 20_000);
        assert!(fs::symlink_metadata(numbered(&path, 4)).is_err());
        let kept = all(&path, 3);
        assert!(
            kept.len() > 20_000 && written.ends_with(&kept),
            "not the end of what was written"
        );
    }

    #[test]
    fn holes_of_any_size_are_left_out() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        fs::write(&path, "begin\n").unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.set_len(1 << 40).unwrap();
        assert_eq!(
            look(&mut rotation(&path, None, Some(Duration::ZERO), 3), NOW()),
            [""; 0]
        );
        let aside = fs::read(numbered(&path, 1)).unwrap();
        assert!(aside.starts_with(b"begin\n") && aside.len() as u64 <= BLOCK);
        assert!(fs::metadata(&path).unwrap().len() <= BLOCK);
    }

    #[test]
    fn of_endless_output_only_the_end_is_kept() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        fs::write(&path, [vec![b'x'; 1_000_000], b"the end\n".to_vec()].concat()).unwrap();
        let problems = look(&mut rotation(&path, Some(1000), None, 3), NOW());
        assert!(problems[0].contains("bytes were dropped"), "{problems:?}");
        let kept = all(&path, 1);
        assert!(kept.ends_with(b"xthe end\n") && (90_000..110_000).contains(&kept.len()));
    }

    #[test]
    fn small_files_wait_for_their_time() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        fs::write(&path, "x\n").unwrap();
        let day = Duration::from_secs(86_400);
        let mut rotation = rotation(&path, Some(100), Some(day), 2);
        look(&mut rotation, NOW());
        assert!(fs::symlink_metadata(numbered(&path, 1)).is_err());
        look(&mut rotation, NOW() + day + Duration::from_secs(9));
        assert_eq!(
            (fs::read(numbered(&path, 1)).unwrap(), fs::read(&path).unwrap()),
            (b"x\n".to_vec(), vec![])
        );
        // An empty log is not rotated.
        look(&mut rotation, NOW() + 3 * day);
        assert!(fs::symlink_metadata(numbered(&path, 2)).is_err());
    }

    #[test]
    fn a_file_that_is_gone_is_noticed_once() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        let mut rotation = rotation(&path, Some(100), None, 1);
        assert!(!rotation.has_lost(), "nobody has written to it yet");
        fs::write(&path, "x").unwrap();
        assert!(!rotation.has_lost());
        fs::remove_file(&path).unwrap();
        assert!(rotation.has_lost() && !rotation.has_lost());
    }

    #[test]
    fn none_is_kept_when_none_is_wanted() {
        let dir = Temp::new();
        let path = dir.0.join("app.log");
        fs::write(&path, vec![b'x'; 50_000]).unwrap();
        fs::write(numbered(&path, 1), "old").unwrap();
        assert_eq!(look(&mut rotation(&path, Some(100), None, 0), NOW()), [""; 0]);
        assert!(fs::metadata(&path).unwrap().len() <= BLOCK);
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 1);
    }

    #[test]
    fn what_is_no_file_is_left_alone() {
        let dir = Temp::new();
        let (victim, path) = (dir.0.join("victim"), dir.0.join("app.log"));
        fs::write(&victim, vec![b'x'; 50_000]).unwrap();
        std::os::unix::fs::symlink(&victim, &path).unwrap();
        assert_eq!(look(&mut rotation(&path, Some(100), None, 3), NOW()), [""; 0]);
        assert_eq!(fs::metadata(&victim).unwrap().len(), 50_000);
        assert_eq!(
            look(&mut rotation(&dir.0.join("none"), Some(1), None, 3), NOW()),
            [""; 0]
        );
    }
}
