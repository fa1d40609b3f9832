//! Remembers the digests of an image's files between scans, so that a scan reads only the changed files.
//!
//! A file counts as unchanged if its device, inode, size, mtime and ctime are the same. The cache is local to
//! the sender of an image. Receivers verify every block against the image's index. Files with extended
//! attributes are not cached, so a scan does not have to open a cached file.
//!
//! The cache file has a header line, a record for each file, and the BLAKE2b-256 digest of both. A record
//! consists of seven little-endian 64-bit numbers (see `identity`), the file's SHA-256 and its block digests.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use sys::fs::{FileStatMetadata, for_each_entry};
use sys::path::ConfinedRootDir;

use super::digest::{self, ContentHasher, DIGEST_BYTES};
use super::index::BLOCK_SIZE_BYTES;
use crate::cli::progress::FileProgress;

const HEADER: &[u8] = b"FILE-DIGESTS.v2\n";
/// Minimum age of a file's ctime for caching. Timestamps are coarse, so a younger file could change again
/// without getting a new ctime.
const MIN_AGE: Duration = Duration::from_millis(50);
/// The minimum age on a file system that stores only whole seconds.
const MIN_AGE_IN_WHOLE_SECONDS: Duration = Duration::from_secs(2);

/// `keep_relinked_files` skips smaller files, which are cheap to read again.
const MIN_RELINKED_BYTES: u64 = 1 << 20;

type CachedFileIdentity = [u64; 7];

/// The digests of one regular file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ScannedFileDigests {
    /// The SHA-256 of the whole file.
    pub content: [u8; DIGEST_BYTES],
    pub blocks: Vec<[u8; DIGEST_BYTES]>,
}

/// The digests of unchanged files. The default value has no cache file, and only reads hard-linked files once.
#[derive(Debug)]
pub struct FileDigestCache {
    loaded: BTreeMap<CachedFileIdentity, ScannedFileDigests>,
    /// The entries of the files that the current scan has visited. Only these are saved.
    current: BTreeMap<CachedFileIdentity, ScannedFileDigests>,
    /// The start of the current scan, since the Unix epoch.
    scan_started_at: Duration,
    has_cache_file: bool,
}

impl Default for FileDigestCache {
    fn default() -> FileDigestCache {
        FileDigestCache {
            loaded: BTreeMap::new(),
            current: BTreeMap::new(),
            scan_started_at: std::time::UNIX_EPOCH.elapsed().unwrap_or_default(),
            has_cache_file: false,
        }
    }
}

fn identity(stat: &FileStatMetadata) -> CachedFileIdentity {
    let (mtime, ctime) = (stat.mtime, stat.ctime);
    [
        stat.size,
        stat.dev,
        stat.ino,
        mtime.sec as u64,
        mtime.nsec.into(),
        ctime.sec as u64,
        ctime.nsec.into(),
    ]
}

impl ScannedFileDigests {
    /// Reads `file`, which has `size` bytes. `block` is a buffer of `BLOCK_SIZE_BYTES`.
    pub fn compute(
        file: &mut File,
        size: u64,
        block: &mut [u8],
        progress: &FileProgress,
    ) -> io::Result<ScannedFileDigests> {
        debug_assert_eq!(block.len() as u64, BLOCK_SIZE_BYTES);
        let mut content = ContentHasher::default();
        let mut on_block = |part: &[u8]| {
            content.update(part);
            progress.add(0, part.len() as u64);
        };
        let blocks = digest::hash_file_blocks(file, size, block, &mut on_block)?;
        let content = content.finish();
        Ok(ScannedFileDigests { content, blocks })
    }
}

impl FileDigestCache {
    /// Returns the digests of a file that has not changed since the previous scan, or since this scan has read another of its
    /// hard links.
    pub(super) fn get(&self, stat: &FileStatMetadata) -> Option<ScannedFileDigests> {
        let identity = identity(stat);
        self.loaded
            .get(&identity)
            .or(self.current.get(&identity))
            .cloned()
    }

    /// Keeps the digests of a file for the next scan.
    pub(super) fn insert(&mut self, stat: &FileStatMetadata, digests: ScannedFileDigests) {
        let min_age = if stat.ctime.nsec == 0 {
            MIN_AGE_IN_WHOLE_SECONDS
        } else {
            MIN_AGE
        };
        let is_old = Duration::new(stat.ctime.sec as u64, stat.ctime.nsec)
            < self.scan_started_at.saturating_sub(min_age);
        let is_needed_again = self.has_cache_file || stat.nlink > 1;
        if is_old && is_needed_again || self.loaded.contains_key(&identity(stat)) {
            self.current.insert(identity(stat), digests);
        }
    }
}

impl FileDigestCache {
    /// Reads the cache file at the start of a scan. A missing or damaged file gives an empty cache.
    pub fn load(path: &std::path::Path) -> FileDigestCache {
        let bytes = std::fs::read(path).unwrap_or_default();
        FileDigestCache {
            loaded: decode(&bytes).unwrap_or_default(),
            has_cache_file: true,
            ..FileDigestCache::default()
        }
    }

    /// Updates the cache file `path` for the large files in `root` whose ctime alone has changed, as it does with each
    /// new hard link. The caller must know that nothing writes to these files.
    pub fn keep_relinked_files(path: &std::path::Path, root: &ConfinedRootDir) -> io::Result<()> {
        let mut cache = FileDigestCache::load(path);
        cache.current = cache.loaded.clone();
        for_each_entry(root, &mut |file, stat| {
            if stat.size < MIN_RELINKED_BYTES {
                return Ok(());
            }
            let new = identity(stat);
            let [size, dev, ino, sec, nsec, ..] = new;
            let mut earlier = cache.loaded.range([size, dev, ino, sec, nsec, 0, 0]..new);
            if let Some((old @ [.., ctime_sec, ctime_nsec], digests)) = earlier.next_back() {
                // A newer file can have the same inode number, size and mtime.
                let (_, born) = sys::fs::identity(root.open_read(file)?.as_fd())?;
                if born > 0
                    && Duration::from_nanos(born as u64) <= Duration::new(*ctime_sec, *ctime_nsec as u32)
                {
                    cache.current.remove(old);
                    cache.current.insert(new, digests.clone());
                }
            }
            Ok(())
        })?;
        cache.save(path)
    }

