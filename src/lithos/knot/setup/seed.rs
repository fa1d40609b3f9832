//! Copies the `seed` of a `!Persistent` volume from the image into a missing or empty volume.
//!
//! The volume's directory is never replaced, because it may be a mount point or be mounted in a running
//! container. The copy is staged inside the volume, in a directory that only the host's root user can enter.
//! Renaming that directory commits the copy, and its entries are then moved into place. After an interruption,
//! the next start discards an uncommitted copy and finishes a committed one.
//!
//! | Seed in the image | Effect |
//! |---|---|
//! | A directory with entries | A missing or empty volume gets its contents, owner, mode and times. |
//! | An empty directory | The same, unless the volume's owner or mode differs from `user`, `group` and `mode`. |
//! | A regular file | A missing volume becomes a copy of that file. |
//! | Missing | A missing volume is created with `user`, `group` and `mode`. |
//!
//! Owners outside the container's ID maps become `user` and `group`. Other containers with a `seed` for the volume
//! wait for the copy.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use common::container::seed::move_entries;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag};
use sys::at;
use sys::fs::{
    CopyFilterDecision, DirTreeCopyOptions, FileKind, FileLock, FileStatMetadata, copy_selected, lock_waiting,
};
use sys::path::ConfinedRootDir;

use crate::knot::planning::spec::{ContainerUidGidSettings, VolumeDirectorySpec};
use crate::knot::setup::state;

/// The names of the staging directory before and after the commit.
const PARTIAL_DIR: &str = ".lithos-seed-partial";
const COMPLETE_DIR: &str = ".lithos-seed-complete";
/// The copy of the seed inside the staging directory.
const CONTENT_DIR: &str = "content";
/// The directory of lock files in `runtime-dir`. A lock on the volume itself could be held by a container.
const LOCKS_DIR: &str = "volume-locks";

/// The host IDs and permissions of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ownership {
    uid: u32,
    gid: u32,
    mode: u32,
}

impl Ownership {
    fn of(stat: &FileStatMetadata) -> Ownership {
        Ownership {
            uid: stat.uid,
            gid: stat.gid,
            mode: stat.permissions(),
        }
    }

    /// Recognizes a staging directory, or a volume whose creation was interrupted.
    fn is_private(self) -> bool {
        self.uid == 0 && self.mode & 0o777 == 0o700
    }

    fn apply(self, dir: &ConfinedRootDir, path: impl AsRef<Path>) -> io::Result<()> {
        dir.chown(&path, self.uid, self.gid)?;
        match dir.lstat(&path)?.kind() {
            FileKind::Symlink => Ok(()),
            _ => dir.chmod(&path, self.mode),
        }
    }
}

/// Creates and seeds one volume.
pub struct VolumeSeeder<'a> {
    pub volume: &'a VolumeDirectorySpec,
    pub image: &'a ConfinedRootDir,
    pub ids: &'a ContainerUidGidSettings,
    pub runtime_dir: &'a Path,
}

