//! Storage setup tasks that need the container's user and group IDs. The container's init process runs them
//! before anything is mounted.

use std::io;
use std::path::PathBuf;

use common::container::seed::move_entries;
use nix::errno::Errno;
use nix::fcntl::{RenameFlags, renameat2};
use sys::fs::{DirTreeCopyOptions, FileKind, copy_tree};
use sys::path::ConfinedRootDir;
use sys::random;
use vagga_base::anonymous_volume::is_anonymous_name;
use vagga_base::failure::{VaggaError, exit};
use vagga_project::storage::volume_seed::VolumeSeedRecord;

use super::storage_path::ConfinedStoragePath;

/// A storage operation to run before a container's root file system is built. All UIDs and GIDs are those of
/// the container's user namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageSetupTask {
    /// Creates a volume unless it already exists.
    CreateVolume {
        /// The directory that contains the volumes.
        volumes: ConfinedStoragePath,
        /// Directory name of the volume. The volume is created under a temporary name and then renamed.
        name: PathBuf,
        /// UID of the volume's owner.
        uid: u32,
        /// GID of the volume's group.
        gid: u32,
        /// The root directory of an image, and the path of a directory in that image. If set, an empty volume
        /// starts with a copy of that directory.
        seed: Option<(ConfinedStoragePath, PathBuf)>,
    },
    /// Creates an empty directory, replacing any existing one.
    ResetVolume {
        /// The directory that contains the volumes.
        volumes: ConfinedStoragePath,
        /// Directory name of the volume.
        name: PathBuf,
        /// UID of the volume's owner.
        uid: u32,
        /// GID of the volume's group.
        gid: u32,
    },
    /// Copies the mode and owner of one directory to another.
    CopyPermissions {
        /// The directory to change.
        dir: ConfinedStoragePath,
        /// The directory whose mode and owner are copied.
        reference: ConfinedStoragePath,
    },
}

impl StorageSetupTask {
    /// Runs the task. Fails with exit code 124 and a message that names the path.
    pub fn run(&self) -> Result<(), VaggaError> {
        let (path, result) = match self {
            StorageSetupTask::CreateVolume {
                volumes,
                name,
                uid,
                gid,
                seed: like,
            } => (
                volumes.join(name),
                create_volume(volumes, name, (*uid, *gid), like.as_ref()),
            ),
            StorageSetupTask::ResetVolume {
                volumes,
                name,
                uid,
                gid,
            } => (
                volumes.join(name),
                volumes
                    .open()
                    .and_then(|root| recreate_empty(&root, name, *uid, *gid)),
            ),
            StorageSetupTask::CopyPermissions { dir, reference: like } => {
                (dir.clone(), copy_permissions(dir, like))
            }
        };
        result.map_err(|e| {
            VaggaError::new(format!("cannot prepare {:?}: {e}", path.full_path())).with_exit(exit::SETUP)
        })
    }
}

fn create_volume(
    volumes: &ConfinedStoragePath,
    name: &PathBuf,
    (uid, gid): (u32, u32),
    seed: Option<&(ConfinedStoragePath, PathBuf)>,
) -> io::Result<()> {
    let root = volumes.open()?;
    // Use a random temporary name, because several services of a service group may create the same volume
    // concurrently.
    let number = u64::from_ne_bytes(random::bytes()?);
    let temporary = PathBuf::from(format!(".tmp.{}.{number:x}.new", name.display()));
    recreate_empty(&root, &temporary, uid, gid)?;
    if let Some((image, path)) = seed {
        seed_from_image(&root, &temporary, &image.open()?, path)?;
    }
    let is_filled = match renameat2(&root, &temporary, &root, name, RenameFlags::RENAME_NOREPLACE) {
        Err(Errno::EEXIST) => {
            let (filled, removed) = (
                fill_if_empty(&root, &temporary, name),
                root.remove_all(&temporary),
            );
            filled.and_then(|is_filled| removed.map(|()| is_filled))?
        }
        // The file system does not support `RENAME_NOREPLACE`.
        Err(Errno::EINVAL) if root.exists(name) => root.remove_all(&temporary).map(|()| false)?,
        Err(Errno::EINVAL) => root.rename(&temporary, name).map(|()| true)?,
        result => result.map(|()| true)?,
    };
    let name = name.to_string_lossy();
    if let Some((image, path)) = seed.filter(|_| is_filled && is_anonymous_name(&name))
        && let Err(e) = VolumeSeedRecord::create(&root, &name, (&image.open()?, &image.full_path()), path)
    {
        log::info!("cannot record the initial content of the volume {name:?}: {e}");
    }
    Ok(())
}

/// Moves the entries of `seeded` into the volume `name` if that volume is empty. A service whose image has no files
/// there may have created and mounted it, so the directory itself must stay. Returns whether it was filled.
fn fill_if_empty(root: &ConfinedRootDir, seeded: &PathBuf, name: &PathBuf) -> io::Result<bool> {
    if root.read_dir(seeded)?.is_empty() || !root.read_dir(name)?.is_empty() {
        return Ok(false);
    }
    let stat = root.stat(seeded)?;
    set_owner(root, name, stat.uid, stat.gid)?;
    root.chmod(name, stat.permissions())?;
    move_entries(&root.subroot(seeded)?, &root.subroot(name)?)?;
    Ok(true)
}

/// Copies the contents, owner and permissions of a directory in `image` to a new volume.
fn seed_from_image(
    root: &ConfinedRootDir,
    name: &PathBuf,
    image: &ConfinedRootDir,
    path: &PathBuf,
) -> io::Result<()> {
    if !image.stat(path).is_ok_and(|stat| stat.kind() == FileKind::Dir) {
        return Ok(());
    }
    let options = DirTreeCopyOptions {
        overwrite_dir_attributes: true,
        ignore_chown_errors: true,
        ..DirTreeCopyOptions::default()
    };
    // Open `path` with `subroot`, because it may be a symlink to the directory that is to be copied.
    copy_tree(&image.subroot(path)?, "/", root, name, &options).map(drop)
}

fn recreate_empty(root: &ConfinedRootDir, name: &PathBuf, uid: u32, gid: u32) -> io::Result<()> {
    root.remove_all(name)?;
    root.mkdir(name, 0o755)?;
    set_owner(root, name, uid, gid)
}

fn copy_permissions(dir: &ConfinedStoragePath, reference: &ConfinedStoragePath) -> io::Result<()> {
    let expected = reference.open()?.stat("/")?;
    let root = dir.open()?;
    let actual = root.stat("/")?;
    if (actual.uid, actual.gid) != (expected.uid, expected.gid) {
        set_owner(&root, &PathBuf::from("/"), expected.uid, expected.gid)?;
    }
    if actual.mode != expected.mode {
        root.chmod("/", expected.mode & 0o7777)?;
    }
    Ok(())
}

/// Changes the owner of `name`. If the IDs are not mapped in the user namespace, for example because the user
/// has no subordinate IDs, logs a warning and keeps the current owner.
fn set_owner(root: &ConfinedRootDir, name: &PathBuf, uid: u32, gid: u32) -> io::Result<()> {
    if (uid, gid) == (0, 0) {
        return Ok(());
    }
    match root.chown(name, uid, gid) {
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {
            log::warn!(
                "cannot change the owner of the volume directory {name:?} to {uid}:{gid}: the container has \
                 no such user or group ID; add the IDs to the container's `uids` and `gids` in vagga.yaml, \
                 for example `uids: [0-65535]`"
            );
            Ok(())
        }
        result => result,
    }
}
