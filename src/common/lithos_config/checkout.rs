//! A volume that behaves like a git checkout on a server: each release applies its changes to the tracked files, and
//! all other files stay.
//!
//! The volume has a [`STATE_FILE`], so a backup always has the state that matches its files. Its first line is a
//! [`CheckoutSummary`], and each further line a [`FileTree`] with versions that a release has put there. An interrupted
//! update leaves several trees. A file with any of these versions has not been changed by a service.
//!
//! Containers can write to the state file. An invalid one only makes more files count as changed by a service.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};
use std::ops::{Bound, RangeBounds};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileKind, for_each_entry};
use sys::path::ConfinedRootDir;

use crate::image::digest::ContentHasher;

pub const STATE_FILE: &str = ".lithos-checkout";
const MAX_STATE_BYTES: u64 = 64 << 20;
const DIGEST_BYTES: usize = 12;

/// The tracked files and symlinks by relative path. As in git, directories are implied.
pub type FileTree = BTreeMap<PathBuf, FileVersion>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FileVersion {
    /// Covers the contents of a file, or the target of a symlink.
    pub digest: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_executable: bool,
}

impl FileVersion {
    /// Returns `None` if `path` is neither a regular file nor a symlink.
    pub fn read(dir: &ConfinedRootDir, path: &Path) -> io::Result<Option<FileVersion>> {
        let stat = dir.lstat(path)?;
        let digest = match stat.kind() {
            FileKind::Symlink => digest(b"symlink", dir.read_link(path)?.as_os_str().as_bytes())?,
            FileKind::File => digest(b"file", dir.open_read(path)?)?,
            _ => return Ok(None),
        };
        Ok(Some(FileVersion {
            digest,
            is_executable: stat.kind() == FileKind::File && stat.mode & 0o100 != 0,
        }))
    }
}

fn digest(kind: &[u8], content: impl Read) -> io::Result<String> {
    let mut hasher = ContentHasher::with_prefix(kind);
    let mut reader = BufReader::new(content);
    while let length @ 1.. = reader.fill_buf()?.len() {
        hasher.update(reader.buffer());
        reader.consume(length);
    }
    Ok(hasher.finish()[..DIGEST_BYTES].to_hex())
}

/// Returns a digest of all paths and versions. Fails if a path is not valid UTF-8.
pub fn revision(tree: &FileTree) -> io::Result<String> {
    digest(b"tree", &serde_json::to_vec(tree)?[..])
}

/// Returns the paths of all entries below `dir` that are not directories.
pub fn list_files(dir: &ConfinedRootDir) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for_each_entry(dir, &mut |path, stat| {
        files.extend((stat.kind() != FileKind::Dir).then(|| path.into()));
        Ok(())
    })?;
    Ok(files)
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckoutSummary {
    /// The release's [`revision`]. `None` until the first update is complete, and empty during a later one.
    pub revision: Option<String>,
    /// The files for which the last update has kept a service's version.
    pub conflicts: BTreeSet<PathBuf>,
}

fn state_lines(volume: &ConfinedRootDir) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let file = match volume.open_read(STATE_FILE) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => None,
        file => Some(BufReader::new(file?.take(MAX_STATE_BYTES))),
    };
    Ok(file.into_iter().flat_map(|file| file.split(b'\n')))
}

impl CheckoutSummary {
    pub fn read(volume: &ConfinedRootDir) -> io::Result<CheckoutSummary> {
        let line = state_lines(volume)?.next().transpose()?.unwrap_or_default();
        Ok(serde_json::from_slice(&line).unwrap_or_default())
    }

    /// Returns the contents of the state file.
    pub fn encode(&self, trees: &[&FileTree]) -> io::Result<String> {
        let mut lines = vec![serde_json::to_string(self)?];
        for tree in trees {
            lines.push(serde_json::to_string(tree)?);
        }
        Ok(lines.join("\n"))
    }
}

/// The paths of some files of each checkout, by volume.
pub type ConflictsByVolume = BTreeMap<String, BTreeSet<PathBuf>>;

