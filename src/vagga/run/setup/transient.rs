//! Private writable views of images, for `write-mode: transient-hard-link-copy` and `run -W`.
//!
//! Despite the name of the mode, hard links are not used, because an in-place write would corrupt the image.
//! Changes go to the upper layer of an overlay if the kernel allows it. Otherwise the image is copied, using
//! reflinks where possible.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use common::container::{BindMountSource, MountOperation, MountPlan, RootfsBaseFilesystem};
use sys::fs::{DirTreeCopyOptions, FileKind, FileLock, copy_tree, lock};
use sys::process::{self, HelperProcess, NamespaceFlags};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids;
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::rebase;
use super::service_record::{self, IDENTITY_FILE};
use super::storage_path::ConfinedStoragePath;
use super::storage_task::StorageSetupTask;

/// Marks a complete copy of the image, which a restart must not overwrite.
pub(super) const COPIED_MARKER: &str = "copied";

/// A writable root file system for one command. Its directory is removed on drop, unless it is a service's record.
#[derive(Debug)]
pub struct TransientRootfs {
    parent_dir: ConfinedStoragePath,
    name: PathBuf,
    image: ConfinedStoragePath,
    overlay: bool,
    /// PID of the process that created the directory. Forked children must not remove it on drop.
    creator_pid: u32,
    _lock: Option<FileLock>,
}

impl TransientRootfs {
    /// Creates the directory `.transient/NAME.HASH8.PID` for a temporary writable root file system. `NAME` is
    /// the container and `HASH8` is its abbreviated version hash. If that directory name is taken, uses
    /// `NAME.HASH8.N.PID` with a counter `N`. Also removes the directories of processes that have exited.
    pub fn create(
        project: &Path,
        storage: &ProjectStorage,
        image: &ContainerImage,
    ) -> Result<TransientRootfs, VaggaError> {
        let path = storage.base.join(".transient");
        storage.create_dir(&path)?;
        let parent_dir = ConfinedStoragePath::new(project, storage, &path);
        remove_stale_dirs(&parent_dir);
        let version = image.dir.file_name().unwrap_or_default().to_string_lossy();
        let name = create_unique_dir(&parent_dir, &version).map_err(|e| copy_error(&path, &e))?;
        let dir = parent_dir.join(&name).full_path();
        let dir_lock = lock(&dir, true, false).map_err(|e| copy_error(&dir, &e))?;
        let image = ConfinedStoragePath::new(project, storage, &image.root());
        TransientRootfs::in_dir(parent_dir, name, image, dir_lock)
    }

    /// Uses the existing directory `name`, with any files from an earlier run.
    pub(super) fn in_dir(
        parent_dir: ConfinedStoragePath,
        name: PathBuf,
        image: ConfinedStoragePath,
        dir_lock: Option<FileLock>,
    ) -> Result<TransientRootfs, VaggaError> {
        let dir = parent_dir.join(&name).full_path();
        let mut transient = TransientRootfs {
            image,
            overlay: true,
            creator_pid: std::process::id(),
            _lock: dir_lock,
            parent_dir,
            name,
        };
        transient.overlay = transient.create_layer_dirs().map_err(|e| copy_error(&dir, &e))?;
        Ok(transient)
    }

    /// Ensures that the files are removed on drop.
    pub fn discard(&self) {
        if let Err(e) = service_record::invalidate(&self.dir()) {
            log::warn!("cannot discard {:?}: {e}", self.dir().full_path());
        }
    }

    /// Returns the mount at the bottom of the container's root file system, on top of which all other mounts
    /// are made.
    pub fn base(&self) -> RootfsBaseFilesystem {
        if self.overlay {
            RootfsBaseFilesystem::Overlay {
                lower: self.image.source(),
                upper: self.upper().source(),
                work: self.dir().join("work").source(),
            }
        } else {
            self.copied_base()
        }
    }