impl VolumeSeeder<'_> {
    /// Seeds the volume from the path `seed` of the image. Waits while another container is seeding it.
    pub fn run(&self, seed: &Path) -> io::Result<()> {
        let base = ConfinedRootDir::open(&self.volume.beneath)?;
        let source = match self.image.stat(seed) {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
            Ok(stat) if stat.kind() == FileKind::File => return self.seed_file(seed, &base),
            _ => Some(self.image.subroot(seed)?),
        };
        let creation_lock = self.lock("create", &base)?;
        state::create_volume_dir(self.volume)?;
        drop(creation_lock);
        let volume = match base.subroot(&self.volume.path) {
            // An earlier image has seeded the volume with a file.
            Err(e) if e.kind() == io::ErrorKind::NotADirectory => return Ok(()),
            volume => volume?,
        };
        let _seed_lock = self.lock("seed", &volume)?;
        if open_staging_dir(&volume, PARTIAL_DIR)?.is_some() {
            volume.remove_all(PARTIAL_DIR)?;
        }
        move_into_place(&volume)?;
        if has_data(&volume)? {
            return Ok(());
        }
        self.seed_directory(source.as_ref(), &volume)
    }

    pub(super) fn lock(&self, purpose: &str, dir: &ConfinedRootDir) -> io::Result<FileLock> {
        lock_waiting(&self.lock_path(purpose, dir)?, || ())
    }

    pub(super) fn lock_path(&self, purpose: &str, dir: &ConfinedRootDir) -> io::Result<PathBuf> {
        let locks = self.runtime_dir.join(LOCKS_DIR);
        DirBuilder::new().mode(0o700).recursive(true).create(&locks)?;
        let stat = at::fstat(dir.as_fd())?;
        Ok(locks.join(format!("{purpose}-{}-{}", stat.dev, stat.ino)))
    }

    /// Returns the ownership for a copy of `original`. The host can reach the volume without `nosuid`, so files
    /// lose their setuid and setgid bits. IDs outside the container's ID maps become those of the volume.
    fn safe_ownership(&self, original: &FileStatMetadata) -> Ownership {
        let mut ownership = Ownership::of(original);
        if self.ids.is_mapped() && self.ids.uid_map.to_inside(original.uid).is_none() {
            ownership.uid = self.volume.uid;
        }
        if self.ids.is_mapped() && self.ids.gid_map.to_inside(original.gid).is_none() {
            ownership.gid = self.volume.gid;
        }
        if original.kind() != FileKind::Dir {
            ownership.mode &= 0o777;
        }
        ownership
    }

    fn seed_directory(&self, source: Option<&ConfinedRootDir>, volume: &ConfinedRootDir) -> io::Result<()> {
        let VolumeDirectorySpec { uid, gid, mode, .. } = *self.volume;
        let (configured, current) = (Ownership { uid, gid, mode }, Ownership::of(&volume.stat(".")?));
        let Some(source) = source else {
            return if current.is_private() {
                configured.apply(volume, ".")
            } else {
                Ok(())
            };
        };
        if has_data(source)? {
            let staged = self.stage(source, volume);
            // A running container may have written to the volume during the copy.
            if staged.is_err() || has_data(volume)? {
                return staged.and(volume.remove_all(PARTIAL_DIR));
            }
            volume.rename_new(PARTIAL_DIR, COMPLETE_DIR)?;
            sync_dir(volume.as_fd())?;
            return move_into_place(volume);
        }
        // The volume stays empty, so every start gets here. Keep an owner or mode that a container has set.
        if current == configured || current.is_private() || (current.uid == 0 && uid != 0) {
            let top = source.stat(".")?;
            self.safe_ownership(&top).apply(volume, ".")?;
            volume.set_times(".", top.atime, top.mtime)?;
        }
        Ok(())
    }

    /// Copies `source` into a new staging directory and flushes the copy to disk.
    fn stage(&self, source: &ConfinedRootDir, volume: &ConfinedRootDir) -> io::Result<()> {
        volume.mkdir(PARTIAL_DIR, 0o700)?;
        let staging = open_staging_dir(volume, PARTIAL_DIR)?.ok_or_else(|| {
            io::Error::other(
                "the temporary directory does not belong to root; fill the volume yourself, or remove `seed`",
            )
        })?;
        let top = source.stat(".")?;
        let mut corrections = vec![(PathBuf::from(CONTENT_DIR), self.safe_ownership(&top))];
        let mut select = |path: &Path, stat: &FileStatMetadata| {
            if matches!(stat.kind(), FileKind::CharDevice | FileKind::BlockDevice) || is_staging_name(path) {
                return Ok(CopyFilterDecision::NONE);
            }
            let ownership = self.safe_ownership(stat);
            if ownership != Ownership::of(stat) {
                corrections.push((Path::new(CONTENT_DIR).join(path), ownership));
            }
            Ok(CopyFilterDecision::ALL)
        };
        let options = DirTreeCopyOptions {
            // Extended attributes include file capabilities.
            skip_xattrs: true,
            // A deployment stores equal files as hard links, but a write to one file must not change another.
            separates_hard_links: true,
            ..DirTreeCopyOptions::default()
        };
        copy_selected(source, ".", &staging, CONTENT_DIR, &options, &mut select)?;
        for (path, ownership) in corrections {
            ownership.apply(&staging, path)?;
        }
        // Moving the entries changes the times of the copy, so the staging directory keeps them.
        staging.set_times(".", top.atime, top.mtime)?;
        Ok(nix::unistd::syncfs(&staging)?)
    }

    /// Creates a missing single-file volume. The file gets its name only when it is complete.
    fn seed_file(&self, seed: &Path, base: &ConfinedRootDir) -> io::Result<()> {
        let path = &self.volume.path;
        if base.exists(path) {
            return Ok(());
        }
        let _creation_lock = self.lock("create", base)?;
        state::create_volume_parents(base, self.volume)?;
        let entry = base.resolve_parent(path)?;
        let mut source = self.image.open_read(seed)?;
        let mut copy = File::from(at::open(
            entry.dir(),
            ".".as_ref(),
            OFlag::O_TMPFILE | OFlag::O_WRONLY,
            0o600,
        )?);
        io::copy(&mut source, &mut copy)?;
        let ownership = self.safe_ownership(&at::fstat(source.as_fd())?);
        fchown(&copy, Some(ownership.uid), Some(ownership.gid))?;
        copy.set_permissions(Permissions::from_mode(ownership.mode))?;
        copy.set_modified(source.metadata()?.modified()?)?;
        copy.sync_all()?;
        let unnamed = at::proc_fd_path(copy.as_fd());
        match nix::unistd::linkat(
            AT_FDCWD,
            &*unnamed,
            entry.dir(),
            entry.name,
            AtFlags::AT_SYMLINK_FOLLOW,
        ) {
            Ok(()) | Err(nix::errno::Errno::EEXIST) => sync_dir(entry.dir()),
            Err(e) => Err(e.into()),
        }
    }
}

