//! Manages the containers' directories in `scratch-dir`, which hold their temporary files on disk.
//!
//! Each start creates a directory with a new name, so it never waits for a removal. The container's init process
//! holds a lock file next to the directory. Any directory without a held lock can be removed. This rule also
//! holds after a reboot, and for several supervisors that share one `scratch-dir`.

use std::fs::DirBuilder;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use sys::fs::{FileLock, force_remove_at, lock, lock_waiting};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;

use crate::knot::setup::layer::InstanceLayer;

/// Only entries with these extensions are removed, because `scratch-dir` may contain other files.
const DIR_EXTENSION: &str = "lithos-scratch";
const LOCK_EXTENSION: &str = "lithos-lock";

/// The directory of one container in `scratch-dir`, which is created on first use.
pub struct ContainerScratch {
    base: PathBuf,
    name: PathBuf,
    lock: Option<FileLock>,
    subdir_count: usize,
    /// Holds the changes to the image instead, if they outlast the container.
    pub layer: Option<InstanceLayer>,
    /// The locks that pin the container's checkouts.
    pub pins: Vec<FileLock>,
}

impl ContainerScratch {
    pub fn new(base: &Path, container: &str) -> ContainerScratch {
        let (label, pid, now) = (
            container.replace('/', "."),
            std::process::id(),
            UnixTime::now().as_millis(),
        );
        ContainerScratch {
            base: base.into(),
            name: format!("{label:.50}.{pid}.{now}.{DIR_EXTENSION}").into(),
            lock: None,
            subdir_count: 0,
            layer: None,
            pins: Vec::new(),
        }
    }

    /// Creates an empty directory. Only the host's root user can enter its parent, so other users can neither
    /// read the container's files nor run its setuid programs.
    pub fn create_subdir(&mut self) -> io::Result<ConfinedRootDir> {
        self.try_create_subdir().map_err(|e| {
            let base = self.base.display();
            io::Error::other(format!(
                "cannot create a directory in {base}: {e}; free space there, or change `scratch-dir` in the master file"
            ))
        })
    }

    fn try_create_subdir(&mut self) -> io::Result<ConfinedRootDir> {
        let dir = self.base.join(&self.name);
        if self.lock.is_none() {
            std::fs::create_dir_all(self.base.parent().unwrap_or(&self.base))?;
            DirBuilder::new().mode(0o700).recursive(true).create(&self.base)?;
            self.lock = Some(lock_waiting(&dir.with_extension(LOCK_EXTENSION), || ())?);
            DirBuilder::new().mode(0o700).create(&dir)?;
        }
        self.subdir_count += 1;
        let subdir = dir.join(self.subdir_count.to_string());
        DirBuilder::new().mode(0o700).create(&subdir)?;
        ConfinedRootDir::open(subdir)
    }

    /// Returns the locks that the container holds until it exits.
    pub fn into_locks(self) -> Vec<FileLock> {
        let layer = self.layer.map(|layer| layer.lock);
        Vec::from_iter(self.lock.into_iter().chain(layer).chain(self.pins))
    }
}

/// Moves the directory `dir` to `base`, from where [`remove_unused`] removes it.
pub fn adopt(base: &Path, dir: &Path) -> io::Result<()> {
    let inode = dir.metadata()?.ino();
    std::fs::rename(dir, base.join(format!("{inode}.{DIR_EXTENSION}")))
}

/// Removes the directories of all exited containers from `base`. This can take minutes.
pub fn remove_unused(base: &Path) -> Result<(), String> {
    let describe = |path: &Path, e: io::Error| {
        format!(
            "cannot remove temporary files in {}: {e}; lithos tries again when the next container exits",
            path.display()
        )
    };
    let top = match ConfinedRootDir::open(base) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        top => top.map_err(|e| describe(base, e))?,
    };
    let mut result = Ok(());
    for entry in top.read_dir(".").map_err(|e| describe(base, e))? {
        let name = Path::new(&entry.name);
        let is_ours = name
            .extension()
            .is_some_and(|extension| extension == DIR_EXTENSION || extension == LOCK_EXTENSION);
        if is_ours && top.exists(name) {
            result = result.and(remove_if_unlocked(&top, name).map_err(|e| describe(&base.join(name), e)));
        }
    }
    result
}

fn remove_if_unlocked(top: &ConfinedRootDir, name: &Path) -> io::Result<()> {
    let lock_name = name.with_extension(LOCK_EXTENSION);
    let Some(_held) = lock(&top.path().join(&lock_name), true, false)? else {
        return Ok(());
    };
    force_remove_at(top.as_fd(), name.with_extension(DIR_EXTENSION).as_os_str(), None)?;
    top.unlink(lock_name)
}
