//! Keeps the export of an image between deployments, so that `_deploy` rewrites only the project files and the
//! container files.
//!
//! ```text
//! .roots/NAME.HASH/export.APP/root      the exported image; most files are hard links to the built image
//! .roots/NAME.HASH/export.APP/key       the inputs of `root`; missing while `root` is being changed
//! .roots/NAME.HASH/export.APP/digests   the digest cache of `verwalter deploy`
//! .roots/NAME.HASH/export.APP.lock      locked for the whole deployment
//! ```
//!
//! The export is inside the image's directory, so every command that removes or replaces the image also
//! removes the export.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::times;
use crate::sys::fs::{
    copy_selected, copy_tree, lock, CopyFilterDecision, DirTreeCopyOptions, FileCopyMethod, FileKind,
    FileLock,
};
use crate::sys::path::ConfinedRootDir;
use crate::sys::proc::boot_id;
use crate::vagga::config::version::CURRENT_VERSION;
use crate::vagga::storage::lock::lock_path;
use crate::vagga::storage::{is_real_dir, ContainerImage};

const ROOT_DIR: &str = "root";
const KEY_FILE: &str = "key";
const DIGESTS_FILE: &str = "digests";

/// The directory that holds the export of one image for one application.
pub struct CachedImageExport {
    dir: PathBuf,
    _lock: Option<FileLock>,
}

impl CachedImageExport {
    /// Locks the kept export. Uses the directory `temporary` instead if another deployment holds the lock, or
    /// if the image's directory is not writable.
    pub fn open(image: &ContainerImage, application: &str, temporary: PathBuf) -> CachedImageExport {
        let kept = image.dir.join(format!("export.{application}"));
        let lock = lock(&lock_path(&kept), true, false).ok().flatten();
        let lock = lock.filter(|_| is_real_dir(&kept) || std::fs::create_dir(&kept).is_ok());
        CachedImageExport {
            dir: if lock.is_some() { kept } else { temporary },
            _lock: lock,
        }
    }

    pub fn root(&self) -> PathBuf {
        self.dir.join(ROOT_DIR)
    }

    pub fn digest_cache(&self) -> PathBuf {
        self.dir.join(DIGESTS_FILE)
    }

    /// Makes the export equal to `image`, and calls `add_files`. Runs as the container's root user.
    ///
    /// `add_files` may write at or below the paths `rewritten`, and may create the directories `mount_points`.
    pub(super) fn update(
        &self,
        image: &ConfinedRootDir,
        epoch: i64,
        rewritten: &BTreeSet<&Path>,
        mount_points: &BTreeSet<PathBuf>,
        add_files: &dyn Fn(&ConfinedRootDir) -> io::Result<()>,
    ) -> io::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let dir = ConfinedRootDir::open(&self.dir)?;
        // The export is not flushed to disk, so a power failure may have truncated its files.
        let boot = boot_id();

        let key = format!("{CURRENT_VERSION} {epoch} {rewritten:?} {mount_points:?} {boot}");
        let is_restorable = can_restore(image, rewritten);
        let old_key = dir.open_read(KEY_FILE).and_then(io::read_to_string);
        let is_reusable = is_restorable && old_key.is_ok_and(|old| old == key) && is_real_dir(&self.root());
        dir.remove_all(KEY_FILE)?;
        if !is_reusable {
            dir.remove_all(ROOT_DIR)?;
            dir.mkdir(ROOT_DIR, 0o755)?;
        }
        let root = dir.subroot(ROOT_DIR)?;
        if !is_reusable {
            link_image(image, &root, epoch)?;
        }
        // A new export takes this step too. The step changes the modification times of the parent directories,
        // and the image ID must not depend on whether the export was reused.
        for path in rewritten.iter().filter(|_| is_restorable) {
            root.remove_all(path)?;
            if image.exists(path) {
                copy_tree(image, path, &root, path, &copy_options(FileCopyMethod::Copy))?;
            }
        }
        add_files(&root)?;
        dir.create_new(KEY_FILE, 0o644)?.write_all(key.as_bytes())
    }
}

pub(super) fn copy_options(method: FileCopyMethod) -> DirTreeCopyOptions {
    DirTreeCopyOptions {
        method,
        overwrite_dir_attributes: true,
        ignore_chown_errors: true,
        ..DirTreeCopyOptions::default()
    }
}

/// Returns whether restoring `paths` from the image undoes every write to them. That is not certain if a write
/// can follow a symlink, which may come from the image or from the project files of an enclosing path.
fn can_restore(image: &ConfinedRootDir, paths: &BTreeSet<&Path>) -> bool {
    paths.iter().all(|path| {
        let is_nested = path.ancestors().skip(1).any(|parent| paths.contains(parent));
        !is_nested
            && match image.lstat(path).map(|stat| stat.kind()) {
                Ok(FileKind::Dir) => image.read_dir(path).is_ok_and(|entries| entries.is_empty()),
                Ok(kind) => kind == FileKind::File,
                Err(e) => e.kind() == io::ErrorKind::NotFound,
            }
    })
}

/// Hard-links the files that the export leaves unchanged, and copies the others.
fn link_image(image: &ConfinedRootDir, to: &ConfinedRootDir, epoch: i64) -> io::Result<()> {
    for method in [FileCopyMethod::HardLink, FileCopyMethod::Copy] {
        copy_selected(image, "/", to, "/", &copy_options(method), &mut |path, stat| {
            let is_copied = stat.kind() != FileKind::File || times::may_change(path, stat.mtime, epoch);
            Ok(CopyFilterDecision {
                select: is_copied == (method == FileCopyMethod::Copy),
                descend: true,
            })
        })?;
    }
    Ok(())
}
