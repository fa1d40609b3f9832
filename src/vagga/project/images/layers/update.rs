//! Turns a directory that holds one flattened list of layers into the flattened form of another list.
//!
//! Only the names in layers that differ between the lists are visited, so the cost does not depend on the
//! size of the shared layers. Files are unlinked and linked, and never written to, because they may be hard
//! links to the files of other images.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;

use sys::at;
use sys::fs::{DirTreeCopyOptions, FileCopyMethod, FileKind, FileStatMetadata, copy_tree, read_xattrs};
use sys::path::ConfinedRootDir;

use super::merged::{MergedDir, lookup, merged_subdir, visible_entry};

/// Limits the recursion, which keeps one descriptor open per layer and level.
const MAX_DEPTH: usize = 100;

/// Updates `target` from the layers `old` to the layers `new`, both lowest first. If `old` is `None`, the
/// contents of `target` are unknown and every entry is compared. Returns whether a visited entry has an owner
/// or group other than root.
///
/// After an error, `target` is inconsistent and must be emptied. Some rare changes fail with `Unsupported`.
pub fn update(
    target: &ConfinedRootDir,
    old: Option<&MergedDir>,
    new: &MergedDir,
    method: FileCopyMethod,
) -> io::Result<bool> {
    let mut updater = ImageTreeUpdater {
        method,
        has_non_root_owner: false,
    };
    updater.update_dir(target, old, new, 0)?;
    Ok(updater.has_non_root_owner)
}

struct ImageTreeUpdater {
    method: FileCopyMethod,
    has_non_root_owner: bool,
}

impl ImageTreeUpdater {
    fn update_dir(
        &mut self,
        target: &ConfinedRootDir,
        old: Option<&MergedDir>,
        new: &MergedDir,
        depth: usize,
    ) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(unsupported("too many nested directories", target));
        }
        let before = old.unwrap_or(std::slice::from_ref(target));
        let shared = count_shared(before, new)?;
        let mut names = BTreeSet::new();
        for dir in before.iter().skip(shared).chain(new.iter().skip(shared)) {
            names.extend(dir.read_dir("/")?.into_iter().map(|entry| entry.name));
        }
        for name in &names {
            let Some((source, wanted)) = visible_entry(new, name)? else {
                target.remove_all(name)?;
                continue;
            };
            self.has_non_root_owner |= (wanted.uid, wanted.gid) != (0, 0);
            let existing = lookup(target, name)?;
            if wanted.kind() != FileKind::Dir {
                if !existing.is_some_and(|existing| existing.same_file(&wanted)) {
                    self.replace_file(source, target, name, &wanted)?;
                }
                continue;
            }
            let old = if existing.is_some_and(|existing| existing.kind() == FileKind::Dir) {
                old.map(|old| merged_subdir(old, name)).transpose()?
            } else {
                target.remove_all(name)?;
                target.mkdir(name, 0o700)?;
                None
            };
            let new = merged_subdir(new, name)?;
            self.update_dir(&target.subroot(name)?, old.as_deref(), &new, depth + 1)?;
        }
        new.last().map_or(Ok(()), |top| copy_dir_attributes(top, target))
    }

    fn replace_file(
        &self,
        source: &ConfinedRootDir,
        target: &ConfinedRootDir,
        name: &OsStr,
        stat: &FileStatMetadata,
    ) -> io::Result<()> {
        target.remove_all(name)?;
        match (stat.kind(), self.method) {
            (FileKind::File, FileCopyMethod::HardLink) => {
                at::hard_link(source.as_fd(), name, target.as_fd(), name)
            }
            // Separate copies would not be hard links to each other.
            (FileKind::File, FileCopyMethod::Copy) if stat.nlink > 1 => {
                Err(unsupported("hard links", source))
            }
            _ => copy_tree(source, name, target, name, &DirTreeCopyOptions::default()).map(drop),
        }
    }
}

/// Returns the number of lowest layers that both lists have in common.
fn count_shared(old: &MergedDir, new: &MergedDir) -> io::Result<usize> {
    let mut shared = 0;
    for (old, new) in old.iter().zip(new) {
        if !old.lstat("/")?.same_file(&new.lstat("/")?) {
            break;
        }
        shared += 1;
    }
    Ok(shared)
}

fn copy_dir_attributes(source: &ConfinedRootDir, target: &ConfinedRootDir) -> io::Result<()> {
    let (wanted, existing) = (source.lstat("/")?, target.lstat("/")?);
    if (wanted.uid, wanted.gid, wanted.mode) != (existing.uid, existing.gid, existing.mode) {
        target.chown("/", wanted.uid, wanted.gid)?;
        target.chmod("/", wanted.permissions())?;
    }
    if wanted.mtime != existing.mtime {
        target.set_times("/", wanted.atime, wanted.mtime)?;
    }
    let xattrs = |dir: &ConfinedRootDir| {
        read_xattrs(dir.as_fd(), &DirTreeCopyOptions::default()).map(BTreeSet::from_iter)
    };
    if xattrs(source)? != xattrs(target)? {
        return Err(unsupported("changed extended attributes", source));
    }
    Ok(())
}

fn unsupported(problem: &str, dir: &ConfinedRootDir) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!("{problem} in {:?}", dir.path()),
    )
}
