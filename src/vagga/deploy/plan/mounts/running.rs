//! Keeps the data of a mount where the running release has it, even if a first release would store it elsewhere.
//!
//! The next release records each result again, in its volumes or its `mount_kinds`.

use std::path::Path;

use common::application::process::{DeployedApplication, MountKinds, ReleaseProcess};

use super::service::MountedService;

/// The entry of `mount_kinds` for a host path that is a path of the sandbox.
pub const SANDBOX_PATH: &str = "external";
/// The entry of `mount_kinds` for a volume that is a directory, although its mount may look like a file.
pub const DIRECTORY: &str = "directory";

/// Returns the key of the entry [`DIRECTORY`].
pub fn directory_key(volume: &str) -> String {
    format!("{volume}/")
}

/// Returns the path that `point` has in the nearest volume above it, starting with the volume's name.
pub fn path_in_enclosing_volume(process: &ReleaseProcess, point: &Path) -> Option<String> {
    point.ancestors().skip(1).find_map(|parent| {
        let volume = process.volumes.get(parent.to_str()?)?;
        Some(format!("{volume}/{}", point.strip_prefix(parent).ok()?.display()))
    })
}

/// Returns whether the data at `point` is in `volume`, which is mounted above it at `above`. Any process counts,
/// because the service may have been renamed.
pub fn is_in_enclosing_volume(
    deployed: &DeployedApplication,
    point: &Path,
    (above, volume): (&Path, &str),
) -> bool {
    deployed.processes.values().any(|process| {
        let volume_at = |path: &Path| process.volumes.get(path.to_str()?).cloned();
        volume_at(above).is_some_and(|running| running == volume)
            && volume_at(point).is_none_or(|own| Some(own) == path_in_enclosing_volume(process, point))
    })
}

/// Returns the volume at `point` if it is the image's `VOLUME`, or a part of the volume around it.
pub(super) fn volume_of_host_path(
    deployed: &DeployedApplication,
    service: &MountedService,
    point: &Path,
) -> Option<String> {
    let volume = service.deployed_volume(point)?;
    if service.is_anonymous(volume) {
        return Some(volume.clone());
    }
    let running = deployed.processes.get(&service.process.original_name)?;
    path_in_enclosing_volume(running, point).filter(|path| path == volume)
}

/// Returns whether the running release has the entry `kind` under `key`, and copies that entry to `kinds`.
pub fn keep_kind(deployed: &DeployedApplication, key: &str, kind: &str, kinds: &mut MountKinds) -> bool {
    let is_kept = deployed
        .mount_kinds
        .get(key)
        .is_some_and(|running| running == kind);
    if is_kept {
        kinds.insert(key.into(), kind.into());
    }
    is_kept
}
