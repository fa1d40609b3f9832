//! The `!Remove` build step, which removes a file or directory.
//!
//! Directories that are mounted into the root filesystem during the build (the project and caches) are left
//! untouched, because they are not part of the image.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::config::schema::ABSOLUTE;
use sys::mount::same_mount;
use sys::path::ConfinedRootDir;

use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Removes a file or directory, both at this step and at the end of the build. This also applies to
    /// derived containers.
    pub struct RemoveStep(PathBuf as ABSOLUTE);
}

impl BuildStep for RemoveStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.path("path", &self.0);
        Ok(())
    }

    /// Removes the path. A missing path is not an error.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let path = &self.0;
        b.state.remove.insert(path.clone());
        let parent = path.parent().unwrap_or(path);
        if is_in_image(&b.root, parent)? {
            remove_except_mounts(&b.root, path)
        } else {
            Ok(())
        }
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }
}

/// Removes a directory tree, except for mounts inside it. The mount points and their parent directories are
/// removed at the end of the build, after everything has been unmounted.
pub fn remove_except_mounts(root: &ConfinedRootDir, path: &Path) -> Result<(), VaggaError> {
    match root.remove_all(path) {
        Err(e) if e.kind() == io::ErrorKind::ResourceBusy => Ok(()),
        result => result.with_path("remove", path),
    }
}

/// Returns `false` if `dir` is on a filesystem that is mounted into the image during the build, such as the
/// project or a cache. Returns `true` if `dir` is part of the image or does not exist.
pub fn is_in_image(root: &ConfinedRootDir, dir: &Path) -> Result<bool, VaggaError> {
    match root.open_dir(dir) {
        Ok(fd) => same_mount(root.as_fd(), fd.as_fd()).with_path("read", dir),
        Err(_) => Ok(true),
    }
}
