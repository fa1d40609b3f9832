//! Storage setup tasks that need the container's user and group IDs. The container's init process runs them
//! before anything is mounted.

use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::{renameat2, RenameFlags};

use crate::sys::fs::{copy_tree, CopyOptions, Kind};
use crate::sys::path::Root;
use crate::sys::random;
use crate::vagga::failure::{exit, Failure};

use super::stored::Stored;

/// A storage operation to run before a container's root is built. All IDs are relative to the container's
/// user namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chore {
    /// Creates a volume unless it already exists.
    CreateVolume {
        /// The directory that contains the volumes.
        volumes: Stored,
        /// Directory name of the volume. The volume is created under a temporary name and then renamed.
        name: PathBuf,
        /// UID of the volume's owner.
        uid: u32,
        /// GID of the volume's group.
        gid: u32,
        /// An image root and a path in it. The new volume starts with a copy of that directory.
        like: Option<(Stored, PathBuf)>,
    },
    /// Creates an empty directory, replacing any existing one.
    EmptyVolume {
        /// The directory that contains the volumes.
        volumes: Stored,
        /// Directory name of the volume.
        name: PathBuf,
        /// UID of the volume's owner.
        uid: u32,
        /// GID of the volume's group.
        gid: u32,
    },
    /// Copies the mode and owner of one directory to another.
    Resemble {
        /// The directory to change.
        dir: Stored,
        /// The directory whose mode and owner are copied.
        like: Stored,
    },
}

impl Chore {
    /// Runs the task. Fails with exit code 124 and a message that names the path.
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
    // Use a random name, because several services of a group may create the same volume concurrently.
    let number = u64::from_ne_bytes(random::bytes()?);
    let temporary = PathBuf::from(format!(".tmp.{}.{number:x}.new", name.display()));
    empty(&root, &temporary, uid, gid)?;
    if let Some((image, path)) = like {
        begin_like(&root, &temporary, &image.open()?, path)?;
    }
    match renameat2(&root, &temporary, &root, name, RenameFlags::RENAME_NOREPLACE) {
        // Another process created the volume first.
        Err(Errno::EEXIST) => root.remove_all(&temporary),
        // The file system does not support `RENAME_NOREPLACE`.
        Err(Errno::EINVAL) => root.rename(&temporary, name),
        result => Ok(result?),
    }
}

/// Copies the contents, owner and permissions of a directory in `image` to a new volume.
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

/// Changes the owner of `name`. If the IDs are not mapped, as in single-ID mode, logs a warning and keeps the
/// current owner.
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