/// Returns whether the next start may still copy files into `volume`.
pub fn is_pending(volume: &ConfinedRootDir) -> bool {
    volume.exists(COMPLETE_DIR) || has_data(volume).is_ok_and(|has_data| !has_data)
}

pub fn is_staging_name(name: &Path) -> bool {
    name == Path::new(PARTIAL_DIR) || name == Path::new(COMPLETE_DIR)
}

/// Returns whether `dir` contains anything but a staging directory. Does not list a large directory completely.
fn has_data(dir: &ConfinedRootDir) -> io::Result<bool> {
    for entry in std::fs::read_dir(at::proc_fd_path(dir.as_fd()))? {
        if !is_staging_name(entry?.file_name().as_ref()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Opens a staging directory. Returns `None` if it is missing, or if a container has created an entry with its name.
fn open_staging_dir(volume: &ConfinedRootDir, name: &str) -> io::Result<Option<ConfinedRootDir>> {
    let fd = match at::open_dir(volume.as_fd(), name.as_ref()) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        fd => fd?,
    };
    let is_private = Ownership::of(&at::fstat(fd.as_fd())?).is_private();
    Ok(is_private.then(|| ConfinedRootDir::from_fd(fd, name.into())))
}

/// Moves the entries of a committed copy, if there is one, into the volume. Existing entries are kept.
fn move_into_place(volume: &ConfinedRootDir) -> io::Result<()> {
    let Some(staging) = open_staging_dir(volume, COMPLETE_DIR)? else {
        return Ok(());
    };
    let times = staging.stat(".")?;
    if staging.exists(CONTENT_DIR) {
        let content = staging.subroot(CONTENT_DIR)?;
        Ownership::of(&content.stat(".")?).apply(volume, ".")?;
        move_entries(&content, volume)?;
        sync_dir(volume.as_fd())?;
    }
    volume.remove_all(COMPLETE_DIR)?;
    volume.set_times(".", times.atime, times.mtime)
}

fn sync_dir(dir: BorrowedFd<'_>) -> io::Result<()> {
    File::from(at::open_dir(dir, ".".as_ref())?).sync_all()
}