    /// Like [`Self::base`], with the changes that another instance has left in the directory `other`.
    pub fn base_with_files_of(&self, other: &ConfinedStoragePath) -> RootfsBaseFilesystem {
        if other.open().is_ok_and(|dir| dir.exists(COPIED_MARKER)) {
            return RootfsBaseFilesystem::Bind {
                source: other.join("root").source(),
                write: true,
            };
        }
        RootfsBaseFilesystem::Overlay {
            lower: self.image.source(),
            upper: other.join("upper").source(),
            work: self.dir().join("work").source(),
        }
    }

    /// Completes the change of a service's image. Must be called in the container's init process, before the root is
    /// mounted.
    pub fn finish_rebase(&self) -> Result<(), VaggaError> {
        let finish = || {
            let dir = self.dir().open()?;
            if rebase::is_pending(&dir) {
                rebase::finish(&dir, &self.upper().open()?, &self.image.open()?)?;
            }
            io::Result::Ok(())
        };
        finish().map_err(|e| {
            VaggaError::new(format!("cannot keep the service's files with its new image: {e}"))
                .with_exit(exit::SETUP)
                .with_hint("to discard its files outside volumes, run `vagga up --force-recreate`")
        })
    }

    /// Removes the empty directories that an earlier start has created as mount points, because the project may now
    /// have a file to mount there. The root must not be mounted.
    pub fn remove_mount_points(&self, plan: &MountPlan) {
        let layer = if self.overlay {
            self.upper()
        } else {
            self.copy_dir()
        };
        let Ok(layer) = layer.open() else {
            return;
        };
        for operation in &plan.ops {
            if let MountOperation::Bind {
                source: BindMountSource::Beneath { .. },
                target,
                ..
            } = operation
            {
                let _ = layer.rmdir(target);
            }
        }
    }

    /// Returns the setup task that must run before the temporary writable root is mounted.
    pub fn setup_task(&self) -> StorageSetupTask {
        StorageSetupTask::CopyPermissions {
            dir: if self.overlay {
                self.upper()
            } else {
                self.copy_dir()
            },
            reference: self.image.clone(),
        }
    }

    /// Returns the mount for the container's root file system when the image is copied instead of mounted as
    /// an overlay. [`TransientRootfs::copy_image`] must be called first.
    pub fn copied_base(&self) -> RootfsBaseFilesystem {
        RootfsBaseFilesystem::Bind {
            source: self.copy_dir().source(),
            write: true,
        }
    }

    /// Returns whether the writable root file system is expected to use overlayfs and not a copy of the
    /// image. Mounting the overlay can still fail.
    pub fn is_overlay(&self) -> bool {
        self.overlay
    }

    /// Copies the image, unless a copy exists. Must be called in the container's init process, which
    /// runs with the container's UID and GID maps.
    pub fn copy_image(&self) -> Result<(), VaggaError> {
        let copy = || {
            let dir = self.dir().open()?;
            if dir.exists(COPIED_MARKER) {
                return Ok(());
            }
            let (from, to) = (self.image.open()?, self.copy_dir().open()?);
            copy_tree(
                &from,
                Path::new("/"),
                &to,
                Path::new("/"),
                &DirTreeCopyOptions::default(),
            )?;
            dir.create(COPIED_MARKER, 0o644).map(drop)
        };
        copy()
            .map_err(|e| copy_error(&self.copy_dir().full_path(), &e))
            .and_then(|()| {
                StorageSetupTask::CopyPermissions {
                    dir: self.copy_dir(),
                    reference: self.image.clone(),
                }
                .run()
            })
    }

    pub fn dir(&self) -> ConfinedStoragePath {
        self.parent_dir.join(&self.name)
    }

    fn upper(&self) -> ConfinedStoragePath {
        self.dir().join("upper")
    }

    fn copy_dir(&self) -> ConfinedStoragePath {
        self.dir().join("root")
    }

