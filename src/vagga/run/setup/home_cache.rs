//! The `~/.cache` directory of commands. It persists between runs, so that cargo, go, npm and pip download
//! each package only once.
//!
//! There is one cache per container and user. Cached files from one system are useless on another, and tools
//! reject cache files that belong to other users.

use std::path::PathBuf;

use vagga_project::storage::ProjectStorage;

use super::storage_path::ConfinedStoragePath;
use super::storage_task::StorageSetupTask;

/// Returns the cache directory for `uid` in `container`, and the task that creates it if it is missing.
///
/// Returns `None` if the directory cannot be created, for example in a read-only project. The command then
/// runs without a persistent cache.
pub fn prepare(
    caches: ConfinedStoragePath,
    storage: &ProjectStorage,
    container: &str,
    (uid, gid): (u32, u32),
) -> Option<(ConfinedStoragePath, Option<StorageSetupTask>)> {
    let name = PathBuf::from(format!("{container}.{uid}"));
    let dir = caches.join(&name);
    if dir.full_path().is_dir() {
        return Some((dir, None));
    }
    if let Err(e) = storage.create_dir(&storage.home_caches()) {
        log::info!("~/.cache of container {container} will not be kept between runs: {e}");
        return None;
    }
    let task = StorageSetupTask::CreateVolume {
        volumes: caches,
        name,
        uid,
        gid,
        seed: None,
    };
    Some((dir, Some(task)))
}
