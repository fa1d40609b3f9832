//! Deduplicates images by replacing a file with a hard link to the identical file in another image.
//!
//! Images are read-only, so a shared inode cannot leak changes between them. Persistent volumes, caches and
//! unfinished builds are never linked. Files are linked only if their content, mode, owner, modification time
//! and extended attributes all match. The content is first verified against the digests in the image's index.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use sys::at;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, FileStatMetadata, xattr};
use sys::path::{ConfinedRootDir, ParentDirAndName};

use super::digest::{self, DIGEST_BYTES};

/// An open image that is the source or target of hard links.
#[derive(Debug)]
pub struct HardLinkableImageDir {
    /// The image's directory.
    pub dir: ConfinedRootDir,
    /// The image's root file system.
    pub root: ConfinedRootDir,
}

impl HardLinkableImageDir {
    /// Opens the image named `version` in the image directory `roots`.
    pub fn open(roots: &ConfinedRootDir, version: impl AsRef<Path>) -> io::Result<HardLinkableImageDir> {
        let dir = roots.subroot(version)?;
        let root = dir.subroot("root")?;
        Ok(HardLinkableImageDir { dir, root })
    }
}

/// The size and block digests of a file, as recorded in an image index.
#[derive(Debug, Clone, Copy)]
pub struct FileBlockDigestList<'a> {
    /// Number of bytes that each digest covers.
    pub block_size: u64,
    /// File size in bytes.
    pub size: u64,
    /// The concatenated block digests.
    pub digests: &'a [u8],
}

/// The result of trying to hard-link two files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HardLinkAttemptResult {
    /// The target was replaced with a hard link.
    Linked,
    /// The files already shared an inode.
    AlreadyLinked,
    /// The files differ, or the file system cannot link them.
    Skipped,
}

/// Replaces identical image files with hard links and keeps statistics.
#[derive(Debug, Default)]
pub struct ImageHardLinker {
    /// Number of files replaced with links.
    pub files: u64,
    /// Total size of the files that the new hard links point to, in bytes. Each inode is counted once.
    pub bytes: u64,
    counted: HashSet<(u64, u64)>,
    /// Cached verification results, keyed by device and inode number. The value is `true` if the file's
    /// content matches the image index.
    checked: HashMap<(u64, u64), bool>,
}

impl ImageHardLinker {
    /// Replaces the file `path` in the image `target` with a hard link to the same path in the image
    /// `source`. The source file is always verified against the digests in `content`. The target file is
    /// verified only if `check_target` is set.
    ///
    /// Returns file system errors, except that a deleted or unlinkable file yields
    /// `HardLinkAttemptResult::Skipped`.
    pub fn link(
        &mut self,
        path: &Path,
        content: FileBlockDigestList<'_>,
        source: &HardLinkableImageDir,
        target: &HardLinkableImageDir,
        check_target: bool,
    ) -> io::Result<HardLinkAttemptResult> {
        let result = self.try_link(path, content, source, target, check_target);
        match &result {
            Err(e) if is_skippable(e) => Ok(HardLinkAttemptResult::Skipped),
            _ => result,
        }
    }

    fn try_link(
        &mut self,
        path: &Path,
        content: FileBlockDigestList<'_>,
        source: &HardLinkableImageDir,
        target: &HardLinkableImageDir,
        check_target: bool,
    ) -> io::Result<HardLinkAttemptResult> {
        let (from, to) = (
            source.root.resolve_parent(path)?,
            target.root.resolve_parent(path)?,
        );
        let (old, new) = (at::stat(from.dir(), from.name)?, at::stat(to.dir(), to.name)?);
        if old.same_file(&new) {
            return Ok(HardLinkAttemptResult::AlreadyLinked);
        }
        let metadata_matches = same_metadata(&old, &new)
            && old.size == content.size
            && xattr::portable(visit(&from, path, old).open()?.as_fd())?
                == xattr::portable(visit(&to, path, new).open()?.as_fd())?;
        if !metadata_matches
            || !self.is_intact(&from, path, old, content)?
            || (check_target && !self.is_intact(&to, path, new, content)?)
        {
            return Ok(HardLinkAttemptResult::Skipped);
        }
        if !replace_with_link(&from, old, &to, target)? {
            return Ok(HardLinkAttemptResult::Skipped);
        }
        self.files += 1;
        if self.counted.insert((old.dev, old.ino)) {
            self.bytes += old.size;
        }
        Ok(HardLinkAttemptResult::Linked)
    }

    /// Returns `true` if the file's content matches `content`, the digests from the image's index. Each inode
    /// is read only once.
    fn is_intact(
        &mut self,
        location: &ParentDirAndName<'_>,
        path: &Path,
        stat: FileStatMetadata,
        content: FileBlockDigestList<'_>,
    ) -> io::Result<bool> {
        let key = (stat.dev, stat.ino);
        if let Some(cached) = self.checked.get(&key) {
            return Ok(*cached);
        }
        let mut file = File::from(visit(location, path, stat).open()?);
        let mut block = vec![0; usize::try_from(content.block_size).map_err(io::Error::other)?];
        let digests = digest::hash_file_blocks(&mut file, stat.size, &mut block, &mut |_| ())?;
        let intact = digests.iter().eq(content.digests.chunks(DIGEST_BYTES));
        if !intact {
            log::warn!(
                "not deduplicating {path:?} because the file was modified after its image was built; to \
                 restore the file, run `vagga build --force CONTAINER`"
            );
        }
        self.checked.insert(key, intact);
        Ok(intact)
    }
}

