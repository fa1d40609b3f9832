//! Hard-links files from older images into a new image and verifies them. Remembers their digests, so that the
//! final check of the image does not read them a second time.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use common::image::content_digest::{hash_contents, READ_BUFFER_BYTES};
use nix::fcntl::OFlag;
use sha2::{Digest as _, Sha256};
use sys::at;
use sys::fs::{xattr, FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;

#[derive(Debug, Default)]
pub struct VerifiedLinkedFiles {
    /// The metadata and SHA-256 of each file without extended attributes, by inode number.
    files: HashMap<u64, (FileStatMetadata, [u8; 32])>,
    buffer: Vec<u8>,
    source_dir: LastOpenedDir,
    target_dir: LastOpenedDir,
}

/// Keeps a directory open, because the next file is usually in the same directory.
#[derive(Debug, Default)]
struct LastOpenedDir(Option<(OsString, OwnedFd)>);

impl LastOpenedDir {
    /// Returns the parent directory and the name of `path`. `root` must be the same in every call.
    fn resolve<'a>(
        &mut self,
        root: &ConfinedRootDir,
        path: &'a Path,
    ) -> io::Result<(BorrowedFd<'_>, &'a OsStr)> {
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or(io::ErrorKind::InvalidInput)?;
        let open = match self.0.take().filter(|(last, _)| last == parent.as_os_str()) {
            Some(open) => open,
            None => (parent.into(), root.open_dir(Path::new("/").join(parent))?),
        };
        let (_, dir) = &*self.0.insert(open);
        Ok((dir.as_fd(), name))
    }
}

impl VerifiedLinkedFiles {
    /// Creates `to` as a hard link to `from`, if that file has the SHA-256 `content`. Returns `false` if the
    /// file cannot be reused, or if `to` exists.
    pub fn link_if_intact(
        &mut self,
        (images, from): (&ConfinedRootDir, &Path),
        (new_image, to): (&ConfinedRootDir, &Path),
        content: [u8; 32],
    ) -> io::Result<bool> {
        let (dir, name) = self.target_dir.resolve(new_image, to)?;
        let source = self.source_dir.resolve(images, from);
        // The link comes first, because it changes the ctime that later proves that the file is unchanged.
        if source
            .and_then(|source| at::hard_link(source.0, source.1, dir, name))
            .is_err()
        {
            return Ok(false);
        }
        self.buffer.resize(READ_BUFFER_BYTES, 0);
        let mut verify = || -> io::Result<bool> {
            let file = File::from(at::open(
                dir,
                name,
                OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY,
                0,
            )?);
            let stat = at::fstat(file.as_fd())?;
            let is_intact = stat.kind() == FileKind::File
                && hash_contents(Sha256::new(), &file, &mut self.buffer)? == content;
            if is_intact && xattr::portable(file.as_fd())?.is_empty() {
                self.files.insert(stat.ino, (stat, content));
            }
            Ok(is_intact)
        };
        if verify().unwrap_or(false) {
            return Ok(true);
        }
        at::unlink(dir, name).map(|()| false)
    }

    /// Returns the recorded digest of a file, unless the file has changed since.
    pub fn known_digest(&self, stat: &FileStatMetadata) -> Option<[u8; 32]> {
        let identity = |stat: &FileStatMetadata| (stat.dev, stat.size, stat.mtime, stat.ctime);
        let (recorded, digest) = self.files.get(&stat.ino)?;
        (identity(recorded) == identity(stat)).then_some(*digest)
    }
}
