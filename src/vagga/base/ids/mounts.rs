//! Locks a container's mounts so that its programs cannot unmount or change them.

use std::io;

use sys::process::{ChildProcess, ExecPlan, ExecPlanError};
use sys::{capability, descriptors, mount};

use super::ContainerIdMaps;

/// Starts a program whose mounts are locked as by `lock_mounts`.
///
/// The calling process stays outside the child's namespaces, and container processes cannot inspect it.
pub fn start_with_locked_mounts(
    maps: &ContainerIdMaps,
    may_mount: bool,
    plan: &ExecPlan<'_>,
) -> Result<ChildProcess, ExecPlanError> {
    let start_without_mounting = || {
        capability::forbid_mounting()
            .and_then(|()| descriptors::set_non_dumpable())
            .map_err(ExecPlanError::Clone)?;
        plan.start()
    };
    let child = if may_mount && !maps.maps_host_root() {
        match mount::start_locked(&maps.uid, &maps.gid, plan) {
            Err(ExecPlanError::Clone(e)) => {
                log::info!(
                    "the command runs without permission to mount file systems because vagga cannot lock \
                     the container's existing mounts: {e}; no action is needed unless the command mounts \
                     file systems"
                );
                start_without_mounting()
            }
            result => result,
        }
    } else {
        start_without_mounting()
    }?;
    // The child process changed its user ID while sharing this process's memory, so the kernel reset this
    // process's dumpable flag to `fs.suid_dumpable`. Clear the flag again.
    descriptors::set_non_dumpable().map_err(ExecPlanError::Clone)?;
    Ok(child)
}

/// Prevents the container's programs from unmounting or changing the existing mounts. The container's first
/// process calls this after setting up the root file system and before any other program runs.
///
/// If `may_mount` is set, the container's root user can still add mounts. This does not apply if that user
/// maps to the host's root or owns a network namespace. In those cases, mounting requires a new user
/// namespace (`unshare --user --mount`).
pub fn lock_mounts(maps: &ContainerIdMaps, may_mount: bool) -> io::Result<()> {
    if may_mount && !maps.maps_host_root() {
        match mount::lock(&maps.uid, &maps.gid, &maps.method) {
            Ok(()) => return Ok(()),
            Err(e) => log::info!(
                "the command runs without permission to mount file systems because vagga cannot lock the \
                 container's existing mounts: {e}; no action is needed unless the command mounts file \
                 systems"
            ),
        }
    }
    capability::forbid_mounting()
}