    /// Creates the directories for an overlayfs mount, and also those for a copy of the image in case the
    /// mount fails. Returns whether the file system supports the `user.*` extended attributes that overlayfs
    /// needs.
    fn create_layer_dirs(&self) -> io::Result<bool> {
        let dir = self.dir().open()?;
        for name in ["upper", "work", "root"] {
            dir.mkdir_all(name, 0o755)?;
        }
        let probe = OsStr::new("user.overlay.vagga");
        Ok(!dir.exists(COPIED_MARKER) && dir.set_xattr("work", probe, b"y").is_ok())
    }
}

impl Drop for TransientRootfs {
    fn drop(&mut self) {
        if self.creator_pid != std::process::id() {
            return;
        }
        if self.dir().open().is_ok_and(|dir| dir.exists(IDENTITY_FILE)) {
            // overlayfs leaves a directory with mode 0 there, on which `find` and `rm -r` would fail.
            remove(&self.dir(), Path::new("work"));
        } else {
            remove(&self.parent_dir, &self.name);
        }
    }
}

/// Creates a uniquely named directory in `parent_dir` and returns its name.
fn create_unique_dir(parent_dir: &ConfinedStoragePath, version: &str) -> io::Result<PathBuf> {
    let root = parent_dir.open()?;
    let pid = std::process::id();
    let mut n = 0;
    loop {
        let name = PathBuf::from(match n {
            0 => format!("{version}.{pid}"),
            n => format!("{version}.{n}.{pid}"),
        });
        match root.mkdir(&name, 0o755) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => n += 1,
            result => return result.map(|()| name),
        }
    }
}

/// Removes the temporary writable root directories that killed processes have left behind.
fn remove_stale_dirs(parent_dir: &ConfinedStoragePath) {
    let Ok(entries) = parent_dir.open().and_then(|root| root.read_dir("/")) else {
        return;
    };
    for entry in entries {
        let name = PathBuf::from(entry.name);
        let pid = name.to_str().and_then(|name| {
            let (_, pid) = name.rsplit_once('.')?;
            pid.parse::<i32>().ok()
        });
        let alive = pid.is_none_or(|pid| process::kill(pid, 0).is_ok());
        // Also check the directory's lock, because the PID in its name may belong to another PID namespace or
        // may have been reused.
        if !alive
            && entry.kind == FileKind::Dir
            && let Ok(Some(_held)) = lock(&parent_dir.join(&name).full_path(), true, false)
        {
            remove(parent_dir, &name);
        }
    }
}

/// Removes a directory whose files may belong to any user of the container. A failure is only logged, because
/// `vagga clean` can retry later.
pub(super) fn remove(parent_dir: &ConfinedStoragePath, name: &Path) {
    let removed = parent_dir.open().and_then(|root| root.remove_all(name));
    if removed.is_err()
        && let Err(e) = remove_in_user_namespace(parent_dir, name)
    {
        log::warn!(
            "cannot remove {:?}: {e}; remove it later with `vagga clean --transient`",
            parent_dir.join(name).full_path()
        );
    }
}

/// Removes a directory. The removal runs in a child process that is root in a user namespace with all of the
/// user's subordinate IDs.
fn remove_in_user_namespace(parent_dir: &ConfinedStoragePath, name: &Path) -> Result<(), String> {
    let maps = ids::maximal_maps().map_err(|e| e.report())?;
    let helper = HelperProcess::start(NamespaceFlags::USER, |_| parent_dir.open()?.remove_all(name))
        .map_err(|e| e.to_string())?;
    maps.write(helper.pid()).map_err(|e| e.to_string())?;
    helper.finish().map_err(|e| e.to_string())
}

fn copy_error(path: &Path, e: &io::Error) -> VaggaError {
    VaggaError::new(format!(
        "cannot create a temporary writable copy \
        of the image in {path:?}: {e}"
    ))
    .with_exit(exit::SETUP)
}
