//! What a builder does with layers: beginning on them, keeping one after every step, making the image of
//! them.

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
    /// Steps that need not be done, since the root begins behind them.
    pub(super) fn steps_done(&self) -> usize {
        self.stack.as_ref().map_or(0, |stack| stack.done)
    }

    /// A step has been done: what it changed becomes a layer, and the next one begins on top of it.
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

    /// Sees that the base system has what a step needs, before anything else of the step; see [`tools`].
    pub(super) fn provide(&mut self, features: &[Feature]) -> Result<(), Failure> {
        tools::provide(self, features)
    }

    /// Sees that the base system has these features before a program can need them; see [`tools`].
    pub(super) fn announce(&mut self, features: &[Feature]) -> Result<(), Failure> {
        tools::announce(self, features)
    }

    /// Sees that everything announced is there.
    pub(super) fn provide_announced(&mut self) -> Result<(), Failure> {
        tools::provide_announced(self)
    }

    /// Keeps what has been installed for a step as a layer below that of the step.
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

    /// Lies on other layers from now on; what is mounted stays so.
    pub(super) fn lie_on(&mut self, below: Below) -> Result<(), Failure> {
        self.on_stack(|stack| {
            stack.lie_on(below);
            Ok(())
        })
    }

    /// From here on [`Builder::undo`] takes back what happens, where nothing was changed since the last layer.
    pub(super) fn allow_undo(&mut self) {
        let clean = |stack: &Stack| stack.keyed && stack.is_untouched().unwrap_or(false);
        let clean = self.stack.as_ref().is_some_and(clean);
        self.undone = clean.then(|| self.mounted.clone());
    }

    /// Takes back what was changed and mounted since [`Builder::allow_undo`]. Elsewhere it stays.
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

    /// At the end of the build: leaves out layers with packages for the build only, see [`tools`] and
    /// [`Stack::leave_out`]. What was changed since the last step is given up.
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

    /// Starts from the layers of an image instead of a copy of it; false when that cannot be.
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

    /// Takes the root apart, lets `change` change the stack, mounts the root again.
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

    /// Unmounts the root with everything in it.
    fn take_apart(&mut self, stack: &Stack) -> Result<(), Failure> {
        mounts::detach(&self.root, &self.mounted)?;
        self.leave_root(stack)
    }

    /// Unmounts the root, in which nothing is mounted any more.
    fn leave_root(&mut self, stack: &Stack) -> Result<(), Failure> {
        // The descriptor would keep the overlay alive.
        self.root = Root::open("/").at("open", "/")?;
        stack.unmount().at("unmount", "the build's root file system")
    }

    fn put_together(&mut self, stack: &mut Stack) -> Result<(), Failure> {
        self.root = stack.mount().at("mount", "the build's layers")?;
        mounts::attach_staged(&self.root, &stack.stage()?)?;
        for mounted in &self.mounted {
            // It may have been made in a layer that is left out.
            super::finish::ensure_dir(&self.root, &mounted.at)?;
            self.mount_one(mounted)?;
        }
        Ok(())
    }

    /// Mounts what a step had mounted, and notes it.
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

    /// After [`super::finish::finish`]: the root becomes a plain directory `root` in the image's directory
    /// `dir`.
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
                // Layers that were kept have been through this.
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

    /// After a failure: the unfinished root becomes a plain directory for whoever wants to look at it.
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
