//! Copies directory trees using directory descriptors. Hard links, attributes and timestamps are preserved,
//! and file data is reflinked if the file system supports it.

mod attributes;
mod content;
mod entry;
mod tree;

use std::io;
use std::path::Path;

use super::{FileStatMetadata, FileTimestamp};
use crate::path::ConfinedRootDir;
pub use attributes::read_xattrs;
pub use content::next_data_range;

/// The method used to copy the contents of regular files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FileCopyMethod {
    /// Reflinks the file (`FICLONE`) if possible, and otherwise copies its data.
    #[default]
    Copy,
    /// Hard-links the source file if possible, and otherwise behaves like `Copy`. A hard link shares the
    /// source's attributes.
    HardLink,
}

/// The policy that determines the permission bits of copied files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CopyPermissionPolicy {
    /// Preserves all 12 permission bits of the source.
    #[default]
    Keep,
    /// Uses `0777 & !umask` for directories and owner-executable files, and `0666 & !umask` for other files.
    Umask(u32),
}

impl CopyPermissionPolicy {
    /// Returns the permission bits for a copy of `original`, which must not be a symlink.
    pub fn apply(self, original: &FileStatMetadata) -> u32 {
        let executable = original.kind() == super::FileKind::Dir || original.mode & 0o100 != 0;
        match self {
            CopyPermissionPolicy::Keep => original.permissions(),
            CopyPermissionPolicy::Umask(umask) if executable => 0o777 & !umask,
            CopyPermissionPolicy::Umask(umask) => 0o666 & !umask,
        }
    }
}

/// The result of a filter callback for one entry of a directory tree that is being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyFilterDecision {
    /// Whether to copy the entry. Its parent directories are created as needed.
    pub select: bool,
    /// Whether to visit the directory's contents, even if the directory itself is not selected.
    pub descend: bool,
}

impl CopyFilterDecision {
    /// Skips the entry and everything below it.
    pub const NONE: CopyFilterDecision = CopyFilterDecision {
        select: false,
        descend: false,
    };
    /// Copies the entry and visits everything below it.
    pub const ALL: CopyFilterDecision = CopyFilterDecision {
        select: true,
        descend: true,
    };
}

/// A callback that chooses the entries to copy. It receives an entry's metadata and its non-empty path
/// relative to the source root. An error aborts the copy.
pub type CopyFilterCallback<'a> =
    &'a mut dyn FnMut(&Path, &FileStatMetadata) -> io::Result<CopyFilterDecision>;

/// Options for copying a directory tree. The default preserves all attributes and fails if ownership cannot
/// be preserved.
#[derive(Debug, Clone, Default)]
pub struct DirTreeCopyOptions {
    pub method: FileCopyMethod,
    pub mode: CopyPermissionPolicy,
    /// The UID to set on all copied files. `None` preserves the source's owner.
    pub uid: Option<u32>,
    /// The GID to set on all copied files. `None` preserves the source's group.
    pub gid: Option<u32>,
    /// Whether to continue if the owner of a copied file cannot be set. Such failures are counted in the
    /// statistics. This is needed in a user namespace with few mapped IDs. The affected file loses its setuid
    /// and setgid bits, because they were meant for a different user.
    pub ignore_chown_errors: bool,
    /// Whether directories that already exist in the destination also receive the source's attributes.
    pub overwrite_dir_attributes: bool,
    /// Access and modification time to set on regular files. `None` preserves the timestamps of all entries.
    pub times: Option<FileTimestamp>,
    /// Whether files that are hard links to each other become independent copies.
    pub separates_hard_links: bool,
    /// Whether to skip extended attributes.
    pub skip_xattrs: bool,
    /// Whether to fail on FIFOs, sockets and devices instead of copying them.
    pub reject_special_files: bool,
}

/// Totals for a completed directory tree copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirTreeCopyStats {
    /// Number of regular files copied, excluding hard links.
    pub files: u64,
    /// Number of directories created.
    pub directories: u64,
    /// Number of symlinks copied.
    pub symlinks: u64,
    /// Number of hard links created, either to an earlier copy or to a source file.
    pub hard_links: u64,
    /// Number of FIFOs, sockets and devices copied.
    pub special: u64,
    /// Total size of the copied regular files in bytes.
    pub bytes: u64,
    /// Number of files that were copied by reflink.
    pub reflinked: u64,
    /// Number of device files skipped for lack of permission to create them.
    pub skipped_devices: u64,
    /// Number of entries whose owner could not be set.
    pub skipped_owners: u64,
    /// Number of extended attributes that could not be set.
    pub skipped_xattrs: u64,
}

/// Copies the path `source` inside the directory `from` to the path `target` inside the directory `to`. A
/// file or symlink is copied under the name `target`. The contents of a directory are merged into `target`.
///
/// The parent of `target` must exist. Existing directories keep their owner, mode and timestamps unless
/// `options` overrides this. A symlink to a directory inside `to` counts as a directory. Other existing
/// entries are replaced. If `source` is a symlink, it is not followed.
///
/// Entries are copied in the byte order of their names. Errors include the entry's path relative to `source`.
pub fn copy_tree(
    from: &ConfinedRootDir,
    source: impl AsRef<Path>,
    to: &ConfinedRootDir,
    target: impl AsRef<Path>,
    options: &DirTreeCopyOptions,
) -> io::Result<DirTreeCopyStats> {
    copy_selected(from, source, to, target, options, &mut |_, _| {
        Ok(CopyFilterDecision::ALL)
    })
}

/// Copies part of a tree like [`copy_tree`], calling `select` for every entry below `source`. A parent
/// directory is created when the first selected entry inside it is reached.
pub fn copy_selected(
    from: &ConfinedRootDir,
    source: impl AsRef<Path>,
    to: &ConfinedRootDir,
    target: impl AsRef<Path>,
    options: &DirTreeCopyOptions,
    select: CopyFilterCallback<'_>,
) -> io::Result<DirTreeCopyStats> {
    tree::DirTreeCopier::new(to, target.as_ref(), options).run(from, source.as_ref(), select)
}

/// Returns whether the file system of `dir` supports reflinks (`FICLONE`), as btrfs, XFS and bcachefs do.
pub fn supports_reflink(dir: &ConfinedRootDir) -> bool {
    content::supports_reflink(dir).unwrap_or(false)
}

#[cfg(test)]
mod tests;