/// Asks a node for the conflicts of a part of a new tree.
#[derive(Serialize, Deserialize)]
pub struct ConflictQuery {
    pub volume: String,
    pub range: (Bound<PathBuf>, Bound<PathBuf>),
    /// All files of the tree in `range`.
    pub files: FileTree,
}

/// The steps that take a volume to another tree.
#[derive(Debug, Default)]
pub struct CheckoutUpdate {
    /// The trees of the state file. There is at least one.
    pub old_trees: Vec<FileTree>,
    pub removed: BTreeSet<PathBuf>,
    pub written: BTreeSet<PathBuf>,
    /// The files that both a service and the new tree have changed.
    pub conflicts: BTreeSet<PathBuf>,
}

impl CheckoutUpdate {
    /// Plans the update of the paths in `range`. Reads only the files that `new` changes. Services may be running.
    pub fn plan(
        volume: &ConfinedRootDir,
        new: &FileTree,
        range: impl RangeBounds<PathBuf>,
    ) -> io::Result<CheckoutUpdate> {
        let mut trees: Vec<FileTree> = Vec::new();
        for line in state_lines(volume)?.skip(1) {
            trees.push(serde_json::from_slice(&line?).unwrap_or_default());
        }
        if trees.is_empty() {
            trees.push(FileTree::new());
        }
        let old_paths = BTreeSet::from_iter(
            trees
                .iter()
                .flat_map(FileTree::keys)
                .filter(|path| range.contains(*path)),
        );
        // A new owner or mode is no change, because entry points often run `chmod -R`.
        let is_unchanged = |path: &Path| -> io::Result<bool> {
            let mut known = trees.iter().chain([new]).filter_map(|tree| tree.get(path));
            let current = FileVersion::read(volume, path)?;
            Ok(current.is_some_and(|current| known.any(|version| version.digest == current.digest)))
        };
        let mut update = CheckoutUpdate::default();
        for &path in old_paths.iter().filter(|path| !new.contains_key(**path)) {
            match first_obstacle(volume, path)? {
                Some((found, kind)) if found == path && kind != FileKind::Dir && is_unchanged(path)? => {
                    update.removed.insert(path.clone());
                }
                Some((found, kind)) if found == path && kind != FileKind::Dir => {
                    update.conflicts.insert(path.clone());
                }
                _ => {}
            }
        }
        for (path, version) in new {
            if trees.iter().all(|tree| tree.get(path) == Some(version)) {
                continue;
            }
            let is_free = match first_obstacle(volume, path)? {
                None => true,
                Some((parent, _)) if parent != path => update.removed.contains(parent),
                Some((_, FileKind::Dir)) => list_files(&volume.subroot(path)?)?
                    .iter()
                    .all(|file| update.removed.contains(&path.join(file))),
                // A new file that is empty has nothing to lose. It may be a mount point, or the result of a power cut.
                Some(_)
                    if trees.iter().any(|tree| !tree.contains_key(path)) && volume.lstat(path)?.size == 0 =>
                {
                    true
                }
                Some(_) => is_unchanged(path)?,
            };
            match is_free {
                true => update.written.insert(path.clone()),
                false => update.conflicts.insert(path.clone()),
            };
        }
        update.old_trees = trees;
        Ok(update)
    }
}

/// Returns the first parent of `path` that is not a directory, or else `path` if it exists.
fn first_obstacle<'a>(volume: &ConfinedRootDir, path: &'a Path) -> io::Result<Option<(&'a Path, FileKind)>> {
    let ancestors = Vec::from_iter(path.ancestors().filter(|above| above.file_name().is_some()));
    for above in ancestors.into_iter().rev() {
        match volume.lstat(above) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => break,
            Err(e) => return Err(e),
            Ok(stat) if stat.kind() == FileKind::Dir && above != path => {}
            Ok(stat) => return Ok(Some((above, stat.kind()))),
        }
    }
    Ok(None)
}
