//! Determines which images and volumes are in use, based on current versions, running processes,
//! configuration references and last-use times.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use sys::process;
use vagga_base::ids;

use super::select::CurrentContainerVersion;
use crate::config::{VaggaContainerConfig, VaggaProject};
use crate::images::version::{VersionHashCache, VersionHashError};
use crate::storage::ProjectStorage;

/// Returns the current version of every configured container. A version that cannot be computed is reported
/// as unknown, with a warning.
pub fn current_versions(
    project: &VaggaProject,
    storage: &ProjectStorage,
) -> BTreeMap<String, CurrentContainerVersion> {
    let memory = VersionHashCache::default();
    project
        .config
        .containers
        .iter()
        .map(|(name, container)| {
            let version =
                short_version(&memory, project, storage, name, container).unwrap_or_else(|reason| {
                    log::warn!(
                        "keeping all images of container {name:?} because vagga cannot determine which image \
                     is current: {reason}; to free their space, build the container and clean again"
                    );
                    CurrentContainerVersion::Unknown
                });
            (name.clone(), version)
        })
        .collect()
}

fn short_version(
    memory: &VersionHashCache,
    project: &VaggaProject,
    storage: &ProjectStorage,
    name: &str,
    container: &VaggaContainerConfig,
) -> Result<CurrentContainerVersion, String> {
    let maps = ids::maps_for(&container.uids, &container.gids).map_err(|e| e.message)?;
    match memory.version(project, storage, &maps, name) {
        Ok(version) => Ok(CurrentContainerVersion::Version(version.short())),
        Err(VersionHashError::NotReady(reason)) => Err(reason),
        Err(VersionHashError::Failed(e) | VersionHashError::FailedInStep(e)) => Err(e.message),
    }
}

/// Returns true if a process with this PID exists, even if it belongs to another user.
pub fn is_running(pid: i32) -> bool {
    !matches!(process::kill(pid, 0), Err(e) if e.raw_os_error() == Some(libc::ESRCH))
}

/// Returns the time since an image was last used, based on its `last_use` file.
///
/// Falls back to the directory's modification time, so that an image without that file is not removed
/// immediately.
pub fn time_since_last_use(dir: &Path, now: SystemTime) -> Option<Duration> {
    let used = fs::metadata(dir.join("last_use"))
        .or_else(|_| fs::symlink_metadata(dir))
        .and_then(|m| m.modified())
        .ok()?;
    Some(now.duration_since(used).unwrap_or_default())
}
