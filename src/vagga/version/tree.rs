//! Adds directory trees to the version hash, for `!Copy`, `!Depends` and `!Build` with `content-hash`.

use std::io;
use std::path::{Path, PathBuf};

use super::{Encoder, VersionError};
use crate::sys::fs::{Kind, Stat};
use crate::sys::path::Root;
use crate::vagga::selection::{walk, Selection, WalkError};

impl From<WalkError> for VersionError {
    fn from(e: WalkError) -> VersionError {
        VersionError::failed(e.to_string())
    }
}

/// Returns the target of the symlink at `path`, relative to the project. Returns `None` if `path` is not a
/// symlink, or if the target is missing or outside the project.
pub fn link_target(project: &Root, path: &Path) -> Option<PathBuf> {
    if project.lstat(path).ok()?.kind() != Kind::Symlink {
        return None;
    }
    let top = project.path().canonicalize().ok()?;
    let target = project.path_inside(path).ok()?;
    target.strip_prefix(top).ok().map(Path::to_path_buf)
}

/// A directory tree to include in a version hash.
pub struct Tree<'a> {
    /// The directory that `source` is resolved in.
    pub root: &'a Root,
    /// Path of the tree inside `root`.
    pub source: &'a Path,
    /// The path that is hashed in place of `source`.
    pub shown: PathBuf,
    /// The attributes to hash for each entry, in addition to its name and contents.
    pub attributes: Attributes,
}

/// Selects the file attributes that are included in a version hash.
pub enum Attributes {
    /// The mode and owner that the copied file will have.
    Result {
        /// The umask applied to the copy. `None` preserves all 12 permission bits.
        umask: Option<u32>,
        /// The UID of the copy, if it overrides the owner of the source.
        uid: Option<u32>,
        /// The GID of the copy, if it overrides the group of the source.
        gid: Option<u32>,
    },
    /// Only the executable bit of regular files.
    Executable,
}

impl Tree<'_> {
    /// Hashes the entries that match `selection`.
    pub fn hash(&self, e: &mut Encoder, selection: &Selection) -> Result<(), VersionError> {
        if let Err(error) = self.root.lstat(self.source) {
            return Err(VersionError::missing_or_failed(
                format_args!("{:?}", self.shown),
                &error,
            ));
        }
        walk(self.root, self.source, selection, &mut |relative, stat| {
            entry(e, self, relative, stat)
        })
    }
}

fn entry(e: &mut Encoder, tree: &Tree, relative: &Path, stat: &Stat) -> Result<(), VersionError> {
    let (path, shown) = match relative.as_os_str().is_empty() {
        true => (tree.source.to_path_buf(), tree.shown.clone()),
        false => (tree.source.join(relative), tree.shown.join(relative)),
    };
    let kind = stat.kind();
    e.path("filename", &shown);
    match &tree.attributes {
        Attributes::Result { umask, uid, gid } => {
            if kind != Kind::Symlink {
                e.field(
                    "mode",
                    umask.map_or(stat.mode & 0o7777, |umask| result_mode(stat, umask)),
                );
            }
            e.field("uid", uid.unwrap_or_else(|| e.inside_uid(stat.uid)));
            e.field("gid", gid.unwrap_or_else(|| e.inside_gid(stat.gid)));
        }
        Attributes::Executable if kind == Kind::File => e.field("is_executable", stat.mode & 0o100 != 0),
        Attributes::Executable => {}
    }
    let done: io::Result<()> = match kind {
        Kind::File if e.look(stat) => Ok(()),
        Kind::File => tree
            .root
            .open_read(&path)
            .and_then(|mut file| e.contents(&mut file)),
        Kind::Symlink => tree
            .root
            .read_link(&path)
            .map(|target| e.path("symlink", &target)),
        Kind::Dir => Ok(()),
        _ => {
            return Err(VersionError::failed(format!(
                "{shown:?} is a special file (a socket, pipe or device); remove or exclude it"
            )))
        }
    };
    done.map_err(|error| VersionError::failed(format!("cannot read {shown:?}: {error}")))
}

/// Returns the mode that `!Copy` assigns without `preserve-permissions`.
fn result_mode(stat: &Stat, umask: u32) -> u32 {
    match stat.kind() {
        Kind::Dir => 0o777 & !umask,
        _ if stat.mode & 0o100 != 0 => 0o777 & !umask,
        _ => 0o666 & !umask,
    }
}
