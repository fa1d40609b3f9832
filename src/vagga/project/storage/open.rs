//! Finds a project's storage, and creates it at the first use.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::options::VaggaGlobalOptions;

use super::links::{IMAGES_LINK, STORAGE_LINK};
use super::migrate::{self, CheckoutData};
use super::record::StorageDir;
use super::stack::Stack;
use super::subdir::StorageFinder;
use super::{
    ProjectStorage, VAGGA_DIR, VOLUMES_DIR, check_real_dir, ensure_internal_dir, fail, marker_files,
    permissions, root, shared_cache,
};
use crate::config::VaggaProject;

impl ProjectStorage {
    /// Locates the project's directories and creates them if necessary. Failures exit with code 121 and
    /// suggest a fix.
    pub fn open(project: &VaggaProject) -> Result<ProjectStorage, VaggaError> {
        ProjectStorage::open_with(project, &|name| std::env::var(name).ok())?.into_target_storage()
    }

    /// Like `open`, for a command that mounts volumes. Fails if the user must first choose the owner of a volume.
    pub fn open_for_run(
        project: &VaggaProject,
        globals: &VaggaGlobalOptions,
    ) -> Result<ProjectStorage, VaggaError> {
        let storage = ProjectStorage::open(project)?;
        migrate::require_owner(project, &storage, globals)?;
        Ok(storage)
    }

    /// Like `open`, but returns `None` instead of creating the storage.
    pub fn open_existing(project: &VaggaProject) -> Result<Option<ProjectStorage>, VaggaError> {
        let env = |name: &str| std::env::var(name).ok();
        let vagga_dir = project.root.join(VAGGA_DIR);
        let has_data = check_real_dir(&vagga_dir)?
            && (is_mounted(&vagga_dir) || CheckoutData::find(&vagga_dir).exists());
        let exists = has_data || StorageFinder::new(project, &env)?.find(&env)?.is_some();
        exists.then(|| ProjectStorage::open(project)).transpose()
    }

    /// Opens the storage like `open`, but reads environment variables through `env`.
    pub fn open_with(
        project: &VaggaProject,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<ProjectStorage, VaggaError> {
        let vagga_dir = project.root.join(VAGGA_DIR);
        ensure_internal_dir(&vagga_dir)?;
        let mut storage = if is_mounted(&vagga_dir) {
            let dir = StorageDir::read(&vagga_dir.join(STORAGE_LINK))?;
            ProjectStorage::with_dirs(&dir, &vagga_dir.join(IMAGES_LINK), &vagga_dir)
        } else {
            permissions::restrict_access(&vagga_dir, &project.root);
            open_on_host(project, &vagga_dir, env)?
        };
        marker_files::write_if_missing(&vagga_dir, &storage.images);
        if let Err(e) = storage.restore_image_links() {
            log::info!("cannot restore the links to the images in {vagga_dir:?}: {e}");
        }
        match &project.settings.cache_dir {
            Some(dir) if dir.is_dir() => storage.cache.clone_from(dir),
            Some(dir) => return Err(missing_cache(dir)),
            None => {}
        }
        storage.shared =
            shared_cache::user_cache_dir(&project.settings, env).unwrap_or(storage.cache.clone());
        storage.stack = Stack::open(project, storage.base.join(VOLUMES_DIR))?;
        Ok(storage)
    }

    /// Returns the storage of a checkout that has been deleted.
    pub fn of_deleted_checkout(dir: &StorageDir) -> ProjectStorage {
        ProjectStorage::with_dirs(dir, &dir.images(), &dir.path)
    }

    fn with_dirs(dir: &StorageDir, images: &Path, vagga_dir: &Path) -> ProjectStorage {
        ProjectStorage {
            vagga_dir: vagga_dir.into(),
            base: dir.path.clone(),
            links: dir.links(images).unwrap_or(vagga_dir.into()),
            ..ProjectStorage::in_dir(images.into())
        }
    }
}

/// Returns whether this is a nested vagga, for which the outer one has mounted the storage. See `masking`.
fn is_mounted(vagga_dir: &Path) -> bool {
    let mount = vagga_dir.join(STORAGE_LINK).symlink_metadata();
    mount.is_ok_and(|mount| mount.is_dir() && vagga_dir.metadata().is_ok_and(|dir| dir.dev() != mount.dev()))
}

fn open_on_host(
    project: &VaggaProject,
    vagga_dir: &Path,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<ProjectStorage, VaggaError> {
    let storage_in = |dir: &StorageDir| {
        permissions::restrict_access(&dir.path, &project.root);
        ProjectStorage::with_dirs(dir, &dir.images(), vagga_dir)
    };
    let finder = StorageFinder::new(project, env)?;
    let unchanged = finder.unchanged()?.as_ref().map(storage_in);
    if let Some(storage) = unchanged.filter(ProjectStorage::has_directory_links) {
        return Ok(storage);
    }

    root::create(&finder.root, &project.settings)?;
    let _lock = root::lock(&finder.root);
    let old_data = CheckoutData::find(vagga_dir);
    old_data.check_origin()?;
    old_data.check_unused()?;
    let mut dir = match finder.find(env)? {
        Some(dir) => dir,
        None => finder.create(env, old_data.has_images())?,
    };
    finder.claim(&mut dir)?;
    let storage = storage_in(&dir);
    fs::create_dir_all(&storage.links).with_path("create directory", &storage.links)?;
    permissions::restrict_access(&storage.images, &project.root);
    migrate::record_image_links(&storage)?;
    old_data.move_to(&storage)?;
    storage.create_dir(&storage.base.join(VOLUMES_DIR))?;
    // These links come last, because later commands take them to mean that the storage is complete.
    storage.create_directory_links()?;
    Ok(storage)
}

fn missing_cache(dir: &Path) -> VaggaError {
    fail(format!("cache-dir {dir:?} must exist and be a directory"))
        .with_hint(format!("run `mkdir -p {dir:?}`, or change the cache-dir setting"))
}
