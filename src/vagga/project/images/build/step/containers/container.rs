//! The `!Container` build step, which uses another container as the base.

use std::path::{Path, PathBuf};

use sys::fs::{CopyFilterDecision, DirTreeCopyOptions, copy_selected};
use sys::path::ConfinedRootDir;

use crate::images::build::step::files::copy::warn_about_skipped;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
    replay_all,
};
use crate::storage::{ContainerImage, ImageStartupConfig, metadata};

keys! {
    /// Uses another container from the same configuration file as the base.
    pub struct BaseContainerStep(String);
}

impl BuildStep for BaseContainerStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.container_steps(&self.0)
    }

    /// Fills the root filesystem with the base container's image, by reusing its layers or by copying its
    /// files. Then restores the build settings that the base container's steps made, such as environment
    /// variables and cache mounts.
    ///
    /// The files must be in place first, because the mount points of the caches must be resolved in the base
    /// image, where `/var` may be a symlink.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let image = b.image(&self.0)?;
        let _image_guard = b.storage.use_image(&image);
        if !b.rebase_on_image(&image)? {
            self.copy_base_image(b, &image)?;
        }
        let environ =
            metadata::read_environ(&image.dir).with_path("read the environment variables of", &image.dir)?;
        b.environ.extend(environ.clone());
        b.state.image_environ.extend(environ);
        b.state.startup = ImageStartupConfig::read(&image.dir)
            .with_path("read the startup configuration of", &image.dir)?;
        let newest = &mut b.state.newest_preserved_time;
        *newest = metadata::preserved_time(&image.dir).max(*newest);
        self.replay(b)?;
        b.refresh_resolver()
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        match b.project.config.containers.get(&self.0) {
            Some(container) => replay_all(b, &container.setup),
            None => Err(VaggaError::new(format!(
                "container {:?} not found; check the name against `containers` in vagga.yaml",
                self.0
            ))),
        }
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}

impl BaseContainerStep {
    fn copy_base_image(&self, b: &mut ImageBuilder, image: &ContainerImage) -> Result<(), VaggaError> {
        let path = image.root();
        let from = ConfinedRootDir::open(&path).with_path("open", &path)?;
        let skipped = mount_points(b);
        let options = DirTreeCopyOptions {
            ignore_chown_errors: true,
            overwrite_dir_attributes: true,
            ..DirTreeCopyOptions::default()
        };
        let stats = copy_selected(&from, "/", &b.root, "/", &options, &mut |path, _| {
            Ok(if skipped.iter().any(|mount| mount == path) {
                CopyFilterDecision::NONE
            } else {
                CopyFilterDecision::ALL
            })
        })
        .map_err(|e| VaggaError::io("copy the image of container", &self.0, &e))?;
        warn_about_skipped(b, &stats);
        Ok(())
    }
}

/// Returns the mount points inside the root filesystem being built, as paths relative to its root.
fn mount_points(b: &ImageBuilder) -> Vec<PathBuf> {
    let standard = ["/work", "/run"].map(Path::new);
    let all = b.mounted.iter().map(|m| m.mount_point.as_path()).chain(standard);
    all.map(|path| path.strip_prefix("/").unwrap_or(path).to_path_buf())
        .collect()
}