fn visit<'a>(location: &'a ParentDirAndName<'_>, path: &'a Path, stat: FileStatMetadata) -> DirWalkEntry<'a> {
    DirWalkEntry {
        event: DirWalkEvent::Leaf,
        dir: location.dir(),
        name: location.name,
        path,
        stat,
    }
}

/// Returns `true` for regular files with the same mode, owner, size, modification time and device.
fn same_metadata(a: &FileStatMetadata, b: &FileStatMetadata) -> bool {
    let key = |s: &FileStatMetadata| (s.mode, s.uid, s.gid, s.size, s.mtime.sec, s.dev);
    a.kind() == FileKind::File && key(a) == key(b)
}

/// Replaces `to` with a hard link to `from`. Returns `false` if `from` is no longer the verified file that
/// `checked` describes.
///
/// The link is created outside the image's root file system and then renamed into place, so that the image
/// stays intact if the process is killed.
fn replace_with_link(
    from: &ParentDirAndName<'_>,
    checked: FileStatMetadata,
    to: &ParentDirAndName<'_>,
    target: &HardLinkableImageDir,
) -> io::Result<bool> {
    let temporary = std::ffi::OsString::from(format!(".link.{}", std::process::id()));
    let dir = target.dir.as_fd();
    match at::unlink(dir, &temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => at::hard_link(from.dir(), from.name, dir, &temporary)?,
    }
    if !at::stat(dir, &temporary)?.same_file(&checked) {
        return at::unlink(dir, &temporary).map(|()| false);
    }
    // Restore the directory's timestamps after the rename, because image comparisons include them.
    let parent = at::fstat(to.dir())?;
    let result = at::rename(dir, &temporary, to.dir(), to.name)
        .and_then(|()| at::set_times(to.dir(), std::ffi::OsStr::new("."), parent.atime, parent.mtime));
    if result.is_err() {
        let _ = at::unlink(dir, &temporary);
    }
    result.map(|()| true)
}

/// Returns `true` if the error only means that this file cannot be linked: it was deleted, it has too many
/// links, or linking is not permitted.
fn is_skippable(e: &io::Error) -> bool {
    let skippable = [
        libc::EMLINK,
        libc::EXDEV,
        libc::EPERM,
        libc::ENOENT,
        libc::ENOTDIR,
        libc::ELOOP,
    ];
    e.raw_os_error().is_some_and(|errno| skippable.contains(&errno))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::time::{Duration, SystemTime};

    use sys::testing::TestTempDir;

    use super::*;

    fn image(t: &TestTempDir, name: &str, content: &str) -> HardLinkableImageDir {
        let root = t.0.join(name).join("root/etc");
        fs::create_dir_all(&root).unwrap();
        let file = fs::File::create(root.join("f")).unwrap();
        io::Write::write_all(&mut &file, content.as_bytes()).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(7))
            .unwrap();
        fs::File::open(&root)
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
        HardLinkableImageDir::open(&ConfinedRootDir::open(&t.0).unwrap(), name).unwrap()
    }

    fn link(
        t: &TestTempDir,
        source: &HardLinkableImageDir,
        target: &HardLinkableImageDir,
        text: &[u8],
    ) -> HardLinkAttemptResult {
        let digests = digest::blake2b(text);
        let content = FileBlockDigestList {
            block_size: 1024,
            size: text.len() as u64,
            digests: &digests,
        };
        let mut linker = ImageHardLinker::default();
        let outcome = linker
            .link(Path::new("/etc/f"), content, source, target, true)
            .unwrap();
        assert_eq!(linker.files, u64::from(outcome == HardLinkAttemptResult::Linked));
        for name in ["a", "b"] {
            assert_eq!(
                fs::read_dir(t.0.join(name)).unwrap().count(),
                1,
                "nothing is left"
            );
        }
        outcome
    }

    #[test]
    fn links_identical_files_and_preserves_directory_mtime() {
        let t = TestTempDir::new();
        let (a, b) = (image(&t, "a", "text"), image(&t, "b", "text"));
        assert_eq!(link(&t, &a, &b, b"text"), HardLinkAttemptResult::Linked);
        let dir = fs::metadata(t.0.join("b/root/etc")).unwrap();
        assert_eq!((dir.mtime(), dir.mtime_nsec()), (0, 0));
        assert_eq!(fs::metadata(t.0.join("a/root/etc/f")).unwrap().nlink(), 2);
        assert_eq!(link(&t, &a, &b, b"text"), HardLinkAttemptResult::AlreadyLinked);
    }

    #[test]
    fn skips_files_that_differ() {
        let t = TestTempDir::new();
        let (a, b) = (image(&t, "a", "text"), image(&t, "b", "text"));
        let f = t.0.join("b/root/etc/f");
        assert_eq!(link(&t, &a, &b, b"tent"), HardLinkAttemptResult::Skipped);
        fs::set_permissions(&f, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(link(&t, &a, &b, b"text"), HardLinkAttemptResult::Skipped);
        fs::set_permissions(&f, fs::Permissions::from_mode(0o644)).unwrap();
        fs::File::open(&f)
            .unwrap()
            .set_modified(SystemTime::now())
            .unwrap();
        assert_eq!(link(&t, &a, &b, b"text"), HardLinkAttemptResult::Skipped);
        fs::remove_file(&f).unwrap();
        assert_eq!(link(&t, &a, &b, b"text"), HardLinkAttemptResult::Skipped);
        std::os::unix::fs::symlink("/etc/passwd", &f).unwrap();
        assert_eq!(link(&t, &a, &b, b"text"), HardLinkAttemptResult::Skipped);
    }
}
