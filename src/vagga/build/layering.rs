//! The builder's layer operations: starting from cached layers, committing a layer after each step, and
//! flattening the layers into the final image.

use std::path::Path;

use super::builder::Builder;
use super::distro::Feature;
use super::mounts::{self, MountSource, Mounted};
use super::stack::{Below, Stack};
use super::{settle, snapshot, tools};
use crate::sys::path::Root;
use crate::vagga::config::Step;
use crate::vagga::cover;
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::layers::{of_image, Key};
use crate::vagga::storage::Image;

impl Builder<'_> {
    /// Returns the number of completed steps, including steps restored from cached layers.
    pub(super) fn steps_done(&self) -> usize {
        self.stack.as_ref().map_or(0, |stack| stack.done)
    }

    /// Commits the changes of step `n` as a layer, on top of which the next step runs.
    pub(super) fn keep_layer(&mut self, n: usize, step: &Step, title: &str) -> Result<(), Failure> {
        let as_foreseen = self.is_as_foreseen(n, step);
        if !self.stack.as_ref().is_some_and(|stack| stack.keyed) {
            return Ok(());
        }
        let key = self.stack.as_ref().and_then(|stack| stack.key(n + 1));
        let (Some(key), true) = (key, as_foreseen) else {
            if let Some(stack) = &mut self.stack {
                log::info!(
                    "files that the step depends on are missing or changed during {title}; the remaining \
                     steps are not cached as layers"
                );
                stack.keyed = false;
            }
            return Ok(());
        };
        let state = snapshot::take(self);
        let untouched = match &self.stack {
            Some(stack) => stack.is_untouched()?,
            None => return Ok(()),
        };
        if untouched {
            if let Some(stack) = &mut self.stack {
                stack
                    .record(&key, title, state)
                    .at("save the layer", key.as_str())?;
                stack.done = n + 1;
            }
            return Ok(());
        }
        let preserved = self.state.newest_preserved_time;
        self.on_stack(|stack| {
            stack.newest_preserved_time = preserved;
            stack
                .commit(&key, title, state)
                .at("save the layer", key.as_str())?;
            stack.done = n + 1;
            Ok(())
        })
    }

    /// Installs the base system `features` that a step needs. Call this before the step does anything else.
    /// See the `tools` module.
    pub(super) fn provide(&mut self, features: &[Feature]) -> Result<(), Failure> {
        tools::provide(self, features)
    }

    /// Defers the installation of `features` until a step runs a program that could need them. See the
    /// `tools` module.
    pub(super) fn announce(&mut self, features: &[Feature]) -> Result<(), Failure> {
        tools::announce(self, features)
    }

    /// Installs all features that were deferred with `defer_features`.
    pub(super) fn provide_announced(&mut self) -> Result<(), Failure> {
        tools::provide_announced(self)
    }

    /// Commits the packages installed for a step as a separate layer below the step's own layer.
    pub(super) fn keep_tools(
        &mut self,
        key: &Key,
        title: &str,
        state: serde_json::Value,
    ) -> Result<(), Failure> {
        if self
            .stack
            .as_ref()
            .is_none_or(|s| s.is_untouched().unwrap_or(true))
        {
            return Ok(());
        }
        self.on_stack(|stack| {
            stack
                .commit(key, title, Some(state))
                .at("save the layer", key.as_str())
        })
    }

    /// Switches the root filesystem to the given lower layers, preserving the current mounts.
    pub(super) fn lie_on(&mut self, below: Below) -> Result<(), Failure> {
        self.on_stack(|stack| {
            stack.lie_on(below);
            Ok(())
        })
    }

    /// Sets a checkpoint for `undo`. This works only if nothing has changed since the last layer was
    /// committed.
    pub(super) fn allow_undo(&mut self) {
        let clean = |stack: &Stack| stack.keyed && stack.is_untouched().unwrap_or(false);
        let clean = self.stack.as_ref().is_some_and(clean);
        self.undone = clean.then(|| self.mounted.clone());
    }

    /// Reverts all changes and mounts since `set_checkpoint`. Does nothing if no checkpoint could be set.
    pub(super) fn undo(&mut self) -> Result<(), Failure> {
        let Some(mounted) = self.undone.take() else {
            return Ok(());
        };
        let Some(mut stack) = self.stack.take() else {
            return Ok(());
        };
        let undone = self.take_apart(&stack).and_then(|()| {
            self.mounted = mounted;
            self.put_together(&mut stack)
        });
        self.stack = Some(stack);
        undone
    }

    /// Drops the layers that contain only build-time packages, at the end of the build. Changes made since
    /// the last step are discarded. See `Stack::leave_out`.
    pub(super) fn leave_out_tools(&mut self, database: &str, lasting: &str) -> Result<(), Failure> {
        let tools = std::mem::take(&mut self.state.tools);
        match &self.stack {
            Some(stack) if stack.keyed && !tools.is_empty() => self.on_stack(|stack| {
                stack.leave_out(&tools, database, lasting);
                Ok(())
            }),
            _ => Ok(()),
        }
    }

    /// Bases the build on the layers of `image` instead of copying its files. Returns `false` if that is not
    /// possible.
    pub(super) fn begin_on(&mut self, image: &Image) -> Result<bool, Failure> {
        match &self.stack {
            Some(stack) if stack.keyed && self.mounted.is_empty() && stack.is_bare()? => {}
            _ => return Ok(false),
        }
        let ids = self.ids;
        let mut rebased = false;
        self.on_stack(|stack| {
            rebased = stack.rebase(image, ids);
            Ok(())
        })?;
        Ok(rebased)
    }

    /// Unmounts the root filesystem, calls `change` on the layer stack, and mounts the root filesystem again.
    fn on_stack(&mut self, change: impl FnOnce(&mut Stack) -> Result<(), Failure>) -> Result<(), Failure> {
        let Some(mut stack) = self.stack.take() else {
            return Ok(());
        };
        let changed = self
            .take_apart(&stack)
            .and_then(|()| change(&mut stack))
            .and_then(|()| self.put_together(&mut stack));
        self.stack = Some(stack);
        changed
    }

    /// Unmounts the root filesystem and all mounts inside it.
    fn take_apart(&mut self, stack: &Stack) -> Result<(), Failure> {
        mounts::detach(&self.root, &self.mounted)?;
        self.leave_root(stack)
    }

    /// Unmounts the root filesystem, which must have no submounts left.
    fn leave_root(&mut self, stack: &Stack) -> Result<(), Failure> {
        // Close the root's file descriptor, which would keep the overlay alive.
        self.root = Root::open("/").at("open", "/")?;
        stack.unmount().at("unmount", "the build's root file system")
    }

    fn put_together(&mut self, stack: &mut Stack) -> Result<(), Failure> {
        self.root = stack.mount().at("mount", "the build's layers")?;
        mounts::attach_staged(&self.root, &stack.stage()?)?;
        for mounted in &self.mounted {
            // The mount point may have been created in a layer that was dropped.
            super::finish::ensure_dir(&self.root, &mounted.at)?;
            self.mount_one(mounted)?;
        }
        Ok(())
    }

    /// Performs a mount and records it, so that it is restored whenever the root filesystem is remounted.
    pub(super) fn mount_again(&mut self, mounted: Mounted) -> Result<(), Failure> {
        self.mount_one(&mounted)?;
        self.mounted.push(mounted);
        Ok(())
    }

    fn mount_one(&self, mounted: &Mounted) -> Result<(), Failure> {
        match &mounted.source {
            MountSource::Cache(name) => {
                let believed = cover::is_believed(name);
                mounts::bind(&self.root, &self.cache_dir(name)?, &mounted.at, believed)
            }
            MountSource::Host { path, read_only } => mounts::bind(&self.root, path, &mounted.at, *read_only),
            MountSource::Image { container, source } => {
                let image = self.image_root(container)?;
                let from = Root::open(&image).at("open", &image)?;
                mounts::bind_image(&self.root, &from, source, &mounted.at)
            }
        }
    }

    /// Flattens the finished root filesystem into the plain directory `dir/root`. Call this after
    /// `finish::finish`.
    pub(super) fn materialise(&mut self, dir: &Path) -> Result<(), Failure> {
        let epoch = self.project.settings.source_date_epoch;
        let preserved = self.state.newest_preserved_time;
        let Some(mut stack) = self.stack.take() else {
            return Ok(settle::clamp_after(&self.root, epoch, preserved)?);
        };
        stack.newest_preserved_time = preserved;
        self.leave_root(&stack)?;
        if stack.keyed {
            let key = stack.finished();
            stack
                .commit(&key, "end of the build", None)
                .at("save the layer", key.as_str())?;
        }
        let root = dir.join("root");
        Root::open(&root)
            .and_then(|root| {
                stack.apply(&root)?;
                // The timestamps of committed layers are already clamped.
                match stack.keyed {
                    true => Ok(()),
                    false => settle::clamp_after(&root, epoch, preserved),
                }
            })
            .map_err(|e| Failure::io("create the image", &root, &e))?;
        if stack.keyed {
            of_image::write(dir, &stack.ids(), &stack.records()).at("write the list of layers in", dir)?;
        }
        stack.end();
        Ok(())
    }

    /// Writes the root filesystem of a failed build to `dir/root`, so that the user can inspect it.
    pub(super) fn salvage(&mut self, dir: &Path) {
        let Some(stack) = self.stack.take() else {
            return;
        };
        let root = dir.join("root");
        let saved = self.take_apart(&stack).and_then(|()| {
            Root::open(&root)
                .and_then(|root| stack.apply(&root))
                .at("write the files to", &root)
        });
        if let Err(e) = saved {
            log::warn!(
                "cannot save all files of the unfinished build: {e}; the directory kept for \
                 inspection is incomplete"
            );
        }
        stack.end();
    }
}