    /// Replaces the cache file, unless its entries are still the same.
    pub fn save(&self, path: &std::path::Path) -> io::Result<()> {
        if self.current == self.loaded {
            return Ok(());
        }
        let mut bytes = HEADER.to_vec();
        for (identity, digests) in &self.current {
            bytes.extend(identity.iter().flat_map(|number| number.to_le_bytes()));
            bytes.extend_from_slice(&digests.content);
            bytes.extend_from_slice(digests.blocks.as_flattened());
        }
        bytes.extend(digest::blake2b(&bytes));
        sys::fs::replace(path, &bytes, 0o600)
    }
}

fn decode(bytes: &[u8]) -> Option<BTreeMap<CachedFileIdentity, ScannedFileDigests>> {
    fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
        let (first, others) = rest.split_first_chunk()?;
        *rest = others;
        Some(*first)
    }
    let (body, checksum) = bytes.split_last_chunk::<DIGEST_BYTES>()?;
    let is_intact = digest::blake2b(body) == *checksum;
    let mut rest = body.strip_prefix(HEADER).filter(|_| is_intact)?;
    let mut entries = BTreeMap::new();
    while !rest.is_empty() {
        let mut identity = CachedFileIdentity::default();
        for number in &mut identity {
            *number = u64::from_le_bytes(take(&mut rest)?);
        }
        let [size, ..] = identity;
        let content = take(&mut rest)?;
        let blocks = (0..size.div_ceil(BLOCK_SIZE_BYTES)).map(|_| take(&mut rest));
        let blocks = blocks.collect::<Option<_>>()?;
        entries.insert(identity, ScannedFileDigests { content, blocks });
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_new_link_keeps_the_entry_but_a_reused_inode_does_not() {
        let temporary = TestTempDir::new();
        let (root, cache_file) = (
            ConfinedRootDir::open(&temporary.0).unwrap(),
            temporary.0.join("cache"),
        );
        let file = root.create("file", 0o644).unwrap();
        file.set_len(MIN_RELINKED_BYTES).unwrap();
        if sys::fs::identity(file.as_fd()).unwrap().1 == 0 {
            return sys::testing::skip("the file system has no birth times");
        }
        let digests = ScannedFileDigests {
            content: [1; DIGEST_BYTES],
            blocks: vec![[2; DIGEST_BYTES]; MIN_RELINKED_BYTES.div_ceil(BLOCK_SIZE_BYTES) as usize],
        };
        for seconds_before_birth in [0, 60] {
            let mut scanned = root.stat("file").unwrap();
            scanned.ctime.sec -= seconds_before_birth;
            let mut cache = FileDigestCache::default();
            cache.current.insert(identity(&scanned), digests.clone());
            cache.save(&cache_file).unwrap();
            std::thread::sleep(Duration::from_millis(20));
            root.hard_link("file", format!("link{seconds_before_birth}"))
                .unwrap();
            FileDigestCache::keep_relinked_files(&cache_file, &root).unwrap();
            let found = FileDigestCache::load(&cache_file).get(&root.stat("file").unwrap());
            assert_eq!(found.is_some(), seconds_before_birth == 0);
        }
    }

    #[test]
    fn only_old_and_unchanged_files_are_served_from_an_intact_cache() {
        let temporary = TestTempDir::new();
        let (path, cache_file) = (temporary.0.join("file"), temporary.0.join("cache"));
        // Scans a file full of `byte`, whose metadata is `stat`.
        let scan = |byte: u8, stat: &FileStatMetadata| {
            std::fs::write(&path, vec![byte; 40_000]).unwrap();
            let mut cache = FileDigestCache::load(&cache_file);
            let mut block = vec![0; BLOCK_SIZE_BYTES as usize];
            let digests = cache.get(stat).unwrap_or_else(|| {
                ScannedFileDigests::compute(
                    &mut File::open(&path).unwrap(),
                    stat.size,
                    &mut block,
                    &FileProgress::start("test"),
                )
                .unwrap()
            });
            cache.insert(stat, digests.clone());
            cache.save(&cache_file).unwrap();
            digests
        };
        std::fs::write(&path, vec![0; 40_000]).unwrap();
        let mut stat = ConfinedRootDir::open(&temporary.0).unwrap().stat("file").unwrap();
        stat.ctime.sec += 3600;
        assert_ne!(scan(1, &stat), scan(2, &stat));

        stat.ctime.sec = 1000;
        let first = scan(1, &stat);
        assert_eq!(first.blocks.len(), 2);
        assert_eq!(scan(2, &stat), first);
        for nlink in [1, 2] {
            let (mut unsaved, stat) = (FileDigestCache::default(), FileStatMetadata { nlink, ..stat });
            unsaved.insert(&stat, first.clone());
            assert_eq!(unsaved.get(&stat).is_some(), nlink == 2);
        }
        stat.ctime.nsec ^= 1;
        assert_ne!(scan(2, &stat), first);

        let mut bytes = std::fs::read(&cache_file).unwrap();
        bytes[HEADER.len() + 60] ^= 1;
        std::fs::write(&cache_file, bytes).unwrap();
        assert_eq!(scan(1, &stat), first);
    }
}
