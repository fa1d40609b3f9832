//! Locates the data that earlier rules have stored elsewhere than the planner would.
//!
//! Each result is also derived from the release that follows, through its volumes or its `mount_kinds`.

use std::path::Path;

use common::application::process::{DeployedApplication, MountKinds};

use crate::migrate::has_rules_of_0_11;
use crate::plan::process::PlannedReleaseProcess;

/// The entry of `mount_kinds` for a host path that is a path of the sandbox.
const SANDBOX_PATH: &str = "external";
/// The entry of `mount_kinds` for a volume that is a directory. Its key is the volume's name with a final slash.
const DIRECTORY: &str = "directory";

fn running_volume<'a>(
    deployed: &'a DeployedApplication,
    process: &PlannedReleaseProcess,
    point: &Path,
) -> Option<&'a String> {
    let running = deployed.processes.get(&process.original_name)?;
    running.volumes.get(point.to_str()?)
}

/// Returns whether the data of the image's `VOLUME` at `point` stays in `volume`, which is mounted above it at `above`.
/// Up to 0.16, such a `VOLUME` got no volume of its own. Any process counts, because the service may have been renamed.
pub fn is_in_enclosing_volume(
    deployed: &DeployedApplication,
    point: &Path,
    (above, volume): (&Path, &str),
) -> bool {
    deployed.processes.values().any(|process| {
        let volume_at = |path: &Path| process.volumes.get(path.to_str()?);
        volume_at(above).is_some_and(|running| running == volume) && volume_at(point).is_none()
    })
}

/// Returns the volume that has the files of the host path that `process` mounts at `point`. vagga 0.11 left out such a
/// mount, so the files went to the image's `VOLUME` at that point, or into the volume around it.
pub fn volume_of_host_path(
    deployed: &DeployedApplication,
    process: &PlannedReleaseProcess,
    point: &Path,
) -> Option<String> {
    let enclosing = point.ancestors().skip(1).find_map(|parent| {
        let volume = running_volume(deployed, process, parent)?;
        Some(format!("{volume}/{}", point.strip_prefix(parent).ok()?.display()))
    });
    match running_volume(deployed, process, point) {
        Some(volume) if process.volume_owner().owns(volume) => Some(volume.clone()),
        Some(volume) => enclosing.filter(|path| path == volume),
        None => enclosing.filter(|_| has_rules_of_0_11(deployed)),
    }
}

/// Returns whether the host path at `point`, whose volume would be `name`, stays a path of the sandbox, and records
/// that in `kinds`. vagga 0.11 deployed an entry of the setting `external-volumes` as such a path.
pub fn keep_sandbox_path(
    deployed: &DeployedApplication,
    process: &PlannedReleaseProcess,
    (point, name): (&Path, &str),
    kinds: &mut MountKinds,
) -> bool {
    let was_provided = match deployed.mount_kinds.get(name) {
        Some(kind) => kind == SANDBOX_PATH,
        None => has_rules_of_0_11(deployed) && running_volume(deployed, process, point).is_none(),
    };
    let is_kept = was_provided && process.info.volumes.contains_key(point);
    if is_kept {
        kinds.insert(name.into(), SANDBOX_PATH.into());
    }
    is_kept
}

/// Returns whether the volume at `point` stays a directory although its mount looks like a file, and records that in
/// `kinds`. vagga 0.11 created a directory for every source that the checkout lacked.
pub fn keep_directory(
    deployed: &DeployedApplication,
    process: &PlannedReleaseProcess,
    point: &Path,
    kinds: &mut MountKinds,
) -> bool {
    let Some(volume) = running_volume(deployed, process, point) else {
        return false;
    };
    let key = format!("{volume}/");
    let is_kept = has_rules_of_0_11(deployed) || deployed.mount_kinds.contains_key(&key);
    if is_kept {
        kinds.insert(key, DIRECTORY.into());
    }
    is_kept
}
