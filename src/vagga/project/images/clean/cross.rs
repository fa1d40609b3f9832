//! Cleans the images and layers that `deploy` has built for other CPU architectures.

use std::path::PathBuf;

use super::{
    ProjectStorage, StorageCleaner, StorageCleanupCategory, StorageCleanupOptions, VaggaError, VaggaProject,
    clean_project, list_entries, remove_unused, select,
};
use crate::storage::cross::existing_dirs;

/// Returns the cache directories of cross builds.
pub(super) fn cache_dirs(project: &VaggaProject, storage: Option<&ProjectStorage>) -> Vec<PathBuf> {
    if let Some(dir) = &project.settings.cache_dir {
        return existing_dirs(dir);
    }
    let storages = storage.into_iter().flat_map(ProjectStorage::cross_storages);
    storages.map(|cross| cross.cache).collect()
}

/// Applies `action` to the cross builds inside the host's `storage`.
pub(super) fn clean(
    project: &VaggaProject,
    storage: &ProjectStorage,
    action: StorageCleanupCategory,
    options: &StorageCleanupOptions,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    use StorageCleanupCategory::{Layers, Old, Tmp, Unused};
    for cross in storage.cross_storages() {
        match action {
            // Only a deployment computes these versions, so the latest image of each container counts as used.
            Unused if options.at_least.is_none() => {
                let names = project.config.containers.keys();
                let mut latest = cross.images_of_other_checkouts()?;
                latest.extend(names.filter_map(|name| Some(cross.linked_version(name)?.into_os_string())));
                let images = select::old(&list_entries(&cross.roots())?, &latest);
                remove_unused(&cross, images, None, remover)?;
            }
            Tmp | Old | Unused | Layers => clean_project(project, &cross, action, options, remover)?,
            _ => {}
        }
    }
    Ok(())
}
