//! Reuses the directories of old images.
//!
//! With `auto-clean`, an image is *superseded* when `.vagga/NAME` moves to another version. Without it, a build
//! first saves an old version (see the `compaction` module). Once no process uses the image, it is
//! renamed to `.roots/.spare.NAME.ID` and becomes a *spare*. The next build moves a spare into its build
//! directory and updates only the entries that differ. The current image and images in use are never touched,
//! and a build that is killed loses only the spare. `vagga clean` treats spares as old images.

use std::path::{Path, PathBuf};
use std::{fs, io};

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::ContainerIdMaps;

use crate::images::clean::remove_trees;
use crate::images::layers::{BuildLayerId, image_layers};
use crate::images::version::ContainerVersionHash;
use crate::storage::ProjectStorage;
use crate::storage::metadata::{self, ImageFlag, ImageVerification};

/// One spare is enough for a build. The second one replaces an image that a running service holds.
const MAX_SPARES: usize = 2;

/// Name prefix of the exports in an image's directory. A deployment can update the export of any version.
pub const EXPORT_PREFIX: &str = "export.";

/// A spare that no process uses.
pub(super) struct SpareImage {
    dir: PathBuf,
    layers: Vec<BuildLayerId>,
    /// If set, the files of the spare and of its layers were checked recently and are not checked again.
    pub verification: Option<ImageVerification>,
}

impl SpareImage {
    /// Finds the most recently used spare of `container`. If `verify` is set, earlier checks are ignored.
    pub fn find(
        storage: &ProjectStorage,
        container: &str,
        ids: &ContainerIdMaps,
        verify: bool,
    ) -> Option<SpareImage> {
        let spares = image_dirs(storage, &spare_name(container)).into_iter();
        spares
            .filter(|dir| metadata::same_maps(dir, ids).unwrap_or(false))
            .find_map(|dir| {
                // No process can start to use a spare. Its lock file may be shared with the current image, so
                // holding the lock would block commands.
                drop(storage.lock_unused(&dir).ok()??);
                Some(SpareImage {
                    layers: image_layers::stack(&dir)?,
                    verification: ImageVerification::read_recent(&dir).filter(|_| !verify),
                    dir,
                })
            })
    }

    /// Returns the layers that the spare is known to consist of.
    pub fn verified_layers(&self) -> Option<&[BuildLayerId]> {
        self.verification.as_ref().map(|_| &self.layers[..])
    }

    /// Moves the spare's root directory and exports into `build_dir`, and deletes the rest of the spare.
    /// Returns whether it has files with an owner other than root, or `None` if it has no files to reuse.
    pub fn move_into(&self, build_dir: &Path) -> io::Result<Option<bool>> {
        let taken = build_dir.join("spare");
        match fs::rename(&self.dir, &taken) {
            // Another process has taken or removed the spare.
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        }
        let has_non_root_owner = metadata::has_owner_marker(&taken);
        let is_reused = !ImageFlag::LayersOnly.is_set(&taken) && !ImageFlag::LayersOnly.is_set(build_dir);
        if is_reused {
            fs::rename(taken.join("root"), build_dir.join("root"))?;
        }
        for entry in fs::read_dir(&taken)? {
            let name = entry?.file_name();
            if name.to_string_lossy().starts_with(EXPORT_PREFIX) {
                fs::rename(taken.join(&name), build_dir.join(&name))?;
            }
        }
        sys::fs::remove_tree(&taken)?;
        Ok(is_reused.then_some(has_non_root_owner))
    }
}

/// Turns the image in `dir` into a spare of `container`.
pub(super) fn retire(storage: &ProjectStorage, container: &str, dir: &Path) -> Result<(), VaggaError> {
    ContainerVersionHash::random()
        .and_then(|id| fs::rename(dir, storage.image_dir(&spare_name(container), &id.short())))
        .with_path("rename", dir)
}

/// Retires the superseded images of `container` that are no longer in use, and deletes surplus spares. A
/// failure is only logged.
pub(super) fn collect(storage: &ProjectStorage, container: &str, auto_clean: bool) {
    if let Err(e) = try_collect(storage, container, auto_clean) {
        log::warn!(
            "cannot remove an old image of {container:?}: {e}; remove it later with `vagga clean --old --tmp`"
        );
    }
}

fn try_collect(storage: &ProjectStorage, container: &str, auto_clean: bool) -> Result<(), VaggaError> {
    let lock_unused = |dir: &Path| storage.lock_unused(dir).ok().flatten();
    if auto_clean {
        // An image that one stack or worktree has superseded can be the current image of another.
        let linked = storage.linked_images()?;
        for dir in image_dirs(storage, container) {
            if dir.file_name().is_some_and(|name| linked.contains(name))
                || !ImageFlag::Superseded.is_set(&dir)
            {
                continue;
            }
            if let Some(_lock) = lock_unused(&dir) {
                retire(storage, container, &dir)?;
            }
        }
    }
    let mut kept = 0;
    for dir in image_dirs(storage, &spare_name(container)) {
        let is_wanted = auto_clean || ImageFlag::Compactable.is_set(&dir);
        if is_wanted && kept < MAX_SPARES && image_layers::stack(&dir).is_some() {
            kept += 1;
        } else if let Some(lock) = lock_unused(&dir) {
            // A partly deleted directory must not look like a spare.
            let name = dir.file_name().unwrap_or_default().to_string_lossy();
            let temporary = dir.with_file_name(format!(".tmp{name}"));
            fs::rename(&dir, &temporary).with_path("rename", &dir)?;
            // NFS cannot remove a directory that contains an open file.
            drop(lock);
            remove_trees(&[temporary])?;
        }
    }
    Ok(())
}

/// Returns the directories of all images and spares of `container`.
pub fn images_and_spares(storage: &ProjectStorage, container: &str) -> Vec<PathBuf> {
    [
        image_dirs(storage, container),
        image_dirs(storage, &spare_name(container)),
    ]
    .concat()
}

fn spare_name(container: &str) -> String {
    format!(".spare.{container}")
}

/// Returns the directories `.roots/NAME.*`, most recently used first.
pub(super) fn image_dirs(storage: &ProjectStorage, name: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(storage.roots()).into_iter().flatten().flatten();
    let mut dirs: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|dir| dir.file_stem().is_some_and(|stem| stem == name) && storage.is_image_dir(dir))
        .collect();
    dirs.sort_by_cached_key(|dir| fs::metadata(dir.join("last_use")).and_then(|m| m.modified()).ok());
    dirs.reverse();
    dirs
}
