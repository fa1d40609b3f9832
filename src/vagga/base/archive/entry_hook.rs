//! A per-entry hook for unpacking, intended for package managers that track the files they install.

use std::io::{self, Read};
use std::path::PathBuf;

use super::ArchiveError;
use super::writer::ArchiveEntryMetadata;

/// A hook that can redirect or skip each archive entry and observe the contents of files.
pub trait ArchiveEntryHook {
    /// Returns the path to write the entry to, or `None` to skip the entry. `path` is where the entry would
    /// be written without the hook, relative to the destination directory.
    fn target_path(
        &mut self,
        path: PathBuf,
        kind: &ArchiveEntryKind,
        meta: &ArchiveEntryMetadata,
    ) -> Result<Option<PathBuf>, ArchiveError>;

    /// Receives the next bytes of the file that was last passed to `target_path`.
    fn on_content(&mut self, bytes: &[u8]);
}

/// The kind of file that an archive entry creates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArchiveEntryKind {
    Dir,
    File,
    /// A symbolic link. The path is the link's target.
    Symlink(PathBuf),
    /// A hard link. The path is the name of the archive entry that it links to.
    HardLink(PathBuf),
    /// A FIFO or a device node.
    Special,
}

/// A hook that writes every entry to its default path.
pub struct PassthroughArchiveHook;

impl ArchiveEntryHook for PassthroughArchiveHook {
    fn target_path(
        &mut self,
        path: PathBuf,
        _: &ArchiveEntryKind,
        _: &ArchiveEntryMetadata,
    ) -> Result<Option<PathBuf>, ArchiveError> {
        Ok(Some(path))
    }

    fn on_content(&mut self, _: &[u8]) {}
}

/// A reader that passes all data that it reads to an [`ArchiveEntryHook`].
pub struct HookedContentReader<'a, R> {
    pub inner: R,
    pub hook: &'a mut dyn ArchiveEntryHook,
}

impl<R: Read> Read for HookedContentReader<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.hook.on_content(buf.get(..n).unwrap_or_default());
        Ok(n)
    }
}
