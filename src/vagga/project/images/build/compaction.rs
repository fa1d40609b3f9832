//! Frees the directory tree of an old image for the next build, without losing that version.
//!
//! A *compacted* image is the directory `.roots/.compacted.NAME.HASH8`. It has the image's metadata files, but no
//! `root`. Its layers are kept until it is removed, so its tree can be restored without running a build step.
//! The tree itself becomes a spare (see the `spare` module).
//!
//! A build never compacts the current image, an image in use or a small one. It also keeps the images that were restored,
//! that have an index, or whose files are part of the version of another container.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use sys::fs::{lock, remove_tree};
use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::sandbox;

use super::job::ContainerBuildJob;
use super::spare;
use crate::images::files::INDEX_FILE;
use crate::images::layers::{self, BuildLayerCache, image_layers};
use crate::storage::metadata::{self, ImageFlag, ImageVerification};
use crate::storage::{COMPACTED_PREFIX, ProjectStorage};

/// Exit code of the restoring process if a layer is missing or modified.
const EXIT_LAYERS_UNUSABLE: u8 = 2;

/// Returns the directory that the image in `image_dir` has while it is compacted.
pub(super) fn compacted_dir(image_dir: &Path) -> PathBuf {
    with_prefix(COMPACTED_PREFIX, image_dir)
}

fn with_prefix(prefix: &str, dir: &Path) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!("{prefix}{name}"))
}

/// Compacts the most recent image of `container` that is neither current nor in use, if there is one.
pub(super) fn compact_one(
    storage: &ProjectStorage,
    container: &str,
    ids: &ContainerIdMaps,
) -> Result<(), VaggaError> {
    for dir in spare::image_dirs(storage, container) {
        // Deduplication may have replaced files of an indexed image, so its layers no longer describe it.
        let is_eligible = ImageFlag::Compactable.is_set(&dir)
            && !dir.join(INDEX_FILE).exists()
            && metadata::same_maps(&dir, ids).unwrap_or(false)
            && !metadata::is_copy(&dir, ids);
        if !is_eligible {
            continue;
        }
        let Ok(Some(_unused)) = storage.lock_unused(&dir) else {
            continue;
        };
        let linked = storage.linked_images()?;
        let is_linked = dir.file_name().is_some_and(|name| linked.contains(name));
        if !is_linked && write_compacted(storage, &dir).with_path("compact", &dir)? {
            return spare::retire(storage, container, &dir);
        }
    }
    Ok(())
}

/// Creates the compacted form of the image in `dir`. Returns `false` if its layers could not restore it.
fn write_compacted(storage: &ProjectStorage, dir: &Path) -> io::Result<bool> {
    let cache = storage.layers();
    let Some(stack) = image_layers::stack(dir) else {
        return Ok(false);
    };
    // The lock prevents the removal of layers until the compacted image protects them.
    let _cache_lock = lock(&cache.join(".lock"), false, true)?;
    if !layers::retain_layers(&cache, &stack) {
        return Ok(false);
    }
    remove_compacted(dir)?;
    let compacted = compacted_dir(dir);
    let temporary = with_prefix(".tmp", &compacted);
    fs::create_dir(&temporary)?;
    link_metadata(dir, &temporary)?;
    fs::rename(&temporary, &compacted)?;
    Ok(true)
}

/// Removes the compacted form of the image in `dir`, if it exists.
pub(super) fn remove_compacted(dir: &Path) -> io::Result<()> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    let compacted = compacted_dir(dir);
    // A partly deleted directory must not look like a compacted image.
    let temporary = with_prefix(".tmp", &compacted);
    ignore_missing(remove_tree(&temporary))?;
    ignore_missing(fs::rename(&compacted, &temporary).and_then(|()| remove_tree(&temporary)))
}

/// Hard-links the metadata files that `target` lacks, except for those that describe one directory tree.
fn link_metadata(source: &Path, target: &Path) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let name = entry.file_name();
        let text = name.to_string_lossy();
        let is_omitted = metadata::describes_tree(&text) || text.starts_with(spare::EXPORT_PREFIX);
        if entry.file_type()?.is_file() && !is_omitted && !target.join(&name).exists() {
            fs::hard_link(entry.path(), target.join(&name))?;
        }
    }
    Ok(())
}

impl ContainerBuildJob<'_> {
    /// Restores the image `compacted` in the build directory. Returns `false` if it must be built instead.
    ///
    /// The result is not compactable, because a user who has returned to a version is likely to return again.
    pub(super) fn restore(&self, compacted: &Path) -> Result<bool, VaggaError> {
        let status = sandbox::run(self.ids, || match self.restore_in_namespace(compacted) {
            Ok(true) => 0,
            Ok(false) => EXIT_LAYERS_UNUSABLE,
            Err(e) => {
                common::report!("{}", e.report());
                1
            }
        })?;
        match status {
            ChildWaitStatus::Exited(0) => Ok(true),
            ChildWaitStatus::Exited(EXIT_LAYERS_UNUSABLE) => Ok(false),
            _ => Err(VaggaError::new(format!(
                "cannot restore the image of container {0:?} from its layers; try again, or run `vagga build \
                 --force {0}`",
                self.name
            ))),
        }
    }

    fn restore_in_namespace(&self, compacted: &Path) -> Result<bool, VaggaError> {
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        let Ok(cache) = BuildLayerCache::open(&self.storage.layers()) else {
            return Ok(false);
        };
        let stack: Option<Vec<_>> = image_layers::stack(compacted)
            .and_then(|ids| ids.iter().map(|id| cache.open_retained(id)).collect());
        let Some(stack) = stack else {
            return Ok(false);
        };
        self.prepare()?;
        let has_non_root_owner = ConfinedRootDir::open(self.dir.join("root"))
            .and_then(|root| layers::flatten(&stack, &root))
            .with_path("create the image in", self.dir)?;
        self.write_usage_metadata(Some(has_non_root_owner))?;
        ImageVerification(SystemTime::now())
            .write(self.dir)
            .and_then(|()| link_metadata(compacted, self.dir))
            .with_path("restore the metadata from", compacted)?;
        Ok(true)
    }
}
