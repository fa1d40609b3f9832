//! Opens and hashes the files of an image in small steps.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use common::image::digest::ContentHasher;
use nix::fcntl::OFlag;
use sys::at;
use sys::path::ConfinedRootDir;

/// Keeps a directory open, because the next file is usually in the same directory.
#[derive(Debug, Default)]
pub struct LastOpenedDir(Option<(OsString, OwnedFd)>);

impl LastOpenedDir {
    /// Returns the parent directory and the name of `path`. `root` must be the same in every call.
    pub fn resolve<'a>(
        &mut self,
        root: &ConfinedRootDir,
        path: &'a Path,
    ) -> io::Result<(BorrowedFd<'_>, &'a OsStr)> {
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .unwrap_or((path, ".".as_ref()));
        let open = match self.0.take().filter(|(last, _)| last == parent.as_os_str()) {
            Some(open) => open,
            None => (parent.into(), root.open_dir(Path::new("/").join(parent))?),
        };
        let (_, dir) = &*self.0.insert(open);
        Ok((dir.as_fd(), name))
    }
}

pub fn open_for_reading(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<File> {
    at::open(
        dir,
        name,
        OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY,
        0,
    )
    .map(File::from)
}

/// Compares a file with its SHA-256.
#[derive(Debug)]
pub struct ContentCheck {
    pub file: File,
    pub hasher: ContentHasher,
    pub expected: [u8; 32],
}

impl ContentCheck {
    /// Reads once. At the end of the file, returns whether the content is intact.
    pub fn step(&mut self, buffer: &mut [u8]) -> io::Result<Option<bool>> {
        let length = self.file.read(buffer)?;
        self.hasher.update(buffer.get(..length).unwrap_or_default());
        Ok((length == 0).then(|| std::mem::take(&mut self.hasher).finish() == self.expected))
    }
}
