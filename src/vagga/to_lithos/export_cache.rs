//! Keeps the export of a container between deployments, so that `_deploy` rewrites only the project files, the
//! container files and the directories that a rebuild has changed.
//!
//! ```text
//! .roots/NAME.HASH/export.APP/root      the exported image; most files are hard links to the built image
//! .roots/NAME.HASH/export.APP/key       the inputs of `root`, as JSON; missing while `root` is being changed
//! .roots/NAME.HASH/export.APP/digests   the digest cache of `verwalter deploy`
//! .roots/NAME.HASH/export.APP.lock      locked for the whole deployment
//! ```
//!
//! The export is inside an image's directory, so it is removed with that image. The deployment of another
//! version moves the export into the directory of that version.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::export_sync::{self, copy_options, ExportedDirFingerprints};
use crate::sys::fs::{copy_tree, for_each_entry, lock, FileCopyMethod, FileKind, FileLock};
use crate::sys::path::ConfinedRootDir;
use crate::sys::proc::boot_id;
use crate::vagga::build::spare::{images_and_spares, EXPORT_PREFIX};
use crate::vagga::config::version::CURRENT_VERSION;
use crate::vagga::ids::ContainerIdMaps;
use crate::vagga::layers::{image_layers, BuildLayerCache};
use crate::vagga::storage::lock::lock_path;
use crate::vagga::storage::{is_real_dir, metadata, ContainerImage, ProjectStorage};

const ROOT_DIR: &str = "root";
const KEY_FILE: &str = "key";
const DIGESTS_FILE: &str = "digests";

/// The directory that holds the export of one image for one application.
pub struct CachedImageExport {
    dir: PathBuf,
    layer_cache_dir: PathBuf,
    _lock: Option<FileLock>,
}

/// The contents of the file `key`.
#[derive(Serialize, Deserialize)]
struct CachedExportInputs {
    /// The export is discarded if this description of its settings changes.
    settings: String,
    /// Identifies the build of the exported image.
    build: String,
    directories: ExportedDirFingerprints,
}

impl CachedImageExport {
    /// Locks the kept export. Uses the directory `temporary` instead if another deployment holds the lock, or
    /// if the image's directory is not writable.
    pub fn open(
        storage: &ProjectStorage,
        image: &ContainerImage,
        ids: &ContainerIdMaps,
        application: &str,
        temporary: PathBuf,
    ) -> CachedImageExport {
        let name = format!("{EXPORT_PREFIX}{application}");
        let kept = image.dir.join(&name);
        let try_lock = |export: &Path| lock(&lock_path(export), true, false).ok().flatten();
        let take_from = |other_image: &PathBuf| {
            let export = other_image.join(&name);
            is_real_dir(&export)
                && metadata::same_maps(other_image, ids).unwrap_or(false)
                && try_lock(&export).is_some_and(|_lock| std::fs::rename(&export, &kept).is_ok())
        };
        let lock = try_lock(&kept).filter(|_| {
            is_real_dir(&kept)
                || images_and_spares(storage, &image.name).iter().any(take_from)
                || std::fs::create_dir(&kept).is_ok()
        });
        CachedImageExport {
            dir: if lock.is_some() { kept } else { temporary },
            layer_cache_dir: storage.layers(),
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
        image: &ContainerImage,
        epoch: i64,
        rewritten: &BTreeSet<&Path>,
        mount_points: &BTreeSet<PathBuf>,
        add_files: &dyn Fn(&ConfinedRootDir) -> io::Result<()>,
    ) -> io::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let dir = ConfinedRootDir::open(&self.dir)?;
        let built = ConfinedRootDir::open(image.root())?;
        let added_paths = rewritten
            .iter()
            .copied()
            .chain(mount_points.iter().map(PathBuf::as_path));
        let symlinks = added_paths
            .flat_map(Path::ancestors)
            .map(|path| built.read_link(path).ok());
        // The export is not flushed to disk, so a power failure may have truncated its files.
        let (boot, symlinks) = (boot_id(), Vec::from_iter(symlinks));
        let settings =
            format!("{CURRENT_VERSION} {epoch} {rewritten:?} {mount_points:?} {symlinks:?} {boot}");
        let is_restorable = can_restore(&built, rewritten);
        let previous = dir
            .open_read(KEY_FILE)
            .and_then(io::read_to_string)
            .unwrap_or_default();
        let previous = serde_json::from_str::<CachedExportInputs>(&previous).ok();
        let previous =
            previous.filter(|old| is_restorable && old.settings == settings && is_real_dir(&self.root()));
        dir.remove_all(KEY_FILE)?;
        let build = image_layers::build_identity(&image.dir);
        let reused = previous.and_then(|previous| {
            if previous.build == build {
                return Some(previous.directories);
            }
            let synced = self.sync(image, epoch, &previous.directories);
            synced
                .inspect_err(|e| log::info!("cannot update the previous export: {e}"))
                .ok()
        });
        let directories = match reused {
            Some(directories) => directories,
            None => {
                dir.remove_all(ROOT_DIR)?;
                dir.mkdir(ROOT_DIR, 0o755)?;
                self.sync(image, epoch, &BTreeSet::new())?
            }
        };
        let root = dir.subroot(ROOT_DIR)?;
        if !is_restorable {
            return add_files(&root);
        }
        // A new export takes this step too. The step changes the modification times of the parent directories,
        // and the image ID must not depend on whether the export was reused.
        for path in rewritten {
            root.remove_all(path)?;
            if built.exists(path) {
                copy_tree(&built, path, &root, path, &copy_options(FileCopyMethod::Copy))?;
            }
        }
        add_files(&root)?;
        let inputs = serde_json::to_vec(&CachedExportInputs {
            settings,
            build,
            directories,
        })?;
        dir.create_new(KEY_FILE, 0o644)?.write_all(&inputs)
    }

