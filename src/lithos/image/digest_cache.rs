//! Caches image digests, so that starting a container does not read the whole image again.
//!
//! Each entry is a file `RUNTIME_DIR/images/DEVICE-INODE` that only root can access and that does not survive
//! a reboot. It holds one line: the ctime of the image's inode, the digest, and the image's path.
//!
//! Any write to an image that is a single file changes its ctime. For an image that is a directory, the ctime
//! reflects only the directory's direct entries, owner and mode. Changes deeper in the tree therefore go
//! unnoticed until the image is hashed again.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sys::fs::{FileLock, FileStatMetadata, FileTimestamp, lock_waiting};

use super::ImageDirOrFile;

/// Upper bound on the granularity of file timestamps. Two changes within this interval can have the same
/// ctime.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(20);

fn cache_dir(runtime: &Path) -> PathBuf {
    runtime.join("images")
}

fn entry_name(stat: &FileStatMetadata) -> String {
    format!("{}-{}", stat.dev, stat.ino)
}

fn format_time(format_time: FileTimestamp) -> String {
    format!("{}.{:09}", format_time.sec, format_time.nsec)
}

/// Returns the digest from the cache entry `text` if its ctime matches `stat`.
fn parse_entry(text: &str, stat: &FileStatMetadata) -> Option<String> {
    let mut words = text.strip_suffix('\n')?.splitn(3, ' ');
    let is_same = words.next()? == format_time(stat.ctime);
    let digest = words.next()?.to_string();
    (is_same && words.next().is_some()).then_some(digest)
}

/// Returns the cached digest of `image`, if there is a current one.
pub fn cached_digest(runtime: &Path, image: &ImageDirOrFile) -> Option<String> {
    let stat = image.stat().ok()?;
    let text = fs::read_to_string(cache_dir(runtime).join(entry_name(&stat))).ok()?;
    parse_entry(&text, &stat)
}

/// Returns the digest of `image`. On a cache miss, hashes the image under a lock and caches the result if
/// possible.
pub fn digest(runtime: &Path, image: &ImageDirOrFile) -> io::Result<String> {
    if let Some(digest) = cached_digest(runtime, image) {
        return Ok(digest);
    }
    let stat = image.stat()?;
    // A process without write access to the cache, such as an unprivileged `lithos_check`, hashes the image
    // every time.
    let lock = lock_entry(&cache_dir(runtime), &stat).ok();
    if let Some(digest) = lock.as_ref().and_then(|_| cached_digest(runtime, image)) {
        return Ok(digest);
    }
    let changed = Duration::new(u64::try_from(stat.ctime.sec).unwrap_or(0), stat.ctime.nsec);
    if SystemTime::now() < UNIX_EPOCH + changed + TIMESTAMP_GRANULARITY {
        std::thread::sleep(TIMESTAMP_GRANULARITY);
    }
    // Take the ctime before hashing, so that any later change invalidates the entry.
    let stat = image.stat()?;
    let digest = image.digest()?;
    if let Some(lock) = lock {
        let line = format!(
            "{} {digest} {}\n",
            format_time(stat.ctime),
            image.path().display()
        );
        let _ = write(lock.file(), &line);
        remove_stale_entries(&cache_dir(runtime));
    }
    Ok(digest)
}

fn lock_entry(dir: &Path, stat: &FileStatMetadata) -> io::Result<FileLock> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    lock_waiting(&dir.join(entry_name(stat)), || {})
}

/// Writes an entry of the digest cache. The file is overwritten in place and not replaced, because it also
/// serves as the lock file. Readers ignore an incomplete line.
fn write(mut file: &File, line: &str) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    file.write_all(line.as_bytes())
}

/// Removes the cache entries of images that no longer exist.
fn remove_stale_entries(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let mut text = String::new();
        let read = File::open(entry.path()).and_then(|mut file| file.read_to_string(&mut text));
        let path = text
            .strip_suffix('\n')
            .and_then(|line| line.splitn(3, ' ').nth(2));
        let (Ok(_), Some(path)) = (read, path) else {
            continue;
        };
        let exists = fs::metadata(path)
            .is_ok_and(|now| entry.file_name() == format!("{}-{}", now.dev(), now.ino()).as_str());
        if !exists {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::path::ConfinedRootDir;
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn caches_digest_until_image_changes() {
        let t = TestTempDir::new();
        for dir in ["run", "a", "b"] {
            fs::create_dir(t.0.join(dir)).unwrap();
        }
        fs::write(t.0.join("a/f"), "1").unwrap();
        let (run, dir) = (t.0.join("run"), ConfinedRootDir::open(&t.0).unwrap());
        let image = |name: &str| ImageDirOrFile::open(&dir, name).unwrap();
        assert_eq!(cached_digest(&run, &image("a")), None);
        let first = digest(&run, &image("a")).unwrap();
        assert_eq!(cached_digest(&run, &image("a")), Some(first.clone()));
        // Changing the directory's entries invalidates the cached digest, as replacing the directory would.
        fs::write(t.0.join("a/g"), "2").unwrap();
        assert_eq!(cached_digest(&run, &image("a")), None);
        assert_ne!(digest(&run, &image("a")).unwrap(), first);
        fs::remove_dir_all(t.0.join("a")).unwrap();
        digest(&run, &image("b")).unwrap();
        assert_eq!(fs::read_dir(run.join("images")).unwrap().count(), 1);
        // Hashing also works if the cache directory cannot be created.
        assert!(digest(&t.0.join("none"), &image("b")).is_ok());
    }

    #[test]
    fn ignores_corrupt_cache_entries() {
        let t = TestTempDir::new();
        let stat = ConfinedRootDir::open(&t.0).unwrap().stat("/").unwrap();
        let now = format_time(stat.ctime);
        assert_eq!(
            parse_entry(&format!("{now} abc /x y\n"), &stat),
            Some("abc".into())
        );
        for bad in [
            "".into(),
            "\n".into(),
            format!("{now} abc /x"),
            format!("{now} abc\n"),
            "1.000000000 abc /x\n".into(),
        ] {
            assert_eq!(parse_entry(&bad, &stat), None, "{bad:?}");
        }
    }
}
