//! The `!Container` build step, which uses another container as the base.

use std::path::{Path, PathBuf};

use crate::sys::fs::{copy_selected, CopyOptions, Verdict};
use crate::sys::path::Root;
use crate::vagga::build::step::files::copy::report;
use crate::vagga::build::step::{
    keys, replay_all, BuildStep, Builder, Encoder, Failure, IoContext, VersionError,
};
use crate::vagga::storage::{metadata, Image, Startup};

keys! {
    /// Uses another container from the same configuration file as the base.
    pub struct Container(String);
}

impl BuildStep for Container {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.steps_of(&self.0)
    }

    /// Starts from the base image's layers, or copies the image into the root, and then restores the build
    /// settings made by the base container's steps.
    ///
    /// The files must be in place first. Restoring the settings mounts caches, and their mount points must be
    /// resolved in the base image, where `/var` may be a symlink.
    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let image = b.image(&self.0)?;
        let _held = b.storage.use_image(&image);
        if !b.begin_on(&image)? {
            self.copy(b, &image)?;
        }
        let environ =
            metadata::read_environ(&image.dir).at("read the environment variables of", &image.dir)?;
        b.environ.extend(environ.clone());
        b.state.image_environ.extend(environ);
        b.state.startup = Startup::read(&image.dir).at("read the startup configuration of", &image.dir)?;
        let newest = &mut b.state.newest_preserved_time;
        *newest = metadata::preserved_time(&image.dir).max(*newest);
        self.replay(b)?;
        b.refresh_resolver()
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        match b.project.config.containers.get(&self.0) {
            Some(container) => replay_all(b, &container.setup),
            None => Err(Failure::new(format!("container {:?} not found", self.0))),
        }
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn container(&self) -> Option<&str> {
        Some(&self.0)
    }

    fn spares_project(&self) -> bool {
        true
    }
}

impl Container {
    fn copy(&self, b: &mut Builder, image: &Image) -> Result<(), Failure> {
        let path = image.root();
        let from = Root::open(&path).at("open", &path)?;
        let skipped = mount_points(b);
        let options = CopyOptions {
            tolerate_owner: true,
            take_over_directories: true,
            ..CopyOptions::default()
        };
        let stats = copy_selected(&from, "/", &b.root, "/", &options, &mut |path, _| {
            Ok(match skipped.iter().any(|mount| mount == path) {
                true => Verdict::NONE,
                false => Verdict::ALL,
            })
        })
        .map_err(|e| Failure::io("copy the image of container", &self.0, &e))?;
        report(b, &stats);
        Ok(())
    }
}

/// Returns the directories that are mounted into the build root during the build, as paths relative to that
/// root.
fn mount_points(b: &Builder) -> Vec<PathBuf> {
    let standard = ["/work", "/run"].map(Path::new);
    let all = b.mounted.iter().map(|m| m.at.as_path()).chain(standard);
    all.map(|path| path.strip_prefix("/").unwrap_or(path).to_path_buf())
        .collect()
}