    fn sync(
        &self,
        image: &ContainerImage,
        epoch: i64,
        previous: &ExportedDirFingerprints,
    ) -> io::Result<ExportedDirFingerprints> {
        let (built, export) = (
            ConfinedRootDir::open(image.root())?,
            ConfinedRootDir::open(self.root())?,
        );
        let (cache, ids) = (
            BuildLayerCache::open(&self.layer_cache_dir).ok(),
            image_layers::stack(&image.dir),
        );
        let layers = cache.as_ref().zip(ids.as_ref()).and_then(|(cache, ids)| {
            ids.iter()
                .map(|id| Some((&*id.build_id, cache.open_existing(id)?)))
                .collect()
        });
        // An image whose layers are unavailable counts as one layer.
        let build = image_layers::build_identity(&image.dir);
        let layers = layers.unwrap_or(vec![(&*build, built.try_clone()?)]);
        export_sync::sync(&built, &layers, &export, epoch, previous)
    }
}

/// Returns whether restoring `paths` from the image undoes every write to them. That is not certain if a write
/// can follow a symlink, which may come from the image or from the project files of an enclosing path.
fn can_restore(image: &ConfinedRootDir, paths: &BTreeSet<&Path>) -> bool {
    paths.iter().all(|path| {
        let is_nested = path.ancestors().skip(1).any(|parent| paths.contains(parent));
        !is_nested
            && match image.lstat(path).map(|stat| stat.kind()) {
                Ok(FileKind::Dir) => {
                    path.parent().is_some() && links_only_to_files(image, path).unwrap_or(false)
                }
                Ok(kind) => kind == FileKind::File,
                Err(e) => e.kind() == io::ErrorKind::NotFound,
            }
    })
}

/// Returns whether all symlinks below `dir` point to regular files. A copy replaces those instead of following
/// them.
fn links_only_to_files(image: &ConfinedRootDir, dir: &Path) -> io::Result<bool> {
    let mut result = true;
    for_each_entry(&image.subroot(dir)?, &mut |path, stat| {
        result &= stat.kind() != FileKind::Symlink || image.stat(dir.join(path))?.kind() == FileKind::File;
        Ok(())
    })?;
    Ok(result)
}
