//! Image layer operations during a build: resuming from cached layers, committing a layer after each build
//! step, and flattening the layers into the final image.

use std::io;
use std::path::Path;

use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::builder::ImageBuilder;
use super::distro::RequiredDistroTool;
use super::job::ContainerBuildJob;
use super::mounts::{self, BuildMountSource, BuildTimeMount};
use super::stack::{BuildOverlayLayerStack, OverlayLowerLayerFds};
use super::{reproducibility, snapshot, tools};
use crate::config::SetupStep;
use crate::images::layers::BuildLayerCacheKey;
use crate::storage::ContainerImage;
use crate::storage::masking;
use crate::storage::metadata::ImageFlag;

impl ImageBuilder<'_> {
    /// Returns the number of completed steps, including steps restored from cached layers.
    pub(super) fn steps_done(&self) -> usize {
        self.stack.as_ref().map_or(0, |stack| stack.steps_done)
    }

    /// Commits the file changes of build step `n` as an image layer, on top of which the next step runs.
    pub(super) fn commit_step_layer(
        &mut self,
        n: usize,
        step: &SetupStep,
        title: &str,
    ) -> Result<(), VaggaError> {
        let inputs_unchanged = self.step_inputs_unchanged(n, step);
        if !self.stack.as_ref().is_some_and(|stack| stack.cacheable) {
            return Ok(());
        }
        let key = self.stack.as_ref().and_then(|stack| stack.key(n + 1));
        let has_output = self
            .release_checkout
            .as_ref()
            .is_some_and(|copy| copy.has_step_output());
        let (Some(key), true) = (key, inputs_unchanged && !has_output) else {
            if let Some(stack) = &mut self.stack {
                log::info!(
                    "files that the step depends on are missing or changed during {title}; the remaining \
                     steps are not cached as layers"
                );
                stack.cacheable = false;
            }
            return Ok(());
        };
        let state = snapshot::take(self);
        let untouched = match &self.stack {
            Some(stack) => stack
                .is_untouched()
                .with_action("inspect the current build layer")?,
            None => return Ok(()),
        };
        if untouched {
            if let Some(stack) = &mut self.stack {
                stack
                    .record_empty_step(&key, title, state)
                    .with_path("save the layer", key.as_str())?;
                stack.steps_done = n + 1;
            }
            return Ok(());
        }
        let preserved = self.state.newest_preserved_time;
        self.with_unmounted_stack(|stack| {
            stack.newest_preserved_time = preserved;
            stack
                .commit(&key, title, state)
                .with_path("save the layer", key.as_str())?;
            stack.steps_done = n + 1;
            Ok(())
        })
    }

    /// Installs `features`, the distribution's tools and libraries (such as Python or a compiler) that a
    /// build step needs. Call this before the step does anything else. See the `tools` module.
    pub(super) fn install_features(&mut self, features: &[RequiredDistroTool]) -> Result<(), VaggaError> {
        tools::provide(self, features)
    }

    /// Records that a build step may need `features`, such as a compiler, without installing them yet. They
    /// are installed when a step runs a program that could need them. See the `tools` module.
    pub(super) fn defer_features(&mut self, features: &[RequiredDistroTool]) -> Result<(), VaggaError> {
        tools::announce(self, features)
    }

    /// Installs the distribution's tools, such as a compiler, whose installation was postponed with
    /// `defer_features`.
    pub(super) fn install_deferred_features(&mut self) -> Result<(), VaggaError> {
        tools::provide_announced(self)
    }

    /// Commits the distribution packages that were installed for a build step, such as a compiler, as a
    /// separate image layer. That layer lies below the layer with the step's own changes.
    pub(super) fn commit_tools_layer(
        &mut self,
        key: &BuildLayerCacheKey,
        title: &str,
        state: serde_json::Value,
    ) -> Result<(), VaggaError> {
        if self
            .stack
            .as_ref()
            .is_none_or(|s| s.is_untouched().unwrap_or(true))
        {
            return Ok(());
        }
        self.with_unmounted_stack(|stack| {
            stack
                .commit(key, title, Some(state))
                .with_path("save the layer", key.as_str())
        })
    }

    /// Remounts the root filesystem as an overlayfs with `layers` as its lower layers. The mounts inside the
    /// root filesystem are restored afterwards.
    pub(super) fn switch_layers(&mut self, layers: OverlayLowerLayerFds) -> Result<(), VaggaError> {
        self.with_unmounted_stack(|stack| {
            stack.set_lower_layers(layers);
            Ok(())
        })
    }

    /// Marks the current state of the build as the point to which `undo` reverts. No checkpoint is set if
    /// files have changed since the last image layer was committed.
    pub(super) fn set_checkpoint(&mut self) {
        let clean = |stack: &BuildOverlayLayerStack| stack.cacheable && stack.is_untouched().unwrap_or(false);
        let clean = self.stack.as_ref().is_some_and(clean);
        self.checkpoint_mounts = clean.then(|| self.mounted.clone());
    }

    /// Reverts all file changes and mounts made since `set_checkpoint` was called. Does nothing if that call
    /// could not set a checkpoint.
    pub(super) fn undo(&mut self) -> Result<(), VaggaError> {
        let Some(mounted) = self.checkpoint_mounts.take() else {
            return Ok(());
        };
        let Some(mut stack) = self.stack.take() else {
            return Ok(());
        };
        let result = self.unmount_root_and_submounts(&stack).and_then(|()| {
            self.mounted = mounted;
            self.remount_root(&mut stack)
        });
        self.stack = Some(stack);
        result
    }

    /// Removes the image layers that contain only build-time packages, such as compilers. Called at the end
    /// of the build. File changes made since the last build step are discarded. See
    /// `BuildOverlayLayerStack::drop_tool_layers`.
    pub(super) fn drop_tool_layers(
        &mut self,
        database: &str,
        persistent_file: &str,
    ) -> Result<(), VaggaError> {
        let tools = std::mem::take(&mut self.state.tools);
        match &self.stack {
            Some(stack) if stack.cacheable && !tools.is_empty() => self.with_unmounted_stack(|stack| {
                stack.drop_tool_layers(&tools, database, persistent_file);
                Ok(())
            }),
            _ => Ok(()),
        }
    }

    /// Bases the build on the layers of `image` instead of copying its files. Returns `false` if that is not
    /// possible.
    pub(super) fn rebase_on_image(&mut self, image: &ContainerImage) -> Result<bool, VaggaError> {
        match &self.stack {
            Some(stack)
                if stack.cacheable
                    && self.mounted.is_empty()
                    && stack.is_bare().with_action("inspect the current build layer")? => {}
            _ => return Ok(false),
        }
        let ids = self.ids;
        let mut rebased = false;
        self.with_unmounted_stack(|stack| {
            rebased = stack.rebase(image, ids);
            Ok(())
        })?;
        Ok(rebased)
    }

    /// Unmounts the root filesystem, calls `change` to modify its list of overlayfs layers, and mounts the
    /// root filesystem again.
    fn with_unmounted_stack(
        &mut self,
        change: impl FnOnce(&mut BuildOverlayLayerStack) -> Result<(), VaggaError>,
    ) -> Result<(), VaggaError> {
        let Some(mut stack) = self.stack.take() else {
            return Ok(());
        };
        let changed = self
            .unmount_root_and_submounts(&stack)
            .and_then(|()| change(&mut stack))
            .and_then(|()| self.remount_root(&mut stack));
        self.stack = Some(stack);
        changed
    }

    /// Calls `edit` with the overlay's upper directory, which may be changed only while the overlay is
    /// unmounted. Returns the result of `edit`. The outer error means that the build cannot continue.
    pub(super) fn edit_upper_dir(
        &mut self,
        edit: impl FnOnce(&ConfinedRootDir) -> io::Result<()>,
    ) -> Result<io::Result<()>, VaggaError> {
        let Some(stack) = self.stack.take() else {
            return Ok(Err(io::ErrorKind::Unsupported.into()));
        };
        let result = self.unmount_root_and_submounts(&stack).and_then(|()| {
            let edited = stack.changes().and_then(|upper| edit(&upper));
            self.root = stack
                .mount_current_upper_dir()
                .with_path("mount", "the build's layers")?;
            self.restore_submounts(&stack).map(|()| edited)
        });
        self.stack = Some(stack);
        result
    }

    /// Unmounts the root filesystem and all mounts inside it.
    fn unmount_root_and_submounts(&mut self, stack: &BuildOverlayLayerStack) -> Result<(), VaggaError> {
        mounts::detach(&self.root, &self.mounted, self.has_project_mounts)?;
        self.unmount_root(stack)
    }

    /// Unmounts the root filesystem, which must have no submounts left.
    fn unmount_root(&mut self, stack: &BuildOverlayLayerStack) -> Result<(), VaggaError> {
        // Replace `self.root` to close its file descriptor, which would keep the overlayfs in use after it is
        // unmounted.
        self.root = ConfinedRootDir::open("/").with_path("open", "/")?;
        stack
            .unmount()
            .with_path("unmount", "the build's root file system")
    }

    fn remount_root(&mut self, stack: &mut BuildOverlayLayerStack) -> Result<(), VaggaError> {
        self.root = stack.mount().with_path("mount", "the build's layers")?;
        self.restore_submounts(stack)
    }

    fn restore_submounts(&self, stack: &BuildOverlayLayerStack) -> Result<(), VaggaError> {
        if self.has_project_mounts {
            mounts::attach_staged(&self.root, &stack.stage()?)?;
        }
        for mounted in &self.mounted {
            // Recreate the mount point if necessary. It may have been in an image layer that has since been
            // removed.
            super::finish::ensure_dir(&self.root, &mounted.mount_point)?;
            self.mount_one(mounted)?;
        }
        Ok(())
    }

    /// Performs a mount and records it, so that it is restored whenever the root filesystem is remounted.
    pub(super) fn add_mount(&mut self, mounted: BuildTimeMount) -> Result<(), VaggaError> {
        self.mount_one(&mounted)?;
        self.mounted.push(mounted);
        Ok(())
    }

    fn mount_one(&self, mounted: &BuildTimeMount) -> Result<(), VaggaError> {
        match &mounted.source {
            BuildMountSource::Cache(name) => {
                let read_only = masking::is_trusted_cache(name);
                mounts::bind(
                    &self.root,
                    &self.cache_dir(name)?,
                    &mounted.mount_point,
                    read_only,
                )
            }
            BuildMountSource::Host { path, read_only } => {
                mounts::bind(&self.root, path, &mounted.mount_point, *read_only)
            }
            BuildMountSource::Image { container, source } => {
                let image = self.image_root(container)?;
                let from = ConfinedRootDir::open(&image).with_path("open", &image)?;
                mounts::bind_image(&self.root, &from, source, &mounted.mount_point)
            }
        }
    }

    /// Makes the files of the intermediate Dockerfile stages that this build reads appear in their images.
    pub(super) fn mount_stages(&self) -> Result<(), VaggaError> {
        for image in self
            .images
            .values()
            .filter(|image| ImageFlag::LayersOnly.is_set(&image.dir))
        {
            let stack = self.stack.as_ref().ok_or(io::ErrorKind::Unsupported.into());
            stack.and_then(|stack| stack.mount_image(image)).map_err(|e| {
                VaggaError::io("mount the layers of", &image.dir, &e)
                    .with_hint("run the build again; if the error persists, add --force")
            })?;
        }
        Ok(())
    }

    /// Merges the image layers of the finished root filesystem into the plain directory `root` in the build
    /// directory. Call this after `finish::finish`. Returns whether a file has an owner other than root, if
    /// that is known.
    pub(super) fn flatten_layers(&mut self, job: &ContainerBuildJob) -> Result<Option<bool>, VaggaError> {
        let epoch = self.project.settings.source_date_epoch;
        let preserved = self.state.newest_preserved_time;
        let clamp = |root: &ConfinedRootDir| reproducibility::clamp_after(root, epoch, preserved);
        let Some(mut stack) = self.stack.take() else {
            clamp(&self.root).with_path("set the timestamps in", self.root.path())?;
            return Ok(None);
        };
        stack.newest_preserved_time = preserved;
        self.unmount_root(&stack)?;
        let root = job.dir.join("root");
        let written = if stack.cacheable {
            let key = stack.final_key();
            stack
                .commit(&key, "end of the build", None)
                .with_path("save the layer", key.as_str())?;
            stack.write_image(job)
        } else {
            ConfinedRootDir::open(&root).and_then(|root| {
                let has_non_root_owner = stack.apply(&root)?;
                // Only committed layers already have reproducible modification times.
                clamp(&root).map(|()| has_non_root_owner)
            })
        };
        let has_non_root_owner = written.with_path("create the image", &root)?;
        stack.cleanup();
        Ok(Some(has_non_root_owner))
    }

    /// Writes the root filesystem of a failed build to `dir/root`, so that the user can inspect it.
    pub(super) fn save_failed_root(&mut self, dir: &Path) {
        let Some(stack) = self.stack.take() else {
            return;
        };
        let root = dir.join("root");
        let saved = self.unmount_root_and_submounts(&stack).and_then(|()| {
            ConfinedRootDir::open(&root)
                .and_then(|root| stack.apply(&root))
                .with_path("write the files to", &root)
        });
        if let Err(e) = saved {
            log::warn!(
                "cannot save all files of the unfinished build: {e}; the directory kept for \
                 inspection is incomplete"
            );
        }
        stack.cleanup();
    }
}
