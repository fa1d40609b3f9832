//! Separate storage for the builds of another CPU architecture.
//!
//! The directory `.cross-ARCH` has the layout of a storage directory, so a cross build cannot replace the links, images or
//! layers of development. It also has its own caches, because build steps keep compiled files there. Only the
//! user's Debian cache is shared, whose keys include the architecture.

use std::path::{Path, PathBuf};

use common::image::architecture;
use vagga_base::failure::IoErrorContextExt;
use vagga_base::platform::{self, CROSS_DIR_PREFIX};

use super::links::CHECKOUTS_DIR;
use super::{ProjectStorage, VaggaError, ensure_internal_dir, is_real_dir};

/// Returns the existing directories for other architectures in a storage or cache directory.
pub fn existing_dirs(parent: &Path) -> Vec<PathBuf> {
    let dirs = architecture::known().map(|name| cross_dir(parent, name));
    dirs.filter(|dir| is_real_dir(dir)).collect()
}

fn cross_dir(parent: &Path, architecture: &str) -> PathBuf {
    parent.join(format!("{CROSS_DIR_PREFIX}{architecture}"))
}

impl ProjectStorage {
    /// Returns the storage of each other architecture for which the project has been built.
    pub fn cross_storages(&self) -> Vec<ProjectStorage> {
        let storages = architecture::known().map(|name| self.for_architecture(name));
        storages.filter(|storage| is_real_dir(&storage.base)).collect()
    }

    /// Converts the host's storage to that of the selected architecture, and creates its directories.
    pub(super) fn into_target_storage(self) -> Result<ProjectStorage, VaggaError> {
        let Some(architecture) = platform::cross_target() else {
            return Ok(self);
        };
        let storage = self.for_architecture(architecture);
        ensure_internal_dir(&storage.base)?;
        ensure_internal_dir(&storage.cache)?;
        std::fs::create_dir_all(&storage.links).with_path("create directory", &storage.links)?;
        Ok(storage)
    }

    fn for_architecture(&self, architecture: &str) -> ProjectStorage {
        let mut storage = self.clone();
        storage.base = cross_dir(&self.images, architecture);
        storage.images.clone_from(&storage.base);
        let checkout = self.links.file_name().unwrap_or_default();
        storage.links = storage.base.join(CHECKOUTS_DIR).join(checkout);
        storage.vagga_dir.clone_from(&storage.links);
        storage.cache = if self.cache == self.images.join(".cache") {
            storage.base.join(".cache")
        } else {
            cross_dir(&self.cache, architecture)
        };
        if self.shared == self.cache {
            storage.shared.clone_from(&storage.cache);
        }
        storage
    }
}
