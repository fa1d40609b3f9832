//! Work on the storage that needs the ids of a container: done by its first process before anything is
//! mounted.

use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::{renameat2, RenameFlags};

use crate::sys::fs::{copy_tree, CopyOptions, Kind};
use crate::sys::path::Root;
use crate::sys::random;
use crate::vagga::failure::{exit, Failure};

use super::stored::Stored;

/// One piece of work. Ids are ids of the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chore {
    /// Create an empty volume unless it exists by now.
    CreateVolume {
        /// Directory of the volumes.
        volumes: Stored,
        /// Name there; made under a temporary one, then renamed.
        name: PathBuf,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
        /// The root of an image, and the path whose content it begins with.
        like: Option<(Stored, PathBuf)>,
    },
    /// Make an empty directory, whatever was there before.
    EmptyVolume {
        /// Directory of the volumes.
        volumes: Stored,
        /// Name there.
        name: PathBuf,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
    },
    /// Give a directory mode and owner of another one.
    Resemble {
        /// To be changed.
        dir: Stored,
        /// The model.
        like: Stored,
    },
}

impl Chore {
    /// Does it. Errors: exit 124 with the path.
    pub fn run(&self) -> Result<(), Failure> {
        let (path, result) = match self {
            Chore::CreateVolume {
                volumes,
                name,
                uid,
                gid,
                like,
            } => (
                volumes.join(name),
                create(volumes, name, (*uid, *gid), like.as_ref()),
            ),
            Chore::EmptyVolume {
                volumes,
                name,
                uid,
                gid,
            } => (
                volumes.join(name),
                volumes.open().and_then(|root| empty(&root, name, *uid, *gid)),
            ),
            Chore::Resemble { dir, like } => (dir.clone(), resemble(dir, like)),
        };
        result.map_err(|e| {
            Failure::new(format!("cannot prepare {:?}: {e}", path.full())).with_exit(exit::SETUP)
        })
    }
}

fn create(
    volumes: &Stored,
    name: &PathBuf,
    (uid, gid): (u32, u32),
    like: Option<&(Stored, PathBuf)>,
) -> io::Result<()> {
    let root = volumes.open()?;
    // Children of a group begin at the same time, and may all need it.
    let number = u64::from_ne_bytes(random::bytes()?);
    let temporary = PathBuf::from(format!(".tmp.{}.{number:x}.new", name.display()));
    empty(&root, &temporary, uid, gid)?;
    if let Some((image, path)) = like {
        begin_like(&root, &temporary, &image.open()?, path)?;
    }
    match renameat2(&root, &temporary, &root, name, RenameFlags::RENAME_NOREPLACE) {
        // Another process was faster.
        Err(Errno::EEXIST) => root.remove_all(&temporary),
        // A file system without this flag.
        Err(Errno::EINVAL) => root.rename(&temporary, name),
        result => Ok(result?),
    }
}

/// Gives a new volume the content of a directory, its owner and its permissions.
fn begin_like(root: &Root, name: &PathBuf, image: &Root, path: &PathBuf) -> io::Result<()> {
    if !image.stat(path).is_ok_and(|stat| stat.kind() == Kind::Dir) {
        return Ok(());
    }
    let options = CopyOptions {
        take_over_directories: true,
        tolerate_owner: true,
        ..CopyOptions::default()
    };
    // `path` may be a symbolic link to the directory.
    copy_tree(&image.sub(path)?, "/", root, name, &options).map(drop)
}

fn empty(root: &Root, name: &PathBuf, uid: u32, gid: u32) -> io::Result<()> {
    root.remove_all(name)?;
    root.mkdir(name, 0o755)?;
    give(root, name, uid, gid)
}

fn resemble(dir: &Stored, like: &Stored) -> io::Result<()> {
    let model = like.open()?.stat("/")?;
    let root = dir.open()?;
    let mine = root.stat("/")?;
    if (mine.uid, mine.gid) != (model.uid, model.gid) {
        give(&root, &PathBuf::from("/"), model.uid, model.gid)?;
    }
    if mine.mode != model.mode {
        root.chmod("/", model.mode & 0o7777)?;
    }
    Ok(())
}

/// chown(2); with a single id there are no others, and the file stays the user's.
fn give(root: &Root, name: &PathBuf, uid: u32, gid: u32) -> io::Result<()> {
    if (uid, gid) == (0, 0) {
        return Ok(());
    }
    match root.chown(name, uid, gid) {
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {
            log::warn!(
                "the owner {uid}:{gid} of {name:?} does not exist in this container, so the owner \
                 was not changed; add these IDs to the container's `uids` and `gids`"
            );
            Ok(())
        }
        result => result,
    }
}
