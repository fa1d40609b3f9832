//! Recognizes a volume that was filled on the host, with owners that do not exist in the container.
//!
//! Not even the container's root user can change such files, and the program reports only "Permission denied". The
//! container starts nevertheless, because it may only need to read them.

use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use common::escape::shell_quote_if_needed;
use sys::at;
use sys::path::ConfinedRootDir;

use crate::knot::planning::spec::{ContainerUidGidSettings, VolumeDirectorySpec};
use crate::knot::setup::seed::is_staging_name;

/// Keeps a large directory from delaying the start.
const MAX_CHECKED_ENTRIES: usize = 32;

/// Returns a warning if the owner of the volume, or of one of its first entries, is outside the ID map.
pub fn warning(volume: &VolumeDirectorySpec, ids: &ContainerUidGidSettings) -> Option<String> {
    if volume.reset_if_exists || ids.uid_map.0.is_empty() {
        return None;
    }
    let dir = ConfinedRootDir::open(&volume.beneath)
        .ok()?
        .subroot(&volume.path)
        .ok()?;
    let top = dir.stat(".").ok()?;
    let entries = std::fs::read_dir(at::proc_fd_path(dir.as_fd())).ok()?;
    let (uid, gid) = entries
        .take(MAX_CHECKED_ENTRIES)
        .flatten()
        .filter(|entry| entry.file_name() != "lost+found" && !is_staging_name(entry.file_name().as_ref()))
        .filter_map(|entry| entry.metadata().ok())
        .map(|metadata| (metadata.uid(), metadata.gid()))
        .chain([(top.uid, top.gid)])
        .find(|(uid, _)| ids.uid_map.to_inside(*uid).is_none())?;
    // Docker has no ID map, so its files have the IDs that the container expects to see.
    let new_uid = ids.outside_uid(uid).or(ids.outside_uid(ids.uid))?;
    let new_gid = ids.outside_gid(gid).or(ids.outside_gid(ids.gid))?;
    Some(format!(
        "a volume has the wrong owner: host user {uid} is outside the container's uid-map; on the node, run \
         `chown -hR --from={uid} {new_uid}:{new_gid} {}`",
        shell_quote_if_needed(&volume.beneath.join(&volume.path).to_string_lossy())
    ))
}
