//! Commits a finished build: moves the image into place, updates its symlink, and removes the image that it
//! replaces.

use std::fs;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::{ids, sandbox};

use super::{ContainerBuildCoordinator, fail};
use crate::config::VaggaContainerConfig;
use crate::images::build::{changed_files, compaction, spare};
use crate::images::files as image;
use crate::images::layers::image_layers;
use crate::images::version::ContainerVersionHash;
use crate::storage::metadata::ImageFlag;
use crate::storage::{ContainerImage, ProjectStorage};

impl ContainerBuildCoordinator<'_> {
    /// Moves a finished image from the build directory to its final directory. If vagga's settings enable
    /// deduplication, files that are identical in other images are first replaced with hard links.
    pub(super) fn share_and_commit(
        &self,
        name: &str,
        config: &VaggaContainerConfig,
        version: &ContainerVersionHash,
        dir: &Path,
    ) -> Result<CommittedImage, VaggaError> {
        let target = self.storage.image_dir(name, &version.short());
        image::dedup::after_build(self.project, self.storage, name, dir, &target);
        commit(self.storage, name, version, dir, self.auto_cleans(config))
    }

    pub(super) fn auto_cleans(&self, config: &VaggaContainerConfig) -> bool {
        config.auto_clean && !self.project.settings.disable_auto_clean
    }

    /// Returns whether builds may compact old images. An index costs more than a new directory tree.
    pub(super) fn allows_compaction(&self) -> bool {
        let settings = &self.project.settings;
        settings.layers && !settings.disable_auto_clean && !settings.index_all_images
    }

    /// Activates an image that was built earlier. A return to an older version changes files too.
    pub(super) fn activate_existing_image(
        &self,
        image: &ContainerImage,
        config: &VaggaContainerConfig,
    ) -> Result<(), VaggaError> {
        if let Some(previous) = changed_files::previous_image(self.storage, &image.name, config, &image.dir) {
            let _in_use = self.storage.use_image(image);
            let update = || {
                changed_files::update_times(
                    self.storage,
                    &image.dir,
                    &previous,
                    self.project.settings.source_date_epoch,
                )?;
                if image.dir.join(image::INDEX_FILE).exists() {
                    image::write_index(&ConfinedRootDir::open(image.root())?, &image.dir)?;
                }
                std::io::Result::Ok(0)
            };
            let status = sandbox::run(&ids::maps_for(&config.uids, &config.gids)?, || {
                update()
                    .inspect_err(|e| common::report!("{}: {e}", image.dir.display()))
                    .unwrap_or(1)
            })?;
            if !matches!(status, ChildWaitStatus::Exited(0)) {
                return Err(fail(format!(
                    "cannot update the file times of container {0:?}; run `vagga build --force {0}`",
                    image.name
                )));
            }
        }
        self.activate_image(image, config)
    }

    /// Points the container's symlink `.vagga/NAME` to `image`. If the container has `auto-clean` enabled,
    /// also retires the image that the symlink pointed to before.
    pub(super) fn activate_image(
        &self,
        image: &ContainerImage,
        config: &VaggaContainerConfig,
    ) -> Result<(), VaggaError> {
        let previous = self
            .auto_cleans(config)
            .then(|| self.storage.current_image(&image.name));
        let Some(previous) = previous.flatten().filter(|previous| previous != image) else {
            return self.storage.set_current(image);
        };
        if let Err(e) = ImageFlag::Superseded.set(&previous.dir) {
            log::warn!(
                "cannot remove the previous image {:?}: {e}; remove it later with `vagga clean --old`",
                previous.dir
            );
        }
        self.storage.set_current(image)?;
        spare::collect(self.storage, &image.name, true);
        Ok(())
    }
}

/// A finished image that has been moved to its final directory.
pub(super) struct CommittedImage {
    pub image: ContainerImage,
    /// If this image replaced an older image of the same version, the temporary path of the older image. It
    /// still has to be deleted.
    replaced: Option<PathBuf>,
}

/// Moves a finished image from the build directory to its final directory. An existing image of the same
/// version becomes a spare if it is in use or compactable, or if `auto_clean` is set. Otherwise it gets a
/// temporary name.
///
/// This function does not sync to disk. If the process is killed, each rename is either complete or not
/// started. After a power failure, a journaling filesystem replays the renames in order. If the contents of
/// recently written files were lost, the file with the image's UID and GID maps is lost too. The image is
/// then considered unusable and is rebuilt.
pub(super) fn commit(
    storage: &ProjectStorage,
    name: &str,
    version: &ContainerVersionHash,
    dir: &Path,
    auto_clean: bool,
) -> Result<CommittedImage, VaggaError> {
    let target = storage.image_dir(name, &version.short());
    let old = storage.roots().join(format!(".tmp.{name}.old"));
    if storage.is_image_dir(&target) {
        let is_in_use = matches!(storage.lock_unused(&target), Ok(None));
        if is_in_use {
            // A service that restarts will mount the new image, so its lock must protect both images.
            let lock_file = dir.join("last_use");
            fs::remove_file(&lock_file)
                .and_then(|()| fs::hard_link(target.join("last_use"), &lock_file))
                .with_path("replace", &lock_file)?;
        }
        let is_reusable = auto_clean || ImageFlag::Compactable.is_set(&target);
        if is_in_use || is_reusable && image_layers::stack(&target).is_some() {
            spare::retire(storage, name, &target)?;
        }
    }
    let replaces = target.symlink_metadata().is_ok();
    if replaces {
        discard_leftover(&old)?;
        rename(&target, &old)?;
    }
    rename(dir, &target)?;
    compaction::remove_compacted(&target).with_path("remove", compaction::compacted_dir(&target))?;
    Ok(CommittedImage {
        image: ContainerImage {
            name: name.to_string(),
            dir: target,
        },
        replaced: replaces.then_some(old),
    })
}

impl CommittedImage {
    /// Deletes the older image of the same version that this image replaced, if any. Call this while holding
    /// the build lock. Deleting a hundred thousand files is slow, so report the new image and update its
    /// symlink first.
    pub fn finish(self, storage: &ProjectStorage) -> Result<ContainerImage, VaggaError> {
        if let Some(old) = &self.replaced {
            // Make the rename durable before deleting the old image, because some filesystems do not order
            // these operations.
            fs::File::open(storage.roots())
                .and_then(|roots| roots.sync_all())
                .map_err(|e| fail(format!("cannot sync {:?}: {e}", storage.roots())))?;
            discard_leftover(old)?;
        }
        Ok(self.image)
    }
}

/// Deletes a directory whose files may belong to any of the user's subordinate IDs.
pub(super) fn discard_leftover(dir: &Path) -> Result<(), VaggaError> {
    if dir.symlink_metadata().is_err() {
        return Ok(());
    }
    let ids = ids::maximal_maps()?;
    let path = PathBuf::from(dir);
    let status = sandbox::run(&ids, move || match sys::fs::remove_tree(&path) {
        Ok(()) => 0,
        Err(e) => {
            common::report!("cannot remove {path:?}: {e}");
            1
        }
    })?;
    match status {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ => Err(fail(format!(
            "the leftover directory {dir:?} could not be removed (see the error above); remove it with \
             `sudo rm -r {dir:?}`"
        ))),
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), VaggaError> {
    fs::rename(from, to).map_err(|e| {
        fail(format!(
            "cannot rename {from:?} to {to:?}: {e}; check that the parent directory is writable"
        ))
    })
}
