//! Adds directory trees to the version hash, for `!Copy`, `!Depends` and `!Build` with `content-hash`.

use std::io;
use std::path::{Path, PathBuf};

use sys::fs::{FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;
use vagga_base::selection::{CompiledFileFilter, FilteredDirWalkError, walk};

use super::{VersionHashError, VersionHashInputEncoder, is_large_file};

/// Number of entries for which one hasher state is cached. It limits the time between the `stat` of a file and its read.
const MAX_BATCH_ENTRIES: usize = 512;

impl From<FilteredDirWalkError> for VersionHashError {
    fn from(e: FilteredDirWalkError) -> VersionHashError {
        VersionHashError::failed(e.to_string())
    }
}

/// Returns the target of the symlink at `path`, relative to the project. Returns `None` if `path` is not a
/// symlink, or if the target is missing or outside the project.
pub fn link_target(project: &ConfinedRootDir, path: &Path) -> Option<PathBuf> {
    if project.lstat(path).ok()?.kind() != FileKind::Symlink {
        return None;
    }
    let top = project.path().canonicalize().ok()?;
    let target = project.canonicalize_inside(path).ok()?;
    target.strip_prefix(top).ok().map(Path::to_path_buf)
}

/// A directory tree to include in a version hash.
pub struct FileTreeToHash<'a> {
    /// The directory that `source` is resolved in.
    pub root: &'a ConfinedRootDir,
    /// Path of the tree inside `root`.
    pub source: &'a Path,
    /// The path that is written to the version hash input for this tree, in place of the tree's real
    /// location, `source`.
    pub hashed_path: PathBuf,
    /// The attributes to hash for each entry, in addition to its name and contents.
    pub attributes: FileAttributesToHash,
    /// Whether large files contribute their digests instead of their contents. The steps of `vagga.yaml` must keep
    /// their encoding.
    pub uses_digests: bool,
}

/// Selects the file attributes that are included in a version hash.
pub enum FileAttributesToHash {
    /// The mode and owner that the copied file will have.
    ModeAndOwner {
        /// The umask applied to the copy. `None` preserves all 12 permission bits.
        umask: Option<u32>,
        /// The UID of the copied file, if it overrides the owner of the source file.
        uid: Option<u32>,
        /// The GID of the copied file, if it overrides the group of the source file.
        gid: Option<u32>,
    },
    /// Only the executable bit of regular files.
    Executable,
}

impl FileTreeToHash<'_> {
    /// Hashes the entries that match `selection`.
    pub fn hash(
        &self,
        e: &mut VersionHashInputEncoder,
        selection: &CompiledFileFilter,
    ) -> Result<(), VersionHashError> {
        if let Err(error) = self.root.lstat(self.source) {
            return Err(VersionHashError::missing_or_failed(
                format_args!("{:?}", self.hashed_path),
                &error,
            ));
        }
        let mut batch = Vec::new();
        walk(self.root, self.source, selection, &mut |relative, stat| {
            if !e.can_skip(stat) {
                self.hash_batch(e, &mut batch)?;
                return hash_entry(e, self, relative, stat);
            }
            batch.push((relative.to_path_buf(), *stat));
            if batch.len() == MAX_BATCH_ENTRIES {
                self.hash_batch(e, &mut batch)?;
            }
            Ok(())
        })?;
        self.hash_batch(e, &mut batch)
    }

    /// Hashes and removes the entries in `batch`.
    fn hash_batch(
        &self,
        e: &mut VersionHashInputEncoder,
        batch: &mut Vec<(PathBuf, FileStatMetadata)>,
    ) -> Result<(), VersionHashError> {
        if batch.is_empty() {
            return Ok(());
        }
        let entries = std::mem::take(batch);
        e.unchanged_files(|e| {
            entries
                .iter()
                .try_for_each(|(relative, stat)| hash_entry(e, self, relative, stat))
        })
    }
}

fn hash_entry(
    e: &mut VersionHashInputEncoder,
    tree: &FileTreeToHash,
    relative: &Path,
    stat: &FileStatMetadata,
) -> Result<(), VersionHashError> {
    let (path, hashed_path) = if relative.as_os_str().is_empty() {
        (tree.source.to_path_buf(), tree.hashed_path.clone())
    } else {
        (tree.source.join(relative), tree.hashed_path.join(relative))
    };
    let kind = stat.kind();
    e.path("filename", &hashed_path);
    match &tree.attributes {
        FileAttributesToHash::ModeAndOwner { umask, uid, gid } => {
            if kind != FileKind::Symlink {
                e.field(
                    "mode",
                    umask.map_or(stat.mode & 0o7777, |umask| copied_mode(stat, umask)),
                );
            }
            e.field("uid", uid.unwrap_or_else(|| e.inside_uid(stat.uid)));
            e.field("gid", gid.unwrap_or_else(|| e.inside_gid(stat.gid)));
        }
        FileAttributesToHash::Executable if kind == FileKind::File => {
            e.field("is_executable", stat.mode & 0o100 != 0)
        }
        FileAttributesToHash::Executable => {}
    }
    let uses_digest = tree.uses_digests && is_large_file(stat);
    if uses_digest {
        // The field also separates the stamp from that of the same tree without digests.
        e.field("size", stat.size);
    }
    let result: io::Result<()> = match kind {
        FileKind::File if e.try_encode_metadata(stat) => Ok(()),
        FileKind::File if uses_digest => tree.root.open_read(&path).and_then(|file| e.file_digest(&file)),
        FileKind::File => tree
            .root
            .open_read(&path)
            .and_then(|mut file| e.contents(&mut file)),
        FileKind::Symlink => tree
            .root
            .read_link(&path)
            .map(|target| e.path("symlink", &target)),
        FileKind::Dir => Ok(()),
        _ => {
            return Err(VersionHashError::failed(format!(
                "{hashed_path:?} is a special file (a socket, pipe or device); remove or exclude it"
            )));
        }
    };
    result.map_err(|error| VersionHashError::failed(format!("cannot read {hashed_path:?}: {error}")))
}

/// Returns the mode that the `!Copy` build step gives to a file unless `preserve-permissions` is set.
fn copied_mode(stat: &FileStatMetadata, umask: u32) -> u32 {
    match stat.kind() {
        FileKind::Dir => 0o777 & !umask,
        _ if stat.mode & 0o100 != 0 => 0o777 & !umask,
        _ => 0o666 & !umask,
    }
}
